//! Sees to it that the work of a transaction is limited (ADR-0048).
//!
//! The store counts the rows, if a transaction is marked for that.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};
use z4_kv::{
    Command, Error, KeyRange, KvResponse, RangeQuery, ReadRequest, ResponseBody, TXN_OPERATIONS_MAX,
    TXN_ROWS_MAX, TXN_SCANS_MAX, Txn, TxnOperation, TxnReadSet, limited,
};
use z4_types::Failure;

use super::KvApi;

/// A transaction with more ranges than this is tried first. Locks, elections and Kubernetes have one or none.
const UNTRIED_SCANS_MAX: usize = 8;
/// How long that may take. It is enough for many times the rows that the store allows.
const TRIAL: Duration = Duration::from_secs(1);

impl KvApi<'_> {
    /// Returns the bytes to propose for `command`, or refuses it.
    pub(super) async fn encode_command(self, command: &Command) -> Result<Result<Bytes, Error>, Failure> {
        let reads = match command {
            Command::Txn(txn) => TxnReadSet::of(txn),
            _ => TxnReadSet::default(),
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
    async fn try_ranges(self, reads: &TxnReadSet<'_>) -> Result<Result<(), Error>, Failure> {
        // No key passes this filter, so the answer stays small.
        let whole = |range: &&KeyRange| RangeQuery {
            range: (*range).clone(),
            modified_min: i64::MAX,
            ..RangeQuery::default()
        };
        let page = |range: &&RangeQuery| RangeQuery { keys_only: true, revision: 0, ..(*range).clone() };
        let ranges = reads.whole_ranges.iter().map(whole).chain(reads.first_pages.iter().map(page));
        let operations: Vec<_> = ranges.map(TxnOperation::Range).collect();

        // The wait for a leader is not the fault of this transaction.
        drop(self.ask_leader(&ReadRequest::Status).await?);
        let until = Instant::now() + TRIAL;
        for some in operations.chunks(TXN_OPERATIONS_MAX) {
            let question = ReadRequest::Txn(Txn { then: some.to_vec(), ..Txn::default() });
            if let Ok(reply) = timeout_at(until, self.ask_leader(&question)).await {
                drop(reply?);
            } else {
                let is_for_good = self.has_too_many_keys(reads).await?;
                return Ok(Err(if is_for_good { Error::TooMuchWork } else { Error::TooBusy }));
            }
        }
        Ok(Ok(()))
    }

    pub(super) fn encode_question(question: &ReadRequest) -> Bytes {
        match question {
            ReadRequest::Txn(_) => limited(&question.encode()),
            _ => question.encode(),
        }
    }

    async fn has_too_many_keys(self, reads: &TxnReadSet<'_>) -> Result<bool, Failure> {
        let mut keys = 0;
        for &range in &reads.whole_ranges {
            let question = ReadRequest::Range(RangeQuery {
                range: range.clone(),
                count_only: true,
                ..RangeQuery::default()
            });
            if let Ok(KvResponse { body: ResponseBody::Range { count, .. }, .. }) =
                self.ask_leader(&question).await?
            {
                keys += count;
            }
            if keys >= TXN_ROWS_MAX {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
