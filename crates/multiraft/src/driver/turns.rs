//! Hands out turns (`replica/turn.rs`), and keeps what has to wait until one is back.
//!
//! The shards take their turns in a circle. A shard whose turn has taken long is *slow* for a second, and its next
//! turns are expected to take long too. Such a shard could be lent nearly all the time. So it is kept back while a
//! proposal or a checkpoint needs it. The turns of other shards are only marked then, so that a busy runner does not
//! give them to the pool.
//!
//! Sources: ADR-0048, ADR-0089.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use z4_types::{ReplicaFault, ShardId, ShardTime};

use super::Driver;
use crate::machine::{LinearizableRead, RefusalReason, StateMachine, refuse};
use crate::replica::{MachineSlot, ShardWork};

/// For how long a shard counts as slow after a long turn.
const SLOW_NS: u64 = 1_000_000_000;
/// How long a checkpoint waits for shards that are lent, before it begins without them.
const CHECKPOINT_WAIT_NS: u64 = 200_000_000;
/// While it waits for a shard whose last turn has taken this long, the quicker ones go on.
const VERY_SLOW_NS: u64 = 20_000_000;

type Waiting<M> = Box<dyn FnOnce(&mut Driver<M>) -> Result<(), ReplicaFault> + Send>;

/// What the driver remembers about turns. Times are nanoseconds of [`z4_env::Clock::unmoved_ns`].
pub(super) struct Turns<M: StateMachine> {
    pub(super) are_on: bool,
    /// The shard that has had the last turn.
    last: ShardId,
    /// Whether shards may have work left, because the time of the pass was over.
    pub(super) is_interrupted: bool,
    pub(super) lent: BTreeMap<ShardId, LentWork<M>>,
    slow: BTreeMap<ShardId, Slow>,
    /// The shards that were lent when the last batch began, and could not propose anything for it.
    passed_over: BTreeSet<ShardId>,
    /// Since when a checkpoint is due, but waits for shards that are lent.
    pub(super) checkpoint_waits_since_ns: Option<u64>,
}

/// Until when a shard counts as slow, and how long the turn took that made it so.
struct Slow {
    until_ns: u64,
    took_ns: u64,
}

/// A turn that has not come back yet.
pub(super) struct LentWork<M: StateMachine> {
    since_ns: u64,
    waiting: Vec<Waiting<M>>,
    /// Whether a checkpoint has begun without this shard.
    has_missed_checkpoint: bool,
    /// Set if the replica was removed meanwhile. Its machine still has callers to answer.
    pub(super) removed: Option<MachineSlot<M>>,
}

impl<M: StateMachine> Default for Turns<M> {
    fn default() -> Self {
        Self {
            are_on: false,
            last: ShardId(0),
            is_interrupted: false,
            lent: BTreeMap::new(),
            slow: BTreeMap::new(),
            passed_over: BTreeSet::new(),
            checkpoint_waits_since_ns: None,
        }
    }
}

impl<M: StateMachine> Turns<M> {
    /// Notes that a batch for the log has begun.
    pub(super) fn batch_began(&mut self) {
        self.passed_over = self.lent.keys().copied().collect();
    }
}

impl<M: StateMachine> Driver<M> {
    /// Lets [`Driver::apply`] leave reads and commands to turns from now on. Before each call of it, take turns with
    /// [`Driver::next_turn`] until there is none.
    pub fn use_turns(&mut self) {
        self.turns.are_on = true;
        for local in self.replicas.values_mut() {
            local.has_turns = true;
        }
    }

    /// Returns the next turn. Run it on any thread, and pass it to [`Driver::turn_done`]. The driver can be used
    /// meanwhile. If the pass `is_late`, all work is left for the next one.
    pub fn next_turn(&mut self, is_late: bool) -> Option<ShardWork<M>> {
        self.turns.is_interrupted = is_late;
        if is_late {
            return None;
        }

        self.turns.slow.retain(|_, slow| self.unmoved_ns < slow.until_ns);
        let is_very_slow =
            |shard: &ShardId| self.turns.slow.get(shard).is_some_and(|slow| slow.took_ns >= VERY_SLOW_NS);
        let is_checkpoint_near = !self.turns.lent.keys().any(is_very_slow);

        let has_memory = !self.is_stalled();
        let later = self.dirty.range((Bound::Excluded(self.turns.last), Bound::Unbounded));
        for &shard in later.chain(self.dirty.range(..=self.turns.last)) {
            let Some(local) = self.replicas.get_mut(&shard) else { continue };
            let is_free = local.takes_turns() && !local.is_lent() && !local.installing;
            let is_slow = self.turns.slow.contains_key(&shard);
            let waits_to_propose =
                local.is_leading() && self.writing.is_some() && self.deferred.contains(&shard);
            let would_delay_checkpoint = self.turns.checkpoint_waits_since_ns.is_some()
                && (is_checkpoint_near || is_very_slow(&shard));
            let is_needed_here = waits_to_propose || would_delay_checkpoint;
            if !is_free || is_slow && is_needed_here {
                continue;
            }

            let now = local.time(self.now, self.mono_ns);
            let Some(mut turn) = local.begin_turn(now, has_memory) else { continue };
            turn.is_long = is_slow;
            let misses_another_batch = waits_to_propose && self.turns.passed_over.contains(&shard);
            turn.is_needed_soon = misses_another_batch || self.turns.checkpoint_waits_since_ns.is_some();
            let lent = LentWork {
                since_ns: self.unmoved_ns,
                waiting: Vec::new(),
                has_missed_checkpoint: false,
                removed: None,
            };
            self.turns.lent.insert(shard, lent);
            self.turns.last = shard;
            return Some(turn);
        }
        None
    }

