//! Handles two cases that Raft does not cover: a replica has lost part of its log, or a shard has lost its majority.
//!
//! These methods change the engine's log and votes from outside. `log_recovery.rs` decides when that is safe.
//!
//! Sources: ADR-0037, ADR-0038.

use raft::eraftpb::{Message, MessageType};
use raft::{GetEntriesContext, ProgressState};
use z4_types::{EntryKind, HardState, Index, LogEntry, Term};

use super::Node;
use crate::log::{from_raft, to_raft};
use crate::{ForcedMembership, LogPosition, Membership, SnapshotMeta};

/// A takeover skips this many terms, so that its entries come after all that the lost replicas may have.
const TAKEOVER_TERMS: u64 = 1_000;

impl Node {
    /// Returns the last entry of the log.
    #[must_use]
    pub fn end(&self) -> LogPosition {
        LogPosition { term: Term(self.engine.raft.raft_log.last_term()), index: self.last() }
    }

    /// Returns the entries after `at`, up to about `bytes_max`. None unless the log has `at`, and they can be read.
    #[must_use]
    pub fn entries_after(&self, at: LogPosition, bytes_max: u64) -> Option<Vec<LogEntry>> {
        let log = &self.engine.raft.raft_log;
        if !self.has(at) {
            return None;
        }
        let entries = log.entries(at.index.next().0, bytes_max, GetEntriesContext::empty(false)).ok()?;
        Some(entries.iter().map(from_raft).collect())
    }

    /// Returns the hard state if its commit index has not been written yet. The caller writes it.
    ///
    /// Raft does not need this. But after a crash, only entries that are known to be committed can reveal a fork.
    pub fn take_unwritten(&mut self) -> Option<HardState> {
        self.unwritten.take()
    }

    /// Returns the last entry that is known to be committed.
    #[must_use]
    pub fn committed(&self) -> LogPosition {
        let index = self.commit();
        LogPosition { term: Term(self.engine.raft.raft_log.term(index.0).unwrap_or(0)), index }
    }

    fn has(&self, LogPosition { term, index }: LogPosition) -> bool {
        // The engine says that an entry which it does not have is of term 0.
        term > Term(0) && self.engine.raft.raft_log.match_term(index.0, term.0)
    }

    /// Adds entries that no leader has sent, if they continue the log and make it more up to date. They must be from
    /// the log of some leader, in which they follow an entry of `term_before`. Returns whether the log has changed.
    pub fn adopt(&mut self, term_before: Term, entries: &[LogEntry]) -> bool {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return false };

        // A leader never changes its log, and a snapshot is about to replace ours. A log that became less up to date
        // could lose entries that we have confirmed.
        let is_busy = self.is_leader() || self.is_installing();
        if is_busy || LogPosition::of(last) <= self.end() {
            return false;
        }

        // Two logs that share an entry are equal up to it (Raft's log matching). So we go on from the last shared one,
        // unless that would replace committed entries.
        let (shared, new) = match entries.iter().rposition(|entry| self.has(LogPosition::of(entry))) {
            Some(known) => (LogPosition::of(&entries[known]), &entries[known + 1..]),
            None => {
                (LogPosition { term: term_before, index: Index(first.index.0.saturating_sub(1)) }, entries)
            }
        };
        if shared.index < self.commit() || !self.has(shared) {
            return false;
        }

