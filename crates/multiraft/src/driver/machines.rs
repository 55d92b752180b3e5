//! Users' state machines as the driver sees them: jobs go out, results come in, and some replicas have stopped.
//!
//! # Not here
//! - Why it works this way: `worker.rs`. What a single replica does: `replica/threaded.rs`.

use std::collections::{BTreeMap, BTreeSet};

use z4_consensus::Message;
use z4_types::{Index, LogEntry, ReplicaFault, ShardId, ShardTime};

use super::Driver;
use crate::machine::StateMachine;
use crate::replica::Replica;
use crate::snapshot::SENDING_MAX;
use crate::worker::{JobOutput, MachineJob, MachineJobResult};

/// If a machine could not save its state for a snapshot, it is asked again this many ticks after the last time.
const SAVE_AGAIN_TICKS: u64 = 20;

/// What the driver remembers about machines on other threads.
#[derive(Default)]
pub(super) struct Machines {
    pub(super) jobs: Vec<MachineJob>,
    /// The shards whose machines need ticks. This includes all that are slow or have stopped.
    watched: BTreeSet<ShardId>,
    /// Offers of snapshots that wait for the state in a machine's own files, and since which tick.
    offers: BTreeMap<ShardId, (Message, u64)>,
    /// Backups that wait for the same.
    pub(super) exports: BTreeMap<ShardId, super::recovery::Export>,
}

impl Machines {
    /// Starts the next round of a replica, if one is due.
    pub(super) fn serve<M: StateMachine>(
        &mut self,
        local: &mut Replica<M>,
        now: ShardTime,
        has_memory: bool,
    ) {
        self.jobs.extend(local.next_round(now, has_memory));
        if local.machine_needs_ticks() {
            self.watched.insert(local.shard);
        }
    }

    /// Keeps `offer` until the machine has saved its state. If too many are saving, the engine has to ask again.
    pub(super) fn save_for<M: StateMachine>(&mut self, local: &mut Replica<M>, offer: Message, tick: u64) {
        if self.offers.len() >= SENDING_MAX || self.offers.contains_key(&local.shard) {
            return local.consensus.report_snapshot(offer.to(), false);
        }
        local.start_saving();
        self.offers.insert(local.shard, (offer, tick));
    }
}

impl<M: StateMachine> Driver<M> {
    /// Returns the jobs for users' state machines. Run them on other threads, in any order and without letting one wait
    /// for another, and pass each result to [`Driver::machine_done`].
    pub fn machine_jobs(&mut self) -> Vec<MachineJob> {
        std::mem::take(&mut self.machines.jobs)
    }

    /// Takes the result of a [`MachineJob`]. If the machine has failed, only its replica stops.
    ///
    /// # Errors
    /// If storage or the consensus engine fails. The host must stop.
    pub fn machine_done(&mut self, result: MachineJobResult) -> Result<(), ReplicaFault> {
        let shard = result.shard;
        let Some(local) = self.replicas.get_mut(&shard) else {
            if let JobOutput::Round(done) = result.done {
                self.machines.jobs.push(MachineJob::dispose_removed(shard, done));
            }
            return Ok(());
        };
        let watch =
            |shard, entry: &LogEntry, digest| self.watch.iter_mut().for_each(|see| see(shard, entry, digest));
        let snapshot = local.job_done(result, (self.now, self.mono_ns), watch, &mut self.machines.jobs)?;
        self.memory.count(&local.store);
        self.dirty.insert(shard);
        // With a checkpoint, a mended machine starts at the entry that failed, and not at an earlier one.
        self.checkpoint_wanted |= local.stopped().is_some() && local.durable < local.store.meta().applied;
        let Some(reader) = snapshot else { return Ok(()) };
        if let Some(take) = self.machines.exports.remove(&shard) {
            take(reader);
        } else if let Some((offer, _)) = self.machines.offers.remove(&shard) {
            if offer.snapshot().is_some_and(|mark| mark.index <= reader.meta().applied) {
                return self.offer(shard, offer, reader);
            }
            local.consensus.report_snapshot(offer.to(), false);
        }
        Ok(())
    }

    /// Returns the replicas that have stopped, each with the entry at which it did and the reason. One whose machine
    /// hangs or lacks disk space goes on when that ends. The others need a restart of the host.
    pub fn stopped(&self) -> impl Iterator<Item = (ShardId, Index, String)> {
        self.watched()
            .filter_map(|local| local.reported_stop().map(|(index, why)| (local.shard, *index, why.clone())))
    }

    /// Returns whether the replica of `shard` has stopped.
    #[must_use]
    pub fn is_stopped(&self, shard: ShardId) -> bool {
        self.replicas.get(&shard).is_some_and(|local| local.stopped().is_some())
    }

    /// Returns whether the replica of `shard` runs and has applied the entry `index`.
    #[must_use]
    pub fn has_passed(&self, shard: ShardId, index: Index) -> bool {
        self.replicas.get(&shard).is_some_and(|local| local.has_passed(index))
    }

    /// Returns the shards whose machines work but are slow, each with the seconds that work has waited for it.
    pub fn slow(&self) -> impl Iterator<Item = (ShardId, u64)> {
        let seconds = |ticks| u64::from(ticks) * self.settings.tick_ns / 1_000_000_000;
        let threaded =
            self.watched().filter_map(move |local| Some((local.shard, seconds(local.slow_ticks()?))));
        threaded.chain(self.long_turns())
    }

    /// Returns whether any replica waits for its machine, not counting those that hang.
    pub(crate) fn awaits_machines(&self) -> bool {
        self.watched().any(Replica::awaits_machine)
    }

    /// Returns jobs that drop all machines. The driver must not run after this.
    pub(crate) fn close_machines(&mut self) -> Vec<MachineJob> {
        self.machines.jobs.extend(self.replicas.values_mut().filter_map(|local| local.close_machine(false)));
        self.machine_jobs()
    }

    /// Called at every tick. Notices machines that hang or differ, and snapshots that will not come.
    pub(super) fn tick_machines(&mut self) {
        self.machines.watched.retain(|shard| {
            let Some(local) = self.replicas.get_mut(shard) else { return false };
            local.tick_machine().iter().for_each(|part| self.post.put(*shard, part));
            self.dirty.insert(*shard);
            local.machine_needs_ticks()
        });
        self.machines.exports.retain(|shard, _| self.replicas.get(shard).is_some_and(Replica::is_saving));
        self.machines.offers.retain(|shard, (offer, since)| {
            let Some(local) = self.replicas.get_mut(shard) else { return false };
            let waits = local.is_saving() || self.ticks < *since + SAVE_AGAIN_TICKS;
            if !waits {
                local.consensus.report_snapshot(offer.to(), false);
            }
            waits
        });
    }

    fn watched(&self) -> impl Iterator<Item = &Replica<M>> {
        self.machines.watched.union(&self.healing.shards).filter_map(|shard| self.replicas.get(shard))
    }
}
