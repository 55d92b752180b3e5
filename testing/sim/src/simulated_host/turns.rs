//! The turns of shards (ADR-0048). Most end at once, and some come back only after many steps, as long ones do on a
//! real host. Anything can happen in between: elections, checkpoints, snapshots, the removal of the replica.
//!
//! The same hosts also leave their merges under way until a later step (ADR-0089).

use std::collections::BTreeMap;

use z4_env::{Rng as _, SeededRng};
use z4_host::HostMachine;
use z4_multiraft::{ReplicaFault, ShardWork};
use z4_store::{MergeStep, PreparedMerge};
use z4_types::{ShardId, Term};

use super::SimulatedHost;
use super::machines::Work;

/// Clusters use turns from this seed on. Lower seeds are known to find certain bugs, so they run as they did.
pub const FIRST_SEED_WITH_TURNS: u64 = 1_000_000;
/// One turn in so many takes long.
const LONG_EVERY: u64 = 20;

/// What a host that uses turns remembers.
pub(super) struct Turns {
    rng: SeededRng,
    /// The term of the last entry that each shard had applied before its turn.
    terms: BTreeMap<ShardId, Term>,
    merge: Option<PreparedMerge>,
}

impl SimulatedHost {
    /// Lets the driver hand out turns from now on.
    pub fn use_turns(&mut self, rng: SeededRng) {
        self.driver.use_turns();
        // Hosts differ in the speed of their logs, and our entries are small.
        self.driver.compress_entries(rng.fork(0).chance(1, 2).then_some(1_024));
        self.turns = Some(Turns { rng, terms: BTreeMap::new(), merge: None });
    }

    /// Returns the term of the last entry that each replica has applied, also during its turn.
    pub fn applied_terms(&mut self) -> BTreeMap<ShardId, Term> {
        let mut terms = self.turns.as_ref().map(|turns| turns.terms.clone()).unwrap_or_default();
        self.driver.for_each(|shard, _, store| _ = terms.insert(shard, store.meta().term));
        terms
    }

    /// Ends all turns and those that follow, so that a checker can read every replica.
    ///
    /// # Errors
    /// A fault that ends the host.
    pub fn finish_turns(&mut self) -> Result<(), ReplicaFault> {
        while self.driver.awaits_turns() {
            self.machine_steps(|| true)?;
            self.pass()?;
        }
        Ok(())
    }

    pub(super) fn take_turns(&mut self) -> Result<(), ReplicaFault> {
        while let Some(Turns { rng, terms, .. }) = &mut self.turns {
            self.driver.for_each(|shard, _, store| _ = terms.insert(shard, store.meta().term));
            let Some(mut turn) = self.driver.next_turn(false) else { break };

            turn.is_long = rng.chance(1, LONG_EVERY);
            if turn.is_long {
                self.machine_work.push(Work::Turn(Box::new(turn)));
            } else {
                self.end_turn(turn)?;
            }
        }
        Ok(())
    }

    /// Takes the next step of the merge thread.
    pub(super) fn merge_step(&mut self) -> Result<(), ReplicaFault> {
        let store = self.driver.store();
        let Some(turns) = &mut self.turns else { return Ok(store.maintain().map(drop)?) };
        if let Some(merge) = turns.merge.take() {
            store.commit_merge(merge)?;
        }
        if let MergeStep::Prepared(merge) = store.prepare_merge()? {
            turns.merge = Some(merge);
        }
        Ok(())
    }

    pub(super) fn end_turn(&mut self, mut turn: ShardWork<HostMachine>) -> Result<(), ReplicaFault> {
        // The checkers must hear of each entry before the answers of the next one.
        turn.run(&|| true);
        self.driver.turn_done(turn)
    }
}