    /// Takes back a turn that has run.
    ///
    /// # Errors
    /// As [`Driver::apply`].
    pub fn turn_done(&mut self, turn: ShardWork<M>) -> Result<(), ReplicaFault> {
        let shard = turn.shard();
        let lent = self.turns.lent.remove(&shard).expect("the turn is from this driver");
        if turn.is_long {
            self.advance_wall();
            let took_ns = self.unmoved_ns.saturating_sub(lent.since_ns);
            self.turns.slow.insert(shard, Slow { until_ns: self.unmoved_ns + SLOW_NS, took_ns });
        }

        if let Some(mut slot) = lent.removed {
            slot.put_back(turn.machine);
        } else {
            let local = self.replicas.get_mut(&shard).expect("it was not removed");
            local.end_turn(turn, (self.now, self.mono_ns), &mut self.watch)?;
            self.memory.count(&local.store);
            self.dirty.insert(shard);
            self.checkpoint_wanted |= lent.has_missed_checkpoint;
        }

        lent.waiting.into_iter().try_for_each(|waiting| waiting(self))
    }

    /// Calls `then` as soon as no turn has the machine and the rows of `shard`, which is usually at once.
    ///
    /// # Errors
    /// The fault of `then`, if it is called at once. Otherwise [`Driver::turn_done`] returns that.
    pub fn between_turns(
        &mut self,
        shard: ShardId,
        then: impl FnOnce(&mut Self) -> Result<(), ReplicaFault> + Send + 'static,
    ) -> Result<(), ReplicaFault> {
        let Some(lent) = self.turns.lent.get_mut(&shard) else { return then(self) };
        lent.waiting.push(Box::new(then));
        Ok(())
    }

    /// Adds a read of what the replica has applied, whether or not it leads. A replica without complete rows refuses it
    /// with `NoSuchShard`.
    pub fn read_stale(&mut self, shard: ShardId, read: LinearizableRead<M>) {
        let Some(local) = self.replicas.get_mut(&shard) else {
            return refuse(read, RefusalReason::NoSuchShard);
        };
        local.stale_reads.push(read);
        self.dirty.insert(shard);
    }

    /// Returns whether a turn has the machine and the rows of `shard`.
    #[must_use]
    pub fn is_lent(&self, shard: ShardId) -> bool {
        self.turns.lent.contains_key(&shard)
    }

    /// Returns whether any turn has not come back yet.
    #[must_use]
    pub fn awaits_turns(&self) -> bool {
        !self.turns.lent.is_empty()
    }

    /// Returns the time of the last entry that each replica has applied, in the order of [`Driver::status`].
    pub fn applied_times(&self) -> impl Iterator<Item = ShardTime> {
        self.replicas.values().map(|local| local.machine.time())
    }

    pub(crate) fn has_slow_shards(&self) -> bool {
        !self.turns.slow.is_empty()
    }

    /// Returns the shards whose turns have taken a second or more so far, with the seconds.
    pub(super) fn long_turns(&self) -> impl Iterator<Item = (ShardId, u64)> {
        let seconds = |lent: &LentWork<M>| self.unmoved_ns.saturating_sub(lent.since_ns) / 1_000_000_000;
        self.turns
            .lent
            .iter()
            .map(move |(shard, lent)| (*shard, seconds(lent)))
            .filter(|(_, seconds)| *seconds > 0)
    }

    /// Returns whether a checkpoint that has been due `since_ns` should still wait for shards that are lent.
    pub(super) fn checkpoint_must_wait(&mut self, since_ns: u64) -> bool {
        if self.awaits_turns() && self.unmoved_ns < since_ns + CHECKPOINT_WAIT_NS {
            self.turns.checkpoint_waits_since_ns = Some(since_ns);
            return true;
        }

        for lent in self.turns.lent.values_mut() {
            lent.has_missed_checkpoint = true;
        }
        self.dirty.extend(self.turns.slow.keys());
        false
    }
}
