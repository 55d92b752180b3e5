//! Stale reads: they show what the replica on this host has applied, without asking the leader.
//!
//! Everything that is applied is committed. So a stale read shows a state that was once true, at one index of the
//! log. It may miss the newest changes. It works without a majority, even on a host that is cut off. Each answer
//! contains its index ([`Freshness`]). A reader can ask for a state that is not older than the one it has seen
//! before.
//!
//! # Invariants
//! - A replica that has no complete data, because it waits for a snapshot or is installing one, refuses stale reads.
//!   Otherwise it would say that tasks do not exist.
//! # Caveats
//! - After a restart, a replica continues from its last checkpoint until it learns what is committed. So its index
//!   can go back.

use std::sync::Arc;

use bytes::Bytes;
use z4_multiraft::{Applied, Driver, StateMachine as _};
use z4_registry::{Registry, Replica};
use z4_store::View;
use z4_tasks::{Fault, ListFilter, Page, TaskInfo};
use z4_types::{BucketId, HostId, Index, Millis, ShardId, TaskId};

use super::Handle;
use super::reads::{ListRequest, Test, page, storage};
use crate::error::Error;
use crate::machine::HostMachine;
use crate::rows::{RowsRef, ViewRows};
use crate::shard::{Reply, reply};

/// Which state of the shard a stale read has returned, and how old it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Freshness {
    /// The log index of the state. The state includes all entries up to this one, and none after it.
    pub applied: Index,
    /// The wall time of the last entry up to that index, or 0 if there is none. If nothing happens in the shard,
    /// this time is old although the replica is up to date.
    pub time: Millis,
    /// The current wall time of this host. It decides which tasks are due.
    pub now: Millis,
}

/// Where a bucket is, according to this host's registry.
#[derive(Clone, Copy)]
struct BucketPlace {
    bucket: BucketId,
    shard: ShardId,
    /// The number of the move that has brought it there.
    since: u64,
}

impl BucketPlace {
    /// Checks that the rows of a replica have the bucket. They may be older than the move that has brought it, or
    /// newer than the one that takes it away.
    fn check(self, rows: &dyn z4_tasks::Read) -> Result<(), Error> {
        let moves = z4_tasks::move_state(rows).map_err(storage)?;
        let is_there = !moves.closed.contains(self.bucket) && moves.epoch() >= self.since;
        if is_there { Ok(()) } else { Err(Error::NoReplica(self.shard)) }
    }
}

impl Handle {
    /// Returns a task and its result, as the replica on this host knows them, or None if the task does not exist
    /// there.
    ///
    /// # Errors
    /// `NoReplica`; `NoSuchShard`; `Overloaded`, `Stopping`, `NotJoined`, `Removed`; `Storage`.
    pub async fn get_stale(
        &self,
        id: TaskId,
    ) -> Result<(Freshness, Option<(TaskInfo, Option<Bytes>)>), Error> {
        let place @ BucketPlace { shard, .. } = self.place_of(id.bucket())?;
        let permit = self.permit(0)?;
        let (reply, answer) = reply(Some);
        self.shared.runner.look(move |driver| {
            let found = applied(driver, shard, Index(0)).and_then(|(freshness, shown)| {
                let rows = RowsRef(shown.store);
                place.check(&rows)?;
                let Some(info) = z4_tasks::get(&rows, id).map_err(storage)? else {
                    return Ok((freshness, None));
                };
                let has_result = info.result_bytes.is_some();
                let result = if has_result { z4_tasks::result(&rows, id).map_err(storage)? } else { None };
                Ok((freshness, Some((info, result))))
            });
            reply(found);
            drop(permit);
        });
        answer.await.unwrap_or(Err(Error::Stopping))
    }