        // Our term must not be behind our log, and we may have voted in that term.
        self.abstain(last.term);
        let new: Vec<_> = new.iter().cloned().map(to_raft).collect();
        let commit = self.commit();
        self.engine.raft.raft_log.maybe_append(shared.index.0, shared.term.0, commit.0, &new).is_some()
    }

    /// Returns whether the log is about to be replaced.
    pub(super) fn is_installing(&self) -> bool {
        self.has_snapshot() || !self.installing.is_empty() || self.skip_target.is_some()
    }

    /// Becomes a follower that gives no more votes up to `term`, because it may have forgotten some.
    pub fn abstain(&mut self, term: Term) {
        let raft = &mut self.engine.raft;
        raft.become_follower(term.0.max(raft.term), 0);

        // A vote for ourselves uses up the term, and elects nobody, because we are no candidate.
        if raft.vote == 0 {
            raft.vote = self.replica;
        }
    }

    /// Refuses votes to candidates whose log is behind `least`, and starts no election until our own log has reached
    /// it.
    pub fn set_least_log(&mut self, least: LogPosition) {
        self.least_log = least;
    }

    /// Returns whether the log has not reached [`Node::set_least_log`] yet.
    #[must_use]
    pub fn lacks_log(&self) -> bool {
        self.least_log != LogPosition::default() && self.end() < self.least_log
    }

    /// Returns whether a replica that lacks a part of its log may see `message`.
    pub(super) fn screen(&self, message: &mut Message) -> bool {
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                return LogPosition { term: Term(message.log_term), index: Index(message.index) }
                    >= self.least_log;
            }
            // The leader may count on entries that are lost.
            MessageType::MsgHeartbeat if self.lacks_log() => message.commit = 0,
            _ => {}
        }
        true
    }

    /// Takes the term of a replica that is about to get our pre-vote for the next one. So no candidate is ever more
    /// than one term ahead of a majority, which log recovery relies on.
    pub(super) fn catch_up_for_pre_vote(&mut self, request: &Message) {
        let raft = &mut self.engine.raft;
        let their_term = request.term - 1;

        // In these cases the engine gives no pre-vote, and the request must disturb nobody.
        let hears_leader =
            raft.check_quorum && raft.leader_id != 0 && raft.election_elapsed < raft.election_timeout();
        let is_behind = !raft.raft_log.is_up_to_date(request.index, request.log_term);
        if their_term > raft.term && !hears_leader && !is_behind {
            raft.become_follower(their_term, 0);
        }
    }

    /// Makes the leader check the log of `replica` again, because it may have lost entries after confirming them.
    pub fn distrust(&mut self, replica: u64) {
        let next = self.last().0 + 1;
        if let Some(progress) =
            self.engine.raft.mut_prs().get_mut(replica).filter(|progress| progress.matched > 0)
        {
            progress.become_probe();
            progress.matched = 0;
            progress.next_idx = next;
        }
    }

    /// Ends [`Node::set_least_log`]. The log must have all committed entries now, and those up to `commit` are.
    pub fn trust_log(&mut self, commit: Index) {
        self.least_log = LogPosition::default();
        self.restore_commit(commit);
    }

    /// Commits the log up to `commit`, or as far as it goes. These very entries must have been committed before.
    pub fn restore_commit(&mut self, commit: Index) {
        let commit = commit.min(self.last());
        self.engine.raft.raft_log.commit_to(commit.0);
    }

    /// Returns the members as of the commit index, including changes that wait to be applied. None if there are no
    /// entries to apply, or if they cannot be read.
    #[must_use]
    pub fn committed_membership(&self) -> Option<Membership> {
        if self.applied >= self.commit() || self.is_installing() {
            return None;
        }
        let (first, end) = (self.applied.next().0, self.commit().next().0);
        let entries =
            self.engine.raft.raft_log.slice(first, end, None, GetEntriesContext::empty(false)).ok()?;
        let mut changes = entries.iter().map(from_raft).filter(|entry| entry.kind == EntryKind::Membership);
        changes.try_fold(self.membership().clone(), |members, change| members.after(&change))
    }

    /// Returns whether this leader knows that the log of `replica` continues its own.
    #[must_use]
    pub fn is_replicating(&self, replica: u64) -> bool {
        let progress = self.engine.raft.prs().get(replica);
        self.is_leader() && progress.is_some_and(|progress| progress.state == ProgressState::Replicate)
    }

    /// Sets whether the replica should lead only if no other one can: it campaigns late, and takes no hand-over.
    pub fn set_reluctant(&mut self, is_reluctant: bool) {
        self.is_reluctant = is_reluctant;
    }

    /// Sends entries again to a replica that has installed the snapshot which it has asked for. The engine overlooks an
    /// answer that confirms no new entry, and there is none if a majority was waiting for snapshots.
    pub(super) fn end_requested_snapshot(&mut self, answer: &Message) {
        let Some(progress) = self.engine.raft.prs().get(answer.from) else { return };
        let was_requested =
            progress.state == ProgressState::Snapshot && progress.pending_request_snapshot > 0;
        if was_requested && answer.index >= progress.pending_snapshot {
            self.report_snapshot(answer.from, true);
        }
    }

    /// Cancels [`Node::request_snapshot`], so that the replica accepts entries again.
    pub fn withdraw_snapshot_request(&mut self) {
        self.engine.raft.pending_request_snapshot = 0;
    }

    /// Commits the whole log without a majority, and after it an entry that makes this replica the only voter. The
    /// replicas that it leaves out must never be heard again. Returns false while a snapshot is being installed.
    ///
    /// `last_proposal` is added to the log before that entry.
    pub fn take_over(&mut self, last_proposal: Option<bytes::Bytes>, takeover: &ForcedMembership) -> bool {
        if self.is_installing() {
            return false;
        }

        // Nobody is left who could send a snapshot or missing entries, so we stop waiting for them.
        self.abstain(Term(self.term().0 + TAKEOVER_TERMS));
        self.withdraw_snapshot_request();
        self.least_log = LogPosition::default();

        // The change is an ordinary entry, so the other survivors learn it from the log.
        let proposal = last_proposal.map(|data| (EntryKind::Normal, data));
        for (kind, data) in proposal.into_iter().chain([(EntryKind::Membership, takeover.encode())]) {
            let index = self.last().next();
            let term = self.term();
            let log = &mut self.engine.raft.raft_log;
            log.append(&[to_raft(LogEntry { index, term, kind, data })]);
            log.commit_to(index.0);
        }
        true
    }

    /// Freezes the log, so that it can continue after `index` instead of after its last entry. Returns false unless
    /// this is the only voter, does not lead yet, and has applied its whole log.
    ///
    /// The caller must store the present state as that of `index`, and then call [`Node::finish_skip`].
    pub fn begin_skip(&mut self, index: Index) -> bool {
        let is_idle = !self.is_leader() && !self.is_installing() && self.applied == self.last();
        let can_skip = self.is_only_voter() && is_idle && self.last() < index;
        if can_skip {
            self.skip_target = Some(index);
        }
        can_skip
    }

    /// Returns the index of an unfinished [`Node::begin_skip`].
    #[must_use]
    pub fn skip_target(&self) -> Option<Index> {
        self.skip_target
    }

    /// Ends [`Node::begin_skip`]. The next [`Node::ready`] has a snapshot whose rows are installed already.
    pub fn finish_skip(&mut self) {
        let Some(index) = self.skip_target.take() else { return };
        let mark = SnapshotMeta { index, ..self.engine.store().mark().clone() };
        self.step_down();
        assert!(self.engine.raft.restore(mark.to_raft()), "a follower takes a snapshot beyond its log");
    }
}
