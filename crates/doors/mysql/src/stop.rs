//! A signal that something must end, with the error that says why.
//!
//! A thread that computes looks at it many times in a millisecond, which costs one load. Whatever waits, waits for the
//! signal too. So KILL, a lost client, the time limit and a shutdown all end a statement in the same way.

use std::sync::OnceLock;

use tokio::sync::Notify;
use z4_sql::{Error, Result};

#[derive(Default)]
pub(crate) struct StopSignal {
    why: OnceLock<Error>,
    stopped: Notify,
}

impl StopSignal {
    /// Gives the signal. The first reason counts.
    pub(crate) fn stop(&self, why: Error) {
        self.why.get_or_init(|| why);
        self.stopped.notify_waiters();
    }

    /// Returns the reason if the signal was given.
    #[inline]
    pub(crate) fn check(&self) -> Result<()> {
        self.why.get().map_or(Ok(()), |why| Err(why.clone()))
    }

    /// Waits for the signal, and returns its reason.
    pub(crate) async fn stopped(&self) -> Error {
        loop {
            // Created before the check, so that a signal in between is not missed.
            let stopped = self.stopped.notified();
            match self.check() {
                Ok(()) => stopped.await,
                Err(why) => return why,
            }
        }
    }

    /// Waits for `work`, unless the signal comes first.
    pub(crate) async fn unless<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        tokio::select! {
            biased;
            why = self.stopped() => Err(why),
            done = work => Ok(done),
        }
    }
}
