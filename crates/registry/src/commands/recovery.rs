//! The registry's part in a rescue and in a restore (ADR-0038).
//!
//! Both begin with one command that lists the replicas as they really are, and that stops all moves. A shard that gets
//! new rows has a single empty replica, which waits for them. When all shards have leaders, `Settle` records where the
//! buckets really are.
//!
//! The floor also names the attempt: steps of an earlier one are refused.

use std::sync::Arc;

use z4_types::{
    BucketSet, ClusterId, ClusterIncarnation, ClusterVersion, HostId, Millis, ShardId, ShardKind, Term,
};

use crate::buckets::Assignment;
use crate::command::check;
use crate::plan::host_selection::PlacementChoice;
use crate::{
    BucketTable, HostStatus, PlacementRules, Registry, RegistryRefusal, Replica, ReplicaRole, ShardRecord,
};

/// The lost hosts may have given out ids of replicas and numbers of moves that this registry does not know.
const SKIPPED: u64 = 100_000;
/// Counters continue above the floor, so it must leave them room. Revisions of keys are signed numbers.
const FLOOR_MAX: u64 = i64::MAX as u64;

/// What the registry knows about rescues, restores and backups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryState {
    /// Whether a rescue or a restore has not finished. No buckets move meanwhile.
    pub is_settling: bool,
    /// Whether that is the restore of a whole cluster.
    pub is_restoring: bool,
    /// The wall time of the state in the last complete backup, or 0.
    pub backed_up_at: Millis,
    /// The lives whose data this cluster continues, the newest last. This and the rest need cluster version 2.
    pub predecessors: Vec<ClusterIncarnation>,
    /// Whether a restore has closed the cluster, and has not deleted anything yet.
    pub is_preparing: bool,
    /// The backup with the tasks from before the restore, until they have been imported again. Otherwise empty.
    pub carried: String,
    /// Whether an operator has said that this cluster is not meant to continue another one.
    pub began_empty: bool,
    /// The floor of the unfinished restore of a whole cluster, or 0. Needs cluster version 3.
    pub restore_floor: u64,
}

/// A step of a rescue or a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum RecoveryCommand {
    /// Removes the `lost` hosts at once. Of the `shards`, only the named replicas stay.
    Rescue { floor: u64, lost: Vec<HostId>, shards: Vec<SurvivingReplicas> },
    /// Empties or creates the `shards`. With the encoded `registry` of a backup, they replace all task shards, and its
    /// users and policies are added.
    Restore { floor: u64, shards: Vec<ShardToRestore>, registry: Vec<u8> },
    /// Records which shards have the rows of buckets. Later ones in the list win.
    Settle { floor: u64, holders: Vec<(ShardId, BucketSet)> },
    /// Lets buckets move again.
    Finish { floor: u64 },
    /// Lets deliveries and schedules go on.
    Release,
    /// Notes a complete backup of the state at the wall time `at`.
    BackedUp { at: Millis },
    /// Sets [`RecoveryState::is_preparing`] and [`RecoveryState::carried`]. Needs cluster version 2.
    Prepare { closes: bool, carried: String },
    /// Sets [`RecoveryState::began_empty`]. Needs cluster version 2.
    BeginEmpty,
    /// Holds deliveries in a copy that is becoming `cluster`, and lets its shards settle. Only in a fork, whose
    /// directories all require cluster version 3.
    BeginFork { cluster: ClusterId, floor: u64 },
    /// Gives that copy its own id and life.
    FinishFork { cluster: ClusterId, life: ClusterIncarnation },
}

/// The replicas with which a shard goes on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SurvivingReplicas {
    /// The shard.
    pub shard: ShardId,
    /// Their ids. The first one takes over. If there is none, the shard begins again.
    pub replicas: Vec<u64>,
}

/// A shard that gets its rows from outside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardToRestore {
    /// Its state machine.
    pub kind: ShardKind,
    /// Its name.
    pub name: String,
    /// Counts if the shard is new, and if this cluster has such hosts.
    pub placement: PlacementRules,
}

