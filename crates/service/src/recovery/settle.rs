//! The end of a rescue or a restore: task shards that come from different moments agree again.
//!
//! A bucket belongs to the shard that has its newest complete rows, whatever the registry thought. Tasks that wait for
//! tasks of other shards ask for their links again. Every step can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use z4_host::{Idempotency, RetryBackoff};
use z4_registry::RecoveryCommand;
use z4_task_shard::ShardRowsRef;
use z4_tasks::command::Command;
use z4_tasks::outcome::CommandRefusal;
use z4_tasks::{
    DependencyLinkCommand, DependencyLinkResult, DependencyNotice, DependencyStatuses, MoveAttempt,
    MoveCommand, MoveState, task_of,
};
use z4_types::{BucketId, BucketSet, ClusterVersion, ErrorKind, Failure, ShardId, TaskId};

use super::{RecoveryApi, too_slow};
use crate::Service;
use crate::leader_jobs::{by_holder, link};
use crate::refusals::refused;
use crate::rpc::{Proposal, Rpc, outcome};

/// How many links are renewed at a time.
const PAGE: usize = 500;
/// The timeout for asking a leader which notices are quarantined. If it expires, we resend all unhandled ones.
const QUARANTINE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the buckets in use, and the number of queues.
pub(super) static USED: Rpc<(), (BucketSet, usize)> = Rpc::new("recovery.used", |context, ()| {
    Box::pin(async move {
        Ok(context
            .read([], |tasks| Ok((tasks.shard.machine().used_buckets(), tasks.shard.machine().queue_count())))
            .await?
            .1)
    })
});

/// Notices, and the row to go on with.
type Awaited = (Vec<DependencyNotice>, Option<Vec<u8>>);

static AWAITED: Rpc<Vec<u8>, Awaited> = Rpc::new("recovery.awaited", |context, from| {
    Box::pin(async move {
        Ok(context
            .read([], move |tasks| {
                tasks.shard.machine().awaited_notices(&ShardRowsRef(tasks.store), &from, PAGE)
            })
            .await?
            .1)
    })
});

/// Looks up the notice that a shard has stored for each link, if any.
static STORED: Rpc<Vec<DependencyNotice>, Vec<Option<DependencyNotice>>> =
    Rpc::new("recovery.stored_notices", |context, links| {
        Box::pin(async move {
            let buckets: Vec<_> = links.iter().map(|link| link.task.bucket()).collect();
            let stored = context.read(buckets, move |tasks| {
                links.iter().map(|link| link.stored(&ShardRowsRef(tasks.store))).collect()
            });
            Ok(stored.await?.1)
        })
    });

/// Filters out the notices that are quarantined.
static UNQUARANTINED: Rpc<Vec<DependencyNotice>, Vec<DependencyNotice>> =
    Rpc::new("recovery.unquarantined", |context, mut notices| {
        Box::pin(async move {
            let (_, quarantine) =
                context.read([], |tasks| Ok(tasks.shard.machine().quarantine().clone())).await?;
            notices.retain(|notice| !quarantine.covers(notice.scope()));
            Ok(notices)
        })
    });

pub(super) fn offer(service: &Service) {
    USED.offer(service);
    AWAITED.offer(service);
    STORED.offer(service);
    UNQUARANTINED.offer(service);
}

