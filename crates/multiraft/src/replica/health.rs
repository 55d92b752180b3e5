//! What can be wrong with a replica, and how it behaves meanwhile (P14, ADR-0037).
//!
//! | trouble | the replica | until |
//! |---|---|---|
//! | rows are damaged (`repair.rs`) | is *paused*: it stores entries and votes, but serves nothing | others have sent the rows |
//! | a part of the log is lost (`log_recovery.rs`) | votes with care, or not at all | it has the entries again |
//! | an entry hits a bug (`bugs.rs`) | stops before that entry, and soon pauses | a remedy or a snapshot arrives |
//! | it differs from another replica | is silent, and keeps what it has | an operator has chosen a copy |
//!
//! None of this concerns the other shards of the host. Nothing here does I/O: what must be done goes into [`Effects`].

use std::collections::BTreeMap;

use z4_consensus::{ForcedMembership, LogPosition};
use z4_store::TermHistory;
use z4_types::{HostId, Index, LogEntry, PlantedBug, ReplicaFault, ShardId};

use super::Replica;
use super::bugs::Bugs;
use super::log_recovery::{LogProvenance, LogRecovery};
use super::repair::{PinnedCheckpoint, Repair};
use crate::frame_part::HealingMessage;
use crate::machine::StateMachine;
use crate::snapshot::RepairJob;

/// How often a replica that differs tells the others, and a paused leader tries to hand over.
const AGAIN_TICKS: u32 = 12;
/// The one piece of advice for everything that does not heal by itself.
pub(super) const ADVICE: &str = z4_types::RESCUE_ADVICE;

/// Something that operators should know about damage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamageIncident {
    /// The shard, or None if it is about the log of the host.
    pub shard: Option<ShardId>,
    /// What has happened, for programs.
    pub kind: IncidentKind,
    /// The same for people.
    pub text: String,
}

/// The kinds of [`DamageIncident`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncidentKind {
    /// Damage was found.
    Damaged,
    /// It was repaired.
    Repaired,
    /// No good copy was found, or copies differ.
    Lost,
}

/// What healing wants the driver to do.
#[derive(Default)]
pub(crate) struct Effects {
    /// Each for one replica, or for all.
    pub(crate) messages: Vec<(Option<u64>, HealingMessage)>,
    pub(crate) work: Vec<RepairJob>,
    pub(crate) incidents: Vec<(IncidentKind, String)>,
    pub(crate) wants_checkpoint: bool,
}

/// See the documentation of the module.
#[derive(Default)]
pub(crate) struct Health {
    /// The history of all entries that are known to be committed.
    pub(crate) history: TermHistory,
    pub(crate) effects: Effects,
    pub(super) repair: Option<Box<Repair>>,
    pub(super) bugs: Bugs,
    pub(super) log_recovery: Option<Box<LogRecovery>>,
    /// The checkpoints that are kept for the repairs of others.
    pub(super) loans: BTreeMap<u64, PinnedCheckpoint>,
    /// Where and how this replica differs from another one.
    pub(super) difference: Option<(Index, String)>,
    /// The engine has been told that entries up to here are applied, but the rows were rewound.
    pub(super) replays_until: Index,
    was_paused: bool,
    /// The last entry of the log at the last tick.
    last_at_tick: Index,
    pub(super) ticks: u32,
}

