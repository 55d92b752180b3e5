//! The algorithm that locks and elections share: clients wait in line for a name.
//!
//! Each client creates a key below the name, attached to its lease. The client with the oldest key has its turn: it
//! holds the lock, or is the leader. Every other client waits until the key before its own is deleted. If a client
//! dies, its lease ends, and that deletes its key.
//!
//! ```text
//! jobs/694d…01   created in revision 7    has its turn
//! jobs/694d…0b   created in revision 9    waits for the first key
//! jobs/694d…0c   created in revision 12   waits for the second key
//! ```
//! The Go library of etcd does the same in the client, with the same keys. So both can be used for the same locks.
//!
//! # Invariants
//! - A client that goes away while it waits leaves no key behind, or only until its lease ends.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::sleep;
use z4_kv::{
    Command, ComparisonOp, Delete, ExpectedValue, KeyRange, KeyValuePair, KvResponse, Put, RangeQuery,
    ReadRequest, ResponseBody, Revision, SortField, SortOrder, Txn, TxnCondition, TxnOperation,
};
use z4_types::Failure;

use crate::store::{Store, unexpected};
use crate::watch_hub::{Subscription, WatchHub};

/// The duration of the lease that we create for a client that does not bring one, in seconds. Nobody renews it.
const LEASE_SECONDS: i64 = 60;
/// How often a client that waits for its turn checks the line again, even if it has heard of no change. Without
/// this, it would wait forever if this host was removed.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The place of a client in the line for a lock or an election.
#[derive(Debug, Clone)]
pub(crate) struct WaitPosition {
    pub(crate) key: Bytes,
    /// The revision in which the client's key in the line was created.
    pub(crate) created: Revision,
    pub(crate) lease: i64,
}

/// Returns the range with the keys of all clients that wait in line for a lock or an election with this name.
pub(crate) fn line(name: &[u8]) -> KeyRange {
    KeyRange::prefix(&[name, b"/"].concat())
}

/// Returns the query for the oldest key in the line for a lock or an election. Its client has the lock or is the
/// leader.
pub(crate) fn first(name: &[u8]) -> ReadRequest {
    ReadRequest::Range(RangeQuery {
        range: line(name),
        limit: 1,
        target: SortField::Created,
        ..RangeQuery::default()
    })
}

/// Waits until the client with this lease has the lock `name`, or is elected in the election `name`. If the lease
/// is in the line already, it keeps its place. Returns the place in the line, and the current revision.
///
/// # Errors
/// `expired` if the lease ends before that.
pub(crate) async fn wait_in_line(
    store: &Store,
    hub: &Arc<WatchHub>,
    (name, lease): (&[u8], i64),
    value: Bytes,
    expired: fn() -> Failure,
) -> Result<(WaitPosition, Revision), Failure> {
    // Before the client enters the line, because it cannot wait there without seeing the others.
    store.may_read(&line(name))?;
    let lease = if lease == 0 { grant(store).await? } else { lease };
    let key = Bytes::from([name, format!("/{lease:x}").as_bytes()].concat());
    let put = Put { key: key.clone(), value: value.clone(), lease, ..Put::default() };
    let get = RangeQuery { range: KeyRange::key(key.clone()), ..RangeQuery::default() };
    let txn = Txn {
        compares: vec![created(&key, Revision(0))],
        then: vec![TxnOperation::Put(put)],
        otherwise: vec![TxnOperation::Range(get.clone())],
    };
    let answer = store.run(&Command::Txn(txn)).await?;
    let entered = match answer.body {
        ResponseBody::Txn { succeeded: true, .. } => answer.revision,
        ResponseBody::Txn { answers, .. } => {
            let pair = answers.into_iter().next().map(only_pair).transpose()?.flatten();
            let pair = pair.ok_or_else(expired)?;
            let place = WaitPosition { key: key.clone(), created: pair.created, lease };
            if pair.value != value {
                replace(store, &place, value).await?.ok_or_else(expired)?;
            }
            pair.created
        }
        body => return Err(unexpected(&body)),
    };
    let place = WaitPosition { key, created: entered, lease };
    let mut leaving = Leaving { store, runtime: Handle::current(), place: Some(place.clone()) };
    wait_for_those_before(store, hub, name, &place).await.inspect_err(|_| {
        if store.service().is_stopping() {
            // The client goes on through another host, and keeps its place.
            leaving.place = None;
        }
    })?;
    let own = store.ask_with_retries(&ReadRequest::Range(get)).await?;
    let revision = own.revision;
    let has_turn = only_pair(own)?.is_some_and(|pair| pair.created == place.created);
    leaving.place = None;
    if has_turn { Ok((place, revision)) } else { Err(expired()) }
}

