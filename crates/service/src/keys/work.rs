//! Sees to it that the work of a transaction is limited (ADR-0048).
//!
//! The store counts the rows, if a transaction is marked for that.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};
use z4_kv::{
    Body, Command, Error, KeyRange, KvAnswer, Operation, Question, Range, Reads, TXN_OPERATIONS_MAX,
    TXN_ROWS_MAX, TXN_SCANS_MAX, Txn, limited,
};
use z4_types::Failure;

use super::Keys;

/// A transaction with more ranges than this is tried first. Locks, elections and Kubernetes have one or none.
const UNTRIED_SCANS_MAX: usize = 8;
/// How long that may take. It is enough for many times the rows that the store allows.
const TRIAL: Duration = Duration::from_secs(1);

impl Keys<'_> {
    /// Returns the bytes to propose for `command`, or refuses it.
    pub(super) async fn encode_command(self, command: &Command) -> Result<Result<Bytes, Error>, Failure> {
        let reads = match command {
            Command::Txn(txn) => Reads::of(txn),
            _ => Reads::default(),
        };

        if reads.are_few() {
            return Ok(Ok(command.encode()));
        }

        if reads.scans > TXN_SCANS_MAX {
            return Ok(Err(Error::TooMuchWork));
        }
        if reads.scans > UNTRIED_SCANS_MAX
            && let Err(refusal) = Box::pin(self.try_ranges(&reads)).await?
        {
            return Ok(Err(refusal));
        }
        Ok(Ok(limited(&command.encode())))
    }

    /// Reads the ranges from a view, and refuses them if that takes long. After a large delete, even a range without
    /// keys is slow, until its tombstones are gone. Only the time shows that.
    async fn try_ranges(self, reads: &Reads<'_>) -> Result<Result<(), Error>, Failure> {
        // No key passes this filter, so the answer stays small.
        let whole =
            |range: &&KeyRange| Range { range: (*range).clone(), modified_min: i64::MAX, ..Range::default() };
        let page = |range: &&Range| Range { keys_only: true, revision: 0, ..(*range).clone() };
        let ranges = reads.whole_ranges.iter().map(whole).chain(reads.first_pages.iter().map(page));
        let operations: Vec<_> = ranges.map(Operation::Range).collect();

        // The wait for a leader is not the fault of this transaction.
        drop(self.ask_leader(&Question::Status).await?);
        let until = Instant::now() + TRIAL;
        for some in operations.chunks(TXN_OPERATIONS_MAX) {
            let question = Question::Txn(Txn { then: some.to_vec(), ..Txn::default() });
            if let Ok(reply) = timeout_at(until, self.ask_leader(&question)).await {
                drop(reply?);
            } else {
                let is_for_good = self.has_too_many_keys(reads).await?;
                return Ok(Err(if is_for_good { Error::TooMuchWork } else { Error::TooBusy }));
            }
        }
        Ok(Ok(()))
    }

    pub(super) fn encode_question(question: &Question) -> Bytes {
        match question {
            Question::Txn(_) => limited(&question.encode()),
            _ => question.encode(),
        }
    }

    async fn has_too_many_keys(self, reads: &Reads<'_>) -> Result<bool, Failure> {
        let mut keys = 0;
        for &range in &reads.whole_ranges {
            let question =
                Question::Range(Range { range: range.clone(), count_only: true, ..Range::default() });
            if let Ok(KvAnswer { body: Body::Range { count, .. }, .. }) = self.ask_leader(&question).await? {
                keys += count;
            }
            if keys >= TXN_ROWS_MAX {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
