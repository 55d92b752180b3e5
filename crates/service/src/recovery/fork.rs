//! Turns a copy of a cluster's disks into a cluster of its own (ADR-0076).
//!
//! The hosts have been separated from the original before they started. One of them now does the rest: a rescue
//! without the hosts that were not copied, the hold of a restore, and at last a new life. Until then the cluster is
//! closed. Every step can be repeated, so a restart simply begins again.

use std::time::Duration;

use tokio::time::sleep;
use z4_host::{FencedHosts, RescueAction};
use z4_registry::RecoveryCommand;
use z4_types::alerts::Condition;
use z4_types::{ClusterIncarnation, Failure, HostId, ShardId};

use super::{RecoveryApi, RescueOptions, ShardRescuePlan};
use crate::rpc::Rpc;
use crate::{BuiltinCaller, CALL_MAX, Deadline, Service};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
const WARNING_TOPIC: &str = "fork";

pub(super) static UNMUTE: Rpc<(), ()> = Rpc::new("recovery.unmute", |context, ()| {
    context.service.handle().unmute();
    Box::pin(async { Ok(()) })
});

/// Finishes the fork of this host's cluster.
pub(crate) async fn finish(service: Service) {
    let handle = service.handle();
    let session = service.session(BuiltinCaller::Host);
    while handle.is_forking() && !handle.is_stopping() {
        let copied = handle.fork_hosts();
        let coordinator = {
            let registry = handle.registry();
            let hosts = registry.members().chain(registry.hosts_with_data());
            hosts.map(|host| host.id.clone()).find(|host| copied.contains(host))
        };
        if coordinator.as_ref() == Some(&handle.identity().host) {
            let call = session.call_until(Deadline::of(Some(CALL_MAX), Duration::ZERO));
            let failure = Box::pin(call.recovery().fork(&copied)).await.err();
            let warning = failure.map(|failure| format!("the fork has not finished: {}", failure.message));
            handle.set_warning(Condition::RecoveryNeeded, WARNING_TOPIC, warning);
        }
        sleep(RETRY_PAUSE).await;
    }
    handle.set_warning(Condition::RecoveryNeeded, WARNING_TOPIC, None);

    // A restart begins with the registry of the last checkpoint, in which the fork would be unfinished.
    drop(handle.router().local.look(|driver| driver.want_checkpoint()).await);
}

impl RecoveryApi<'_> {
    async fn fork(self, copied: &[HostId]) -> Result<(), Failure> {
        let handle = self.0.handle();
        let cluster = handle.identity().cluster;

        // After a restart, the log may show that the fork has finished.
        self.has_registry_leader().await;
        if !handle.is_forking() {
            return Ok(());
        }

        let lost = {
            let registry = handle.registry();
            let hosts = registry.hosts.iter().map(|host| host.id.clone());
            Vec::from_iter(hosts.filter(|host| registry.holds_replicas(host) && !copied.contains(host)))
        };
        self.choose_newest_copies(&lost).await?;
        self.rescue(&RescueOptions { lost, ..RescueOptions::default() }).await?;

        // The disks may have been copied at different moments, so the shards must settle as after a restore.
        let floor = self.next_floor();
        self.record(RecoveryCommand::BeginFork { cluster, floor }).await?;
        self.settle(floor).await?;

        self.spread_hold().await?;

        let life = ClusterIncarnation(u64::from_le_bytes(crate::tokens::random()).max(1));
        let text = format!("turned a copy of cluster {} into cluster {cluster}", handle.registry().cluster);
        self.0
            .audited("cluster-forked", text, self.record(RecoveryCommand::FinishFork { cluster, life }))
            .await
    }

    /// Lets the longest log of each shard take over, and then allows elections. Otherwise, two disks that were copied
    /// early could elect a leader that lacks entries which the third has committed.
    async fn choose_newest_copies(self, lost: &[HostId]) -> Result<(), Failure> {
        let handle = self.0.handle();
        if handle.is_muted() {
            self.choose_for_later_shards(lost).await?;
            for mut shard in self.census(lost, &FencedHosts::new()).await? {
                let logs_differ = shard.copies.windows(2).any(|pair| pair[0].end != pair[1].end);
                if logs_differ && matches!(shard.fate, RescueAction::Intact) {
                    shard.fate = RescueAction::from_best(&shard.copies);
                    self.carry_out(&shard, self.next_floor()).await?;
                }
            }
            handle.unmute();
        }

        for host in self.survivors(lost) {
            self.0.on_host(&host, ShardId(0), &UNMUTE, ()).await?;
        }
        Ok(())
    }

    /// Does the same for the shards that were created after this host's disk was copied.
    async fn choose_for_later_shards(self, lost: &[HostId]) -> Result<(), Failure> {
        let registry = self.0.handle().registry();
        for (shard, copies) in self.collect_copies(self.survivors(lost), &FencedHosts::new()).await? {
            let is_later = registry.shard(shard).is_none() && !registry.is_deleted(shard);
            let fate = RescueAction::from_best(&copies);
            if is_later && matches!(fate, RescueAction::Continues(_)) {
                let plan = ShardRescuePlan { shard, name: shard.to_string(), fate, copies };
                self.carry_out(&plan, self.next_floor()).await?;
            }
        }
        Ok(())
    }
}
