//! Damage as the driver sees it: which replicas need attention, and what operators are told.
//!
//! # Not here
//! - What a replica does about damage: `replica/health.rs`. Looking for it: `scrub.rs`.

use std::collections::{BTreeSet, VecDeque};

use z4_store::{ReadView, StagedSnapshot};
use z4_types::{Index, ReplicaFault, ShardId};

use super::{Driver, LogInstruction};
use crate::containment::ShardBugs;
use crate::frame_part::FramePart;
use crate::machine::StateMachine;
use crate::replica::log_recovery::LogProvenance;
use crate::replica::{DamageIncident, IncidentKind, SalvageRequest, SalvageStatus};
use crate::snapshot::SnapshotJob;

/// How many incidents can wait until somebody takes them.
const INCIDENTS_MAX: usize = 256;
/// What has been collected for the log is on disk after this many batches.
const BATCHES_AHEAD: u8 = 2;

/// For how long a sole voter waits for the registry if an operator has said that its copied log is current. That
/// covers an election, so running hosts can still prove the operator wrong.
const ROUTES_WAIT_TICKS: u32 = 100;

#[derive(Default)]
pub(super) struct HealingState {
    /// The shards whose replicas are healing, or help another one to.
    pub(super) shards: BTreeSet<ShardId>,
    /// [`z4_store::Store::damage_found`] at the last look.
    damage_seen: u64,
    pub(super) is_due: bool,
    /// Set while a damaged log is kept: how many more batches must be written, once no replica is in doubt.
    pub(super) aside: Option<u8>,
    was_log_damaged: bool,
    /// Set while the routes may be as old as a copied log: how many ticks have passed since the start.
    old_routes_ticks: Option<u32>,
    /// Whether the log is a copy, and no operator has said that it is current.
    may_be_old_copy: bool,
    incidents: VecDeque<DamageIncident>,
    /// How many incidents of each kind there have been.
    counts: [u64; 3],
}

impl HealingState {
    fn provenance(&self, shard: ShardId) -> LogProvenance {
        // Newer routes come from the registry, so it cannot wait for them. Every member has a replica of it.
        let awaits_routes =
            self.old_routes_ticks.is_some_and(|ticks| self.may_be_old_copy || ticks < ROUTES_WAIT_TICKS);
        if awaits_routes && shard != ShardId(0) {
            LogProvenance::CopyWithOldRoutes
        } else if self.may_be_old_copy {
            LogProvenance::Copy
        } else {
            LogProvenance::Original
        }
    }
}

impl<M: StateMachine> Driver<M> {
    /// Tells the driver that the log was set aside at the start, because of this `damage` or as a precaution. The
    /// driver lets it go when no replica needs it any more.
    pub fn log_set_aside(&mut self, damage: Option<String>) {
        self.healing.aside = Some(BATCHES_AHEAD);
        self.healing.was_log_damaged = damage.is_some();
        if let Some(text) = damage {
            self.report(DamageIncident { shard: None, kind: IncidentKind::Damaged, text });
        }
    }

    /// Tells the driver that the log that was set aside is a copy. The routes that come from it may be outdated, and
    /// the host may lack replicas. So the log stays set aside until [`Driver::confirm_routes`]. Unless an
    /// operator has said that the copy `is_current`, the only voter of a shard also waits for all its learners.
    pub fn mark_log_as_copy(&mut self, is_current: bool) {
        assert!(self.healing.aside.is_some(), "a copied log is set aside first");
        self.healing.old_routes_ticks = Some(0);
        self.healing.may_be_old_copy = !is_current;
    }

    /// Tells the driver that its replicas and routes are those of a registry that is newer than the start.
    pub fn confirm_routes(&mut self) {
        self.healing.old_routes_ticks = None;
    }

    /// Logs an incident, counts it, and keeps it for [`Driver::take_incident`].
    pub(crate) fn report(&mut self, incident: DamageIncident) {
        let shard = incident.shard.map(|shard| shard.0);
        match incident.kind {
            IncidentKind::Damaged => tracing::warn!(shard, "{}", incident.text),
            IncidentKind::Repaired => tracing::info!(shard, "{}", incident.text),
            IncidentKind::Lost => tracing::error!(shard, "{}", incident.text),
        }
        self.healing.counts[incident.kind as usize] += 1;
        self.healing.incidents.truncate(INCIDENTS_MAX - 1);
        self.healing.incidents.push_back(incident);
    }

    /// Returns the oldest incident that was not taken yet.
    pub fn take_incident(&mut self) -> Option<DamageIncident> {
        self.healing.incidents.pop_front()
    }

    /// Returns how many incidents of a kind there have been since the start.
    #[must_use]
    pub fn incidents(&self, kind: IncidentKind) -> u64 {
        self.healing.counts[kind as usize]
    }

