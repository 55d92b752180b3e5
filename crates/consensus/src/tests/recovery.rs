//! Replicas that have lost a part of their log, or their majority. Each message is delivered by hand.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::ProgressState;
use raft::eraftpb::{Message as RaftMessage, MessageType};
use z4_types::{CounterFloor, EntryKind, HardState, Index, LogEntry, Term};

use super::at;
use super::single::Nothing;
use super::world::SHARD;
use crate::election_timeout::ELECTION_TICKS;
use crate::{
    Config, ForcedMembership, LogPosition, LogReport, LogReports, Membership, Message, Node, RecoveredState,
    RecoveryEvidence, SnapshotMeta,
};

/// Returns entries with these terms, from the index `first` on.
fn entries(first: u64, terms: &[u64]) -> Vec<LogEntry> {
    let entry = |(index, term): (u64, &u64)| LogEntry {
        index: Index(index),
        term: Term(*term),
        kind: EntryKind::Normal,
        data: Bytes::new(),
    };
    (first..).zip(terms).map(entry).collect()
}

/// Opens one of so many `voters`. Entry 1 is applied, and the later ones have these `terms`.
fn open(replica: u64, voters: u64, terms: &[u64]) -> Node {
    let recovered = RecoveredState {
        hard_state: HardState::default(),
        membership: Membership::of((1..=voters).collect()),
        applied: (Index(1), Term(1)),
        entries: entries(2, terms),
        read_back: Box::new(Nothing),
    };
    Node::open_quietly(&Config { shard: SHARD, replica, election_seed: 0 }, recovered)
        .expect("it fits together")
}

pub(super) struct Shard {
    nodes: BTreeMap<u64, Node>,
    in_flight: Vec<Message>,
}

impl Shard {
    pub(super) fn new(voters: u64) -> Self {
        Self { nodes: (1..=voters).map(|id| (id, open(id, voters, &[]))).collect(), in_flight: Vec::new() }
    }

    pub(super) fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("a voter")
    }

    /// Lets `id` write and send what it has.
    fn flush(&mut self, id: u64) {
        while let Some(ready) = self.node(id).ready() {
            if let Some(number) = ready.number {
                self.node(id).persisted(number);
            }
            self.in_flight.extend(ready.messages.into_iter().chain(ready.after_persist));
        }
    }

    pub(super) fn deliver(&mut self, from: u64, to: u64) {
        self.flush(from);
        let due: Vec<_> =
            self.in_flight.extract_if(.., |each| (each.from(), each.to()) == (from, to)).collect();
        for message in due {
            self.node(to).step(message).expect("it is accepted");
        }
    }

    /// Delivers the messages of `id` to `others`, and then their answers.
    pub(super) fn round_trip(&mut self, id: u64, others: &[u64]) {
        for other in others {
            self.deliver(id, *other);
        }
        for other in others {
            self.deliver(*other, id);
        }
    }

    /// Lets `id` ask `others` for pre-votes, after they have given up on the leader. Its earlier messages are lost.
    fn pre_vote(&mut self, id: u64, others: &[u64]) {
        self.flush(id);
        self.in_flight.retain(|message| message.from() != id);
        for other in others {
            self.node(*other).step_down();
        }
        assert!(self.node(id).campaign());
        self.round_trip(id, others);
    }

    /// Returns whether `others` elect `id`. If so, they have committed its first entry.
    pub(super) fn elect(&mut self, id: u64, others: &[u64]) -> bool {
        self.pre_vote(id, others);
        for _ in 0..3 {
            self.round_trip(id, others);
        }
        self.node(id).is_leader()
    }

    fn report(&self, id: u64) -> LogReport {
        let node = &self.nodes[&id];
        LogReport {
            term: node.term(),
            end: node.end(),
            reach: node.end(),
            members: node.membership().clone(),
            is_leader: node.is_leader(),
            ..LogReport::default()
        }
    }

    /// Restarts `id` without its log, and lets it rejoin with the reports of `answering`.
    fn lose_log(&mut self, id: u64, answering: &[u64]) {
        self.nodes.insert(id, open(id, self.nodes.len() as u64, &[]));
        let own = LogReport { is_in_doubt: true, ..self.report(id) };
        let mut others = LogReports::default();
        for other in answering {
            others.add(*other, self.report(*other), false);
        }

        let rejoin = RecoveryEvidence::new(id, &own, &others).rejoin().expect("enough have answered");
        self.node(id).abstain(rejoin.abstain_through);
        self.node(id).set_least_log(rejoin.least_log);
    }
}