impl Registry {
    pub(crate) fn recover(&mut self, command: &RecoveryCommand) -> Result<(), RegistryRefusal> {
        match command {
            // The floor names a rescue or restore. The same one is a repeated command, and a higher one begins anew.
            RecoveryCommand::Rescue { floor, .. } | RecoveryCommand::Restore { floor, .. }
                if *floor == self.policies.floor => {}
            RecoveryCommand::Rescue { floor, lost, shards } if *floor > self.policies.floor => {
                self.begin_recovery(*floor)?;
                self.rescue(lost, shards)?;
            }
            RecoveryCommand::Restore { floor, shards, registry } if *floor > self.policies.floor => {
                shards.iter().try_for_each(|shard| self.refill(shard))?;
                if !registry.is_empty() {
                    self.restore(&Self::decode(registry).map_err(|why| {
                        RegistryRefusal::Invalid(format!("the registry of the backup: {why}"))
                    })?)?;
                    if self.has_version(ClusterVersion::THIRD) {
                        self.recovery.restore_floor = *floor;
                    }
                }
                self.require_buckets()?;
                self.begin_recovery(*floor)?;
            }

            // A late repeat must not hold a fork that has been released, or give it yet another life.
            RecoveryCommand::BeginFork { cluster, .. } | RecoveryCommand::FinishFork { cluster, .. }
                if *cluster == self.cluster => {}
            RecoveryCommand::BeginFork { floor, .. } if *floor > self.policies.floor => {
                self.begin_recovery(*floor)?;
                self.policies.is_held = true;
                // The copy must not tell the original's pager that its alerts are resolved.
                Arc::make_mut(&mut self.alerts).set_queue("");
            }
            RecoveryCommand::FinishFork { cluster, life } => self.finish_fork(*cluster, *life)?,

            // The later steps count only for the newest one.
            RecoveryCommand::Settle { floor, holders } if *floor == self.policies.floor => {
                for (shard, buckets) in holders {
                    self.settle(*shard, buckets);
                }
            }
            RecoveryCommand::Finish { floor } if *floor == self.policies.floor => {
                self.recovery.is_settling = false;
                // A rescue in the middle of a restore brings none of the rows that are still missing.
                if [0, *floor].contains(&self.recovery.restore_floor) {
                    (self.recovery.is_restoring, self.recovery.restore_floor) = (false, 0);
                }
                for shard in self.buckets.retiring.clone() {
                    self.remove_if_retired(shard);
                }
            }

            // Tasks must not be delivered from a cluster that is half restored.
            RecoveryCommand::Release if self.recovery.is_restoring => {
                return Err(RegistryRefusal::Invalid(
                    "the restore has not finished; run `z4t restore FROM` again".into(),
                ));
            }
            RecoveryCommand::Release => {
                self.policies.version += u64::from(std::mem::take(&mut self.policies.is_held))
            }

            RecoveryCommand::Prepare { closes, carried } => self.prepare_restore(*closes, carried)?,
            RecoveryCommand::BeginEmpty => self.recovery.began_empty = true,
            // The previous time may come from a clock that was ahead.
            RecoveryCommand::BackedUp { at } if self.has_version(ClusterVersion::THIRD) => {
                self.recovery.backed_up_at = *at
            }
            RecoveryCommand::BackedUp { at } => {
                self.recovery.backed_up_at = self.recovery.backed_up_at.max(*at)
            }
            _ => {
                return Err(RegistryRefusal::Invalid(
                    "another rescue or restore has begun since; let that one finish".into(),
                ));
            }
        }
        Ok(())
    }

    /// Returns the number that the steps `Halt` and `Settle` of task shards must have.
    #[must_use]
    pub fn settling_move(&self) -> u64 {
        self.buckets.finished
    }

    fn begin_recovery(&mut self, floor: u64) -> Result<(), RegistryRefusal> {
        if floor > FLOOR_MAX && self.has_version(ClusterVersion::THIRD) {
            return Err(RegistryRefusal::Invalid(format!(
                "the floor {floor} is too high; check the clock of this host"
            )));
        }

        // Shards may have seen later versions of the policies than this registry.
        (self.policies.floor, self.policies.version) = (floor, floor.max(self.policies.version + 1));
        self.recovery.is_settling = true;
        if !self.buckets.places.is_empty() {
            (self.buckets.finished, self.buckets.current) = (self.buckets.finished + SKIPPED, None);
        }
        Ok(())
    }

    /// Returns whether a rescue without the `lost` hosts would promote the standby.
    #[must_use]
    pub fn is_takeover(&self, lost: &[HostId]) -> bool {
        self.active_hosts().all(|host| lost.contains(&host.id))
            && self.standby_hosts().any(|host| !lost.contains(&host.id))
    }

