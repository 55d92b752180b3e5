//! The standby: hosts in another region that have a learner of every shard, and no vote (ADR-0044).
//!
//! A host gets this status with the command that adds it, so the plan never sees it as a place for voters. It becomes
//! an ordinary host when an operator promotes it, or when a rescue leaves no active host.

use z4_types::{ClusterVersion, HostId};

use crate::plan::host_selection::PlacementChoice;
use crate::{HostRecord, HostStatus, PlacementRules, Registry, RegistryRefusal, ReplicaRole, ShardRecord};

impl Registry {
    /// Returns the hosts of the standby.
    pub fn standby_hosts(&self) -> impl Iterator<Item = &HostRecord> {
        self.hosts.iter().filter(|host| host.is_standby())
    }

    /// Returns the members that do not belong to the standby.
    pub fn main_hosts(&self) -> impl Iterator<Item = &HostRecord> {
        self.members().filter(|host| !host.is_standby())
    }

    /// Returns whether `host` belongs to the standby.
    #[must_use]
    pub fn is_standby(&self, host: &HostId) -> bool {
        self.host(host).is_some_and(HostRecord::is_standby)
    }

    /// Returns whether `host` can get no copy of `shard`: it lacks the state machine, or has a forbidden tag.
    #[must_use]
    pub fn excludes(&self, shard: &ShardRecord, host: &HostRecord) -> bool {
        host.announced
            && !shard.is_registry()
            && PlacementChoice::new(self, shard).misfit(host, ReplicaRole::Learner).is_some()
    }

    pub(crate) fn add_standby(
        &mut self,
        host: &HostId,
        address: &str,
        instance: u64,
    ) -> Result<(), RegistryRefusal> {
        self.require_standby_version()?;

        // A late repeat must not take the votes from a host that was promoted since.
        let is_new = !self.host(host).is_some_and(HostRecord::is_member);
        self.add_host(host, address, Some(instance))?;
        if is_new {
            self.member_mut(host)?.status = HostStatus::Standby;
        }
        Ok(())
    }

    /// Checks that all hosts know what a standby is.
    ///
    /// # Errors
    /// `Invalid` before cluster version 2.
    fn require_standby_version(&self) -> Result<(), RegistryRefusal> {
        if self.has_version(ClusterVersion::SECOND) {
            return Ok(());
        }
        Err(RegistryRefusal::Invalid(
            "a standby needs cluster version 2; upgrade all hosts, and run `z4t upgrade finish`".into(),
        ))
    }

    /// After a takeover, sets aside the rules that keep shards from getting their voters here, such as a required tag
    /// of the lost region. Forbidden tags stay in force.
    pub(super) fn relax_placements(&mut self) {
        for shard in &self.shards.clone() {
            let PlacementRules { voters, forbidden, .. } = shard.rules().clone();
            let relaxed = ShardRecord {
                adjusted: Some(PlacementRules { voters, forbidden, ..PlacementRules::new() }),
                ..shard.clone()
            };

            let places = |shard| PlacementChoice::new(self, shard).fit_voters().len();
            if places(&relaxed) > places(shard) {
                self.shards.insert(relaxed);
            }
        }
    }

    /// Returns a warning for each host of the standby that cannot have all shards.
    pub(crate) fn standby_warnings(&self) -> impl Iterator<Item = String> {
        self.standby_hosts().filter_map(|host| {
            let shard = self.shards.iter().find(|shard| self.excludes(shard, host))?;
            let obstacle = PlacementChoice::new(self, shard).misfit(host, ReplicaRole::Learner)?;
            Some(format!("standby host {} gets no copy of {shard}, because it {obstacle}", host.id))
        })
    }
}
