//! Resolves the names of hosts, and falls back on their last known IP addresses while DNS is slow or fails.
//!
//! Open connections do not need DNS, but every question between hosts opens a new one. Without the fallback, an outage
//! of DNS would make healthy hosts look dead. An old address does no harm, because hosts and clients check which
//! cluster answers there.
//!
//! A lookup blocks a thread, and cannot be cancelled. So each name has at most one at a time, which all callers share.
//! It goes on when they give up, and their next attempt finds its result. Its thread is not one of tokio's, because
//! reads of the base need those, and a runtime waits for them when it ends.
//!
//! # Caveats
//! - The addresses are only in memory. A host that starts while DNS is down reaches nobody.
//!
//! Sources: RFC 8767 (serving stale data); ADR-0044, ADR-0046.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use crate::dial::connect;
use crate::error::Error;
use crate::stream::Stream;

/// Unauthenticated clients can name any address, so we remember only this many.
const NAMES_MAX: usize = 4_096;
/// How many addresses we try if a host name has several.
const ADDRESSES_MAX: usize = 8;
/// If we know an earlier address: how long we wait for DNS, and then for that address. Both fit into the time for a
/// question, and a host that comes back at another address is found soon.
const FALLBACK_TIMEOUT: Duration = Duration::from_millis(500);

/// How many lookups a resolver makes at once. That is enough for all members of a large cluster.
const THREADS_MAX: usize = 512;

/// Connects to `address` (host:port), with a [`Resolver`] that the whole process shares.
///
/// # Errors
/// As [`Resolver::dial`].
pub async fn dial(address: &str, timeout: Duration) -> Result<Stream, Error> {
    static SHARED: LazyLock<Resolver> = LazyLock::new(Resolver::default);
    SHARED.dial(address, timeout).await
}

/// Connects to hosts by their names, also while DNS is slow or down. All clones share what they know.
#[derive(Clone)]
pub struct Resolver {
    names: Arc<Mutex<BTreeMap<String, watch::Sender<Name>>>>,
    /// Each resolver has its own, so that the names of webhooks cannot hold up those of hosts.
    threads: Arc<Semaphore>,
}

impl Default for Resolver {
    fn default() -> Self {
        Self { names: Arc::default(), threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }
}

#[derive(Clone, Default)]
struct Name {
    /// The result of the last lookup that has worked.
    targets: Vec<SocketAddr>,
    /// Why the latest lookup has not worked.
    failure: Option<String>,
    /// Whether the latest lookup has taken longer than [`FALLBACK_TIMEOUT`], or still does.
    is_slow: bool,
    is_resolving: bool,
}

impl Resolver {
    /// Returns whether the latest attempt to resolve `address` has failed, or was too slow to wait for.
    #[must_use]
    pub fn fails(&self, address: &str) -> bool {
        self.names.lock().get(address).is_some_and(|name| {
            let name = name.borrow();
            name.is_slow || name.failure.is_some()
        })
    }

    /// Looks `address` up again in the background, so that [`Resolver::fails`] recovers even if nobody dials it.
    pub fn refresh(&self, address: &str) {
        self.look_up(address);
    }

    /// Connects to `address` (host:port). Resolving may take as long as `limit`, and so may connecting.
    ///
    /// # Errors
    /// If the name has no address, or none of its addresses accepts in time.
    pub async fn dial(&self, address: &str, limit: Duration) -> Result<Stream, Error> {
        if let Ok(target) = address.parse() {
            return connect(&[target], limit).await;
        }

        // If DNS was slow the last time, waiting would only delay every new connection.
        let name = self.look_up(address);
        let wait = match &*name.borrow() {
            known if known.targets.is_empty() => limit,
            known if known.is_slow => Duration::ZERO,
            _ => FALLBACK_TIMEOUT,
        };
        let is_late = timeout(wait, name.subscribe().wait_for(|name| !name.is_resolving)).await.is_err();
        if is_late {
            name.send_modify(|name| name.is_slow |= name.is_resolving);
        }

        let Name { targets, failure, .. } = name.borrow().clone();
        let failure = failure.or_else(|| is_late.then(|| "DNS does not answer".to_owned()));
        let Some(failure) = failure else { return connect(&targets, limit).await };

        // A closed port at an old address does not show that the host is down. So the error is still that of DNS.
        let connected = connect(&targets, FALLBACK_TIMEOUT).await;
        connected.map_err(|_| Error::Unresolved(io::Error::other(failure)))
    }

