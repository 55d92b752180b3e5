//! What an operator needs for a rolling upgrade: whether a host may stop, and holding or finishing the upgrade
//! (ADR-0039).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use z4_access::{Resource, Verb};
use z4_host::{Error, ReplicaStatus};
use z4_registry::{Registry, RegistryCommand, RegistryRefusal, UpgradeCommand};
use z4_types::{ClusterVersion, ErrorKind, Failure, HostId, ShardId, reason};

use crate::CallContext;
use crate::rpc::Rpc;

/// Hosts need a fraction of this to record new versions.
const FINISH_WAIT: Duration = Duration::from_secs(3);

/// A replica that works and knows a leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct WorkingReplica {
    shard: ShardId,
    replica: u64,
    /// The voters, and during a change also the former ones.
    voters: [Vec<u64>; 2],
    /// The members that are up to date. Empty unless this replica leads.
    caught_up: Vec<u64>,
}

pub(crate) static WORKING: Rpc<(), Vec<WorkingReplica>> = Rpc::new("upgrades.working", |context, ()| {
    Box::pin(async move {
        // The replicas of an impaired host may be up to date, but no majority can rely on them.
        let handle = context.service.handle();
        if handle.impairment().is_some() {
            return Ok(Vec::new());
        }
        let replicas = handle.unless_driver_hangs(handle.replicas()).await?;
        Ok(replicas.into_iter().filter_map(WorkingReplica::of).collect())
    })
});

impl WorkingReplica {
    fn of(status: ReplicaStatus) -> Option<Self> {
        let caught_up = status.progress.iter().filter(|peer| peer.has_caught_up(status.commit));
        (status.leader > 0 && !status.stopped && status.trouble.is_none()).then(|| Self {
            shard: status.shard,
            replica: status.replica,
            caught_up: caught_up.map(|peer| peer.replica).collect(),
            voters: [status.membership.voters, status.membership.voters_outgoing],
        })
    }
}

impl CallContext<'_> {
    /// Returns the names of the shards that would have no majority of up-to-date replicas if `host` stopped now.
    pub async fn shards_needing(self, host: &HostId) -> Result<Vec<String>, Failure> {
        self.authorize(Verb::Monitor, Resource::Cluster)?;
        let registry = self.handle().registry();
        registry.host(host).ok_or_else(|| Error::from(RegistryRefusal::NotFound(host.clone())))?;
        let mut working = BTreeMap::<_, Vec<_>>::new();
        for replica in self
            .recovery()
            .everywhere(&WORKING, ())
            .await
            .into_iter()
            .flat_map(|(_, all)| all.unwrap_or_default())
        {
            working.entry(replica.shard).or_default().push(replica);
        }
        let needing = registry.shards.iter().filter(|shard| {
            shard
                .on(host)
                .is_some_and(|replica| !working.get(&shard.id).is_some_and(|all| survives(all, replica.id)))
        });
        Ok(needing.map(|shard| shard.name.clone()).collect())
    }

    /// Refuses `what`, such as "a standby", unless the cluster has `version`.
    ///
    /// # Errors
    /// `Conflict`, with what the upgrade is waiting for.
    pub async fn require_version(self, version: ClusterVersion, what: &str) -> Result<(), Failure> {
        let mut registry = self.handle().registry();
        if !registry.has_version(version) {
            registry = self.settled_versions().await?;
        }
        if registry.has_version(version) {
            return Ok(());
        }

        let advice = registry
            .upgrade_state()
            .unwrap_or_else(|| "upgrade all hosts, and run `z4t upgrade finish`".into());
        let text =
            format!("{what} needs cluster version {} (z4 {}): {advice}", version.number(), version.release());
        Err(Failure::new(ErrorKind::Conflict, reason::UPGRADE_NEEDED, text))
    }

    /// Returns the registry. Waits a moment if its versions are about to rise, as those of a new cluster are.
    pub(crate) async fn settled_versions(self) -> Result<Arc<Registry>, Failure> {
        let is_settled = |Registry { upgrade, .. }: &Registry| {
            upgrade.wanted.number > 0 && upgrade.current.covers(&upgrade.wanted)
        };
        self.read(self.handle().wait_for_registry(FINISH_WAIT, is_settled)).await?;
        Ok(self.handle().registry())
    }

    /// Holds or finishes an upgrade if there is a `command`, and returns the registry afterwards.
    pub async fn upgrade(self, command: Option<UpgradeCommand>) -> Result<Arc<Registry>, Failure> {
        self.authorize(if command.is_some() { Verb::Operate } else { Verb::Monitor }, Resource::Cluster)?;
        if let Some(command) = command {
            self.write(self.session.signed_handle().operate(RegistryCommand::Upgrade(command))).await?;
            self.handle()
                .wait_for_registry(FINISH_WAIT, |registry| {
                    registry.upgrade.current.covers(&registry.upgrade.wanted)
                })
                .await?;
        }
        Ok(self.handle().registry())
    }
}

/// Returns whether a shard with these replicas goes on without the one that is `stopping`.
fn survives(working: &[WorkingReplica], stopping: u64) -> bool {
    working.iter().filter(|leader| !leader.caught_up.is_empty()).any(|leader| {
        let counts = |id: &&u64| {
            **id != stopping
                && leader.caught_up.contains(id)
                && working.iter().any(|each| each.replica == **id)
        };
        leader
            .voters
            .iter()
            .all(|voters| voters.is_empty() || 2 * voters.iter().filter(counts).count() > voters.len())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_voters_that_answer_and_are_up_to_date_count() {
        let may_stop = |answering: &[u64], caught_up: &[u64]| {
            let working = |&replica| WorkingReplica {
                shard: ShardId(1),
                replica,
                voters: [vec![1, 2, 3], vec![]],
                caught_up: if replica == 1 { caught_up.into() } else { vec![] },
            };
            Vec::from_iter((1..=4).filter(|id| survives(&Vec::from_iter(answering.iter().map(working)), *id)))
        };
        assert_eq!(may_stop(&[1, 2, 3], &[1, 2, 3]), [1, 2, 3, 4]);
        assert_eq!(may_stop(&[1, 2, 3, 4], &[1, 2, 4]), [3, 4]);
        assert_eq!(may_stop(&[1, 2], &[1, 2, 3]), [3, 4]);
        assert!(may_stop(&[2, 3], &[]).is_empty());
    }
}
