//! Resolves the names of other hosts, and falls back on their last known IP addresses while DNS fails.
//!
//! Open connections do not need DNS, but every question opens a new one. Without the fallback, an outage of DNS would
//! make healthy hosts look dead. An old address does no harm, because the handshake checks who answers there.
//!
//! A lookup blocks a thread, and cannot be cancelled. So each name has at most one at a time, which all callers share.
//!
//! # Caveats
//! - The addresses are only in memory. A host that starts while DNS is down reaches nobody.
//!
//! Sources: RFC 8767 (serving stale data); ADR-0044.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use z4_net::{Error, Stream};

/// Strangers can name any address, so we remember only this many.
const NAMES_MAX: usize = 4_096;
/// If we know an earlier address: how long we wait for DNS, and then for that address. Both fit into the time for a
/// question, and a host that comes back at another address is found soon.
const FALLBACK_TIMEOUT: Duration = Duration::from_millis(500);

/// See the documentation of the module. All clones share what they know.
#[derive(Clone, Default)]
pub struct Resolver(Arc<Mutex<BTreeMap<String, watch::Sender<Name>>>>);

#[derive(Clone, Default)]
struct Name {
    /// The result of the last lookup that has worked.
    targets: Vec<SocketAddr>,
    /// Why the latest lookup has not worked.
    failure: Option<String>,
    is_resolving: bool,
}

impl Resolver {
    /// Returns whether the latest attempt to resolve `address` has failed.
    #[must_use]
    pub fn fails(&self, address: &str) -> bool {
        self.0.lock().get(address).is_some_and(|name| name.borrow().failure.is_some())
    }

    /// Connects to `address` (host:port). Resolving may take as long as `limit`, and so may connecting.
    pub(crate) async fn dial(&self, address: &str, limit: Duration) -> Result<Stream, Error> {
        if let Ok(target) = address.parse() {
            return z4_net::connect(&[target], limit).await;
        }

        let name = self.look_up(address);
        let wait = if name.borrow().targets.is_empty() { limit } else { FALLBACK_TIMEOUT };
        let is_late = timeout(wait, name.subscribe().wait_for(|name| !name.is_resolving)).await.is_err();
        if is_late {
            name.send_modify(|name| name.failure = Some("DNS does not answer".into()));
        }

        let Name { targets, failure, .. } = name.borrow().clone();
        let Some(failure) = failure else { return z4_net::connect(&targets, limit).await };

        // A closed port at an old address does not show that the host is down. So the error is still that of DNS.
        let connected = z4_net::connect(&targets, FALLBACK_TIMEOUT).await;
        connected.map_err(|_| Error::Unresolved(io::Error::other(failure)))
    }

    /// Begins a lookup, unless one is under way.
    fn look_up(&self, address: &str) -> watch::Sender<Name> {
        let mut names = self.0.lock();
        let name = names.get(address).cloned().unwrap_or_default();
        if names.len() < NAMES_MAX {
            names.insert(address.to_owned(), name.clone());
        }

        if !name.borrow().is_resolving {
            name.send_modify(|name| name.is_resolving = true);
            tokio::spawn(resolve(address.to_owned(), name.clone()));
        }
        name
    }
}

async fn resolve(address: String, name: watch::Sender<Name>) {
    let resolved = z4_net::resolve(&address).await;
    name.send_modify(|name| {
        name.is_resolving = false;
        name.failure = resolved.as_ref().err().map(ToString::to_string);
        if let Ok(targets) = resolved {
            name.targets = targets;
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn while_dns_hangs_the_last_address_is_used_but_a_closed_port_there_proves_nothing() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
        let targets = vec![listener.local_addr().expect("is bound")];
        let resolver = Resolver::default();
        let hanging = Name { targets, failure: None, is_resolving: true };
        resolver.0.lock().insert("peer:1".into(), watch::Sender::new(hanging));

        assert!(resolver.dial("peer:1", Duration::MAX).await.is_ok());
        assert!(resolver.fails("peer:1"));

        drop(listener);
        assert!(matches!(resolver.dial("peer:1", Duration::MAX).await, Err(Error::Unresolved(_))));
    }
}
