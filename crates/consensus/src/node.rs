//! One replica of a shard: step, tick, propose, ready, persisted, applied.
//!
//! Writing to the disk does not stop anything. [`Node::ready`] hands out what must be written, together with a number,
//! and the engine continues. [`Node::persisted`] with that number says that it is durable; only then does this replica
//! count its own vote or acknowledgement.
//!
//! The engine panics if it is used wrongly, or if a peer sends it something impossible. So this file refuses such
//! messages first. It also prevents elections in two situations that the engine cannot handle (see [`Node::tick`]).
//!
//! # Invariants
//! - The hard state and the entries of one [`Ready`] are written in one log record. Other users of raft-rs got this
//!   wrong.
//! - `applied <= commit <= last`.
//! - A read is passed to the engine only after the leader has committed an entry in its own term. Before that, raft-rs
//!   would silently drop it.
//! - Proposals and reads are never forwarded to a leader on another host.
//! - A leader that is no longer a voter steps down.
//!
//! Sources: Ongaro's thesis §3.10 (leadership transfer), §6.4 (reads), §9.6 (pre-vote), §10.2.1 (parallel write);
//! raft-rs 0.7.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::ReadOnlyOption::{LeaseBased, Safe};
use raft::eraftpb::{EntryType, MessageType};
use raft::{RawNode, SnapshotStatus, StateRole};
use z4_types::{EntryKind, HardState, Index, LogEntry, PlantedBug, ShardId, Term};

use crate::change::{MembershipChange, MembershipStep};
use crate::codec::is_sent_to_replicas;
use crate::election_timeout::{BACKOFF_MAX, ELECTION_TICKS, ElectionBackoff, election_timeout};
use crate::error::Error;
use crate::log::{LogTail, from_raft};
use crate::log_recovery::LogPosition;
use crate::membership::Membership;
use crate::message::{Message, SnapshotMeta};
use crate::ready::{Outbox, ReadState, Ready};
use crate::recovered::{Config, RecoveredState};

mod early_election;
mod opening;
mod queries;
mod recovery;

/// Number of ticks between two heartbeats of a leader.
pub const HEARTBEAT_TICKS: usize = 2;
/// How far a message's term may be ahead of ours. Even a replica that was away for two years, with an election every
/// second, is not further behind. A higher term must be made up, and accepting it would use up the numbers that
/// elections need.
const TERM_JUMP_MAX: u64 = 1 << 26;
/// How many bytes of entries one message to a follower can have. Less in tests, whose entries are small.
const MESSAGE_BYTES_MAX: u64 = if cfg!(test) { 100 } else { 1 << 20 };
/// The same for an append that follows a heartbeat.
const PROBE_BYTES_MAX: u64 = 8 << 10;
/// How many messages may be on their way to one follower. Together with their size, this limits what a follower
/// with a slow disk has to keep in memory.
const MESSAGES_INFLIGHT_MAX: usize = 16;
/// How many bytes of committed entries one [`Ready`] can have.
const COMMITTED_BYTES_MAX: u64 = 16 << 20;
/// How many bytes of applied entries are kept in memory, for followers that are slightly behind. Few in tests, so
/// that entries are also read from disk.
const CACHE_BYTES_MAX: usize = if cfg!(test) { 1000 } else { 16 << 20 };
/// How many bytes of entries stay in memory when the log is compacted. A host that was down has missed an election or
/// two in each of its idle shards, and should not need a thousand snapshots for that. None in tests, which are about
/// snapshots.
const KEPT_BYTES_MAX: usize = if cfg!(test) { 0 } else { 1 << 10 };

