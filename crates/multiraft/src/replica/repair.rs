//! A replica whose rows are damaged, and the replicas that help it.
//!
//! Replicas have equal rows only at equal indexes. So a repair is a meeting at one index, in *rounds*:
//! ```text
//! damaged, paused at 90                             donor, with a checkpoint at 70
//!   Ask: a checkpoint at 90 or later?  ───────────>  writes one, at 104
//!   applies up to 104, writes a checkpoint  <──────  Offer: 104
//!   Fetch: the keys of a gap  ────────────────────>  reads them, as far as it can
//!   writes the section again, goes on  <───────────  Rows
//! ```
//! Each gap can come from another donor. If all replicas are damaged, all pause, and so they end up at the same index.
//!
//! A replica is *stuck* if it needs the damaged rows to go on. It goes back to its checkpoint, and can meet others only
//! before the entry that failed. If the round fails, it asks the leader for a snapshot. One that is not stuck serves
//! again between rounds.
//!
//! # Not here
//! - Going on without rows that no replica can read: `repair/salvage.rs`.

mod salvage;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use z4_consensus::LogPosition;
use z4_store::{KeyRange, ReadView, RepairPatch, Row};
use z4_types::{CaughtFault, ErrorKind, Index, ReplicaFault, Term};

use super::Replica;
use super::health::{ADVICE, IncidentKind};
use crate::containment::is_bug;
use crate::digests::Digests;
use crate::frame_part::HealingMessage;
use crate::machine::StateMachine;
use crate::snapshot::{RepairDone, RepairJob};
pub use salvage::{SalvageRequest, SalvageStatus};

/// How long to wait for lower offers when there is one.
const OFFERS_TICKS: u32 = 8;
/// A round fails after this long without progress.
const TIMEOUT_TICKS: u32 = 40;
/// The rest after the first round that has failed. It doubles, up to ten minutes, or a few seconds if the replica is
/// stuck.
const REST_TICKS: u32 = 20;
const REST_TICKS_MAX: u32 = 6_000;
/// A donor keeps its checkpoint for this long after the last question.
const LOAN_TICKS: u32 = 50;
/// How many bytes of entries are read from the log at a time.
const READ_BYTES: u64 = 16 << 20;

/// See the documentation of the module.
#[derive(Default)]
pub(super) struct Repair {
    damage: String,
    /// The keys that could not be read at the last look.
    gaps: Vec<KeyRange>,
    /// The first entry that cannot be applied. The greatest index if the rows are needed for something else.
    stuck: Option<Index>,
    /// Whether the machine could not read its rows, so that it can apply no commands at all.
    pub(super) is_unloaded: bool,
    /// Whether the log after the checkpoint cannot be read either.
    needs_snapshot: bool,
    /// The term in which a snapshot was last asked for.
    asked_in: Term,
    round: Option<Round>,
    /// Whether a job of this repair is running.
    is_working: bool,
    failures: u32,
    rest_ticks: u32,
    /// Set when rounds keep failing.
    lost: Option<(Index, String)>,
    /// Set while a salvage needs the rows to stand still. There are no rounds meanwhile.
    pause: Option<salvage::Pause>,
    /// Whether another replica salvages the shard, so that only its snapshot may end this repair.
    is_discarded: bool,
}

#[derive(Default)]
struct Round {
    offers: BTreeMap<u64, Index>,
    /// The index of the meeting.
    target: Option<Index>,
    /// No meeting up to this index has helped.
    tried: Index,
    patch: Option<RepairPatch>,
    /// Chooses among the donors.
    turn: usize,
    /// The donors that cannot read the first gap either.
    unable: BTreeSet<u64>,
    /// The applied index at the last tick, and for how many ticks there has been no progress.
    seen: Index,
    quiet: u32,
}

/// A checkpoint that is kept for another replica.
pub(super) struct PinnedCheckpoint {
    view: Arc<ReadView>,
    ticks: u32,
}

impl PinnedCheckpoint {
    /// Returns whether it is still needed.
    pub(super) fn tick(&mut self) -> bool {
        self.ticks += 1;
        self.ticks < LOAN_TICKS
    }
}

impl Repair {
    pub(super) fn stop(&self) -> Option<&(Index, String)> {
        self.stuck.and(self.lost.as_ref())
    }

    pub(super) fn trouble(&self) -> String {
        if self.is_discarded {
            return self.damage.clone();
        }
        self.lost
            .as_ref()
            .map_or_else(|| format!("{}; it is being repaired", self.damage), |(_, why)| why.clone())
    }
}

