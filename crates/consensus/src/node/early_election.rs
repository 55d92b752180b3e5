//! An election that does not wait for the timeout, because the leader is known to be gone.
//!
//! All followers learn that at the same moment. If they all campaigned, they would split the vote, so they take turns.
//! A follower that is wrong about the leader gets no pre-vote from the others, and the next heartbeat ends its attempt.
//!
//! Sources: ADR-0045.

use raft::eraftpb::{Message, MessageType};

use super::Node;
use crate::election_timeout::ELECTION_TICKS;

/// How many ticks each follower has before the next one begins. The first tick can come at once, so one is too few.
const TURN_TICKS: usize = 2;

/// An early election that no replica has won the pre-vote of yet.
pub(super) struct EarlyElection {
    /// The term of the leader that is gone.
    term: u64,
    /// Ticks since it began, and from which of them on this replica campaigns.
    ticks: usize,
    turn_at: usize,
}

impl Node {
    /// Makes a follower forget its leader, so that it votes at once. It campaigns when `turn` others have had their
    /// chance. Does nothing unless it follows a leader.
    pub fn elect_early(&mut self, turn: usize) {
        if self.is_leader() || self.leader() == 0 {
            return;
        }
        self.engine.raft.leader_id = 0;
        self.early_election =
            Some(EarlyElection { term: self.term().0, ticks: 0, turn_at: turn * TURN_TICKS });
        self.tick_early_election();
    }

    /// Sets whether the host of this replica does worse than the others. It has the effect of [`Node::set_reluctant`].
    pub fn set_impaired(&mut self, is_impaired: bool) {
        self.is_impaired = is_impaired;
    }

    pub(super) fn leads_last(&self) -> bool {
        self.is_reluctant || self.is_impaired
    }

    pub(super) fn tick_early_election(&mut self) {
        // Real votes wait for disks, and another campaign would only disturb them.
        let term = self.term().0;
        self.early_election.take_if(|early| early.term != term || early.ticks >= ELECTION_TICKS);
        let Some(early) = &mut self.early_election else { return };

        // We ask at each tick, because the others ignore us until they know too.
        let has_turn = early.ticks >= early.turn_at;
        early.ticks += 1;
        if has_turn && !self.leads_last() {
            self.campaign();
        }
    }

    /// Returns whether the engine may see `message` during an early election.
    pub(super) fn screen_for_early_election(&mut self, message: &Message) -> bool {
        let Some(early) = &mut self.early_election else { return true };
        match message.get_msg_type() {
            // Entries travel on another connection, so they may be older than the news of the leader's end.
            MessageType::MsgAppend if message.term == early.term => return false,
            MessageType::MsgHeartbeat if message.term >= early.term => self.early_election = None,

            // This candidate gets our pre-vote, so we stay out of its way.
            MessageType::MsgRequestPreVote
                if self.engine.raft.raft_log.is_up_to_date(message.index, message.log_term) =>
            {
                early.turn_at = early.turn_at.max(early.ticks + TURN_TICKS);
            }
            _ => {}
        }
        true
    }
}