/// One replica of a shard: decides by the Raft algorithm what to send, write and apply.
pub struct Node {
    id: ShardId,
    replica: u64,
    election_seed: u64,
    /// Number of elections that this replica has started since it was opened.
    elections: u64,
    backoff: ElectionBackoff,
    pub(crate) engine: RawNode<LogTail>,
    /// A hard state (term, vote and commit index) that is not written yet because only its commit index changed.
    /// It is written together with the next record.
    unwritten: Option<HardState>,
    /// The index of the last log entry at the time of the last membership change. See [`Node::is_confirmed`].
    confirms_after: u64,
    /// Term and vote in the last hard state that the driver was told to write.
    promised: (u64, u64),
    /// The highest commit index that this replica has sent to all followers. See [`Node::announce_commit`].
    announced: Index,
    outbox: Outbox,
    /// Snapshots that are being installed: the number of the [`Ready`] that contained each, and its index.
    pub(crate) installing: VecDeque<(u64, u64)>,
    applied: Index,
    /// See [`Node::set_least_log`].
    least_log: LogPosition,
    /// See [`Node::begin_skip`].
    skip_target: Option<Index>,
    /// See [`Node::set_reluctant`].
    is_reluctant: bool,
    /// See [`Node::set_impaired`].
    is_impaired: bool,
    early_election: Option<early_election::EarlyElection>,
}

impl Node {
    /// Opens a replica with what was found on its disk. If it is the only voter, it starts an election at once.
    ///
    /// # Errors
    /// `Inconsistent` if the entries do not follow the applied index or the membership is impossible; `Engine` if
    /// raft-rs refuses the state.
    pub fn open(config: &Config, recovered: RecoveredState) -> Result<Self, Error> {
        let mut node = Self::open_quietly(config, recovered)?;
        if node.is_only_voter() {
            // Nobody else could win the election, so waiting for a timeout would only delay the start.
            node.campaign();
        }
        Ok(node)
    }

    /// Opens a replica without starting an election.
    ///
    /// # Errors
    /// As [`Node::open`].
    pub fn open_quietly(config: &Config, recovered: RecoveredState) -> Result<Self, Error> {
        let id = config.shard;
        let (applied, _) = recovered.applied;
        let hard_state = opening::check(id, &recovered)?;
        let promised = (hard_state.term, hard_state.vote);
        let tail = LogTail::new(
            id,
            hard_state,
            recovered.membership,
            recovered.applied,
            recovered.entries,
            recovered.read_back,
        );

        // With `pre_vote` and `check_quorum`, a replica that is cut off neither deposes a working leader nor goes on
        // leading.
        let settings = raft::Config {
            id: config.replica,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            // We replace the engine's random timeout before each tick.
            min_election_tick: ELECTION_TICKS,
            max_election_tick: 2 * ELECTION_TICKS * BACKOFF_MAX,
            applied: applied.0,
            // For the planted bug, each message carries only one entry. Otherwise entries of an earlier term would
            // never reach a quorum without one of the leader's own.
            max_size_per_msg: if PlantedBug::CommitOldTerm.is_on() { 1 } else { MESSAGE_BYTES_MAX },
            max_inflight_msgs: MESSAGES_INFLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            read_only_option: if PlantedBug::StaleRead.is_on() { LeaseBased } else { Safe },
            batch_append: true,
            max_committed_size_per_ready: COMMITTED_BYTES_MAX,
            ..raft::Config::default()
        };
        let silent = slog::Logger::root(slog::Discard, slog::o!());
        let engine = RawNode::new(&settings, tail, &silent).map_err(|e| Error::Engine(id, e.to_string()))?;

        Ok(Self {
            id,
            replica: config.replica,
            election_seed: config.election_seed ^ (u64::from(id.0) << 32),
            elections: 0,
            backoff: ElectionBackoff::default(),
            engine,
            unwritten: None,
            confirms_after: 0,
            promised,
            announced: Index(0),
            outbox: Outbox::default(),
            installing: VecDeque::new(),
            applied,
            least_log: LogPosition::default(),
            skip_target: None,
            is_reluctant: false,
            is_impaired: false,
            early_election: None,
        })
    }

