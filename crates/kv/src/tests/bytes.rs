//! Decodes random and damaged bytes. Nothing may panic, and what was encoded must come back unchanged.

use std::assert_matches;

use bytes::Bytes;
use proptest::prelude::*;
use z4_machine::{MemoryStore, RowMachine, ShardTime};

use super::fixed;
use crate::{
    Command, Delete, Error, KeyValuePair, KvMachine, KvResponse, LeaseId, Put, ReadRequest, ResponseBody,
    Revision, RevisionEvents, Txn, TxnOperation, decode_answer, encode_answer,
};

fn nested(depth: usize) -> Txn {
    let mut txn = Txn { then: vec![TxnOperation::Delete(Delete::default())], ..Txn::default() };
    for _ in 0..depth {
        txn = Txn { then: vec![TxnOperation::Txn(txn)], ..Txn::default() };
    }
    txn
}

#[test]
fn transactions_can_be_decoded_up_to_the_allowed_depth() {
    let as_deep_as_allowed = Command::Txn(nested(127));
    assert_eq!(Command::decode(&as_deep_as_allowed.encode()), Ok(as_deep_as_allowed));
    let too_deep = Command::Txn(nested(200));
    assert_eq!(too_deep.check(), Err(Error::TooManyOperations));
    assert!(Command::decode(&too_deep.encode()).is_err());
}

#[test]
fn an_unknown_question_is_answered_with_an_error() {
    let (machine, rows) = (KvMachine::new(), MemoryStore::new());
    let writes = ReadRequest::Txn(nested(1)).encode();
    for question in [Bytes::new(), Bytes::from_static(&[99]), writes] {
        let answer = machine
            .query(&rows, ShardTime::default(), &question)
            .expect("a question never stops the replica");
        let answer = decode_answer(&answer).expect("an answer");
        assert_matches!(answer, Err(Error::UnknownQuestion | Error::EmptyKey));
    }
}

fn pair() -> impl Strategy<Value = KeyValuePair> {
    (any::<Vec<u8>>(), any::<Vec<u8>>(), any::<(u64, u64, u64, u64)>()).prop_map(|(key, value, numbers)| {
        KeyValuePair {
            key: key.into(),
            value: value.into(),
            created: Revision(numbers.0),
            modified: Revision(numbers.1),
            version: numbers.2,
            lease: LeaseId(numbers.3),
        }
    })
}

fn body() -> impl Strategy<Value = ResponseBody> {
    let pairs = || prop::collection::vec(pair(), 0..3);
    let keys = prop::collection::vec(any::<Vec<u8>>().prop_map(Bytes::from), 0..3);
    let body = prop_oneof![
        prop::option::of(pair()).prop_map(|previous| ResponseBody::Put { previous }),
        (any::<u64>(), pairs()).prop_map(|(count, previous)| ResponseBody::Deleted { count, previous }),
        (any::<bool>(), any::<u64>(), pairs()).prop_map(|(more, count, pairs)| ResponseBody::Range {
            pairs,
            more,
            count
        }),
        Just(ResponseBody::Done),
        any::<(u64, i64)>().prop_map(|(id, seconds)| ResponseBody::Lease { id: LeaseId(id), seconds }),
        (any::<(u64, i64, i64)>(), keys).prop_map(|((id, left_seconds, seconds), keys)| {
            ResponseBody::LeaseState { id: LeaseId(id), left_seconds, seconds, keys }
        }),
        prop::collection::vec(any::<u64>().prop_map(LeaseId), 0..3).prop_map(ResponseBody::Leases),
    ];
    body.prop_recursive(3, 8, 3, |inner| {
        let answer = (any::<u64>(), inner)
            .prop_map(|(revision, body)| KvResponse { revision: Revision(revision), body });
        let answers = prop::collection::vec(answer, 0..3);
        (any::<bool>(), answers).prop_map(|(succeeded, answers)| ResponseBody::Txn { succeeded, answers })
    })
}

proptest! {
    #![proptest_config(fixed(1_000))]
    #[test]
    fn answers_can_be_encoded_and_decoded(revision: u64, body in body()) {
        let answer = Ok(KvResponse { revision: Revision(revision), body });
        prop_assert_eq!(decode_answer(&encode_answer(&answer)), Ok(answer));
    }

    #[test]
    fn no_bytes_make_the_decoder_panic(bytes: Vec<u8>, cut: prop::sample::Index, changed: u8) {
        let put = Put { key: bytes.clone().into(), value: bytes.clone().into(), lease: -1, ..Put::default() };
        let txn = Txn { then: vec![TxnOperation::Put(put)], ..nested(2) };
        let mut damaged = Command::Txn(txn).encode().to_vec();
        let at = cut.index(damaged.len());
        damaged[at] = changed;
        for bytes in [Bytes::from(bytes), damaged.clone().into(), damaged[..at].to_vec().into()] {
            if let Ok(command) = Command::decode(&bytes) {
                // The damaged bytes may be another valid command. Then encoding and decoding must return it unchanged.
                prop_assert_eq!(Command::decode(&command.encode()), Ok(command));
            }
            drop((ReadRequest::decode(&bytes), decode_answer(&bytes), RevisionEvents::decode(&bytes)));
        }
    }
}