    fn rescue(&mut self, lost: &[HostId], survivors: &[SurvivingReplicas]) -> Result<(), RegistryRefusal> {
        let is_takeover = self.is_takeover(lost);
        self.next_replica += SKIPPED;
        self.hosts
            .iter_mut()
            .filter(|host| lost.contains(&host.id))
            .for_each(|host| host.status = HostStatus::Removed);
        if self.active_hosts().next().is_none() {
            self.hosts
                .iter_mut()
                .filter(|host| host.is_member())
                .for_each(|host| host.status = HostStatus::Active);
        }

        // If only hosts that were being removed have survived, their removal is called off. One whose replica of the
        // registry is already leaving cannot be a member again, unless the registry continues from that replica.
        if self.members().next().is_none() && self.has_version(ClusterVersion::THIRD) {
            let of_registry = survivors.iter().find(|each| each.shard == ShardId(0));
            let successor = of_registry.and_then(|each| each.replicas.first());
            let replicas = self.shards[ShardId(0)].replicas.iter();
            let staying = replicas.filter(|replica| replica.is_wanted() || Some(&replica.id) == successor);
            let leaving = Vec::from_iter(staying.map(|replica| replica.host.clone()));
            let surviving =
                self.hosts.iter_mut().filter(|host| leaving.contains(&host.id) && !lost.contains(&host.id));
            surviving.for_each(|host| host.status = HostStatus::Active);
        }

        for mut shard in self.shards.clone().iter().cloned() {
            shard.replicas.retain(|replica| !lost.contains(&replica.host));
            if let Some(SurvivingReplicas { replicas, .. }) =
                survivors.iter().find(|each| each.shard == shard.id)
            {
                let is_registry = shard.is_registry();
                shard.replicas.retain(|replica| is_registry || replicas.contains(&replica.id));
                for replica in &mut shard.replicas {
                    let takes_over = replicas.first() == Some(&replica.id);
                    (replica.observed, replica.stopped) = (takes_over.then_some(ReplicaRole::Voter), None);
                    if takes_over {
                        (replica.role, replica.group) = (ReplicaRole::Voter, String::new());
                    }
                }
                shard.claimed = Term(0);
            }
            if shard.replicas.is_empty() {
                self.empty(shard)?;
                continue;
            }
            if shard.voters().next().is_none() {
                shard.set_role(&shard.replicas[0].host.clone(), ReplicaRole::Voter);
            }
            self.shards.insert(shard);
        }
        if is_takeover {
            self.relax_placements();
        }
        self.check().map_err(|why| {
            RegistryRefusal::Invalid(format!("the cluster cannot go on without these hosts: {why}"))
        })
    }

    fn refill(
        &mut self,
        ShardToRestore { kind, name, placement }: &ShardToRestore,
    ) -> Result<(), RegistryRefusal> {
        check::shard(*kind, name)?;
        let shard = match self.shard_named(name) {
            Some(known) if known.kind == *kind => known.clone(),
            Some(known) => {
                return Err(RegistryRefusal::Invalid(format!(
                    "{known} is of kind {}, but of kind {kind} in the backup; delete it",
                    known.kind
                )));
            }
            None => {
                let id = ShardId(self.next_shard);
                self.create_empty_shard(*kind, name, placement)
                    .or_else(|_| self.create_empty_shard(*kind, name, &PlacementRules::new()))?;
                ShardRecord { first_placement: placement.clone(), ..self.shards[id].clone() }
            }
        };
        self.empty(shard)
    }

    /// Replaces all replicas of a shard by a single one that waits for its rows.
    fn empty(&mut self, shard: ShardRecord) -> Result<(), RegistryRefusal> {
        let mut shard = ShardRecord {
            replicas: Vec::new(),
            founders: Vec::new(),
            claimed: Term(0),
            preferred_leader: None,
            ..shard
        };
        let fit = PlacementChoice::new(self, &shard).voters().into_iter().chain(self.active_hosts());
        let host =
            fit.into_iter().find(|host| host.is_up() && host.runs(shard.kind)).map(|host| host.id.clone());
        let host = host.ok_or_else(|| RegistryRefusal::Unplaceable {
            name: shard.name.clone(),
            why: "no host that is up runs its kind".into(),
        })?;
        shard.replicas.push(Replica::new(self.draw_replica(), host, ReplicaRole::Voter));
        self.shards.insert(shard);
        Ok(())
    }

