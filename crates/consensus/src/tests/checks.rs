//! The invariants of consensus, checked after every call on any replica.
//!
//! - C1: a term has only one leader.
//! - C2: committed entries with the same index are the same.
//! - C3: a committed entry never changes.
//! - C4: a later leader has every committed entry.
//! - C5: nothing goes back over a restart, and no replica votes twice in a term.
//! - C6: committed entries are durable on a quorum.
//! - C7: first - 1 <= applied <= commit <= last.
//! - C8: replicas with the same applied index have the same digest.
//! - C9: joint changes end. `World::settle` waits for this.
//!
//! Also: a read that a leader confirms sees everything that was committed on any replica when the read was asked.

use std::collections::BTreeMap;

use raft::eraftpb::MessageType;
use z4_types::{Index, LogEntry};

use super::world::{Disk, Replica};
use crate::log::from_raft;
use crate::{Message, Node};

#[derive(Default)]
pub(super) struct Checks {
    /// The leader of each term, by its replica id.
    leaders: BTreeMap<u64, u64>,
    /// Committed entries, by index.
    committed: BTreeMap<u64, LogEntry>,
    /// For each index, the term of the leader that first knew it was committed.
    committed_in: BTreeMap<u64, u64>,
    /// All entries that were seen, by index and term. Entries with the same index and term must be equal, even if
    /// they are not committed.
    entries: BTreeMap<(u64, u64), LogEntry>,
    /// Digest of the state at each index.
    digests: BTreeMap<u64, u64>,
    /// Whom each replica voted for, by replica and term.
    votes: BTreeMap<(u64, u64), u64>,
    /// The highest term of each replica. It must not go back, not even after a restart.
    terms: BTreeMap<u64, u64>,
    /// The highest index that is known to be committed on any replica.
    pub(super) commit: Index,
    pub(super) elections: u64,
    pub(super) contested: u64,
    /// The largest number of voters that the shard had, and whether there was a joint change.
    pub(super) voters: usize,
    pub(super) joint: bool,
}

impl Checks {
    /// Checks the invariants of a replica after a call. `before` is its commit index before the call.
    pub(super) fn observe(&mut self, node: &Node, before: Index, disks: &BTreeMap<u64, Disk>) {
        let (me, term, commit) = (node.replica(), node.term().0, node.commit());
        let applied = Index(node.engine.raft.raft_log.applied);
        // While a snapshot is being installed, the log is already ahead of the applied index.
        assert!(node.first() <= applied.next() || !node.installing.is_empty(), "C7: replica {me}");
        assert!(applied <= commit && commit <= node.last(), "C7: replica {me}");
        if node.is_leader() {
            let new = !self.leaders.contains_key(&term);
            let leader = *self.leaders.entry(term).or_insert(me);
            assert_eq!(leader, me, "C1: two leaders in term {term}");
            if new {
                self.elections += 1;
                self.check_complete(node, term);
            }
            if commit > before {
                for index in before.0 + 1..=commit.0 {
                    let by = self.committed_in.entry(index).or_insert(term);
                    *by = term.min(*by);
                }
                check_quorum(node, commit, disks);
            }
        }
        self.commit = self.commit.max(commit);
        self.voters = self.voters.max(node.membership().voters.len());
        self.joint |= node.membership().is_joint();
    }

    /// Checks invariant C4: a later leader has every committed entry. A late vote may still elect a leader for a
    /// term that is over, and this leader need not have what was committed since.
    fn check_complete(&self, node: &Node, term: u64) {
        let log = &node.engine.raft.raft_log;
        for (index, entry) in self.committed.range(node.first().0..) {
            if self.committed_in.get(index).is_some_and(|by| *by < term) {
                assert!(*index <= node.last().0, "C4: the leader of term {term} lacks {index}");
                let found = log.term(*index).expect("readable");
                assert_eq!(found, entry.term.0, "C4: the leader of term {term} has another entry at {index}");
            }
        }
    }

    /// Records an entry that is on a disk or was sent. From now on nobody may see another one with the same index and
    /// term.
    pub(super) fn known(&mut self, entry: &LogEntry) {
        let before = self.entries.entry((entry.index.0, entry.term.0)).or_insert_with(|| entry.clone());
        assert_eq!(before, entry, "log matching: two entries with one place and term");
    }

    pub(super) fn committed(&mut self, entry: &LogEntry) {
        let before = self.committed.entry(entry.index.0).or_insert_with(|| entry.clone());
        assert_eq!(before, entry, "C2, C3: two committed entries with one index");
    }

    pub(super) fn applied(&mut self, index: Index, digest: u64) {
        let before = *self.digests.entry(index.0).or_insert(digest);
        assert_eq!(before, digest, "C8: digests differ at {index}");
    }

    pub(super) fn sent(&mut self, message: &Message) {
        let m = &message.0;
        m.entries.iter().for_each(|e| self.known(&from_raft(e)));
        let vote = match m.get_msg_type() {
            // These promise nothing, so their term may be forgotten.
            MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgHeartbeatResponse => return,
            MessageType::MsgRequestVote => Some(m.from),
            MessageType::MsgRequestVoteResponse if !m.reject => Some(m.to),
            _ => None,
        };
        let term = self.terms.entry(m.from).or_insert(0);
        *term = m.term.max(*term);
        if let Some(vote) = vote {
            let before = *self.votes.entry((m.from, m.term)).or_insert(vote);
            self.contested += u64::from(vote != m.from);
            assert_eq!(before, vote, "C5: replica {} voted twice in term {}", m.from, m.term);
        }
    }

    pub(super) fn restarted(&self, node: &Node) {
        let promised = self.terms.get(&node.replica()).copied().unwrap_or(0);
        assert!(node.term().0 >= promised, "C5: replica {} forgot term {promised}", node.replica());
    }

    pub(super) fn read(asked_at: Index, confirmed: Index) {
        assert!(confirmed >= asked_at, "a read at {confirmed} misses what was committed up to {asked_at}");
    }

    pub(super) fn converged(replicas: &BTreeMap<u64, Replica>, members: &[u64]) -> bool {
        let applied: Vec<_> = members.iter().filter_map(|id| replicas[id].rows()).collect();
        applied.len() == members.len() && applied.iter().all(|rows| *rows == applied[0])
    }
}

/// Checks invariant C6: committed entries are durable on a quorum.
fn check_quorum(node: &Node, commit: Index, disks: &BTreeMap<u64, Disk>) {
    let term = node.engine.raft.raft_log.term(commit.0).expect("the committed entry is there");
    let membership = node.membership();
    for voters in [&membership.voters, &membership.voters_outgoing] {
        let have = voters.iter().filter(|id| disks[id].has(commit, term)).count();
        assert!(
            voters.is_empty() || have * 2 > voters.len(),
            "C6: {commit} is durable on {have} of {voters:?}"
        );
    }
}