    /// Tells the replica that one tick (a short, fixed time) has passed.
    ///
    /// The tick is ignored when an election would break raft-rs. This is the case while a snapshot is being
    /// installed, because raft-rs would look for entries that are older than the snapshot. It is also the case if
    /// the only voter still has entries on their way to the disk: it would win at once and treat them as durable.
    ///
    pub fn tick(&mut self) {
        self.backoff.observe(self.term().0, self.leader() != 0);
        self.tick_early_election();
        if self.must_not_campaign() {
            // The leader's lease must still end, or this replica would vote for nobody else.
            self.engine.raft.election_elapsed += usize::from(self.lacks_log());
            return;
        }
        let timeout = election_timeout(self.election_seed, self.replica, self.term().0, self.elections);
        let timeout = if self.leads_last() { 2 * ELECTION_TICKS - 1 - timeout % 4 } else { timeout };
        let timeout = timeout * self.backoff.factor();
        let raft = &mut self.engine.raft;
        raft.set_randomized_election_timeout(timeout);
        let campaigns =
            raft.state != StateRole::Leader && raft.promotable() && raft.election_elapsed + 1 >= timeout;

        // A voter forgets a silent leader when it campaigns. A learner never campaigns, and would name it forever.
        if raft.state == StateRole::Follower && !raft.promotable() && raft.election_elapsed + 1 >= timeout {
            raft.leader_id = 0;
        }
        self.engine.tick();
        self.elections += u64::from(campaigns);
    }

    /// Tells the replica that it has had no ticks for a while. `missed` ticks ago, the caller still knew that the
    /// leader and its followers were in touch. Timeouts count from then.
    pub fn resume(&mut self, missed: usize) {
        let raft = &mut self.engine.raft;
        match raft.state {
            StateRole::Follower => raft.election_elapsed = missed,
            // A leader uses the same counter for the time that a hand-over may take.
            StateRole::Leader if raft.lead_transferee.is_none() => raft.election_elapsed += missed,
            _ => {}
        }
    }

    /// Starts an election now, after asking the others whether it could be won. Returns false if this replica is
    /// already the leader or may not start one.
    pub fn campaign(&mut self) -> bool {
        if self.is_leader() || !self.engine.raft.promotable() || self.must_not_campaign() {
            return false;
        }
        self.elections += 1;
        self.engine.campaign().is_ok()
    }