impl<M: StateMachine> Replica<M> {
    /// Begins a repair if a reader has found damage. Returns the repair, if there is one.
    pub(super) fn repair(&mut self) -> Option<&mut Repair> {
        if self.health.repair.is_none() {
            let damage = self.store.damage()?.to_string();
            self.health.report(IncidentKind::Damaged, &damage);
            self.health.repair = Some(Box::new(Repair { damage, ..Repair::default() }));
        }
        self.health.repair.as_deref_mut()
    }

    /// Returns whether the rows are damaged. If so, they are being repaired from now on.
    pub(crate) fn finds_damage(&mut self) -> bool {
        self.repair().is_some()
    }

    /// Returns the last entry that may be applied now.
    #[inline]
    pub(super) fn apply_limit(&self) -> Index {
        match self.health.repair.as_deref() {
            _ if self.health.bugs.is_paused() => Index(0),
            Some(repair @ Repair { pause: Some(pause), .. }) => pause.target.min(repair.reach()),
            Some(Repair { is_discarded: true, .. }) => Index(0),
            Some(Repair { round: Some(round), .. }) => round.target.unwrap_or_default(),
            Some(Repair { stuck: Some(_), .. }) => Index(0),
            _ => Index(u64::MAX),
        }
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.health.repair.as_ref().is_some_and(|repair| repair.stuck.is_some())
    }

    /// Pauses until the repair is done, because the entry `at` needs damaged rows.
    pub(super) fn get_stuck(&mut self, at: Index) {
        let Some(repair) = self.repair() else { return };
        repair.stuck = Some(repair.stuck.map_or(at, |known| known.min(at)));
        repair.round = None;
        repair.rest_ticks = 0;
        self.follow_pause();
    }

    /// Deals with a fault of the machine, in the entry `at` or outside of any. If damage is the cause, the replica goes
    /// back to its checkpoint, because the machine may have stopped halfway.
    ///
    /// # Errors
    /// Returns any other fault.
    pub(crate) fn survive(&mut self, fault: ReplicaFault, at: Option<Index>) -> Result<(), ReplicaFault> {
        if fault.kind != ErrorKind::Corrupt || !self.finds_damage() {
            return Err(fault);
        }

        // A leader reads more than followers do, so the entry itself may be fine.
        self.get_stuck(at.filter(|_| !self.leading).unwrap_or(Index(u64::MAX)));

        let applied = self.store.meta().applied;
        self.health.replays_until = self.health.replays_until.max(applied);
        self.store.rewind();
        self.digests = Digests::default();

        // The engine hands out each entry only once, so we read them from the log again. If that fails, only a snapshot
        // helps.
        let mut at = LogPosition { term: self.store.meta().term, index: self.store.meta().applied };
        let mut again = Vec::new();
        while at.index < applied
            && let Some(entries) = self.consensus.entries_after(at, READ_BYTES)
            && let Some(last) = entries.last()
        {
            at = LogPosition::of(last);
            again.extend(entries.into_iter().filter(|entry| entry.index <= applied));
        }
        self.health.bugs.rewind();
        for entry in again.into_iter().rev() {
            self.health.bugs.remedies.note_committed(&entry);
            self.put_back(entry);
        }
        self.repair().expect("it has begun").needs_snapshot |= at.index < applied;
        self.load_machine()
    }

    /// Lets the machine read its rows. If they are damaged, that is done again after the repair.
    ///
    /// # Errors
    /// If the rows cannot be understood.
    pub fn load_machine(&mut self) -> Result<(), ReplicaFault> {
        self.load_bug_log();
        let Err(failure) = CaughtFault::catch(|| self.machine.reload(&self.store)) else { return Ok(()) };
        if is_bug(&failure.fault, &self.store) && self.machine.containable().is_some() {
            self.load_failed(failure);
            return Ok(());
        }

        let fault = failure.fault;
        match self.repair() {
            Some(repair) if fault.kind == ErrorKind::Corrupt => repair.is_unloaded = true,
            _ => return Err(fault),
        }
        self.get_stuck(if self.is_threaded() { self.store.meta().applied.next() } else { Index(u64::MAX) });
        Ok(())
    }

    /// Ends the repair, if there is one.
    pub(super) fn repaired(&mut self, how: &str) {
        if self.health.repair.take().is_some() {
            self.health.report(IncidentKind::Repaired, format!("the damage was repaired {how}"));
            self.consensus.withdraw_snapshot_request();
        }
    }

