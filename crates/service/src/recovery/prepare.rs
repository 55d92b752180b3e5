//! What comes before and after a restore: finding the data that it would replace, and closing and opening the cluster.
//!
//! A preview is true only as long as nothing arrives. So `z4t` closes the cluster, and looks again (ADR-0041).

use std::sync::Arc;

use z4_access::{Resource, Verb};
use z4_host::{FencedHosts, Idempotency, Registry, ReplicaRole, RetryBackoff};
use z4_kv::{KeyRange, RangeQuery, ReadRequest, ResponseBody};
use z4_registry::RecoveryCommand;
use z4_types::{ClusterVersion, Failure, Millis, ShardKind};

use super::{RecoveryApi, refusal, rescue, settle, too_slow};
use crate::refusals::has_moved;
use crate::rpc::{Proposal, Rpc};
use crate::{BuiltinCaller, KEY_STORE};

/// What a restore would find.
#[derive(Debug)]
pub struct RestorePlan {
    /// The newest registry.
    pub registry: Arc<Registry>,
    /// When the cluster was founded, as long as its feed of changes goes back so far.
    pub founded_at: Option<Millis>,
    /// The names of the shards that have data, if that was asked for.
    pub used_shards: Vec<String>,
}

pub(super) static IS_CLOSED: Rpc<(), bool> = Rpc::new("restore.is-closed", |context, ()| {
    Box::pin(async move { Ok(context.service.handle().registry().is_closed()) })
});