    /// Handles a message from another replica. Before you pass on a message with a snapshot, the snapshot's data
    /// must have arrived, because the next [`Node::ready`] may ask you to install it.
    ///
    /// # Errors
    /// - `NotMine` if it is for another replica: count it and drop it.
    /// - `Refused` if this kind of message is not valid between replicas.
    /// - `Inconsistent` if the sender believes that this replica has entries which it does not have. Then its disk has
    ///   lost them. Nothing was done.
    pub fn step(&mut self, message: Message) -> Result<(), Error> {
        let mut message = message.0;
        if message.to != self.replica {
            return Err(Error::NotMine { shard: self.id, to: message.to, replica: self.replica });
        }

        let kind = message.get_msg_type();
        // The engine would treat a message without a term as one of its own.
        if message.from == 0
            || message.from == self.replica
            || message.term == 0
            || !is_sent_to_replicas(kind)
        {
            return Err(Error::Refused(self.id, "this kind of message is not valid between replicas"));
        }
        if message.term > self.engine.raft.term.saturating_add(TERM_JUMP_MAX) {
            return Err(Error::Refused(self.id, "the message has an impossibly high term"));
        }

        // A replica that is recovering its log must not vote by what is left of it.
        if !self.screen(&mut message) {
            return Ok(());
        }

        if !self.screen_for_early_election(&message) {
            return Ok(());
        }

        // The sender counts on entries that we do not have. The engine cannot handle that, so the caller must.
        let current = message.term == self.engine.raft.term;
        let last = self.last().0;
        let lost = match kind {
            MessageType::MsgHeartbeat if message.term >= self.engine.raft.term => message.commit > last,
            MessageType::MsgAppendResponse if current && self.is_leader() => {
                !message.reject && message.index > last
            }
            _ => false,
        };
        if lost {
            let what = format!(
                "replica {} knows of entries up to {}, but replica {} only has entries up to {last}, so its disk has lost data",
                message.from,
                message.commit.max(message.index),
                self.replica,
            );
            return Err(Error::Inconsistent(self.id, what));
        }

        // The engine would install this older snapshot too, and drop entries that it has confirmed.
        let requested = self.engine.raft.pending_request_snapshot;
        if kind == MessageType::MsgSnapshot && message.get_snapshot().get_metadata().index < requested {
            return Ok(());
        }

        // A hand-over starts an election without a tick, so it would get around the check in `tick`.
        if kind == MessageType::MsgTimeoutNow && (self.leads_last() || self.must_not_campaign()) {
            return Ok(());
        }

        match kind {
            MessageType::MsgRequestPreVote => self.catch_up_for_pre_vote(&message),
            MessageType::MsgAppendResponse if current && !message.reject => {
                self.end_requested_snapshot(&message)
            }
            _ => {}
        }

        // The engine follows each heartbeat with an append, even if earlier ones are still on their way. That append
        // only has to reveal a loss, and at full size it would flood a slow link.
        let usual_bytes = self.engine.raft.max_msg_size;
        if kind == MessageType::MsgHeartbeatResponse {
            self.engine.raft.max_msg_size = usual_bytes.min(PROBE_BYTES_MAX);
        }
        let stepped = self.engine.step(message);
        self.engine.raft.max_msg_size = usual_bytes;

        match stepped {
            // The message comes from a replica that was removed in the meantime.
            Ok(()) | Err(raft::Error::StepPeerNotFound) => Ok(()),
            Err(e) => Err(Error::Engine(self.id, e.to_string())),
        }
    }

    /// Returns whether [`Node::propose`] would accept data now. Ask this before you prepare the data.
    #[must_use]
    pub fn may_propose(&self) -> bool {
        self.check_may_propose().is_ok()
    }

    /// Proposes `data` as the next entry. Returns its index and term. The entry may still get lost if leadership
    /// changes.
    ///
    /// # Errors
    /// `NotLeader` or `Transferring`: nothing was proposed, and you may propose a clone of `data` again.
    pub fn propose(&mut self, data: Bytes) -> Result<(Index, Term), Error> {
        self.check_may_propose()?;
        let mut entry = raft::eraftpb::Entry::default();
        entry.set_data(data);
        let mut message = raft::eraftpb::Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.set_from(self.replica);
        message.set_entries(vec![entry].into());
        // Calls `step` rather than `propose`, which would copy the bytes.
        self.engine.raft.step(message).map_err(|e| Error::Engine(self.id, e.to_string()))?;
        self.announced = self.commit();
        Ok((self.last(), self.term()))
    }

    /// Makes a leader send no message just because its commit index has grown. Followers then learn the index from the
    /// next entry or heartbeat, or from [`Node::announce_commit`].
    #[must_use]
    pub fn with_quiet_commits(mut self) -> Self {
        self.engine.skip_bcast_commit(true);
        self
    }

    /// Sends the commit index to the followers, unless an entry has carried it already. Returns whether there may be
    /// new messages.
    pub fn announce_commit(&mut self) -> bool {
        let is_new = self.is_leader() && self.announced < self.commit();
        if is_new {
            self.announced = self.commit();
            self.engine.raft.bcast_append();
        }
        is_new
    }

    /// Proposes an empty entry, so that there is one after the last membership change: see [`Node::is_confirmed`].
    ///
    /// # Errors
    /// As [`Node::propose`].
    pub fn propose_nothing(&mut self) -> Result<(), Error> {
        self.propose(Bytes::new()).map(drop)
    }

