//! Gives simulated hosts their cluster version and the server's defaults.
//!
//! On a real host, background jobs report the program's version (`host/src/cluster/upgrade.rs`) and give each shard its
//! share of the recent tasks (`service/src/leader_jobs.rs`). The simulator does not run those jobs, so this module
//! stands in for them. Five seeds in eight use the newest version, two upgrade to it under load, and one stays on the
//! oldest.
//!
//! # Caveats
//! - All hosts run this build. Only the end-to-end tests run the previous release.
//! - Hosts report a version without first writing it to their directories.

use z4_host::{HostMachine, applied};
use z4_multiraft::{Driver, ShardRequest};
use z4_registry::{FormatVersions, ProgramVersions, Registry, RegistryCommand, UpgradeCommand};
use z4_task_shard::{TaskProposal, TaskShard, WriteRequest, policies};
use z4_tasks::Policies;
use z4_tasks::command::Command as TaskCommand;
use z4_types::{ClusterVersion, HostId, Index};

/// Room for a few dozen recent tasks. No simulation fills the server's real share.
const SMALL_RECENT_BYTES: u64 = 10_000;

/// The versions and defaults of one seed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VersionPlan {
    /// A host gets the newest program when one of its replicas has applied this index. `None`: never.
    upgrade_at: Option<Index>,
    /// Caps each shard's share of the recent tasks.
    recent_bytes_max: u64,
}

impl VersionPlan {
    pub(crate) fn of(seed: u64) -> Self {
        // Other choices follow the lowest bits of the seed, so these need a hash to be independent of them.
        let [version, index, recent, ..] = xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes()).to_le_bytes();
        let upgrade_at = match version % 8 {
            0 => None,
            1 | 2 => Some(Index(20 + u64::from(index % 64))),
            _ => Some(Index(0)),
        };
        let recent_bytes_max = if recent.is_multiple_of(4) { SMALL_RECENT_BYTES } else { u64::MAX };
        Self { upgrade_at, recent_bytes_max }
    }

    /// Returns the next step of an upgrade that `host` should send to the registry, if any.
    pub(crate) fn next_step(
        self,
        host: &HostId,
        registry: &Registry,
        driver: &Driver<HostMachine>,
        reach: impl FnOnce(&'static str),
    ) -> Option<RegistryCommand> {
        let reported = registry.host(host)?.program.newest.number;
        let is_time = |at| driver.status().iter().any(|status| status.applied >= at);
        let is_upgraded = registry.upgrade.wanted.cluster() == ClusterVersion::NEWEST
            || self.upgrade_at.is_some_and(is_time);
        let version = if is_upgraded { ClusterVersion::NEWEST } else { ClusterVersion::OLDEST };

        let newest = FormatVersions::new(version, Default::default());
        if reported < newest.number {
            let program = ProgramVersions { required: newest.clone(), newest, ..ProgramVersions::default() };
            return Some(RegistryCommand::Upgrade(UpgradeCommand::Report { host: host.clone(), program }));
        }

        registry.upgrade_due()?;
        reach("upgrade under load");
        Some(RegistryCommand::Upgrade(UpgradeCommand::Finish))
    }

    /// Proposes the share of recent tasks to each shard that the host leads, unless the shard has it already.
    pub(crate) fn share_recent_bytes(self, registry: &Registry, driver: &mut Driver<HostMachine>) {
        let recent_bytes = policies::recent_bytes(registry).min(self.recent_bytes_max);
        for status in driver.status() {
            // Looking at the machine of another shard would keep it from hibernating.
            if !status.leading || !registry.has_task_shard(status.shard) {
                continue;
            }
            let Ok((_, shown)) = applied(driver, status.shard, Index(0)) else { continue };
            let Some(tasks) = shown.machine.native::<TaskShard>() else { continue };

            // Simulated clients set policies directly on the shard, so we keep those.
            let known = tasks.machine().policies();
            let wanted = Policies { recent_bytes, ..known.clone() };
            if wanted.replace(known) {
                let proposal = TaskProposal::new(&TaskCommand::SetPolicies(wanted), Box::new(drop), None);
                let write = WriteRequest::Propose(TaskProposal { grows: false, ..proposal });
                driver.input(ShardRequest::Write(status.shard, write.into()));
            }
        }
    }
}