impl RecoveryApi<'_> {
    pub(super) async fn settle(self, floor: u64) -> Result<(), Failure> {
        let (call, shards, mut claims) = (self.0, self.task_shards(), Vec::new());
        let number = call.handle().registry().settling_move();
        for &shard in &shards {
            let state = self.move_step(shard, number, z4_tasks::MoveOperation::Halt).await?;
            claims.push((
                shard,
                state.claim(&call.run(call.route(shard, Idempotency::Reads), &USED, || ()).await?.0),
            ));
        }
        claims.sort_by_key(|(_, (epoch, _))| *epoch);
        let holders = claims.into_iter().map(|(shard, (_, buckets))| (shard, buckets)).collect();
        self.record(RecoveryCommand::Settle { floor, holders }).await?;
        for &shard in &shards {
            let own: BucketSet = call.handle().registry().buckets.of(shard).collect();
            while self
                .move_step(shard, number, z4_tasks::MoveOperation::Settle(own))
                .await?
                .closed
                .intersection(&own)
                != BucketSet::NONE
            {}
        }
        for shard in shards {
            self.link_again(shard).await?;
        }
        self.record(RecoveryCommand::Finish { floor }).await
    }

    async fn move_step(
        self,
        shard: ShardId,
        number: u64,
        step: z4_tasks::MoveOperation,
    ) -> Result<Box<MoveState>, Failure> {
        let command =
            Command::Move(Box::new(MoveCommand { attempt: MoveAttempt { number, count: 0 }, step }));
        let mut pauses = RetryBackoff::default();
        loop {
            match self.0.propose(shard, Idempotency::Safe, Proposal::own(&command), outcome!(MoveState)).await
            {
                Err(failure) if failure.kind.is_temporary() => {
                    self.0.pause(&mut pauses, too_slow(&format!("shard {shard} has no leader yet"))).await?
                }
                state => return state,
            }
        }
    }

    pub(super) async fn link_again(self, shard: ShardId) -> Result<(), Failure> {
        let (call, mut next) = (self.0, Some(Vec::new()));
        let mut failing_queues = BTreeSet::new();
        while let Some(from) = next {
            let notices;
            (notices, next) =
                call.run(call.route(shard, Idempotency::Reads), &AWAITED, || from.clone()).await?;
            let ended = self.renew_links(notices, &mut failing_queues).await?;
            if !ended.is_empty() {
                self.notify_all(shard, ended).await?;
            }
        }
        Ok(())
    }

    /// Relinks dependents to their predecessors. Returns a notice for each link whose predecessor has already ended.
    async fn renew_links(
        self,
        links: Vec<DependencyNotice>,
        failing_queues: &mut BTreeSet<u32>,
    ) -> Result<Vec<DependencyNotice>, Failure> {
        let call = self.0;
        let mut awaited = BTreeMap::<_, BTreeSet<_>>::new();
        for link in &links {
            awaited.entry(link.to).or_default().insert(link.task);
        }
        let mut standings = BTreeMap::new();
        for (to, tasks) in awaited {
            standings.insert(to, self.link_around_bugs(to, tasks, failing_queues).await?);
        }
        let unlinked = links.iter().filter(|link| !standings[&link.to].contains_key(&link.task));
        for task in BTreeSet::from_iter(unlinked.map(|link| task_of(link.task))) {
            tracing::warn!(%task, "because of a bug, the dependents of this task may stay blocked");
        }

        // Prefer a stored notice, because its task may have been redriven or forgotten since.
        // Hosts running 0.2.0 do not have this call.
        let registry = call.handle().registry();
        let mut ended = Vec::new();
        for (source, links) in by_holder(&registry, links, |link| link.task.bucket()) {
            let stored = if registry.upgrade.current.cluster() >= ClusterVersion::THIRD {
                call.run(call.route(source, Idempotency::Reads), &STORED, || links.clone()).await?
            } else {
                vec![None; links.len()]
            };
            for (link, stored) in links.into_iter().zip(stored) {
                ended.extend(stored.or_else(|| link.if_ended(*standings[&link.to].get(&link.task)?)));
            }
        }
        Ok(ended)
    }

    /// Like [`link`], but leaves out the queues in which linking hits a bug. They must not keep the cluster closed.
    /// Each rejection pauses the shard, so we record such queues in `failing_queues` and do not retry them.
    async fn link_around_bugs(
        self,
        to: BucketId,
        mut tasks: BTreeSet<TaskId>,
        failing_queues: &mut BTreeSet<u32>,
    ) -> Result<DependencyStatuses, Failure> {
        tasks.retain(|task| !failing_queues.contains(&task.queue()));
        match link(self.0, to, &tasks).await {
            Err(failure) if failure.kind == ErrorKind::Internal => {}
            linked => return linked,
        }

        let mut standings = DependencyStatuses::new();
        for queue in BTreeSet::from_iter(tasks.iter().map(|task| task.queue())) {
            let tasks = tasks.iter().copied().filter(|task| task.queue() == queue).collect();
            match link(self.0, to, &tasks).await {
                Err(failure) if failure.kind == ErrorKind::Internal => _ = failing_queues.insert(queue),
                linked => standings.extend(linked?),
            }
        }
        Ok(standings)
    }

    /// Sends notices until all are handled or quarantined. One command handles only as many as its limits allow.
    async fn notify_all(self, shard: ShardId, mut notices: Vec<DependencyNotice>) -> Result<(), Failure> {
        let mut pauses = RetryBackoff::default();
        loop {
            let notify = Proposal::own(&Command::Link(DependencyLinkCommand::Notify(notices.clone())));
            if let DependencyLinkResult::Handled(handled) =
                self.0.propose(shard, Idempotency::Safe, notify, outcome!(Linked)).await?
            {
                // They are handled in order, but a quarantine can leave gaps.
                let mut handled = handled.iter().peekable();
                notices.retain(|notice| handled.next_if(|next| *next == notice).is_none());
            }

            // One bad dependent must not keep the cluster closed. A leader of 0.2.0 cannot answer this.
            let call = self.0.until(self.0.deadline.sooner(QUARANTINE_TIMEOUT));
            let route = call.route(shard, Idempotency::Reads);
            if !notices.is_empty()
                && let Ok(rest) = call.run(route, &UNQUARANTINED, || notices.clone()).await
            {
                if rest.len() < notices.len() {
                    tracing::warn!(%shard, "some dependents are quarantined, and stay blocked after this recovery");
                }
                notices = rest;
            }
            if notices.is_empty() {
                return Ok(());
            }
            self.0.pause(&mut pauses, refused(&CommandRefusal::OverBudget)).await?;
        }
    }
}