    pub(super) fn tick_repair(&mut self, others: usize) -> Result<(), ReplicaFault> {
        let Some(repair) = self.health.repair.as_deref_mut().filter(|repair| !repair.is_working) else {
            return Ok(());
        };

        repair.pause.take_if(salvage::Pause::tick);
        if repair.pause.is_some() {
            return Ok(());
        }

        // Each patch replaces a damaged section, so we are done when none is left.
        if self.store.damage().is_none() && !repair.needs_snapshot && !repair.is_discarded {
            let is_unloaded = repair.is_unloaded;
            self.repaired("in place");
            return if is_unloaded { self.load_machine() } else { Ok(()) };
        }

        // Until a request for a snapshot is answered, the replica takes no entries, without which a new leader
        // cannot answer it.
        if repair.asked_in != self.consensus.term() {
            repair.asked_in = self.consensus.term();
            self.consensus.withdraw_snapshot_request();
        }

        if repair.is_discarded {
            self.consensus.request_snapshot();
        } else if repair.round.is_some() {
            self.tick_round(others);
        } else if let Some(rest) = repair.rest_ticks.checked_sub(1) {
            repair.rest_ticks = rest;
            if repair.stuck.is_some() {
                self.consensus.request_snapshot();
            }
        } else {
            self.begin_work(RepairJob::Survey);
        }
        Ok(())
    }

    fn tick_round(&mut self, others: usize) {
        let Some(Repair { round: Some(round), stuck, failures, .. }) = self.health.repair.as_deref_mut()
        else {
            return;
        };

        // We cannot go back, nor past an entry that needs the damaged rows. An offer of 0 is a refusal, and stays
        // because it counts as an answer.
        let applied = self.store.meta().applied;
        let least = applied.max(round.tried.next());
        let most = stuck.map_or(Index(u64::MAX), |at| Index(at.0 - 1));
        round.quiet =
            if std::mem::replace(&mut round.seen, applied) == applied { round.quiet + 1 } else { 0 };
        round.offers.retain(|_, index| *index == Index(0) || (least..=most).contains(index));
        round.target.take_if(|target| *target < applied);

        let has_all = round.offers.len() >= others;

        // The replica is paused, and all others may be too. So we do not wait for rows that will not come.
        let mut donors = round.offers.iter().filter(|(_, index)| Some(**index) == round.target);
        let is_hopeless =
            has_all && !round.unable.is_empty() && donors.all(|(donor, _)| round.unable.contains(donor));
        if round.unable.len() >= others && is_hopeless {
            return self.fail_round();
        }

        let is_late = round.quiet > TIMEOUT_TICKS || is_hopeless;
        match round.target {
            // We choose the lowest offer, because the higher ones can still be reached afterwards.
            None if has_all || round.quiet >= OFFERS_TICKS => {
                round.target = round.offers.values().copied().filter(|index| *index > Index(0)).min();
                if round.target.is_none() && (has_all || is_late) {
                    return self.fail_round();
                }
            }

            // A patch changes the base, so the base itself must be at the index of the meeting.
            Some(target) if target == applied && self.durable < applied => {
                self.health.effects.wants_checkpoint = true;
                round.quiet = 0;
            }

            // Others may have the rows at a later index.
            Some(target) if is_late && round.tried == Index(0) => {
                *round = Round { tried: target, ..Round::default() }
            }
            Some(_) if is_late => return self.fail_round(),

            // After a failure we begin with another section, so that one without a good copy does not block the rest.
            Some(target) if target == applied && round.patch.is_none() => {
                let turn = *failures as usize;
                self.begin_work(RepairJob::Salvage(turn));
            }

            // This donor is gone, or cannot read the rows either.
            Some(_) if round.quiet > 1 => {
                round.turn += 1;
                self.fetch();
            }
            _ => {}
        }

        // Asking again also makes the donors keep their checkpoints.
        self.health.send(None, HealingMessage::Ask { least, most });
    }

    fn fail_round(&mut self) {
        let is_alone = self.is_alone();
        let Some(repair) = self.health.repair.as_deref_mut() else { return };

        // Each round pauses the replica, so we back off. One that is stuck serves nothing anyway.
        let doublings = if repair.stuck.is_some() { 1 } else { repair.failures.min(16) };
        repair.round = None;
        repair.rest_ticks = REST_TICKS_MAX.min(REST_TICKS << doublings);
        repair.failures += 1;

        // A single failure may only mean that a donor was restarting.
        if repair.lost.is_none() && (is_alone || repair.failures > 1) {
            let what = self.machine.describe(&repair.gaps);
            let why = format!(
                "no good copy of {what} was found; run `z4t shard salvage {}`, or if hosts are lost, {ADVICE} ({})",
                self.shard, repair.damage
            );
            repair.lost = Some((self.durable, why.clone()));
            self.health.report(IncidentKind::Lost, why);
        }
    }