    /// Returns a page of the tasks of a queue, as the replica on this host knows them, or None if it has no such
    /// queue. The replica must have applied `at_least`. `wanted_at` gets the time of the answer and returns the
    /// filter and the test; those in the request are ignored.
    ///
    /// # Errors
    /// `Behind`, or as [`Handle::get_stale`].
    pub async fn list_stale(
        &self,
        request: ListRequest,
        at_least: Index,
        wanted_at: impl Fn(Millis) -> (ListFilter, Option<Test>) + Send + Sync + 'static,
    ) -> Result<(Freshness, Option<Page>), Error> {
        let place @ BucketPlace { shard, .. } = self.place_of(BucketId::of(&request.queue))?;
        let read = move |freshness: Freshness, view: &View| {
            if let Err(error) = place.check(&ViewRows(view)) {
                return Ok(Err(error));
            }
            let (filter, test) = wanted_at(freshness.now);
            page(view, &ListRequest { filter, test, ..request.clone() }).map(Ok)
        };
        let (freshness, page) = self.view_stale(shard, at_least, read).await?;
        Ok((freshness, page?))
    }

    fn place_of(&self, bucket: BucketId) -> Result<BucketPlace, Error> {
        let buckets = &self.registry().buckets;
        let shard = buckets.holder(bucket).ok_or(Error::NotJoined)?;
        Ok(BucketPlace { bucket, shard, since: buckets.since(bucket) })
    }

    /// Reads a frozen view of the replica on this host, on another thread.
    pub(super) async fn view_stale<T: Send + 'static>(
        &self,
        shard: ShardId,
        at_least: Index,
        read: impl Fn(Freshness, &View) -> Result<T, Fault> + Send + Sync + 'static,
    ) -> Result<(Freshness, T), Error> {
        let ask = |reply: Reply<(Freshness, View)>| {
            self.shared.runner.look(move |driver| {
                let view = applied(driver, shard, at_least).and_then(|(freshness, shown)| {
                    let view = shown.store.view().map_err(|e| Error::Storage(e.kind(), e.to_string()))?;
                    Ok((freshness, view))
                });
                reply(view);
            });
        };
        self.viewed(ask, Arc::new(read)).await
    }

    /// Returns the other hosts that should have a replica of `shard`, each with the address (host:port) of its API
    /// named `door`. Ask them in this order. This host does not know whether they are running and have data.
    #[must_use]
    pub fn holders(&self, shard: ShardId, door: &str) -> Vec<(HostId, String)> {
        holders(&self.registry(), shard, &self.identity().host, door)
    }
}

/// Returns the hosts other than `own` that have replicas of `shard`, with the address of their API named `door`.
/// Those that will keep them come first. Different hosts get different orders, so that they do not all ask the same
/// one.
fn holders(registry: &Registry, shard: ShardId, own: &HostId, door: &str) -> Vec<(HostId, String)> {
    let mut replicas: Vec<&Replica> =
        registry.replicas_of(shard).iter().filter(|replica| replica.host != *own).collect();
    if !replicas.is_empty() {
        let place = registry.hosts.iter().position(|host| host.id == *own).unwrap_or(0);
        let first = place % replicas.len();
        replicas.rotate_left(first);
    }
    replicas.sort_by_key(|replica| replica.role);
    let hosts = replicas.into_iter().filter_map(|replica| registry.host(&replica.host));
    let members = hosts.filter(|host| host.is_member());
    members.filter_map(|host| Some((host.id.clone(), host.door(door)?.to_owned()))).collect()
}

/// Returns the state that this host's replica of `shard` has applied, and how fresh it is.
pub(crate) fn applied(
    driver: &mut Driver<HostMachine>,
    shard: ShardId,
    at_least: Index,
) -> Result<(Freshness, Applied<'_, HostMachine>), Error> {
    if driver.is_stopped(shard) {
        return Err(Error::ReplicaStopped(shard));
    }
    let shown = driver.applied(shard).ok_or(Error::NoReplica(shard))?;
    let applied = shown.store.meta().applied;
    if applied < at_least {
        return Err(Error::Behind { shard, applied, at_least });
    }
    Ok((Freshness { applied, time: shown.machine.time().wall, now: shown.now.wall }, shown))
}

#[cfg(test)]
mod tests {
    use super::super::reads::tests::task;
    use std::collections::BTreeMap;

    use super::*;
    use crate::config::Config;
    use crate::running::Host;
    use z4_registry::{Host as Member, Role};
    use z4_tasks::command::Due;
    use z4_types::{ClusterId, Duration, QueueName};