    /// Returns the replicas that are damaged or differ from others, each with a text for people.
    pub fn troubles(&mut self) -> Vec<(ShardId, String)> {
        self.look_for_damage();
        self.healing
            .shards
            .iter()
            .filter_map(|shard| Some((*shard, self.replicas.get(shard)?.health.trouble()?)))
            .collect()
    }

    /// Returns the bugs that the replicas of this host know of.
    pub fn bugs(&mut self) -> Vec<ShardBugs> {
        self.replicas.values_mut().filter_map(|local| local.bugs(self.now)).collect()
    }

    /// Gives an order of the salvage `id` to the replica of `shard`. If there is none, answers like one without rows.
    pub fn obey_salvage(&mut self, shard: ShardId, id: u64, order: SalvageRequest) -> SalvageStatus {
        let mut status =
            self.replicas.get_mut(&shard).map(|local| local.obey_salvage(id, order)).unwrap_or_default();
        status.is_busy |= self.peers.is_receiving(shard);
        self.heal(shard);
        status
    }

    /// Returns the rows of `shard`, if they are paused for the salvage `id` at the entry `applied`.
    pub fn paused_view(&mut self, shard: ShardId, id: u64, applied: Index) -> Option<ReadView> {
        self.replicas.get_mut(&shard)?.paused_view(id, applied)
    }

    /// Begins to install the rows that the salvage `id` has mended. All other replicas must have discarded theirs.
    /// Returns false if the pause has ended.
    pub fn replace_rows(&mut self, id: u64, staged: StagedSnapshot) -> bool {
        let shard = staged.shard();
        let has_begun = self.replicas.get_mut(&shard).is_some_and(|local| local.replace_rows(id, staged));
        self.heal(shard);
        has_begun
    }

    fn look_for_damage(&mut self) {
        let found = self.store.damage_found();
        if std::mem::replace(&mut self.healing.damage_seen, found) != found {
            let damaged =
                self.replicas.iter_mut().filter_map(|(shard, local)| local.finds_damage().then_some(*shard));
            self.healing.shards.extend(damaged);
        }
    }

    /// Called once after every tick.
    pub(super) fn tick_healing(&mut self) -> Result<(), ReplicaFault> {
        self.look_for_damage();
        self.healing.old_routes_ticks = self.healing.old_routes_ticks.map(|ticks| ticks.saturating_add(1));
        let mut is_in_doubt = self.healing.old_routes_ticks.is_some();
        for shard in std::mem::take(&mut self.healing.shards) {
            let Some(local) = self.replicas.get_mut(&shard) else { continue };
            is_in_doubt |= local.health.is_in_doubt();
            // If the registry lacks committed entries, a copy is not current, whatever an operator has said.
            self.healing.may_be_old_copy |= shard == ShardId(0)
                && self.healing.old_routes_ticks.is_some()
                && local.health.has_lost_entries();
            let others = self.post.replicas(shard).filter(|id| *id != local.consensus.replica()).count();
            local.tick_health(others, self.healing.provenance(shard), self.peers.is_receiving(shard))?;
            self.heal(shard);
        }
        let is_written = !self.is_writing() && self.collected.records.is_empty();
        if is_in_doubt {
            self.healing.aside = self.healing.aside.and(Some(BATCHES_AHEAD));
        } else if self.healing.aside.take_if(|batches| *batches == 0 || is_written).is_some() {
            self.peers.orders.push(LogInstruction::DropAside);
            if self.healing.was_log_damaged {
                let text = "the log was rebuilt".into();
                self.report(DamageIncident { shard: None, kind: IncidentKind::Repaired, text });
            }
        }
        Ok(())
    }

    /// Does what the healing of a replica has asked for.
    pub(super) fn heal(&mut self, shard: ShardId) {
        let Some(local) = self.replicas.get_mut(&shard) else { return };
        let (effects, from) = (std::mem::take(&mut local.health.effects), local.consensus.replica());
        self.healing.shards.extend((!local.health.is_quiet()).then_some(shard));
        self.dirty.insert(shard);
        for (to, what) in effects.messages {
            let receivers: Vec<u64> =
                self.post.replicas(shard).filter(|id| to.map_or(*id != from, |to| *id == to)).collect();
            receivers
                .into_iter()
                .for_each(|to| self.post.put(shard, &FramePart::Healing { to, from, what: what.clone() }));
        }
        self.peers.work.extend(effects.work.into_iter().map(|work| SnapshotJob::Repair(shard, work)));
        self.checkpoint_wanted |= effects.wants_checkpoint && !self.checkpointing;
        effects
            .incidents
            .into_iter()
            .for_each(|(kind, text)| self.report(DamageIncident { shard: Some(shard), kind, text }));
    }
}
