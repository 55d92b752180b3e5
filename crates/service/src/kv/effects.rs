//! Finds the effects of a command that neither it nor its answer shows, for the quota and the audit trail (ADR-0050).
//!
//! # Caveats
//! - We read before we propose, and so miss what is written in between.

use bytes::Bytes;
use z4_kv::{Command, Error, KeyRange, RangeQuery, ReadRequest, ResponseBody, Txn, TxnOperation};
use z4_types::Failure;

use super::KvApi;
use crate::storage_ledger::StorageArea;

/// A lease with too many keys to list counts as this many, so that it gets an entry of its own.
const COUNTLESS_KEYS: u64 = 1_000_000;

impl KvApi<'_> {
    /// Counts the values that `command` keeps against the caller's quota. Each is stored once more.
    pub(super) async fn count_kept_values(self, command: &Command) -> Result<(), Failure> {
        for key in keys_with_kept_values(command) {
            let question =
                ReadRequest::Range(RangeQuery { range: KeyRange::key(key.clone()), ..RangeQuery::default() });
            if let Ok(ResponseBody::Range { pairs, .. }) =
                self.ask_leader(&question).await?.map(|answer| answer.body)
            {
                self.0
                    .session
                    .count_growth(StorageArea::Keys, pairs.iter().map(|pair| pair.value.len()).sum())?;
            }
        }
        Ok(())
    }

    /// Returns how many keys are deleted with a lease.
    pub(super) async fn keys_of_lease(self, id: i64) -> Result<u64, Failure> {
        Ok(
            match self
                .ask_leader(&ReadRequest::Lease { id, with_keys: true })
                .await?
                .map(|answer| answer.body)
            {
                Ok(ResponseBody::LeaseState { keys, .. }) => keys.len() as u64,
                Err(Error::AnswerTooLarge) => COUNTLESS_KEYS,
                _ => 0,
            },
        )
    }
}

fn keys_with_kept_values(command: &Command) -> Vec<&Bytes> {
    match command {
        Command::Put(put) if put.keep_value => vec![&put.key],
        Command::Txn(txn) => kept_by_txn(txn),
        _ => Vec::new(),
    }
}

fn kept_by_txn(txn: &Txn) -> Vec<&Bytes> {
    let keys = txn.then.iter().chain(&txn.otherwise).flat_map(|operation| match operation {
        TxnOperation::Put(put) if put.keep_value => vec![&put.key],
        TxnOperation::Txn(inner) => kept_by_txn(inner),
        _ => Vec::new(),
    });
    keys.collect()
}
