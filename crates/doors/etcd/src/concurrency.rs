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
//! Several calls with the same lease share one key, for example a call that was abandoned and its retry. Each call
//! writes the key, and cleans up only if nobody has written it since.
//!
//! # Invariants
//! - A cleanup never deletes the key of a call that has got its turn.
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
use z4_service::defect;
use z4_types::Failure;

use crate::store::{RETRY_AFTER, Store, unexpected};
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

    // If our call is dropped meanwhile, this task goes on and then cleans up.
    let entering = tokio::spawn(enter(store.clone(), Put { key, value, lease, ..Put::default() }));
    let mut leaving = entering.await.map_err(|_| z4_host::Error::Stopping)??;
    let place = leaving.place.clone();
    if let Err(failure) = wait_for_those_before(store, hub, name, &mut leaving).await {
        // If the host stops, the client goes on through another host, and keeps its place.
        leaving.is_armed &= !store.service().is_stopping();
        return Err(failure);
    }

    let own = store.ask_with_retries(&ReadRequest::Range(find(&place.key))).await?;
    let revision = own.revision;
    let turn = match only_pair(own)?.filter(|pair| pair.created == place.created) {
        // Another call has entered after us. Writing the key again disarms its cleanup.
        Some(pair) if pair.modified != leaving.written => {
            let touch = Put { key: place.key.clone(), keep_value: true, keep_lease: true, ..Put::default() };
            let (is_done, revision) = change(store, &place, TxnOperation::Put(touch)).await?;
            is_done.then_some(revision)
        }
        pair => pair.map(|_| revision),
    };
    leaving.is_armed = false;
    Ok((place, turn.ok_or_else(expired)?))
}

/// Writes a client's key. It keeps its place if it is in the line already.
async fn enter(store: Store, put: Put) -> Result<Leaving, Failure> {
    let (key, lease) = (put.key.clone(), put.lease);
    let then = vec![TxnOperation::Put(put), TxnOperation::Range(find(&key))];
    let pair = match store.run(&Command::Txn(Txn { then, ..Txn::default() })).await?.body {
        ResponseBody::Txn { mut answers, .. } => answers.pop().map(only_pair).transpose()?.flatten(),
        body => return Err(unexpected(&body)),
    };
    let pair = pair.ok_or_else(|| defect("a transaction has not found the key that it has set"))?;

    Ok(Leaving {
        // The call may end because its user was removed. Its key must not hold up the others then.
        store: store.own(),
        runtime: Handle::current(),
        place: WaitPosition { key, created: pair.created, lease },
        written: pair.modified,
        // If the key has existed before, an earlier call may have its turn.
        is_armed: pair.created == pair.modified,
    })
}

fn find(key: &Bytes) -> RangeQuery {
    RangeQuery { range: KeyRange::key(key.clone()), keys_only: true, ..RangeQuery::default() }
}

async fn grant(store: &Store) -> Result<i64, Failure> {
    match store.run(&Command::Grant { id: 0, seconds: LEASE_SECONDS }).await?.body {
        ResponseBody::Lease { id, .. } => Ok(id.into()),
        body => Err(unexpected(&body)),
    }
}

/// Waits until the client has its turn: until all older keys in the line are deleted.
async fn wait_for_those_before(
    store: &Store,
    hub: &Arc<WatchHub>,
    name: &[u8],
    leaving: &mut Leaving,
) -> Result<(), Failure> {
    let before = ReadRequest::Range(RangeQuery {
        range: line(name),
        limit: 1,
        order: SortOrder::Descending,
        target: SortField::Created,
        created_max: leaving.place.created.0.cast_signed() - 1,
        ..RangeQuery::default()
    });
    let mut changes = Changes::new(store, hub);
    loop {
        let Some(next) = only_pair(store.ask_with_retries(&before).await?)? else { return Ok(()) };
        // No call with our key can have had its turn yet.
        leaving.is_armed = true;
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
struct Leaving {
    store: Store,
    runtime: Handle,
    place: WaitPosition,
    /// The revision in which this call has written the key.
    written: Revision,
    /// Whether to give up the place.
    is_armed: bool,
}

impl Drop for Leaving {
    fn drop(&mut self) {
        if !self.is_armed {
            return;
        }
        let range = KeyRange::key(self.place.key.clone());
        let expected = ExpectedValue::Modified(self.written.0.cast_signed());
        let txn = Txn {
            compares: vec![TxnCondition { range: range.clone(), result: ComparisonOp::Equal, expected }],
            then: vec![TxnOperation::Delete(Delete { range, previous: false })],
            otherwise: Vec::new(),
        };

        // The key blocks all later waiters. If this host stops first, the key is deleted when its lease ends.
        let (store, command) = (self.store.clone(), Command::Txn(txn));
        self.runtime.spawn(async move {
            while store.run(&command).await.is_err_and(|failure| store.is_worth_retrying(&failure)) {
                sleep(RETRY_AFTER).await;
            }
        });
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
