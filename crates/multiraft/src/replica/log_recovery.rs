//! Log recovery: a replica that may have lost a part of its log asks the others, and gets its entries back.
//!
//! Until enough voters have answered, it ignores Raft. Then it votes only for logs that have all that it may have
//! confirmed, and a leader fills it in. [`RecoveryEvidence`] has these rules and their reasons. This module asks,
//! answers, and does what the rules say.
//!
//! Entries that are certainly committed are applied at once, as after any restart. They say who the other voters are
//! and, in the registry, on which hosts. The checkpoint may still name replicas that were deleted since.
//!
//! A copied log can be so old that it names only this replica as a voter, although others have been promoted since.
//! Such a replica usually needs an answer from every other replica, learners included ([`LogProvenance`]).
//!
//! There may be no leader, because all logs have holes. So each answer also brings entries, from the log or its
//! fragments:
//! ```text
//! A  1 2 _ 4 5        A gets 3 from B, and then its own 4 and 5 fit.
//! B  1 2 3 _ 5        Whoever has 5 first can be elected.
//! C  _ 2 3 4 _
//! ```

use z4_consensus::{LogPosition, LogReport, LogReports, RecoveryEvidence, RecoveryVerdict};
use z4_types::{Index, LogEntry, PlantedBug, Term};
use z4_wal::{LogFragment, SalvagedShardLog};

use super::Replica;
use super::health::{ADVICE, IncidentKind};
use crate::frame_part::HealingMessage;
use crate::machine::StateMachine;

/// An answer has entries until they have this many bytes.
const ANSWER_BYTES: usize = 512 << 10;
/// How often the others are asked.
const INQUIRY_TICKS: u32 = 3;
/// How long to wait for replicas that we take for no voters. They may know better.
const STRAGGLER_TICKS: u32 = 15;
/// No log is this up to date.
const UNREACHABLE: LogPosition = LogPosition::start_of(Term(u64::MAX));

/// Where the host's log comes from. This decides whether a replica may believe that it is the only voter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum LogProvenance {
    /// It is the host's own log, or a copy that an operator has confirmed as current.
    #[default]
    Original,
    /// It is a copy, and the shard may have replicas that we have no route to.
    CopyWithOldRoutes,
    /// It is a copy, and we can ask every replica of the shard.
    Copy,
}

/// See the documentation of the module.
#[derive(Default)]
pub(super) struct LogRecovery {
    remains: SalvagedShardLog,
    reports: LogReports,
    /// True once enough voters have answered. Until then the replica ignores Raft messages.
    pub(super) is_informed: bool,
    /// Whether the answers so far name no other voter.
    is_alone: bool,
    /// Set if committed entries cannot be found.
    pub(super) lost: Option<(Index, String)>,
    ticks: u32,
}

impl LogRecovery {
    pub(super) fn trouble(&self) -> &'static str {
        match self.is_informed {
            true => "it has lost a part of its log, and is fetching that part from the other replicas",
            false if self.is_alone => {
                "its log may be an old copy, so it does not lead until the registry and all other replicas have \
                 answered; start the hosts that are down, or, if the files are current, restart this host once with \
                 Z4_ASSUME_MOVED=true"
            }
            false => {
                "it may have lost a part of its log, and does not vote until the other voters have answered"
            }
        }
    }

    /// Notes that the entry `index` was committed, even if no log says so any more.
    pub(super) fn note_committed(&mut self, index: Index) {
        self.remains.hard_state.commit = self.remains.hard_state.commit.max(index);
    }

    /// Returns entries of a fragment that follow `at`.
    fn after(&self, at: LogPosition) -> Option<Vec<LogEntry>> {
        self.remains.fragments.iter().rev().find_map(|LogFragment { term_before, entries }| {
            let skipped = at.index.next().0.checked_sub(entries[0].index.0)? as usize;
            let (before, after) = entries.split_at_checked(skipped)?;
            let term_at = before.last().map_or(*term_before, |entry| entry.term);
            if after.is_empty() || term_at != at.term {
                return None;
            }

            // The first entry always fits, however large it is.
            let mut bytes = 0;
            let fits = |entry: &&LogEntry| {
                let has_room = bytes < ANSWER_BYTES;
                bytes += entry.data.len();
                has_room
            };
            Some(after.iter().take_while(fits).cloned().collect())
        })
    }
}