    #[tokio::test]
    async fn a_stale_read_says_which_state_it_shows() {
        let dir = tempfile::tempdir().expect("a directory");
        let host = Host::start_alone(&Config::single("one", dir.path()), |_| {}).expect("starts");
        assert!(host.wait_until_serving(std::time::Duration::from_secs(60)), "leads its shards");
        let handle = host.handle();
        let queue = QueueName::new("mail").expect("valid");
        let tasks = [task(Due::Now), task(Due::After(Duration(3_600_000)))];
        let created = handle.create(queue.clone(), None, &tasks).await.expect("creates");
        let id = created[1].as_ref().expect("created").id;
        let (freshness, found) = handle.get_stale(id).await.expect("answers");
        let (info, result) = found.expect("is there");
        assert_eq!(result, None, "it was not acked");
        assert!(info.next_try().is_some_and(|at| at > freshness.now));
        assert!(freshness.applied > Index(1) && freshness.now >= freshness.time);
        assert_eq!(freshness.time, info.created_at, "the create was the last entry");
        let gone = TaskId(id.0 ^ 1 << 20);
        assert_eq!(handle.get_stale(gone).await.expect("answers").1, None);

        let request = |queue: &QueueName| ListRequest {
            queue: queue.clone(),
            filter: ListFilter::default(),
            after: None,
            limit: 100,
            test: None,
        };
        // The end is one millisecond later, because the task may be due in the current one.
        let due = |now: Millis| {
            let to = Some(now + Duration(1));
            (ListFilter { tried_to: to, ..ListFilter::OPEN }, None)
        };
        let all = |_| (ListFilter::default(), None);
        let list = handle.list_stale(request(&queue), freshness.applied, all);
        assert_eq!(list.await.expect("answers").1.expect("a page").tasks.len(), 2);
        let list = handle.list_stale(request(&queue), Index(0), due);
        assert_eq!(
            list.await.expect("answers").1.expect("a page").tasks.len(),
            1,
            "only tasks that were due at the time of the answer are listed"
        );
        let unknown = QueueName::new("unknown").expect("valid");
        assert_eq!(handle.list_stale(request(&unknown), Index(0), all).await.expect("answers").1, None);
        let ahead = Index(freshness.applied.0 + 1_000);
        let behind = handle.list_stale(request(&queue), ahead, all).await.expect_err("not there yet");
        assert!(matches!(behind, Error::Behind { at_least, .. } if at_least == ahead), "{behind}");
        assert_eq!(handle.request_bytes(), 0, "the memory is released");
        host.stop().expect("stops");
        assert_eq!(handle.get_stale(id).await.expect_err("is refused"), Error::Stopping);
    }

    #[test]
    fn voters_are_asked_first_and_leaving_replicas_last_and_hosts_start_at_different_ones() {
        let host = |name: &str| {
            let mut host = Member::new(HostId(name.into()), format!("{name}:1"));
            host.doors = BTreeMap::from([("api".into(), format!("{name}:2"))]);
            host
        };
        let mut registry =
            Registry::form(ClusterId(1), "z4", host("a"), &z4_registry::Layout::of_tasks(1)).expect("forms");
        registry.hosts.extend(["b", "c", "d", "e"].map(host));
        registry.hosts[4].doors.clear();
        let replica = |(id, name, role): (u64, &str, Role)| Replica::new(id, HostId(name.into()), role);
        let replicas = [
            (1, "a", Role::Leaving),
            (2, "b", Role::Voter),
            (3, "c", Role::Learner),
            (4, "d", Role::Voter),
            (5, "e", Role::Voter),
        ]
        .map(replica);
        registry.shards.update(ShardId(1), |shard| shard.replicas = replicas.to_vec());
        let check = |own: &str, expected: &[&str]| {
            let found = holders(&registry, ShardId(1), &HostId(own.into()), "api");
            let names: Vec<&str> = found.iter().map(|(host, _)| &*host.0).collect();
            assert_eq!(names, expected, "from {own}");
            assert!(found.iter().all(|(host, service)| *service == format!("{}:2", host.0)));
        };
        check("nobody", &["b", "d", "c", "a"]);
        check("d", &["b", "c", "a"]);
        check("c", &["d", "b", "a"]);
        assert!(holders(&registry, ShardId(9), &HostId("a".into()), "api").is_empty());
    }
}