    fn restore(&mut self, backup: &Self) -> Result<(), RegistryRefusal> {
        let wrong = |why| RegistryRefusal::Invalid(format!("the backup does not fit this cluster: {why}"));
        backup.check().map_err(wrong)?;
        let here = |id| self.shard_named(&backup.shards[id].name).map_or(ShardId(0), |shard| shard.id);
        let place =
            |old: &Assignment| Assignment { holder: here(old.holder), wanted: here(old.wanted), since: 0 };
        let places = Arc::new(backup.buckets.places.iter().map(place).collect());

        // A retiring shard without buckets may have no counterpart here. `Finish` must not delete another one for it.
        let retiring = backup
            .task_shards()
            .filter(|shard| backup.buckets.is_retiring(shard.id))
            .map(|shard| here(shard.id))
            .filter(|id| self.has_task_shard(*id) || !self.has_version(ClusterVersion::THIRD))
            .collect();

        if backup.task_shards().next().is_some() {
            let finished = self.buckets.finished.max(backup.buckets.finished);
            self.buckets = BucketTable { places, finished, retiring, ..BucketTable::default() };
            let surplus: Vec<_> = self
                .task_shards()
                .filter(|shard| backup.shard_named(&shard.name).is_none())
                .map(|shard| shard.id)
                .collect();
            surplus.into_iter().for_each(|shard| self.shards.remove(shard));
        }
        (self.policies.list, self.policies.is_held, self.recovery.is_restoring) =
            (backup.policies.list.clone(), true, true);
        // Version 1 refuses policies if this cluster has never had one, and must do so again when its log is replayed.
        if self.has_version(ClusterVersion::SECOND) {
            self.policies.version = self.policies.version.max(1);
        }

        // Whoever is logged in for the restore stays so.
        let mut access = (*backup.access).clone();
        access.users.extend(self.access.users.clone());
        access.roles.extend(self.access.roles.clone());
        access.wrapped_keys.extend(self.access.wrapped_keys.clone());
        access.note_uses(&self.access.last_used);

        // Hosts store the table only if its version changes. The sum does not if the backup has never had a user.
        access.version = if self.has_version(ClusterVersion::THIRD) {
            access.version.max(self.access.version) + 1
        } else {
            access.version + self.access.version
        };
        self.access = Arc::new(access);
        Arc::make_mut(&mut self.alerts).restore(&backup.alerts);
        self.succeed(backup);
        self.check().map_err(wrong)
    }

    fn settle(&mut self, shard: ShardId, buckets: &BucketSet) {
        let (since, is_retiring) = (self.buckets.finished, self.buckets.is_retiring(shard));
        for bucket in if self.has_task_shard(shard) { *buckets } else { BucketSet::NONE }.iter() {
            let place = self.buckets.place_mut(bucket);
            if place.holder != shard {
                let stays = place.wanted == place.holder && !is_retiring;
                *place =
                    Assignment { holder: shard, wanted: if stays { shard } else { place.wanted }, since };
            }
        }
    }

    pub(crate) fn recovery_warning(&self) -> Option<&'static str> {
        match self.recovery {
            RecoveryState { is_restoring: true, .. } => {
                Some("a restore has not finished; if it was interrupted, run it again")
            }
            RecoveryState { is_settling: true, .. } => {
                Some("a rescue, restore or import has not finished; if it was interrupted, run it again")
            }
            RecoveryState { is_preparing: true, .. } => Some(
                "a restore has closed the cluster, and has deleted nothing yet; if it was interrupted, run it again, or \
                 give it up with `z4t restore --release`",
            ),
            _ if self.shards.unsettled().any(ShardRecord::awaits_rows) => {
                Some("the restore or import of a shard has not finished; run it again")
            }
            _ if !self.recovery.carried.is_empty() => Some(
                "the tasks from before the restore are not back yet; if it was interrupted, run it again",
            ),
            _ if self.awaits_restore() => Some(
                "this cluster waits for `z4t restore FROM`, and refuses clients; to begin without data, run \
                 `z4t restore --release --empty`",
            ),
            _ => self.policies.is_held.then_some(
                "deliveries and schedules are held since the restore or fork; run `z4t restore --release`",
            ),
        }
    }
}