impl RecoveryApi<'_> {
    /// Says what a restore would find. With `finds_data`, all shards and their voters must answer.
    pub async fn plan_restore(self, finds_data: bool) -> Result<RestorePlan, Failure> {
        self.require_admin()?;
        self.0.cluster().catch_up().await?;
        let registry = self.0.settled_versions().await?;

        let oldest = self.0.read(self.0.handle().changes_stale(0, 1)).await?.pop();
        let founded_at = oldest.filter(|change| change.sequence == 1).map(|change| change.time);

        // All voters must write the restored rows, so the restore would hang after it has deleted the old ones.
        let outlier =
            self.0.handle().impaired_hosts().into_iter().find(|(_, impairment)| impairment.is_outlier);
        if let Some((host, impairment)) = outlier.filter(|_| finds_data) {
            let what =
                format!("host {host} is impaired: {impairment}; repair or remove it, and then restore again");
            return Err(refusal(what));
        }

        // The shards of an interrupted restore have no leaders, and nothing but its own rows.
        let looks = finds_data && !registry.recovery.is_restoring;
        if looks {
            // A silent host would stop the restore anyway, and should do so before the clients are shut out.
            self.is_closed_everywhere().await?;
        }
        let used_shards = if looks { self.used_shards().await? } else { Vec::new() };
        Ok(RestorePlan { registry, founded_at, used_shards })
    }

    /// Closes or opens the cluster, and notes the backup whose tasks are `carried` over the restore, if any.
    ///
    /// # Errors
    /// If some host may still accept tasks. The cluster is closed all the same.
    pub async fn prepare_restore(self, closes: bool, carried: String) -> Result<(), Failure> {
        self.require_admin()?;
        // The registry records the lives of a cluster only after its founders have agreed on a version.
        self.0.require_version(ClusterVersion::SECOND, "a restore into a cluster with data").await?;

        let text = match (closes, carried.as_str()) {
            (true, "") => "closed the cluster for a restore".to_owned(),
            (false, "") => "opened the cluster to clients".to_owned(),
            (_, place) => format!("saved the tasks from before the restore in {place}"),
        };
        let prepare = self.record(RecoveryCommand::Prepare { closes, carried });
        self.0.audited("restore-prepared", text, prepare).await?;
        if closes {
            self.wait_until_closed().await?;
            self.spread_hold().await?;
        }
        Ok(())
    }

    /// Returns when all task shards know whether deliveries are held. Their leaders would copy that only in the
    /// background.
    pub(super) async fn spread_hold(self) -> Result<(), Failure> {
        let policies = z4_task_shard::policies::command(&self.0.handle().registry()).map_err(|pattern| {
            refusal(format!("a newer version has set the policy {pattern}; use that version"))
        })?;
        for shard in self.task_shards() {
            self.0.propose(shard, Idempotency::Safe, Proposal::own(&policies), |_| Some(())).await?;
        }
        Ok(())
    }

    /// Lets deliveries and schedules go on after a restore, or without one if the cluster `begins_empty`. Returns
    /// whether anything was held.
    pub async fn release(self, begins_empty: bool) -> Result<bool, Failure> {
        self.0.authorize(Verb::Operate, Resource::Cluster)?;
        self.0.cluster().catch_up().await?;
        let registry = self.0.handle().registry();

        if registry.awaits_restore() && !begins_empty {
            return Err(refusal(
                "nothing was restored yet; run `z4t restore FROM`, or add --empty to start without data",
            ));
        }
        if registry.recovery.is_preparing {
            // Nothing was deleted, so the saved tasks are still here.
            let open = self.record(RecoveryCommand::Prepare { closes: false, carried: String::new() });
            self.0.audited("restore-prepared", "gave up a restore".into(), open).await?;
        } else if !registry.recovery.carried.is_empty() {
            return Err(refusal("the restore has not finished; run `z4t restore FROM` again"));
        }

        if begins_empty {
            let text = "let the cluster go on without a restore".to_owned();
            self.0.audited("restore-declined", text, self.record(RecoveryCommand::BeginEmpty)).await?;
        }
        self.record(RecoveryCommand::Release).await?;
        Ok(registry.policies.is_held || registry.recovery.is_preparing)
    }

    async fn wait_until_closed(self) -> Result<(), Failure> {
        let mut pauses = RetryBackoff::default();
        while !self.is_closed_everywhere().await? {
            self.0.pause(&mut pauses, too_slow("some hosts still accept clients")).await?;
        }
        Ok(())
    }

    /// Asks all hosts that could lead a task shard. Fails if one of them is silent.
    async fn is_closed_everywhere(self) -> Result<bool, Failure> {
        let registry = self.0.handle().registry();
        let mut is_closed = true;
        for (host, answer) in self.everywhere(&IS_CLOSED, ()).await {
            // A replica that is leaving can lead for as long as it has its vote.
            let may_lead = |replica: &z4_host::Replica| {
                replica.role == ReplicaRole::Voter
                    || answer.is_ok() && replica.observed == Some(ReplicaRole::Voter)
            };
            if registry.task_shards().any(|shard| shard.on(&host).is_some_and(may_lead)) {
                let why = format!(
                    "host {host} is not responding, and may still be accepting tasks; start it or remove it"
                );
                is_closed &= answer.map_err(|_| refusal(why))?;
            }
        }
        Ok(is_closed)
    }

    pub(super) async fn used_shards(self) -> Result<Vec<String>, Failure> {
        let mut pauses = RetryBackoff::default();
        loop {
            match self.read_used_shards().await {
                // The queues of a deleted shard may be in one that we have already found empty.
                Err(failure) if has_moved(&failure) => self.0.pause(&mut pauses, failure).await?,
                used => return used,
            }
        }
    }

    async fn read_used_shards(self) -> Result<Vec<String>, Failure> {
        let registry = self.0.handle().registry();
        let mut used = Vec::new();
        for shard in registry.task_shards() {
            let (_, queues) =
                self.0.run(self.0.route(shard.id, Idempotency::Reads), &settle::USED, || ()).await?;
            used.extend((queues > 0).then(|| shard.name.clone()));
        }
        used.extend(self.has_keys().await?.then(|| KEY_STORE.to_owned()));

        // We cannot look into users' machines. They count as used once they have applied a command.
        let is_ours = |kind| [ShardKind::TASKS, ShardKind::REGISTRY].contains(&kind);
        let others: Vec<_> =
            registry.shards.iter().filter(|shard| !is_ours(shard.kind) && shard.name != KEY_STORE).collect();
        if others.is_empty() {
            return Ok(used);
        }
        let mut changed = Vec::new();
        for (host, copies) in self.everywhere(&rescue::CENSUS, FencedHosts::new()).await {
            if others.iter().any(|shard| shard.voters().any(|voter| voter.host == host)) {
                changed.extend(copies?.iter().filter(|copy| copy.changed_at.0 > 0).map(|copy| copy.shard));
            }
        }
        used.extend(
            others.iter().filter(|shard| changed.contains(&shard.id)).map(|shard| shard.name.clone()),
        );
        Ok(used)
    }

    /// Returns whether the key-value store has keys, or a history of deleted keys.
    async fn has_keys(self) -> Result<bool, Failure> {
        if !self.has_revisions().await? {
            return Ok(false);
        }

        // A rescue or restore also raises the revision of an empty store, and compacts it at that revision.
        let has_no_history = matches!(
            self.ask_store(ReadRequest::Status).await?,
            Some(ResponseBody::Status(status)) if status.compacted == status.revision
        );
        let all = RangeQuery { range: KeyRange::prefix(b""), count_only: true, ..RangeQuery::default() };
        let is_empty = matches!(
            self.ask_store(ReadRequest::Range(all)).await?,
            Some(ResponseBody::Range { count: 0, .. })
        );
        Ok(!has_no_history || !is_empty)
    }

    /// Returns whether clients may have seen a revision of the key-value store other than the first.
    pub(super) async fn has_revisions(self) -> Result<bool, Failure> {
        let registry = self.0.handle().registry();
        let Some(shard) = registry.shard_named(KEY_STORE) else { return Ok(false) };

        // After an interrupted import, there is a single replica that never had rows.
        if shard.awaits_rows() {
            return Ok(false);
        }

        let status = self.ask_store(ReadRequest::Status).await?;
        Ok(!matches!(status, Some(ResponseBody::Status(status)) if status.revision.0 <= 1))
    }

    /// Returns the answer of the key-value store, or `None` if it refuses the question.
    async fn ask_store(self, question: ReadRequest) -> Result<Option<ResponseBody>, Failure> {
        // Only the host itself may read keys in a closed cluster.
        let session = self.0.service().session(BuiltinCaller::Host);
        let reply = session.call_until(self.0.deadline).keys().ask(&question).await?;
        Ok(reply.ok().map(|answer| answer.body))
    }
}
