//! Logs the first successful call of each kind to and from each other host, at debug level.
//!
//! The end-to-end test `mixed` reads these lines, to prove that two releases have made every call in both directions.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use z4_types::HostId;

use crate::peer_requests::{PeerRequest, PeerResponse};

/// The calls that were logged. Only a call that exists can succeed, so there are few for each host.
#[derive(Default)]
pub(crate) struct FirstCalls(Mutex<BTreeSet<String>>);

/// The name of a call that is under way. None without debug logging.
pub(crate) struct CallName(Option<String>);

impl CallName {
    pub(crate) fn of(question: &PeerRequest) -> Self {
        Self(tracing::enabled!(tracing::Level::DEBUG).then(|| question.name().to_owned()))
    }
}

impl FirstCalls {
    /// Notes that `peer` has answered a call of this host.
    pub(crate) fn made(&self, name: CallName, peer: &HostId, answer: &PeerResponse) {
        self.note(name, "to", peer, answer);
    }

    /// Notes that this host has answered a call of `peer`.
    pub(crate) fn served(&self, name: CallName, peer: &HostId, answer: &PeerResponse) {
        self.note(name, "from", peer, answer);
    }

    fn note(&self, name: CallName, direction: &str, peer: &HostId, answer: &PeerResponse) {
        let CallName(Some(name)) = name else { return };
        let call = format!("{name} {direction} {peer}");
        let has_succeeded = !matches!(answer, PeerResponse::Elsewhere(_) | PeerResponse::Failed(_));
        if has_succeeded && self.0.lock().insert(call.clone()) {
            tracing::debug!("first call: {call}");
        }
    }
}