impl Health {
    /// Begins with the history in the base, and the committed entries after it.
    pub(super) fn new<'e>(mut history: TermHistory, committed: impl Iterator<Item = &'e LogEntry>) -> Self {
        for entry in committed {
            history.add(entry);
        }
        Self { history, ..Self::default() }
    }

    /// Returns why the replica cannot go on without an operator, if so.
    pub(super) fn stop(&self) -> Option<&(Index, String)> {
        self.difference
            .as_ref()
            .or_else(|| self.repair.as_ref()?.stop())
            .or_else(|| self.log_recovery.as_ref()?.lost.as_ref())
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.difference.is_some()
    }

    /// Returns whether there is nothing to do at ticks.
    #[inline]
    pub(crate) fn is_quiet(&self) -> bool {
        self.repair.is_none()
            && self.log_recovery.is_none()
            && self.bugs.is_quiet()
            && self.difference.is_none()
            && !self.was_paused
            && self.loans.is_empty()
            && self.effects.messages.is_empty()
    }

    /// Returns whether messages should leave before the next tick, because the shard waits for their answers.
    pub(crate) fn has_urgent_messages(&self) -> bool {
        self.bugs.has_failed() && !self.effects.messages.is_empty()
    }

    pub(crate) fn is_in_doubt(&self) -> bool {
        self.log_recovery.is_some()
    }

    pub(crate) fn has_lost_entries(&self) -> bool {
        self.log_recovery.as_ref().is_some_and(|recovery| recovery.lost.is_some())
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.repair.is_some()
    }

    /// Returns what is wrong, for people.
    pub(crate) fn trouble(&self) -> Option<String> {
        let stop = self.stop().map(|(_, why)| why.clone());
        stop.or_else(|| Some(self.repair.as_ref()?.trouble()))
            .or_else(|| Some(self.log_recovery.as_ref()?.trouble().to_owned()))
            .or_else(|| self.bugs.trouble())
    }

    pub(super) fn send(&mut self, to: impl Into<Option<u64>>, what: HealingMessage) {
        self.effects.messages.push((to.into(), what));
    }

    pub(super) fn report(&mut self, kind: IncidentKind, text: impl Into<String>) {
        self.effects.incidents.push((kind, text.into()));
    }
}

impl<M: StateMachine> Replica<M> {
    /// Returns whether the replica serves nothing because of a repair.
    #[inline]
    pub(crate) fn is_paused(&self) -> bool {
        self.apply_limit() < Index(u64::MAX) || self.store.meta().applied < self.health.replays_until
    }

    /// Adds committed entries to the history. A leader tells the others when its term begins.
    pub(super) fn note_committed(&mut self, entries: &[LogEntry]) {
        for entry in entries {
            self.health.bugs.remedies.note_committed(entry);
            if self.health.history.add(entry) && self.consensus.is_leader() {
                self.health.send(None, HealingMessage::History(self.health.history.clone()));
            }
        }
    }

    /// Returns a record with the commit index, if no entry has come along to carry it since the last tick.
    pub(crate) fn commit_record(&mut self) -> Option<z4_wal::ShardRecord> {
        let last = self.consensus.last();
        let has_log_grown = std::mem::replace(&mut self.health.last_at_tick, last) != last;

        // Around a snapshot, the log on disk can have outdated entries. The commit index must not vouch for them.
        let is_log_outdated = self.installing || self.forget_from.is_some();
        if has_log_grown || is_log_outdated {
            return None;
        }

        let hard_state = Some(self.consensus.take_unwritten()?);
        Some(z4_wal::ShardRecord { shard: self.shard, hard_state, truncate: None, entries: Vec::new() })
    }

    /// Called at every tick unless [`Health::is_quiet`]. `others` is the number of replicas that messages go to.
    pub(crate) fn tick_health(
        &mut self,
        others: usize,
        provenance: LogProvenance,
        gets_snapshot: bool,
    ) -> Result<(), ReplicaFault> {
        self.health.ticks = self.health.ticks.wrapping_add(1);
        self.health.loans.retain(|_, loan| loan.tick());

        // A snapshot replaces both the log and the rows, so there is no point in mending them meanwhile.
        if !self.installing && !self.consensus.has_snapshot() {
            self.tick_log_recovery(others, provenance);
            if !gets_snapshot && !self.is_lent() {
                self.tick_repair(others)?;
                self.tick_bugs();
            }
        }
        self.follow_pause();

        // A hand-over can fail, and a message can get lost.
        if self.health.ticks.is_multiple_of(AGAIN_TICKS) {
            self.hand_over_if_paused();
            if self.health.difference.is_some() {
                self.health.send(None, HealingMessage::History(self.health.history.clone()));
            }
        }
        Ok(())
    }

