//! The commands and questions of each release still cause the same writes and get the same answers (ADR-0040).
//!
//! The golden scripts have no transactions, so the cases of `etcd.rs` are recorded too.

use bytes::Bytes;
use z4_golden::{DigestStore, ROWS_ADVICE};
use z4_machine::{LogPosition, RowMachine};

use super::harness::COMMAND;
use super::{etcd, script};
use crate::{Command, KvMachine, ReadRequest};

#[test]
fn entries_cause_the_released_writes() {
    z4_golden::record_logs("kv", || script::logs().chain(etcd::logs()).collect());
    z4_golden::replay("kv", "kv-rows", ROWS_ADVICE, |log| {
        let mut store = DigestStore::default();
        let mut machine = KvMachine::new();
        for entry in &log.entries {
            let (kind, mut rest) = entry.split_first().expect("an entry has a kind");
            let at = LogPosition::take(&mut rest, true).expect(ROWS_ADVICE);
            let request = Bytes::copy_from_slice(rest);

            if *kind == COMMAND {
                let outcome = machine.apply(&mut store, &at, &request).expect(ROWS_ADVICE);
                store.note_message(&Command::decode(&request).expect(ROWS_ADVICE).encode());
                store.note_message(&outcome.answer);
                store.note_message(&outcome.events.concat());
            } else {
                let answer = machine.query(&store, at.time, &request).expect(ROWS_ADVICE);
                store.note_message(&ReadRequest::decode(&request).expect(ROWS_ADVICE).encode());
                store.note_message(&answer);
            }
        }
        store.facts(log)
    });
}
