//! The rule of log recovery: when a replica that may have lost a part of its log can vote again.
//!
//! # The problem
//! A and B have entry 7, so it is committed. C is behind. Now B's disk loses entry 7. If B goes on as if it had never
//! had it, B and C can elect C, which overwrites the last copy. B may also vote twice in one term.
//!
//! # Our solution
//! B is *in doubt*, and first asks the other voters for a [`LogReport`]. Whatever B has promised, one of them was the
//! other party: it has that term, and that entry. The reports are the [`RecoveryEvidence`] for two decisions:
//!
//! 1. [`RecoveryEvidence::rejoin`] asks: may B take part in Raft again? If so, it takes their highest term, and votes
//!    as if its log were as up to date as the best of theirs.
//! 2. [`RecoveryEvidence::verdict`] asks: is the recovery over? Usually a leader fills in the log. But all logs may
//!    have holes. If none of them grows any more, the best one wins, unless it lacks entries that are known to be
//!    committed.
//!
//! With five voters, one may be silent. It could be a candidate that has our forgotten vote, so we skip one more term.
//! One is enough: a candidate needs the pre-votes of a majority, and whoever gives one first stores the term before the
//! candidate's (`Node::catch_up_for_pre_vote`). One of that majority is among those that have answered.
//!
//! # Not here
//! - Asking, answering and exchanging entries: `replica/log_recovery.rs` in `z4-multiraft`.
//!
//! # Caveats
//! - Release 0.1.0 gives pre-votes without that. Beside such voters, a silent candidate can be further ahead.
//!
//! Sources: Liskov and Cowling, "Viewstamped Replication Revisited" (2012), §4.3; ADR-0037.

use std::collections::BTreeMap;

use z4_types::{Index, LogEntry, Term};

use crate::Membership;

/// When each voter has repeated its answer this often and no log has grown, no more entries will come.
const SAME_ANSWERS: u32 = 10;

/// The place of an entry. Of two logs, the one whose last entry is greater is more up to date.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// The term of the entry. It is the first field, because it decides before the index does.
    pub term: Term,
    /// The index of the entry.
    pub index: Index,
}

impl LogPosition {
    /// Returns the position of `entry`.
    #[must_use]
    pub fn of(entry: &LogEntry) -> Self {
        Self { term: entry.term, index: entry.index }
    }

    /// Returns a position that only logs with an entry of `term` or a later one have reached.
    #[must_use]
    pub const fn start_of(term: Term) -> Self {
        Self { term, index: Index(0) }
    }
}

/// What a replica says about its log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogReport {
    /// Its current term.
    pub term: Term,
    /// The last entry of its log, which has no holes.
    pub end: LogPosition,
    /// The last entry that it has, counting fragments behind holes.
    pub reach: LogPosition,
    /// The highest index that it knows to be committed.
    pub commit: Index,
    /// The members of the shard, as of `members_at`.
    pub members: Membership,
    /// The index up to which `members` includes the committed changes.
    pub members_at: Index,
    /// Whether it leads in `term`.
    pub is_leader: bool,
    /// Whether it is recovering its log too.
    pub is_in_doubt: bool,
    /// Whether it certainly never had entries after `reach`.
    pub has_end: bool,
}

/// The last report of each other replica, by its id.
#[derive(Debug, Default)]
pub struct LogReports(BTreeMap<u64, Answer>);

#[derive(Debug)]
struct Answer {
    report: LogReport,
    /// How often the replica has answered since any log has grown.
    repeats: u32,
}

impl LogReports {
    /// Adds the answer of the replica `from`. `has_own_grown` says whether it came with entries that we could use.
    pub fn add(&mut self, from: u64, report: LogReport, has_own_grown: bool) {
        // A log that has grown may now fill a hole in any other one, so all counts begin again.
        let is_news = self.0.get(&from).is_none_or(|before| before.report.end != report.end);
        if has_own_grown || is_news {
            for answer in self.0.values_mut() {
                answer.repeats = 0;
            }
        }

        let repeats = self.0.get(&from).map_or(0, |before| before.repeats.saturating_add(1));
        self.0.insert(from, Answer { report, repeats });
    }

    /// Returns how many replicas have answered, voters or not.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }
}

/// The conditions under which a replica in doubt takes part in Raft again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RejoinConditions {
    /// It gives no vote up to this term: see [`crate::Node::abstain`].
    pub abstain_through: Term,
    /// It votes for no log behind this one: see [`crate::Node::set_least_log`].
    pub least_log: LogPosition,
}

/// How the recovery of a replica that has rejoined goes on. Each position is the end of the best log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryVerdict {
    /// More entries or answers may come.
    Wait,
    /// The recovery is over.
    Recovered,
    /// The recovery is over, but there may have been later entries, of which no trace is left.
    RecoveredUpTo(LogPosition),
    /// No better log can be put together, and this one has all that is known to be committed. Vote for it.
    SettleFor(LogPosition),
    /// Later entries are gone, and were or may have been committed. Only an operator may give them up.
    LostAfter(LogPosition),
}

/// What a replica in doubt knows about the logs of its shard.
#[derive(Debug)]
pub struct RecoveryEvidence<'r> {
    replica: u64,
    own: &'r LogReport,
    others: &'r LogReports,
    /// The newest members that anybody knows.
    members: &'r Membership,
}

