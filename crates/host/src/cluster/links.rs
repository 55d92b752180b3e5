//! Sends requests for links, and their notices, to other shards (ADR-0026). `link.rs` in `z4-tasks` explains both.
//!
//! Each task shard that this host leads has a *courier*, a tokio task that sends the shard's notices. It has one batch on
//! its way to each shard, so a shard without a leader does not hold up the others. It keeps nothing that matters: the
//! courier of the next leader reads the same rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use z4_multiraft::Input;
use z4_tasks::command::Command;
use z4_tasks::outcome::Outcome;
use z4_tasks::{LinkAnswer, LinkStep, Notice, Standings};
use z4_types::{BucketId, BucketSet, Kind, ShardId, TaskId};

use super::{Cluster, PASS};
use crate::ask::{Answer, Question};
use crate::budget::Budget;
use crate::error::Error;
use crate::machine::HostWrite;
use crate::shard::{TaskProposal, Write, reply};

/// How long a leader has for one step. After that it may be frozen, so the step is sent again to whoever leads then.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a create waits for its links. This is enough for an election, and less than the usual deadline of a call.
const LINKS_PATIENCE: Duration = Duration::from_secs(3);
/// How long to wait after a step that made no progress.
const RETRY: Duration = Duration::from_millis(20);

/// Starts couriers until the host stops.
pub(super) async fn run(this: Weak<Cluster>) {
    let mut couriers: BTreeMap<ShardId, JoinHandle<()>> = BTreeMap::new();
    while let Some(cluster) = this.upgrade().filter(|cluster| !cluster.is_stopped()) {
        couriers.retain(|_, courier| !courier.is_finished());
        for shard in cluster.registry().task_shards().map(|shard| shard.id).filter(|id| cluster.leads(*id)) {
            couriers.entry(shard).or_insert_with(|| tokio::spawn(courier(Weak::clone(&this), shard)));
        }
        drop(cluster);
        sleep(PASS).await;
    }
}

/// Sends the notices of a shard as long as this host leads it.
async fn courier(this: Weak<Cluster>, shard: ShardId) {
    let (mut deliveries, mut busy) = (JoinSet::new(), BTreeMap::<ShardId, BucketSet>::new());
    while let Some(cluster) = this.upgrade() {
        let (reply, notices) = reply(Some);
        let all_busy = busy.values().fold(BucketSet::NONE, |all, buckets| all.union(buckets));
        let wait = Write::AwaitNotices { busy: Box::new(all_busy), reply };
        cluster.runner.send(Input::Write(shard, HostWrite::Task(wait)));
        drop(cluster);
        tokio::select! {
            Some(delivered) = deliveries.join_next() => match delivered {
                Ok(to) => drop(busy.remove(&to)),
                Err(_) => return,
            },
            notices = notices => {
                let (Ok(Ok(notices)), Some(cluster)) = (notices, this.upgrade()) else { return };
                let registry = cluster.registry();
                for (to, notices) in cluster.by_holder(notices, |notice| notice.to) {
                    let buckets = registry.buckets.of(to).chain(notices.iter().map(|notice| notice.to)).collect();
                    let before = busy.insert(to, buckets);
                    // If a bucket has just moved to `to`, a batch may still be on its way there. These notices wait for it.
                    if before.is_none() {
                        deliveries.spawn(Arc::clone(&cluster).deliver(shard, to, notices));
                    }
                }
            }
        }
    }
}

impl Cluster {
    /// Asks the buckets of `tasks` how they stand, and for links to the bucket `to`. Waits some seconds for shards that
    /// have no leader, and for buckets that are moving.
    ///
    /// # Errors
    /// `DiskFull`, `Stopping`, or `Peer` if a shard does not answer. Never `Unknown`, because a link that nobody
    /// uses does no harm.
    pub(crate) async fn link(
        self: &Arc<Self>,
        to: BucketId,
        tasks: &BTreeSet<TaskId>,
    ) -> Result<Standings, Error> {
        let mut standings = Standings::new();
        timeout(LINKS_PATIENCE, self.ask_for_links(to, tasks, &mut standings)).await.unwrap_or(Ok(()))?;
        let Some(&task) = tasks.iter().find(|task| !standings.contains_key(task)) else {
            return Ok(standings);
        };
        let shard = self.registry().shard_of_task(task);
        let why = format!(
            "nothing was created: task {task} in `after` is in shard {shard}, which does not answer; retry"
        );
        Err(Error::Peer(Kind::Unavailable, why))
    }