    /// Gives up leading when a pause begins or ends. Otherwise the machine would take over in the middle of a term.
    pub(super) fn follow_pause(&mut self) {
        let is_paused = self.is_paused();
        if std::mem::replace(&mut self.health.was_paused, is_paused) == is_paused {
            return;
        }

        // A paused replica may still be elected, because it could have the only complete log.
        self.consensus.set_reluctant(is_paused);
        if !is_paused && self.consensus.is_leader() {
            self.consensus.step_down();
            self.consensus.campaign();
        }
        self.follow_role();
        self.hand_over_if_paused();
    }

    pub(super) fn may_lead(&self) -> bool {
        !self.health.was_paused && self.stopped().is_none()
    }

    /// Others may be paused too, so they are tried in turn.
    fn hand_over_if_paused(&mut self) {
        let mut others = self.consensus.progress();
        others.retain(|peer| peer.replica != self.consensus.replica() && peer.recent_active && !peer.learner);
        if let Some(turn) = ((self.health.ticks / AGAIN_TICKS) as usize).checked_rem(others.len())
            && self.is_paused()
        {
            drop(self.consensus.transfer_leader(others[turn].replica));
        }
    }

    /// Takes a message of the replica `from`, which runs on `host`.
    pub(crate) fn hear_healing(&mut self, from: u64, host: &HostId, what: HealingMessage) {
        match what {
            HealingMessage::History(theirs) => self.compare_history(from, host, &theirs),
            _ if self.health.is_silent() => {}
            HealingMessage::Inquiry { end, committed, is_new } => {
                self.answer_inquiry(from, end, committed, is_new)
            }
            HealingMessage::Log(report, fragment) => self.hear_log(from, *report, fragment),
            HealingMessage::Ask { least, most } => self.lend(from, least..=most),
            HealingMessage::Fetch(index, keys) => self.read_loan(from, index, keys),
            HealingMessage::Offer(index) => self.hear_offer(from, index),
            HealingMessage::Failed(report) => self.hear_failure(from, report),
            HealingMessage::Applied(index) => self.hear_applied(index),
            // The driver keeps the routes.
            HealingMessage::Routes(_) => {}
            HealingMessage::Rows { digest, keys, rows } => self.hear_rows(from, digest, keys, rows),
        }
    }

    fn compare_history(&mut self, from: u64, host: &HostId, theirs: &TermHistory) {
        let (term, own) = self.health.history.end();
        let (their_term, their) = theirs.end();

        // The copy of a learner or a former member decides nothing.
        let counts = self.consensus.membership().is_voter(from) || their_term > term;
        if let Some(at) =
            self.health.history.fork(theirs).filter(|_| counts && !PlantedBug::ForkUnnoticed.is_on())
        {
            self.differ(at, &format!(
                "from entry {at} on, its log (up to {own}) differs from that on {host} (up to {their}), as if a host was started from an old copy of its disk"));
        }
    }

    /// Stops the replica, because it differs from another one.
    pub(super) fn differ(&mut self, at: Index, how: &str) {
        if self.health.difference.is_none() {
            let why = format!("{how}; {ADVICE}");
            self.health.report(IncidentKind::Lost, &why);
            self.health.send(None, HealingMessage::History(self.health.history.clone()));
            self.health.difference = Some((at, why));
            self.step_down();
        }
    }

    /// Goes on after a difference, and elects nobody who has not seen `term`. If the other copy is still there, it is
    /// noticed again.
    pub(crate) fn follow_takeover(&mut self, term: z4_types::Term) {
        self.health.difference = None;
        if term.0 > 0 && self.health.log_recovery.is_none() {
            self.consensus.set_least_log(LogPosition::start_of(term));
        }
    }

    /// Makes this replica the only voter, with whatever it has. Returns false if it is installing a snapshot.
    pub(crate) fn take_over(&mut self, takeover: &ForcedMembership) -> bool {
        // The voters whose agreement a remedy was waiting for are given up, so it is committed with the takeover.
        let remedy = self.health.bugs.remedy_entry();
        let is_done = !self.installing && self.consensus.take_over(remedy, takeover);
        if is_done {
            self.health.log_recovery = None;
            self.health.difference = None;
            self.follow_role();
        }
        is_done
    }
}