impl<'r> RecoveryEvidence<'r> {
    /// Combines the `own` report of `replica` with those of the `others`.
    #[must_use]
    pub fn new(replica: u64, own: &'r LogReport, others: &'r LogReports) -> Self {
        // We may have lost a change of members too. Reported changes are committed, so we can believe anybody.
        let reports = others.0.values().map(|answer| &answer.report).chain([own]);
        let newest = reports.max_by_key(|report| report.members_at).unwrap_or(own);
        Self { replica, own, others, members: &newest.members }
    }

    /// Returns how the replica can take part in Raft again, or `None` if it must keep asking.
    #[must_use]
    pub fn rejoin(&self) -> Option<RejoinConditions> {
        let term = self.highest(|report| report.term);
        let abstain_through = if self.have_all_answered() {
            // Whoever has a promise of ours has answered.
            term
        } else if self.can_do_without_the_silent() {
            // A silent voter may be a candidate of the next term, with our vote.
            term.next()
        } else {
            return None;
        };

        // Such a learner may still be sending us its entries.
        if self.learners_ahead().any(|answer| answer.repeats < SAME_ANSWERS) {
            return None;
        }

        // We may have confirmed any entry that somebody has, even one behind a hole.
        let reach = self.highest(|report| report.reach);

        // If entries are missing everywhere, only the new term of a rescue is good enough. A single voter commits
        // whatever it writes, so it must be sure of its end.
        let may_have_lost_only_copy =
            self.is_alone() && !self.own.has_end || self.learners_ahead().next().is_some();
        let is_complete = self.covers_commit(reach) && !may_have_lost_only_copy;
        let least_log = if is_complete { reach } else { LogPosition::start_of(term.next()) };
        Some(RejoinConditions { abstain_through, least_log })
    }

    /// Returns how the recovery goes on after [`RecoveryEvidence::rejoin`]. `lacks_log` says whether the replica's own
    /// log is still behind the least one that it votes for.
    #[must_use]
    pub fn verdict(&self, lacks_log: bool) -> RecoveryVerdict {
        let best = self.highest(|report| report.end);

        // From here on, Raft's own rule for votes is at least as strict as ours.
        if !lacks_log {
            // No later entry was committed if every majority has a member that never had one.
            let had_no_more = self.meets_every_majority(|report| report.has_end && report.reach <= best);
            return if had_no_more {
                RecoveryVerdict::Recovered
            } else {
                RecoveryVerdict::RecoveredUpTo(best)
            };
        }

        // A silent voter may have the missing entries, and a log that still grows may reach them.
        let have_logs_settled = self.other_voters().all(|answer| answer.repeats >= SAME_ANSWERS);
        if !self.have_all_answered() || !have_logs_settled {
            return RecoveryVerdict::Wait;
        }

        // The rest is behind a hole that nobody can fill. We give it up unless we know that it was committed, as
        // everything of a single voter is.
        if self.covers_commit(best) && !self.is_alone() {
            RecoveryVerdict::SettleFor(best)
        } else {
            RecoveryVerdict::LostAfter(best)
        }
    }

    /// Returns whether the replica is the only voter, as far as any report knows.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.have_all_answered() && self.other_voters().next().is_none()
    }

    fn have_all_answered(&self) -> bool {
        // A replica that waits for its first snapshot does not know whom to expect.
        let knows_voters = !self.members.voters.is_empty();
        let mut voters = self.members.voters.iter().chain(&self.members.voters_outgoing);
        knows_voters && voters.all(|id| *id == self.replica || self.others.0.contains_key(id))
    }

    fn can_do_without_the_silent(&self) -> bool {
        // Every election was won with a voter that has answered and has forgotten nothing. So no leader has a higher
        // term than we have heard of. We count only the new voters, which proves nothing during a joint change.
        let has_witnesses =
            self.meets_every_majority(|report| !report.is_in_doubt) && !self.members.is_joint();

        // The leader may count on us for entries that no witness has yet. So we need its own report.
        let term = self.highest(|report| report.term);
        let has_leader_answered = self.reports().any(|report| report.is_leader && report.term == term);

        has_witnesses && has_leader_answered
    }

    /// Returns whether so many reports are `such` that no majority can be formed without one of them.
    fn meets_every_majority(&self, such: impl Fn(&LogReport) -> bool) -> bool {
        self.reports().filter(|report| such(report)).count() >= self.members.voters.len().div_ceil(2)
    }

    fn covers_commit(&self, end: LogPosition) -> bool {
        end.index >= self.highest(|report| report.commit)
    }

    /// Returns the learners that prove that a single voter has lost committed entries. A log from before a rescue can
    /// be longer too, but it ends in an earlier term.
    fn learners_ahead(&self) -> impl Iterator<Item = &Answer> {
        let own = self.own.reach;
        let learners =
            self.others.0.iter().filter(|(id, _)| self.is_alone() && self.members.is_learner(**id));
        learners
            .map(|(_, answer)| answer)
            .filter(move |answer| answer.report.commit > own.index && answer.report.end > own)
    }

    fn highest<T: Ord>(&self, of: impl Fn(&LogReport) -> T) -> T {
        self.reports().map(of).max().expect("our own report is among them")
    }

    /// Returns our own report and those of the voters. Learners and former members are part of no majority.
    fn reports(&self) -> impl Iterator<Item = &LogReport> {
        self.other_voters().map(|answer| &answer.report).chain([self.own])
    }

    fn other_voters(&self) -> impl Iterator<Item = &Answer> {
        self.others.0.iter().filter(|(id, _)| self.members.is_voter(**id)).map(|(_, answer)| answer)
    }
}

#[cfg(test)]
mod tests;
