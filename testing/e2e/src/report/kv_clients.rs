//! Clients that read, write and compare-and-swap a few keys, and the check that their history is linearizable.
//!
//! Usually such a check must search for an order of the calls. Here the store names one: every answer has the revision
//! of its key, and every written value is unique. So we only verify that this order agrees with real time and with the
//! values.
//!
//! # Caveats
//! - Of a write without an answer that nobody has read, nothing is checked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use z4_client::Client;
use z4_env::{Rng as _, SeededRng};
use z4_proto::etcd::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, compare, request_op};

const KEYS: usize = 3;
const PAUSE: Duration = Duration::from_millis(50);

/// The calls on each key.
pub(super) type History = Arc<Mutex<[Vec<Call>; KEYS]>>;

#[derive(Debug, Clone, Copy)]
pub(super) struct Call {
    began: Instant,
    ended: Instant,
    action: Action,
    /// What was read or written. A key that does not exist has 0.
    value: u64,
    /// The revision of that value. None if a write has got no answer.
    pub(super) revision: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Read,
    Write,
    /// Writes only if the key has this revision.
    Swap(i64),
}

/// Makes calls until `end`.
pub(super) async fn work(client: Client, mut rng: SeededRng, history: History, end: Instant) {
    let mut seen = [0; KEYS];
    while Instant::now() < end {
        tokio::time::sleep(PAUSE).await;
        let (key, began) = (rng.below(KEYS as u64) as usize, Instant::now());
        let action =
            [Action::Read, Action::Read, Action::Write, Action::Swap(seen[key])][rng.below(4) as usize];
        if let Some((value, revision)) = call(&client, key, action, rng.next_u64()).await {
            seen[key] = revision.unwrap_or(0);
            history.lock()[key].push(Call { began, ended: Instant::now(), action, value, revision });
        }
    }
}

/// Returns None for a read that has failed, and for a swap that was refused.
async fn call(client: &Client, key: usize, action: Action, value: u64) -> Option<(u64, Option<i64>)> {
    let key = || key.to_string().into();
    let compare = match action {
        Action::Read => {
            let found = client
                .kv_range(RangeRequest { key: key(), ..Default::default() })
                .await
                .ok()?
                .kvs
                .pop()
                .unwrap_or_default();
            return Some((
                found.value[..].try_into().map_or(0, u64::from_le_bytes),
                Some(found.mod_revision),
            ));
        }
        Action::Write => Vec::new(),
        Action::Swap(revision) => vec![Compare {
            key: key(),
            target: compare::CompareTarget::Mod.into(),
            target_union: Some(compare::TargetUnion::ModRevision(revision)),
            ..Default::default()
        }],
    };
    let put = PutRequest { key: key(), value: value.to_le_bytes().to_vec().into(), ..Default::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    match client.kv_txn(TxnRequest { compare, success, failure: Vec::new() }).await {
        Ok(answer) => answer.succeeded.then(|| (value, answer.header.map(|header| header.revision))),
        Err(_) => Some((value, None)),
    }
}

/// Returns the calls on one key that no linearizable store could have answered like this.
pub(super) fn violations(calls: &[Call]) -> Vec<Call> {
    let mut answered = Vec::from_iter(calls.iter().filter_map(|call| Some((call, call.revision?))));
    answered.sort_by_key(|(call, _)| call.ended);
    let newest = Vec::from_iter(answered.iter().scan(0, |newest, (_, revision)| {
        *newest = *revision.max(newest);
        Some(*newest)
    }));
    // The newest revision that any call had returned before a moment.
    let known_at = |moment| {
        newest[..answered.partition_point(|(call, _)| call.ended < moment)].last().copied().unwrap_or(0)
    };
    let writes = BTreeMap::from_iter(
        calls.iter().filter(|call| call.action != Action::Read).map(|call| (call.value, call)),
    );
    let values = BTreeMap::from_iter(answered.iter().map(|(call, revision)| (*revision, call.value)));
    let revisions = BTreeMap::from_iter(answered.iter().map(|(call, revision)| (call.value, *revision)));
    let fits = |call: &Call, revision: i64| {
        let before = values.range(..revision).next_back().map_or(0, |(before, _)| *before);
        let is_written = writes.get(&call.value).is_some_and(|write| {
            known_at(write.began) < revision && [Action::Write, Action::Swap(before)].contains(&write.action)
        });
        (is_written || revision == 0)
            && known_at(call.began) <= revision
            && (values[&revision], revisions[&call.value]) == (call.value, revision)
    };
    answered.iter().filter(|(call, revision)| !fits(call, *revision)).map(|(call, _)| **call).collect()
}

#[cfg(test)]
mod tests {
    use super::Action::{Read, Swap, Write};
    use super::*;

    #[test]
    fn stale_reads_lost_writes_and_double_swaps_are_found() {
        let start = Instant::now();
        let call = |(began, ended, action, value, revision): (u32, u32, _, _, _)| Call {
            began: start + PAUSE * began,
            ended: start + PAUSE * ended,
            action,
            value,
            revision,
        };
        let before =
            [(1, 2, Write, 10, Some(1)), (3, 6, Swap(1), 20, Some(2)), (3, 4, Write, 30, None)].map(call);
        for (what, last, is_fine) in [
            ("a read during a write", (5, 8, Read, 10, Some(1)), true),
            ("a late write without an answer", (7, 8, Read, 30, Some(3)), true),
            ("a stale read", (7, 8, Read, 10, Some(1)), false),
            ("a read of the future", (1, 2, Read, 20, Some(2)), false),
            ("a value that nobody wrote", (7, 8, Read, 40, Some(3)), false),
            ("a lost write", (7, 8, Write, 40, Some(2)), false),
            ("a write that ran twice", (7, 8, Read, 10, Some(3)), false),
            ("two swaps of one revision", (3, 8, Swap(1), 40, Some(3)), false),
        ] {
            assert_eq!(violations(&[&before[..], &[call(last)]].concat()).is_empty(), is_fine, "{what}");
        }
    }
}
