//! The one rule for what a failed attempt means: whether the call is made again, and what its caller is told.
//!
//! A leader that has crashed or lost its network says nothing, and it may or may not have done what it was asked. If
//! the call is safe to repeat, it goes to the next leader, and the failover is only a delay. That leader may refuse it
//! and say "nothing was done". But this is true only of the second attempt, and the caller wants to know about the
//! whole call.
//!
//! # Invariants
//! - If any attempt may have been done, the caller is not told that nothing was done.
//! - A write is in doubt for at most [`DOUBT_MAX`] before its last attempt begins. Shards remember request ids for
//!   longer than that (`multiraft/src/replicated/request_ids.rs`), so it takes effect once.

use std::time::Duration;

use z4_types::{ErrorKind, reason};

use crate::error::Error;

/// For how long after its beginning a call that may have been done is sent again.
pub(super) const DOUBT_MAX: Duration = Duration::from_secs(10);

/// For how long a read that meets damage is tried again.
const REPAIR_MAX: Duration = Duration::from_secs(3);

/// What happens if a call is made twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idempotency {
    /// Nothing, because it only reads.
    Reads,
    /// It takes effect once, for example because it has a request id.
    Safe,
    /// It would take effect twice, or the second answer would mislead.
    Unsafe,
}

/// Follows the attempts of one call. See the documentation of the module.
#[derive(Debug, Clone)]
pub struct RetryState {
    repeat: Idempotency,
    /// If one of the attempts may have been done without an answer: the error that says so.
    doubt: Option<Error>,
}

impl Idempotency {
    /// Returns `Safe` if `is_safe`, and otherwise `Unsafe`.
    #[must_use]
    pub fn safe_if(is_safe: bool) -> Self {
        if is_safe { Self::Safe } else { Self::Unsafe }
    }
}

impl RetryState {
    /// Begins a call.
    #[must_use]
    pub fn new(repeat: Idempotency) -> Self {
        Self { repeat, doubt: None }
    }

    /// Notes an attempt that has failed, and returns whether another one is worth making. The call has taken `age` so
    /// far.
    pub fn failed(&mut self, error: &Error, age: Duration) -> bool {
        if error.kind() == ErrorKind::OutcomeUnknown && self.repeat != Idempotency::Reads {
            self.doubt.get_or_insert_with(|| {
                if let Error::Unanswered(_) = error { error.clone() } else { Error::Unknown }
            });
        }
        if self.doubt.is_some() && (self.repeat == Idempotency::Unsafe || age >= DOUBT_MAX) {
            return false;
        }
        match error {
            // A host that has not created its replica yet does not know the shard.
            Error::NoSuchShard(_) => true,
            Error::Failed(failure) if failure.reason == reason::SHARD_NOT_FOUND => true,
            // The replica that has found damage hands over to another one.
            error if error.kind() == ErrorKind::Corrupt => {
                self.repeat == Idempotency::Reads && age < REPAIR_MAX
            }
            error => matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutcomeUnknown),
        }
    }

    /// Returns what the caller is told if the last attempt has ended with `error`.
    #[must_use]
    pub fn give_up(&self, error: Error) -> Error {
        match error {
            Error::AnswerNotKept => error,
            error => self.doubt.clone().unwrap_or(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use z4_types::ShardId;

    use super::*;

    const NO_LEADER: Error = Error::NotLeader(ShardId(1));

    /// Returns how many of these attempts are made, one each second, and what the caller is told.
    fn outcome(repeat: Idempotency, errors: &[Error]) -> (usize, Error) {
        let (mut retries, mut ages) = (RetryState::new(repeat), (1..).map(Duration::from_secs));
        let last = errors.iter().position(|error| !retries.failed(error, ages.next().expect("endless")));
        let last = last.unwrap_or(errors.len() - 1);
        (last + 1, retries.give_up(errors[last].clone()))
    }

    #[test]
    fn a_call_that_may_have_been_done_is_repeated_only_if_that_is_safe_and_stays_in_doubt() {
        let errors = [NO_LEADER, Error::Unknown, NO_LEADER, Error::DiskFull, NO_LEADER];
        assert_eq!(outcome(Idempotency::Unsafe, &errors), (2, Error::Unknown));
        assert_eq!(outcome(Idempotency::Safe, &errors), (4, Error::Unknown));
        assert_eq!(outcome(Idempotency::Reads, &errors), (4, Error::DiskFull));
        let silent = Error::Unanswered(z4_types::HostId("b".into()));
        assert_eq!(outcome(Idempotency::Safe, &[silent.clone(), NO_LEADER]).1, silent, "the host is named");
        assert_eq!(
            outcome(Idempotency::Safe, &[Error::Unknown, Error::AnswerNotKept]),
            (2, Error::AnswerNotKept)
        );
    }

    #[test]
    fn only_a_call_in_doubt_gives_up_before_shards_forget_its_request_id() {
        let mut errors = vec![NO_LEADER; 30];
        assert_eq!(outcome(Idempotency::Unsafe, &errors), (30, NO_LEADER));
        errors[0] = Error::Unknown;
        assert_eq!(outcome(Idempotency::Safe, &errors), (10, Error::Unknown));
    }
}
