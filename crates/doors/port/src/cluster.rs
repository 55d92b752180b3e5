//! Tells clients which cluster they talk to, and refuses those that want another one.
//!
//! An address can lead to another cluster from one moment to the next: a tunnel breaks, and a test server on the same
//! machine has the port. Its OK for a push would be worth nothing. So each answer names the cluster, in the metadata
//! [`CLUSTER`]. A client sends that name with all later calls. The check comes
//! before anything is done, so the caller can safely try another address.
//!
//! Sources: ADR-0028.

use std::sync::OnceLock;

use tonic::codegen::http::{HeaderMap, HeaderValue};
use z4_host::{Error, Handle};
use z4_proto::{CLUSTER, reason};
use z4_types::{Failure, Kind};

/// The name of the cluster that a host belongs to, as clients see it.
#[derive(Default)]
pub(crate) struct Membership(OnceLock<HeaderValue>);

impl Membership {
    /// Adds the name to `headers`. There is none before the host has joined, and in the first moments of a new cluster.
    pub(crate) fn tell(&self, handle: &Handle, headers: &mut HeaderMap) {
        if let Some(name) = self.name(handle) {
            headers.insert(CLUSTER, name.clone());
        }
    }

    /// Checks that a request with these headers is meant for this cluster.
    ///
    /// # Errors
    /// `Unavailable`, because another address may do better.
    pub(crate) fn admit(&self, handle: &Handle, headers: &HeaderMap) -> Result<(), Failure> {
        let Some(wanted) = headers.get(CLUSTER) else { return Ok(()) };
        let is_ours = match self.name(handle) {
            Some(name) => name == wanted,
            None if !handle.registry().is_known() => return Err(Error::NotJoined.into()),
            // This host has formed the cluster with the others, and has not heard the rest of the name yet.
            None => wanted.as_bytes().starts_with(handle.registry().cluster.to_string().as_bytes()),
        };
        if is_ours && self.0.get().is_some() {
            return Ok(());
        }
        let host = &handle.identity().host;
        let (reason, what) = match is_ours {
            true => (reason::STARTING, format!("host {host} is starting; try again, or use another host")),
            false => (
                reason::OTHER_CLUSTER,
                format!(
                    "host {host} answers at this address now, and it belongs to another cluster than the one that this \
                     client met first, so nothing was done. Check the address; to use the other cluster, restart the client"
                ),
            ),
        };
        Err(Failure::new(Kind::Unavailable, reason, what).with_retry_after(z4_host::ELECTION_WAIT))
    }

    fn name(&self, handle: &Handle) -> Option<&HeaderValue> {
        self.0.get().or_else(|| {
            let registry = Some(handle.registry()).filter(|registry| registry.first_instance != 0)?;
            let name = format!("{}-{:016x}", registry.cluster, registry.first_instance);
            Some(self.0.get_or_init(|| name.try_into().expect("hexadecimal digits")))
        })
    }
}