/// Returns the leaders of a term in which replica 2 has voted for a candidate that is then silent.
fn leaders_after_a_forgotten_vote(terms_ahead: u64) -> Vec<u64> {
    let mut shard = Shard::new(5);
    assert!(shard.elect(1, &[2, 3, 4, 5]));

    // The candidate gets only pre-votes. Its last request for a vote reaches 2, and that to 4 is delayed.
    for _ in 0..terms_ahead {
        shard.pre_vote(5, &[2, 4]);
    }
    shard.round_trip(5, &[2]);
    let term = shard.node(5).term();
    assert_eq!(shard.node(2).vote(), 5);

    // The pre-votes have taken 4 along. So 2 cannot rejoin until there is a leader of that term or a later one.
    assert_eq!(shard.node(4).term().next(), term);
    if terms_ahead > 1 {
        shard.node(1).step_down();
        assert!(shard.elect(1, &[3, 4]));
    }

    // 2 forgets its vote, and 3 asks for it in the same term.
    shard.lose_log(2, &[1, 3, 4]);
    for _ in 0..10 {
        if shard.node(3).term() < term {
            shard.pre_vote(3, &[1, 2]);
        }
    }
    shard.round_trip(3, &[1, 2]);
    assert_eq!(shard.node(3).term(), term);

    shard.round_trip(5, &[4]);
    shard.nodes.values().filter(|node| node.is_leader() && node.term() == term).map(Node::replica).collect()
}

#[test]
fn a_silent_candidate_of_the_next_term_keeps_our_vote() {
    assert_eq!(leaders_after_a_forgotten_vote(1), [5]);
}

#[test]
fn a_silent_candidate_keeps_our_vote_if_it_has_campaigned_twice() {
    assert!(!leaders_after_a_forgotten_vote(2).contains(&3));
}

#[test]
fn a_pre_vote_unseats_only_a_silent_leader_of_an_earlier_term() {
    let keeps_leader = |silent_ticks, their_term: u64| {
        let mut shard = Shard::new(3);
        assert!(shard.elect(1, &[2, 3]));
        let follower = shard.node(2);
        follower.resume(silent_ticks);

        let mut request = RaftMessage {
            from: 3,
            to: 2,
            term: their_term + 1,
            log_term: 2,
            index: 2,
            ..RaftMessage::default()
        };
        request.set_msg_type(MessageType::MsgRequestPreVote);
        follower.step(Message(request)).expect("it is accepted");
        follower.engine.raft.leader_id == 1
    };

    assert!(keeps_leader(ELECTION_TICKS - 1, 3));
    assert!(keeps_leader(ELECTION_TICKS, 2));
    assert!(!keeps_leader(ELECTION_TICKS, 3));
}

#[test]
fn only_the_last_copy_of_a_committed_entry_can_be_elected() {
    let mut shard = Shard::new(3);
    assert!(shard.elect(1, &[2]));
    assert_eq!(shard.node(1).committed(), at(2, 2));
    shard.lose_log(2, &[1, 3]);

    // The first attempt could fail just because its term is used up.
    assert!(!shard.node(2).campaign());
    assert!(!shard.elect(3, &[2]));
    assert!(!shard.elect(3, &[2]));

    shard.node(1).step_down();
    assert!(shard.elect(1, &[2]));
}

#[test]
fn a_leader_sends_confirmed_entries_again_once_it_distrusts_the_replica() {
    let heartbeat = |shard: &mut Shard| {
        for _ in 0..2 * crate::HEARTBEAT_TICKS {
            shard.node(1).tick();
            shard.round_trip(1, &[2, 3]);
        }
    };
    let mut shard = Shard::new(3);
    assert!(shard.elect(1, &[2, 3]));
    shard.lose_log(2, &[1, 3]);

    // The leader's commit index is beyond the log, which must do no harm.
    heartbeat(&mut shard);
    assert!(shard.node(2).lacks_log());
    assert!(shard.node(1).is_replicating(2));

    shard.node(1).distrust(2);
    assert!(!shard.node(1).is_replicating(2));
    heartbeat(&mut shard);
    assert!(!shard.node(2).lacks_log());
}