    /// Returns the present IP addresses of `address` (host:port), for a caller who checks them before it connects. The
    /// caller must limit the time.
    ///
    /// # Errors
    /// If the lookup fails. Older addresses are not used.
    pub async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(target) = address.parse() {
            return Ok(vec![target]);
        }
        let name = self.look_up(address);
        let finished = name.subscribe().wait_for(|name| !name.is_resolving).await.map(|name| name.clone());
        let Name { targets, failure, .. } = finished.map_err(io::Error::other)?;
        failure.map_or(Ok(targets), |failure| Err(io::Error::other(failure)))
    }

    /// Begins a lookup, unless one is under way.
    fn look_up(&self, address: &str) -> watch::Sender<Name> {
        let mut names = self.names.lock();
        let name = names.get(address).cloned().unwrap_or_default();
        if names.len() < NAMES_MAX {
            names.insert(address.to_owned(), name.clone());
        }

        if !name.borrow().is_resolving {
            name.send_modify(|name| name.is_resolving = true);
            if let Err(error) = start_thread(&self.threads, address.to_owned(), name.clone()) {
                name.send_modify(|name| name.finish(Err(error), Duration::ZERO));
            }
        }
        name
    }
}

impl Name {
    fn finish(&mut self, resolved: io::Result<Vec<SocketAddr>>, took: Duration) {
        self.is_resolving = false;
        self.is_slow = took > FALLBACK_TIMEOUT;
        self.failure = resolved.as_ref().err().map(ToString::to_string);
        if let Ok(targets) = resolved {
            self.targets = targets;
        }
    }
}

fn start_thread(threads: &Arc<Semaphore>, address: String, name: watch::Sender<Name>) -> io::Result<()> {
    let place = Arc::clone(threads)
        .try_acquire_owned()
        .map_err(|_| io::Error::other("too many DNS lookups are pending"))?;
    let began = Instant::now();
    let finish = move |resolved| {
        name.send_modify(|name| name.finish(resolved, began.elapsed()));
        drop(place);
    };

    if let Some(network) = crate::simulation::current() {
        tokio::spawn(async move { finish(network.resolve(&address).await) });
        return Ok(());
    }
    let resolve = move || finish(address.to_socket_addrs().map(|all| all.take(ADDRESSES_MAX).collect()));
    std::thread::Builder::new().name("z4-dns".into()).spawn(resolve).map(drop)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn a_late_answer_serves_the_next_attempt_but_a_closed_port_there_proves_nothing() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
        let targets = vec![listener.local_addr().expect("is bound")];
        let resolver = Resolver::default();
        let name = watch::Sender::new(Name { is_resolving: true, ..Name::default() });
        resolver.names.lock().insert("peer:1".into(), name.clone());
        assert!(resolver.dial("peer:1", Duration::ZERO).await.is_err());

        name.send_modify(|name| name.finish(Ok(targets), Duration::from_secs(5)));
        assert!(resolver.fails("peer:1"), "slow DNS is reported between two lookups too");

        // The next lookup hangs.
        name.send_modify(|name| name.is_resolving = true);
        assert!(resolver.dial("peer:1", Duration::MAX).await.is_ok());

        drop(listener);
        assert_matches!(resolver.dial("peer:1", Duration::MAX).await, Err(Error::Unresolved(_)));
    }
}