    /// Proposes a membership change as the next entry. Returns its index and term. The change takes effect when the
    /// entry is applied.
    ///
    /// # Errors
    /// - `NotLeader` or `Transferring` as in [`Node::propose`].
    /// - `Busy` while an earlier change may be under way.
    /// - `Refused` if a part of the change does not apply, or if it would remove the leader or the last voter.
    ///
    /// Nothing was proposed in any of these cases.
    pub fn propose_membership(&mut self, change: &MembershipChange) -> Result<(Index, Term), Error> {
        self.check_may_propose()?;
        if self.is_changing() {
            return Err(Error::Busy(self.id));
        }
        change.check(self.membership(), self.replica).map_err(|why| Error::Refused(self.id, why))?;
        let mut entry = raft::eraftpb::Entry::default();
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        entry.set_data(change.encode());
        // This is what the engine does with a proposal, except that it would parse the data.
        let raft = &mut self.engine.raft;
        assert!(raft.append_entry(&mut [entry]), "the engine has no limit for uncommitted entries");
        raft.pending_conf_index = raft.raft_log.last_index();
        raft.bcast_append();
        Ok((self.last(), self.term()))
    }

    /// Applies a committed membership entry. Returns the new membership, which the caller stores in the shard's
    /// state together with the entry's index. Call [`Node::applied`] next.
    ///
    /// # Errors
    /// `Inconsistent` if the entry cannot be decoded; `Engine` if it was applied before or the engine gets another
    /// result.
    pub fn apply_membership(&mut self, entry: &LogEntry) -> Result<Membership, Error> {
        assert_eq!(entry.kind, EntryKind::Membership, "the other kind is the state machine's");
        let mark = self.engine.store().mark();
        if entry.index <= mark.index {
            let what = format!("entry {} is applied again after {}", entry.index, mark.index);
            return Err(Error::Engine(self.id, what));
        }
        let step = MembershipStep::decode(&entry.data).ok_or_else(|| {
            let what = format!(
                "the membership change in entry {} cannot be read: it may have been written by a newer version",
                entry.index
            );
            Error::Inconsistent(self.id, what)
        })?;
        let (after, steps) = step.apply_to(&mark.membership);
        // The engine has already moved on to a snapshot that will be handed out next.
        let overtaken = self.engine.raft.snap().is_some();
        // Set the mark first: the engine may ask for a snapshot at once, for a member that has just joined.
        let mark = SnapshotMeta { index: entry.index, term: entry.term, membership: after.clone() };
        self.engine.mut_store().set_mark(mark);
        if overtaken {
            return Ok(after);
        }
        for step in steps {
            self.engine.apply_conf_change(&step).map_err(|e| Error::Engine(self.id, e.to_string()))?;
        }
        self.confirms_after = self.last().0;
        let theirs = Membership::from_raft(&self.engine.raft.prs().conf().to_conf_state());
        if theirs != after {
            let what = format!(
                "entry {} results in the members {after:?}, but the Raft engine has {theirs:?}",
                entry.index
            );
            return Err(Error::Engine(self.id, what));
        }
        if self.is_leader() && !after.is_voter(self.replica) {
            // The engine would continue to lead, and panic at the next commit.
            let term = self.engine.raft.term;
            self.engine.raft.become_follower(term, 0);
        }
        Ok(after)
    }

    /// Hands over leadership to `replica` as soon as that has all entries. Gives up after one election timeout.
    ///
    /// # Errors
    /// `NotLeader`; `Refused` if `replica` cannot become the leader; `CannotTakeOver` if it has not answered lately.
    pub fn transfer_leader(&mut self, replica: u64) -> Result<(), Error> {
        if !self.is_leader() {
            return Err(Error::NotLeader(self.id));
        }
        if replica == self.replica {
            return Err(Error::Refused(self.id, "this replica is already the leader"));
        }
        if !self.membership().voters.contains(&replica) {
            return Err(Error::Refused(self.id, "only a voter can become the leader"));
        }
        if !self.engine.raft.prs().get(replica).is_some_and(|p| p.recent_active) {
            return Err(Error::CannotTakeOver(self.id, "that replica does not answer"));
        }
        self.engine.transfer_leader(replica);
        Ok(())
    }