    fn is_alone(&self) -> bool {
        self.consensus.is_only_voter() && self.consensus.membership().learners.is_empty()
    }

    fn begin_work(&mut self, work: RepairJob) {
        if let Some(repair) = &mut self.health.repair {
            repair.is_working = true;
            self.health.effects.work.push(work);
        }
    }

    /// Takes the result of a job.
    ///
    /// # Errors
    /// If the rows of a salvage cannot be understood.
    pub(crate) fn repair_done(&mut self, done: RepairDone) -> Result<(), ReplicaFault> {
        match done {
            RepairDone::Read(to, rows) => self.health.send(to, rows),
            RepairDone::Replaced => return self.salvaged(),
            RepairDone::NotReplaced => self.end_pause(),
            done => self.round_work_done(done),
        }
        Ok(())
    }

    fn round_work_done(&mut self, done: RepairDone) {
        let is_alone = self.is_alone();
        let Some(repair) = self.health.repair.as_deref_mut() else { return };
        repair.is_working = false;
        match (done, &mut repair.round) {
            _ if repair.pause.is_some() || repair.is_discarded => {}
            (RepairDone::Surveyed(gaps), round @ None) if !gaps.is_empty() || repair.needs_snapshot => {
                repair.gaps = gaps;
                *round = Some(Round::default());
                if is_alone || repair.needs_snapshot {
                    self.fail_round();
                }
                self.follow_pause();
            }
            (RepairDone::Salvaged(patch), Some(round)) => {
                // The donors' rows fit only a section that was read at the index of the meeting.
                round.patch = patch.filter(|patch| Some(patch.meta().applied) == round.target);
                round.quiet = 0;
                self.fetch();
            }
            _ => {}
        }
    }

    fn round(&mut self) -> Option<&mut Round> {
        self.health.repair.as_mut()?.round.as_mut()
    }

    pub(super) fn hear_offer(&mut self, from: u64, index: Index) {
        if let Some(round) = self.round() {
            round.offers.insert(from, index);
        }
    }

    /// Asks for the next gap, or writes the section if it has none.
    fn fetch(&mut self) {
        let Some(round) = self.round() else { return };
        if let Some(patch) = round.patch.take_if(|patch| patch.gap().is_none()) {
            return self.begin_work(RepairJob::Write(patch));
        }
        let donors: Vec<_> = round.offers.iter().filter(|(_, index)| Some(**index) == round.target).collect();
        if let Some(turn) = round.turn.checked_rem(donors.len())
            && let Some(gap) = round.patch.as_ref().and_then(RepairPatch::gap)
        {
            let (&donor, &index) = donors[turn];
            let fetch = HealingMessage::Fetch(index, gap.clone());
            self.health.send(donor, fetch);
        }
    }

    pub(super) fn hear_rows(&mut self, from: u64, digest: u64, keys: KeyRange, rows: Vec<Row>) {
        // An answer can be late, repeated, or from a replica that differs. The digest shows that it is of our state.
        if let Some(Round { patch: Some(patch), quiet, unable, .. }) = self.round()
            && patch.meta().digest == digest
            && patch.gap().is_some_and(|gap| gap.start == keys.start)
        {
            if keys.is_empty() {
                unable.insert(from);
                return;
            }
            unable.clear();
            patch.fill(rows, keys.end);
            *quiet = 0;
            self.fetch();
        }
    }

    /// Offers a checkpoint at one of the `wanted` indexes, or sees to it that there will be one.
    pub(super) fn lend(&mut self, to: u64, wanted: RangeInclusive<Index>) {
        // We stay with an earlier offer, because the asker may be on its way to that index.
        let fits = |view: &Arc<ReadView>| wanted.contains(&view.meta().applied);
        let lent = self.health.loans.remove(&to).map(|loan| loan.view).filter(fits);
        if let Some(view) = lent.or_else(|| Some(Arc::new(self.store.checkpointed())).filter(fits)) {
            self.health.send(to, HealingMessage::Offer(view.meta().applied));
            self.health.loans.insert(to, PinnedCheckpoint { view, ticks: 0 });
        } else if self.store.meta().applied > *wanted.end() {
            self.health.send(to, HealingMessage::Offer(Index(0)));
        } else {
            self.health.effects.wants_checkpoint |= wanted.contains(&self.store.meta().applied);
        }
    }

    pub(super) fn read_loan(&mut self, to: u64, index: Index, keys: KeyRange) {
        if let Some(loan) = self.health.loans.get(&to).filter(|loan| loan.view.meta().applied == index) {
            self.health.effects.work.push(RepairJob::Read(to, Arc::clone(&loan.view), keys));
        }
    }
}