impl<M: StateMachine> Replica<M> {
    /// Puts the replica in doubt. `remains` is what is left of its log.
    pub(super) fn begin_log_recovery(&mut self, remains: SalvagedShardLog) {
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
                // The answers so far did not tell us of these entries, so we begin again.
                recovery.is_informed = false;
                recovery.reports = LogReports::default();
                self.consensus.set_least_log(UNREACHABLE);
            }
            None => {
                self.health.report(IncidentKind::Damaged, format!("{why}; they are copied again"));
                self.begin_log_recovery(SalvagedShardLog::default());
            }
        }
    }

    fn adopt_own(&mut self) {
        let Some(recovery) = &self.health.log_recovery else { return };

        // One fragment can make another one fit. This ends, because each makes the log more up to date.
        let fragments = &recovery.remains.fragments;
        while fragments.iter().any(|each| self.consensus.adopt(each.term_before, &each.entries)) {}
        self.consensus.restore_commit(recovery.remains.certain_commit(self.consensus.end().term));
    }

    fn log_report(&self) -> LogReport {
        let node = &self.consensus;
        let remains = self.health.log_recovery.as_ref().map(|recovery| &recovery.remains);
        let ends =
            remains.iter().flat_map(|remains| &remains.fragments).filter_map(|each| each.entries.last());

        // A replica in doubt must not decide on outdated members while it replays its log.
        let (members, members_at) = match remains.and_then(|_| node.committed_membership()) {
            Some(members) => (members, node.commit()),
            // A repair rewinds the rows, but not the members.
            None => (node.membership().clone(), self.store.meta().applied.max(self.health.replays_until)),
        };
        LogReport {
            term: node.term(),
            end: node.end(),
            reach: ends.map(LogPosition::of).fold(node.end(), Ord::max),
            commit: node.commit().max(remains.map_or(Index(0), |remains| remains.hard_state.commit)),
            members,
            members_at,
            is_leader: node.is_leader(),
            is_in_doubt: remains.is_some(),
            has_end: remains.is_none_or(|remains| remains.has_end),
        }
    }

    /// Answers a replica whose log goes up to `end`, and is known to be committed up to `committed`.
    pub(super) fn answer_inquiry(
        &mut self,
        from: u64,
        end: LogPosition,
        committed: LogPosition,
        is_new: bool,
    ) {
        // Otherwise we would count entries that the asker has lost, and never send them again.
        if is_new && self.consensus.is_leader() {
            self.consensus.distrust(from);
        }

        let helps = |entries: &Vec<LogEntry>| entries.last().is_some_and(|last| LogPosition::of(last) > end);
        let after = |at: LogPosition| {
            let logged = self.consensus.entries_after(at, ANSWER_BYTES as u64).filter(helps);
            let entries = logged.or_else(|| self.health.log_recovery.as_ref()?.after(at).filter(helps))?;
            Some(LogFragment { term_before: at.term, entries })
        };

        // A leader sends the entries anyway. But a learner never times out, so it may take the asker for its leader.
        // The asker's end may be from a deposed leader, and then our entries continue only the committed part of its
        // log.
        let has_leader = ![0, from].contains(&self.consensus.leader());
        let fragment = if has_leader { None } else { after(end).or_else(|| after(committed)) };
        self.health.send(from, HealingMessage::Log(Box::new(self.log_report()), fragment));
    }

    pub(super) fn hear_log(&mut self, from: u64, report: LogReport, fragment: Option<LogFragment>) {
        let Some(recovery) = &mut self.health.log_recovery else { return };
        let has_grown = fragment.is_some_and(|each| self.consensus.adopt(each.term_before, &each.entries));
        recovery.reports.add(from, report, has_grown);

        // Our own fragments may fit now, and the sender may have more than one answer holds.
        if has_grown {
            self.adopt_own();
            self.inquire(Some(from));
        }
    }

    fn inquire(&mut self, of: Option<u64>) {
        let is_new = self.health.log_recovery.as_ref().is_some_and(|recovery| !recovery.is_informed);
        self.health.send(
            of,
            HealingMessage::Inquiry {
                end: self.consensus.end(),
                committed: self.consensus.committed(),
                is_new,
            },
        );
    }

    pub(super) fn tick_log_recovery(&mut self, others: usize, provenance: LogProvenance) {
        let Some(recovery) = &mut self.health.log_recovery else { return };
        recovery.ticks = recovery.ticks.wrapping_add(1);
        let ticks = recovery.ticks;
        let have_all_answered = ticks > INQUIRY_TICKS && recovery.reports.count() >= others;

        // Questions and answers can get lost, and logs can grow.
        if ticks % INQUIRY_TICKS == 1 {
            self.inquire(None);
        }
        if have_all_answered || ticks >= STRAGGLER_TICKS {
            let may_be_alone = match provenance {
                LogProvenance::Original => true,
                LogProvenance::CopyWithOldRoutes => false,
                LogProvenance::Copy => have_all_answered,
            };
            self.judge_log(may_be_alone);
        }
    }

    /// Draws the conclusions from the answers so far.
    fn judge_log(&mut self, may_be_alone: bool) {
        let own = self.log_report();
        let Some(recovery) = &mut self.health.log_recovery else { return };
        let evidence = RecoveryEvidence::new(self.consensus.replica(), &own, &recovery.reports);

        // This is decided once. We cannot have forgotten what is written later, and would never catch up with it.
        if !recovery.is_informed {
            recovery.is_alone = evidence.is_alone();
            let Some(rejoin) = evidence.rejoin().filter(|_| may_be_alone || !recovery.is_alone) else {
                return;
            };
            self.consensus.abstain(rejoin.abstain_through);
            self.consensus.set_least_log(rejoin.least_log);
            recovery.is_informed = true;
        }

        let commit = recovery.remains.hard_state.commit;
        match evidence.verdict(self.consensus.lacks_log()) {
            RecoveryVerdict::Recovered => self.end_log_recovery(commit),
            RecoveryVerdict::RecoveredUpTo(best) => {
                let text = format!(
                    "most voters have lost the end of their logs; if they had entries after {}, those are lost",
                    best.index
                );
                self.health.report(IncidentKind::Lost, text);
                self.end_log_recovery(commit);
            }
            RecoveryVerdict::SettleFor(best) => self.consensus.set_least_log(best),
            RecoveryVerdict::LostAfter(best) if recovery.lost.is_none() => {
                let at = best.index.next();
                let why = format!(
                    "the log is damaged, and no replica has the entries from index {at} onward; {ADVICE}"
                );
                recovery.lost = Some((best.index, why.clone()));
                self.health.report(IncidentKind::Lost, why);
            }
            RecoveryVerdict::Wait | RecoveryVerdict::LostAfter(_) => {}
        }
    }

    fn end_log_recovery(&mut self, commit: Index) {
        self.health.log_recovery = None;
        self.consensus.trust_log(commit);
    }
}