    /// Makes this replica a follower that knows no leader. Its term and its vote stay as they are.
    pub fn step_down(&mut self) {
        let term = self.engine.raft.term;
        self.engine.raft.become_follower(term, 0);
    }

    /// Asks a quorum whether this replica is still the leader. The answer comes in [`Ready::reads`] with the same
    /// `context`, which must be different from all others that are waiting. Returns false if the read has to wait,
    /// because this replica is not the leader or has not committed an entry in this term yet.
    ///
    /// If leadership is lost, no answer comes. So the caller must refuse waiting reads when this replica stops being
    /// the leader *or leads in another term*, and needs a deadline for them anyway. If a message gets lost, the next
    /// heartbeat repeats it.
    pub fn read_index(&mut self, context: u64) -> bool {
        if !self.is_leader() || !self.engine.raft.commit_to_current_term() {
            return false;
        }
        self.engine.read_index(context.to_le_bytes().to_vec());
        true
    }

    /// Reports whether the data of a snapshot was sent to `replica`. Until then, or until the replica answers with an
    /// index at least as high as the snapshot's, the leader sends it nothing else.
    pub fn report_snapshot(&mut self, replica: u64, ok: bool) {
        self.engine
            .report_snapshot(replica, if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure });
    }

    /// Asks the leader for a snapshot that replaces the applied state, although the log could go on. The replica takes
    /// no more entries until it has arrived. Does nothing unless the log has an entry that is not applied, because a
    /// snapshot must be newer than the state that it replaces; so apply nothing from now on.
    pub fn request_snapshot(&mut self) {
        if self.last() > self.engine.store().mark().index && self.installing.is_empty() {
            // It is refused if there is no leader, or if we have asked already.
            drop(self.engine.request_snapshot());
        }
    }

    /// Reports that messages to `replica` were lost. The leader then searches again for the last entry that both logs
    /// share.
    pub fn report_unreachable(&mut self, replica: u64) {
        self.engine.report_unreachable(replica);
    }

    /// Returns what the driver has to do next, or `None` if there is nothing.
    pub fn ready(&mut self) -> Option<Ready> {
        if PlantedBug::CommitOldTerm.is_on() && self.is_leader() {
            let (index, _) = self.engine.raft.mut_prs().maximal_committed_index();
            self.engine.raft.raft_log.commit_to(index);
        }

        // A finished write can release messages even if the engine has nothing new.
        let mut out = Ready::default();
        if !self.engine.has_ready() {
            if !self.outbox.has_released() {
                return None;
            }
            self.outbox.route(&mut out, false, Vec::new(), Vec::new());
            return Some(out);
        }

        let mut ready = self.engine.ready();
        let number = ready.number();
        out.reads = ready.take_read_states().iter().filter_map(read_state).collect();
        out.committed = ready.take_committed_entries().iter().map(from_raft).collect();

        // A new term or vote is a promise, which must be on disk before anybody hears of it.
        let mut promises = false;
        if let Some(hs) = ready.hs() {
            let hs = hs.clone();
            promises = self.promised != (hs.term, hs.vote);
            self.promised = (hs.term, hs.vote);
            self.engine.mut_store().set_hard_state(&hs);
            self.unwritten = Some(HardState { term: Term(hs.term), vote: hs.vote, commit: Index(hs.commit) });
        }

        // A new commit index alone is not worth a sync. It waits in `unwritten` for the next record.
        if ready.must_sync() {
            out.number = Some(number);
            out.hard_state = self.unwritten.take();
            if !ready.snapshot().is_empty() {
                let mark = SnapshotMeta::from_raft(ready.snapshot());
                self.installing.push_back((number, mark.index.0));
                self.engine.mut_store().install(mark.clone());
                out.snapshot = Some(mark);
            }
            out.entries = ready.entries().iter().map(from_raft).collect();
            let entries = ready.take_entries();
            self.engine.mut_store().append(&entries);
        }

        let mut messages = ready.take_messages();
        let mut after_persist = ready.take_persisted_messages();
        messages.retain(is_contiguous);
        after_persist.retain(is_contiguous);
        self.outbox.route(&mut out, promises, messages, after_persist);

        // The engine goes on while the driver writes.
        self.engine.advance_append_async(ready);
        if self.outbox.is_persisted() {
            // Nothing here needs the disk and no earlier write is pending, so the engine can forget this number at
            // once.
            self.engine.on_persist_ready(number);
        }
        Some(out)
    }

    /// Reports that the data of every [`Ready`] up to `number` is durable, including received snapshots. Call
    /// [`Node::ready`] next: this may have committed entries or released messages.
    pub fn persisted(&mut self, number: u64) {
        self.outbox.persisted(number);
        self.engine.on_persist_ready(number);
        while self.installing.front().is_some_and(|(of, _)| *of <= number) {
            let (_, index) = self.installing.pop_front().expect("looked at above");
            self.applied = Index(index);
            self.engine.advance_apply_to(index);
        }
    }

    /// Reports that all entries up to `index` are applied. Entries that a snapshot covers are reported by
    /// [`Node::persisted`].
    pub fn applied(&mut self, index: Index) {
        assert!(index >= self.applied, "the applied index never goes back");
        self.applied = index;
        self.engine.mut_store().applied(index.0);
        let last = self.last();
        self.engine.advance_apply_to(index.0);
        if self.last() > last {
            // The engine has just appended the end of a joint change, and would send it only with the next heartbeat.
            self.engine.raft.bcast_append();
        }
        // Keep some entries in memory for followers that are slightly behind. A shard with a single replica has none.
        let keep =
            if self.is_only_voter() && self.membership().learners.is_empty() { 0 } else { CACHE_BYTES_MAX };
        self.engine.mut_store().evict(index.0, keep);
    }

    /// Allows the replica to forget log entries up to `through`, whose term is `term`. Their changes must be in
    /// the stored state on disk, and no follower should need them. If one does after all, it gets a snapshot, unless it
    /// lacks only a few small entries.
    pub fn compact(&mut self, through: Index, term: Term) {
        assert!(through <= self.applied, "only applied entries are compacted");
        self.engine.mut_store().compact(through.0, term.0, KEPT_BYTES_MAX);
    }

    fn check_may_propose(&self) -> Result<(), Error> {
        if !self.is_leader() {
            return Err(Error::NotLeader(self.id));
        }
        if self.is_transferring() {
            return Err(Error::Transferring(self.id));
        }
        Ok(())
    }

    fn must_not_campaign(&self) -> bool {
        let raft = &self.engine.raft;
        if raft.state == StateRole::Leader {
            return false;
        }
        let wins_at_once = self.is_only_voter() && raft.raft_log.persisted < raft.raft_log.last_index();
        self.is_installing() || wins_at_once || self.lacks_log()
    }
}

/// Returns whether the entries of a message follow the index that it names.
///
/// raft-rs adds entries to an empty append that is still waiting, even if the leader has gone back in its log since.
/// The receiver would refuse that message, and with it those of other shards in the same frame. So it is not sent, and
/// the entries go out after the next heartbeat.
fn is_contiguous(message: &raft::eraftpb::Message) -> bool {
    message.entries.first().is_none_or(|first| first.index == message.index + 1)
}

fn read_state(state: &raft::ReadState) -> Option<ReadState> {
    let context = u64::from_le_bytes(state.request_ctx.as_slice().try_into().ok()?);
    Some(ReadState { context, index: Index(state.index) })
}