    /// Asks all shards at the same time, and again until each task is in `standings`.
    async fn ask_for_links(
        self: &Arc<Self>,
        to: BucketId,
        tasks: &BTreeSet<TaskId>,
        standings: &mut Standings,
    ) -> Result<(), Error> {
        loop {
            let missing = tasks.iter().copied().filter(|task| !standings.contains_key(task));
            let mut asked = JoinSet::new();
            for (shard, tasks) in self.by_holder(missing, |task| task.bucket()) {
                let (cluster, step) = (Arc::clone(self), LinkStep::Link(to, tasks));
                asked.spawn(async move { cluster.link_at_leader(shard, step).await });
            }
            while let Some(answer) = asked.join_next().await {
                match answer {
                    Ok(Ok(LinkAnswer::Standings(some))) => standings.extend(some),
                    Ok(Err(error @ (Error::DiskFull | Error::Stopping))) => return Err(error),
                    _ => {}
                }
            }
            if standings.len() == tasks.len() {
                return Ok(());
            }
            sleep(RETRY).await;
        }
    }

    /// Sends notices of the shard `from`, and deletes those that were handled. Returns `to`.
    async fn deliver(self: Arc<Self>, from: ShardId, to: ShardId, notices: Vec<Notice>) -> ShardId {
        let is_forgotten = match self.link_at_leader(to, LinkStep::Notify(notices)).await {
            Ok(LinkAnswer::Handled(handled)) if !handled.is_empty() => {
                self.link_at_leader(from, LinkStep::Forget(handled)).await.is_ok()
            }
            _ => false,
        };
        if !is_forgotten {
            sleep(RETRY).await;
        }
        to
    }

    /// Proposes a step to a shard that this host leads. It takes no memory from the budget for requests: a create has
    /// reserved some for its links, and a courier has few notices on their way.
    pub(super) async fn link_here(&self, shard: ShardId, step: LinkStep) -> Result<LinkAnswer, Error> {
        let (reply, answer) =
            reply(|outcome| if let Outcome::Linked(answer) = outcome { Some(answer) } else { None });
        let proposal = TaskProposal::new(&Command::Link(step), reply, Budget::new(0).take_always(0));
        self.runner.send(Input::Write(shard, HostWrite::Task(Write::Propose(proposal))));
        answer.await.unwrap_or(Err(Error::Unknown))
    }

    async fn link_at_leader(&self, shard: ShardId, step: LinkStep) -> Result<LinkAnswer, Error> {
        if self.leads(shard) {
            return timeout(PATIENCE, self.link_here(shard, step)).await.unwrap_or(Err(Error::Unknown));
        }
        let (host, address) = self.leader_of(shard).ok_or(Error::NotLeader(shard))?;
        match self.call(&host, &address, &Question::Link(shard, step), PATIENCE).await? {
            Answer::Linked(answer) => Ok(answer),
            // A step takes no memory from the budget, so only the disk can be too full for it.
            Answer::Failed(Kind::Overloaded, _) => Err(Error::DiskFull),
            _ => Err(Error::NotLeader(shard)),
        }
    }

    /// Sorts items by the shard that holds their bucket, and keeps their order.
    fn by_holder<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        bucket: impl Fn(&T) -> BucketId,
    ) -> BTreeMap<ShardId, Vec<T>> {
        let (registry, mut shards) = (self.registry(), BTreeMap::<_, Vec<_>>::new());
        for item in items {
            if let Some(shard) = registry.buckets.holder(bucket(&item)) {
                shards.entry(shard).or_default().push(item);
            }
        }
        shards
    }
}