#[test]
fn the_search_for_the_end_of_a_distrusted_log_begins_at_the_leaders_end_and_only_once() {
    let mut shard = Shard::new(3);
    assert!(shard.elect(1, &[2]));
    let leader = shard.node(1);
    let next_probe = |leader: &Node| leader.engine.raft.prs().get(2).map(|progress| progress.next_idx);
    leader.distrust(2);
    assert_eq!(next_probe(leader), Some(3));

    // Inquiries are repeated while the log grows.
    leader.propose_nothing().expect("it leads");
    leader.distrust(2);
    assert_eq!(next_probe(leader), Some(3));
}

#[test]
fn a_heartbeat_commits_entries_only_in_a_log_that_lacks_nothing() {
    for (least_log, commit) in [(at(2, 2), 2), (at(2, 3), 1)] {
        let mut shard = Shard::new(3);
        assert!(shard.elect(1, &[2]));
        shard.nodes.insert(2, open(2, 3, &[2]));
        shard.node(2).set_least_log(least_log);
        for _ in 0..crate::HEARTBEAT_TICKS {
            shard.node(1).tick();
        }
        shard.deliver(1, 2);
        assert_eq!(shard.node(2).commit(), Index(commit));
    }
}

#[test]
fn a_fragment_is_adopted_only_if_it_continues_the_log_and_makes_it_more_up_to_date() {
    // The log has 2:2, which is committed, and 2:3.
    let adopt = |before: LogPosition, terms: &[u64]| {
        let mut node = open(1, 3, &[2, 2]);
        node.trust_log(Index(2));
        let has_changed = node.adopt(before.term, &entries(before.index.next().0, terms));
        assert_eq!(has_changed, node.end() != at(2, 3));
        assert_eq!(node.term(), node.end().term);
        has_changed.then(|| node.end())
    };

    assert_eq!(adopt(at(2, 3), &[2, 3]), Some(at(3, 5)), "it follows");
    assert_eq!(adopt(at(1, 1), &[2, 2, 3]), Some(at(3, 4)), "it overlaps");
    assert_eq!(adopt(at(1, 1), &[2, 3]), Some(at(3, 3)), "it shares just the committed entry");
    assert_eq!(adopt(at(2, 2), &[3]), Some(at(3, 3)), "a later leader has replaced the end");
    assert_eq!(adopt(at(2, 2), &[2]), None, "nothing is new");
    assert_eq!(adopt(at(2, 4), &[3]), None, "there is a hole");
    assert_eq!(adopt(at(0, 4), &[3]), None, "a missing entry is not of term 0");
    assert_eq!(adopt(at(3, 3), &[3]), None, "it follows another entry 3");
    assert_eq!(adopt(at(1, 1), &[3]), None, "it would replace a committed entry");
}

#[test]
fn a_leader_adopts_nothing() {
    let mut shard = Shard::new(3);
    assert!(shard.elect(1, &[2]));
    assert!(!shard.node(1).adopt(Term(2), &entries(3, &[2])));
}

#[test]
fn entries_are_given_only_to_a_log_that_they_continue() {
    let node = open(1, 3, &[2, 2, 3]);
    assert_eq!(node.entries_after(at(2, 2), 1000), Some(entries(3, &[2, 3])));
    assert_eq!(node.entries_after(at(1, 2), 1000), None);
}

#[test]
fn a_commit_index_that_no_record_has_carried_is_handed_out_once() {
    let mut shard = Shard::new(3);
    assert!(shard.elect(1, &[2]));
    assert_eq!(shard.node(2).take_unwritten().map(|state| state.commit), Some(Index(2)));
    assert_eq!(shard.node(2).take_unwritten(), None);
}

#[test]
fn a_reluctant_replica_takes_no_hand_over() {
    for is_reluctant in [false, true] {
        let mut shard = Shard::new(3);
        assert!(shard.elect(1, &[2]));
        shard.node(2).set_reluctant(is_reluctant);
        shard.node(1).transfer_leader(2).expect("it answers");
        shard.deliver(1, 2);
        shard.round_trip(2, &[1]);
        assert_eq!(shard.node(2).is_leader(), !is_reluctant);
    }
}