async fn grant(store: &Store) -> Result<i64, Failure> {
    match store.run(&Command::Grant { id: 0, seconds: LEASE_SECONDS }).await?.body {
        ResponseBody::Lease { id, .. } => Ok(id.into()),
        body => Err(unexpected(&body)),
    }
}

/// Waits until the client at `place` has its turn: until all older keys in the line are deleted.
async fn wait_for_those_before(
    store: &Store,
    hub: &Arc<WatchHub>,
    name: &[u8],
    place: &WaitPosition,
) -> Result<(), Failure> {
    let before = ReadRequest::Range(RangeQuery {
        range: line(name),
        limit: 1,
        order: SortOrder::Descending,
        target: SortField::Created,
        created_max: place.created.0.cast_signed() - 1,
        ..RangeQuery::default()
    });
    let mut changes = Changes::new(store, hub);
    loop {
        let Some(next) = only_pair(store.ask_with_retries(&before).await?)? else { return Ok(()) };
        // It may have been deleted before we watched it, so we look again first.
        if !changes.watch(KeyRange::key(next.key)) {
            changes.next().await?;
        }
    }
}

/// Sets the value of a client's key in the line. Returns the new revision, or `None` if the client has lost its place.
pub(crate) async fn replace(
    store: &Store,
    place: &WaitPosition,
    value: Bytes,
) -> Result<Option<Revision>, Failure> {
    let put = Put { key: place.key.clone(), value, lease: place.lease, ..Put::default() };
    change(store, place, TxnOperation::Put(put)).await.map(|(is_done, at)| is_done.then_some(at))
}

/// Gives up a place in the line for a lock or an election, unless it was lost before. Returns the current revision.
pub(crate) async fn leave(store: &Store, place: &WaitPosition) -> Result<Revision, Failure> {
    let delete = Delete { range: KeyRange::key(place.key.clone()), previous: false };
    change(store, place, TxnOperation::Delete(delete)).await.map(|(_, at)| at)
}

/// Runs `operation` only if the client still has this place in the line. Returns whether it has.
async fn change(
    store: &Store,
    place: &WaitPosition,
    operation: TxnOperation,
) -> Result<(bool, Revision), Failure> {
    let compares = vec![created(&place.key, place.created)];
    let txn = Txn { compares, then: vec![operation], otherwise: Vec::new() };
    let answer = store.run(&Command::Txn(txn)).await?;
    match answer.body {
        ResponseBody::Txn { succeeded, .. } => Ok((succeeded, answer.revision)),
        body => Err(unexpected(&body)),
    }
}

fn created(key: &Bytes, revision: Revision) -> TxnCondition {
    let expected = ExpectedValue::Created(revision.0.cast_signed());
    TxnCondition { range: KeyRange::key(key.clone()), result: ComparisonOp::Equal, expected }
}

/// Returns the key-value pair of an answer that has at most one.
pub(crate) fn only_pair(answer: KvResponse) -> Result<Option<KeyValuePair>, Failure> {
    match answer.body {
        ResponseBody::Range { pairs, .. } => Ok(pairs.into_iter().next()),
        body => Err(unexpected(&body)),
    }
}

/// Gives up a client's place in the line when this value is dropped. That happens if the client disconnects while
/// it waits, because its call is dropped then.
struct Leaving<'a> {
    store: &'a Store,
    runtime: Handle,
    /// The place to give up. `None`: there is nothing to do.
    place: Option<WaitPosition>,
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        if let Some(place) = self.place.take() {
            // The call may have ended because its user was removed. Its key must not hold up the others then.
            let store = self.store.own();
            self.runtime.spawn(async move {
                // If this fails, the key is deleted when its lease ends.
                drop(leave(&store, &place).await);
            });
        }
    }
}

/// Notifies a waiting call when the keys in a range may have changed.
pub(crate) struct Changes<'a> {
    store: &'a Store,
    subscription: Subscription,
    range: Option<KeyRange>,
}

impl<'a> Changes<'a> {
    pub(crate) fn new(store: &'a Store, hub: &Arc<WatchHub>) -> Self {
        Self { store, subscription: hub.subscribe(), range: None }
    }

    /// Watches this range from now on, instead of the previous one. Returns false if it was watched already.
    pub(crate) fn watch(&mut self, range: KeyRange) -> bool {
        if self.range.as_ref() == Some(&range) {
            return false;
        }
        if let Some(old) = self.range.replace(range.clone()) {
            self.subscription.unwatch(&old);
        }
        drop(self.subscription.watch(range));
        true
    }

    /// Waits until keys in the watched range may have changed.
    ///
    /// # Errors
    /// If the host stops.
    pub(crate) async fn next(&mut self) -> Result<(), Failure> {
        tokio::select! {
            () = self.subscription.filled() => drop(self.subscription.take()),
            () = sleep(POLL_INTERVAL) => {}
            () = self.store.service().stopping() => return Err(z4_host::Error::Stopping.into()),
        }
        Ok(())
    }
}
