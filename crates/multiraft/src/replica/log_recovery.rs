//! A replica that may have lost a part of its log.
//!
//! # The problem
//! A and B have entry 7, so it is committed. C is behind. Now B's disk loses entry 7. If B goes on as if it had never had it, B
//! and C can elect C, which overwrites the last copy. B may also vote twice in one term.
//!
//! # Our solution
//! B first asks the other voters. Whatever B has promised, one of them was the other party: it has that term, and that entry. So B
//! takes their highest term, and from then on votes as if its log were as up to date as the best of theirs. A leader fills it in.
//!
//! There may be no leader, because all logs have holes. So each answer also brings entries, from the log or its fragments:
//! ```text
//! A  1 2 _ 4 5        A gets 3 from B, and then its own 4 and 5 fit.
//! B  1 2 3 _ 5        Whoever has 5 first can be elected.
//! C  _ 2 3 4 _
//! ```
//! If all have answered and nothing fits any more, the best log wins, unless it lacks entries that are known to be committed.
//!
//! # Caveats
//! - With five voters, one may be silent. It could be a candidate that has our forgotten vote, so we skip one more term. That is
//!   not enough if it is two terms ahead of everybody else.

use std::collections::BTreeMap;

use z4_consensus::Position;
use z4_types::{Entry, Index, PlantedBug, Term};
use z4_wal::{Fragment, Remains};

use super::Replica;
use super::health::{ADVICE, IncidentKind};
use crate::machine::StateMachine;
use crate::part::{Healing, LogReport};

/// An answer has entries until they have this many bytes.
const ANSWER_BYTES: usize = 512 << 10;
/// How often the others are asked.
const INQUIRY_TICKS: u32 = 3;
/// How long to wait for replicas that we take for no voters. They may know better.
const STRAGGLER_TICKS: u32 = 15;
/// After this many answers of each voter in which no log has grown, no more entries will come.
const SAME_ANSWERS: u32 = 10;
/// No log is this up to date.
const UNREACHABLE: Position = (Term(u64::MAX), Index(0));

/// See the documentation of the module.
#[derive(Default)]
pub(super) struct LogRecovery {
    remains: Remains,
    /// The last answer of each replica, and how many it has given since any log has grown.
    reports: BTreeMap<u64, (LogReport, u32)>,
    /// True once enough voters have answered. Until then the replica ignores Raft messages.
    pub(super) is_informed: bool,
    /// Set if committed entries cannot be found.
    pub(super) lost: Option<(Index, String)>,
    ticks: u32,
}

impl LogRecovery {
    pub(super) fn trouble(&self) -> &'static str {
        match self.is_informed {
            true => "it has lost a part of its log, and is getting it from the other replicas",
            false => {
                "it may have lost a part of its log, and does not vote until the other voters have answered"
            }
        }
    }

    /// Returns entries of a fragment that follow `at`.
    fn after(&self, at: Position) -> Option<Vec<Entry>> {
        self.remains.fragments.iter().rev().find_map(|Fragment { term_before, entries }| {
            let skipped = at.1.next().0.checked_sub(entries[0].index.0)? as usize;
            let (before, after) = entries.split_at_checked(skipped).filter(|(_, after)| !after.is_empty())?;
            let mut bytes = 0;
            let fits = |entry: &&Entry| {
                bytes += entry.data.len();
                bytes - entry.data.len() < ANSWER_BYTES
            };
            (before.last().map_or(*term_before, |entry| entry.term) == at.0)
                .then(|| after.iter().take_while(fits).cloned().collect())
        })
    }
}

impl<M: StateMachine> Replica<M> {
    /// Puts the replica in doubt. `remains` is what is left of its log.
    pub(super) fn begin_log_recovery(&mut self, remains: Remains) {
        self.consensus.abstain(remains.hard_state.term);
        self.consensus.set_least_log(UNREACHABLE);
        self.health.log_recovery = Some(Box::new(LogRecovery { remains, ..LogRecovery::default() }));
        self.adopt_own();
        if PlantedBug::VotesInDoubt.is_on() {
            self.end_log_recovery(Index(0));
        }
    }

    /// Called when a leader counts on entries that are not in the log.
    pub(super) fn recover_log(&mut self, why: &str) {
        match &mut self.health.log_recovery {
            Some(recovery) => {
                (recovery.is_informed, recovery.reports) = Default::default();
                self.consensus.set_least_log(UNREACHABLE);
            }
            None => {
                self.health.report(IncidentKind::Damaged, format!("{why}; they are copied again"));
                self.begin_log_recovery(Remains::default());
            }
        }
    }

    fn adopt_own(&mut self) {
        let Some(recovery) = &self.health.log_recovery else { return };
        while recovery
            .remains
            .fragments
            .iter()
            .any(|each| self.consensus.adopt(each.term_before, &each.entries))
        {}
    }

    fn log_report(&self) -> LogReport {
        let (node, remains) =
            (&self.consensus, self.health.log_recovery.as_ref().map(|recovery| &recovery.remains));
        let ends =
            remains.iter().flat_map(|remains| &remains.fragments).filter_map(|each| each.entries.last());
        LogReport {
            term: node.term(),
            end: node.end(),
            reach: ends.map(|last| (last.term, last.index)).fold(node.end(), Ord::max),
            commit: node.commit().max(remains.map_or(Index(0), |remains| remains.hard_state.commit)),
            members: (self.store.meta().applied.max(self.health.replays_until), node.membership().clone()),
            is_leader: node.is_leader(),
            is_in_doubt: remains.is_some(),
            has_end: remains.is_none_or(|remains| remains.has_end),
        }
    }