#[test]
fn a_request_for_a_snapshot_can_be_withdrawn() {
    let mut shard = Shard::new(3);
    assert!(shard.elect(1, &[2]));
    shard.node(2).request_snapshot();
    assert!(shard.node(2).needs_snapshot(Index(2)));
    shard.node(2).withdraw_snapshot_request();
    assert!(!shard.node(2).needs_snapshot(Index(2)));
}

#[test]
fn a_requested_snapshot_ends_with_an_answer_that_confirms_nothing_new() {
    let has_ended = |requested, confirmed| {
        let mut shard = Shard::new(3);
        assert!(shard.elect(1, &[2]));
        let leader = shard.node(1);
        let progress = leader.engine.raft.mut_prs().get_mut(2).expect("a voter");
        progress.become_snapshot(2);
        progress.pending_request_snapshot = requested;

        let mut answer = RaftMessage { from: 2, to: 1, term: 2, index: confirmed, ..RaftMessage::default() };
        answer.set_msg_type(MessageType::MsgAppendResponse);
        leader.step(Message(answer)).expect("it is accepted");
        leader.engine.raft.prs().get(2).expect("a voter").state != ProgressState::Snapshot
    };

    assert!(has_ended(2, 2));
    assert!(!has_ended(2, 1), "the answer is older than the snapshot");
    assert!(!has_ended(0, 2), "other snapshots are left to the engine");
}

fn takeover() -> ForcedMembership {
    ForcedMembership { voter: 1, learners: Vec::new(), renewal: CounterFloor { floor: 1, is_restore: false } }
}

#[test]
fn a_takeover_commits_the_whole_log_in_a_much_later_term() {
    let mut node = open(1, 3, &[2, 2]);
    node.set_least_log(LogPosition::start_of(Term(u64::MAX)));
    assert!(node.take_over(None, &takeover()));
    assert_eq!(node.committed(), at(1_002, 4));
    assert!(!node.lacks_log());
}

#[test]
fn the_committed_membership_includes_a_change_that_is_not_applied_yet() {
    let mut node = open(1, 3, &[2]);
    assert_eq!(node.committed_membership(), None, "there is nothing to apply");
    assert!(node.take_over(None, &takeover()));
    assert_eq!(node.committed_membership(), Some(Membership::single(1)));
}

#[test]
fn an_idle_single_voter_continues_its_log_after_a_skip() {
    let mut node = open(1, 1, &[]);
    assert!(node.begin_skip(Index(9)));
    assert_eq!(node.skip_target(), Some(Index(9)));
    assert!(!node.begin_skip(Index(10)), "one skip is under way");

    node.finish_skip();
    assert_eq!((node.skip_target(), node.last()), (None, Index(9)));
    assert_eq!(node.ready().and_then(|ready| ready.snapshot).map(|mark| mark.index), Some(Index(9)));
}

#[test]
fn a_skip_is_refused_if_it_could_lose_entries() {
    assert!(!open(1, 3, &[]).begin_skip(Index(9)), "there are other voters");
    assert!(!open(1, 1, &[1]).begin_skip(Index(9)), "an entry is not applied");
    assert!(!open(1, 1, &[]).begin_skip(Index(1)), "the log has reached that index");

    let mut shard = Shard::new(1);
    assert!(shard.elect(1, &[]));
    shard.flush(1);
    let leader = shard.node(1);
    leader.applied(leader.last());
    assert!(!leader.begin_skip(Index(9)), "it already leads");
}

#[test]
fn the_log_is_left_alone_until_a_snapshot_is_installed() {
    let mut node = open(1, 3, &[]);
    let membership = Membership { learners: vec![1], ..Membership::single(2) };
    let mark = SnapshotMeta { index: Index(5), term: Term(1), membership };
    node.step(Message::of_snapshot(1, &mark)).expect("it is newer");
    assert!(!node.take_over(None, &takeover()));

    let write = node.ready().and_then(|ready| ready.number).expect("it must be written");
    assert!(!node.adopt(Term(1), &entries(6, &[1])));
    node.persisted(write);
    assert!(node.adopt(Term(1), &entries(6, &[1])));
}