    /// Answers a replica whose log has the entries `known`: its last one, and its last committed one.
    pub(super) fn answer_inquiry(&mut self, from: u64, known: [Position; 2], is_new: bool) {
        if is_new && self.consensus.is_leader() {
            self.consensus.distrust(from);
        }
        let helps =
            |entries: &Vec<Entry>| entries.last().is_some_and(|last| (last.term, last.index) > known[0]);
        let after = |at: Position| {
            let logged = self.consensus.entries_after(at, ANSWER_BYTES as u64).filter(helps);
            let entries = logged.or_else(|| self.health.log_recovery.as_ref()?.after(at).filter(helps))?;
            Some(Fragment { term_before: at.0, entries })
        };
        // A leader sends them anyway.
        let fragment = known.into_iter().filter(|_| self.consensus.leader() == 0).find_map(after);
        self.health.send(from, Healing::Log(Box::new(self.log_report()), fragment));
    }

    pub(super) fn hear_log(&mut self, from: u64, report: LogReport, fragment: Option<Fragment>) {
        let Some(recovery) = &mut self.health.log_recovery else { return };
        let has_grown = fragment.is_some_and(|each| self.consensus.adopt(each.term_before, &each.entries));
        if has_grown || recovery.reports.get(&from).is_none_or(|(before, _)| before.end != report.end) {
            recovery.reports.values_mut().for_each(|(_, same)| *same = 0);
        }
        let same = recovery.reports.get(&from).map_or(0, |(_, same)| same.saturating_add(1));
        recovery.reports.insert(from, (report, same));
        if has_grown {
            self.adopt_own();
            self.inquire(Some(from));
        }
    }

    fn inquire(&mut self, of: Option<u64>) {
        let is_new = self.health.log_recovery.as_ref().is_some_and(|recovery| !recovery.is_informed);
        self.health.send(
            of,
            Healing::Inquiry { end: self.consensus.end(), committed: self.consensus.committed(), is_new },
        );
    }

    pub(super) fn tick_log_recovery(&mut self, others: usize) {
        let Some(recovery) = &mut self.health.log_recovery else { return };
        recovery.ticks = recovery.ticks.wrapping_add(1);
        let (ticks, answers) = (recovery.ticks, recovery.reports.len());
        if ticks % INQUIRY_TICKS == 1 {
            self.inquire(None);
        }
        if ticks > INQUIRY_TICKS && answers >= others || ticks >= STRAGGLER_TICKS {
            self.judge_log();
        }
    }

    /// Draws the conclusions from the answers so far.
    fn judge_log(&mut self) {
        let own = self.log_report();
        let (Some(recovery), node) = (&mut self.health.log_recovery, &mut self.consensus) else { return };
        let newer = recovery
            .reports
            .values()
            .map(|(report, _)| &report.members)
            .filter(|members| members.0 > own.members.0);
        let (_, members) = newer.max_by_key(|members| members.0).unwrap_or(&own.members);
        let heard =
            || recovery.reports.iter().filter(|(id, _)| members.is_voter(**id)).map(|(_, heard)| heard);
        let all = || heard().map(|(report, _)| report).chain([&own]);
        let has_answered = |id: &u64| *id == node.replica() || recovery.reports.contains_key(id);
        let has_all = !members.voters.is_empty()
            && members.voters.iter().chain(&members.voters_outgoing).all(has_answered);
        // So many voters have a member of every majority among them.
        let witnesses = members.voters.len().div_ceil(2);
        let (term, commit) = (
            all().map(|each| each.term).max().unwrap_or_default(),
            all().map(|each| each.commit).max().unwrap_or_default(),
        );
        let is_alone = has_all && heard().next().is_none();
        if !recovery.is_informed {
            let is_led = all().any(|each| each.is_leader && each.term == term) && !members.is_joint();
            if !(has_all || is_led && all().filter(|each| !each.is_in_doubt).count() >= witnesses) {
                return;
            }
            node.abstain(Term(term.0 + u64::from(!has_all)));
            // If entries are missing everywhere, only the new term of a rescue is good enough.
            let reach = all()
                .map(|each| each.reach)
                .max()
                .filter(|reach| reach.1 >= commit && (own.has_end || !is_alone));
            node.set_least_log(reach.unwrap_or((Term(term.0 + 1), Index(0))));
            recovery.is_informed = true;
        }
        let best = all().map(|each| each.end).max().unwrap_or_default();
        let is_final = has_all && heard().all(|(_, same)| *same >= SAME_ANSWERS);
        let is_certain = all().filter(|each| each.has_end && each.reach <= best).count() >= witnesses;
        if !node.lacks_log() {
            let commit = recovery.remains.hard_state.commit;
            if !is_certain {
                let text = format!(
                    "most voters have lost the end of their logs; if they had entries after {}, those are lost",
                    best.1
                );
                self.health.report(IncidentKind::Lost, text);
            }
            self.end_log_recovery(commit);
        } else if is_final && best.1 >= commit && !is_alone {
            node.set_least_log(best);
        } else if is_final && recovery.lost.is_none() {
            let at = best.1.next();
            let why = format!("the log is damaged, and no replica has its entries from {at} on; {ADVICE}");
            recovery.lost = Some((best.1, why.clone()));
            self.health.report(IncidentKind::Lost, why);
        }
    }

    fn end_log_recovery(&mut self, commit: Index) {
        self.health.log_recovery = None;
        self.consensus.trust_log(commit);
    }
}
