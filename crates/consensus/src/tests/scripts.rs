//! Particular scenarios: snapshots, handovers, joint changes, and situations that the engine alone would not survive.

use std::assert_matches;

use bytes::Bytes;
use raft::eraftpb::{Message as RaftMessage, MessageType};
#[cfg(feature = "planted-bugs")]
use z4_types::PlantedBug;
use z4_types::{Index, Term};

use super::world::{SHARD, World};
use crate::{Error, Membership, MembershipChange, Message, Node, ReplicationMode};

/// Runs only the replicas in `ids` for `count` rounds. The others do nothing.
fn rounds(world: &mut World, count: usize, ids: &[u64]) {
    (0..count).for_each(|_| world.round(ids));
}

/// Returns a shard with three replicas that have the same data, and its leader.
fn three(seed: u64) -> (World, u64) {
    let mut world = World::new(seed, 3, &[1, 2, 3]);
    world.settle(&[1, 2, 3]);
    let leader = world.leader().expect("settled");
    (world, leader)
}

fn others(leader: u64) -> Vec<u64> {
    (1..=3).filter(|id| *id != leader).collect()
}

fn message(kind: MessageType, from: u64, to: u64, term: u64) -> Message {
    let mut m = RaftMessage::default();
    m.set_msg_type(kind);
    (m.from, m.to, m.term) = (from, to, term);
    Message(m)
}

#[test]
fn a_learner_names_a_leader_only_while_it_hears_from_it() {
    let mut world = World::new(1, 2, &[1]);
    rounds(&mut world, 3, &[1, 2]);
    let change = MembershipChange { add_learners: vec![2], ..MembershipChange::default() };
    world.call(1, |node| node.propose_membership(&change)).expect("up").expect("leads");
    rounds(&mut world, 20, &[1, 2]);
    for _ in 0..100 {
        world.round(&[1, 2]);
        assert_eq!(world.node(2).leader(), 1);
    }

    rounds(&mut world, 30, &[2]);
    assert_eq!(world.node(2).leader(), 0);
    rounds(&mut world, 3, &[1, 2]);
    assert_eq!(world.node(2).leader(), 1);
}

#[test]
fn an_empty_learner_gets_a_snapshot_and_learns_the_membership_from_it() {
    let mut world = World::new(1, 2, &[1]);
    rounds(&mut world, 3, &[1, 2]);
    assert!(!world.node(2).is_member() && world.node(2).voters().is_empty());
    (0..5).for_each(|_| world.propose(1));
    rounds(&mut world, 3, &[1, 2]);
    let change = MembershipChange { add_learners: vec![2], ..MembershipChange::default() };
    world.call(1, |node| node.propose_membership(&change)).expect("up").expect("leads");
    rounds(&mut world, 20, &[1, 2]);
    assert_eq!(world.snapshots, 1);
    assert!(world.node(2).is_learner() && !world.node(2).is_leader());
    assert_eq!(world.node(2).membership(), world.node(1).membership());
    assert_eq!(world.replicas[&2].rows(), world.replicas[&1].rows());
    // The leader probes it until it acknowledges an entry.
    world.propose(1);
    rounds(&mut world, 5, &[1, 2]);
    let progress = world.node(1).progress();
    assert_eq!(
        progress.iter().map(|p| (p.replica, p.learner, p.state)).collect::<Vec<_>>(),
        [(1, false, ReplicationMode::Replicate), (2, true, ReplicationMode::Replicate)]
    );
}

#[test]
fn a_follower_behind_the_log_gets_a_snapshot_whose_mark_may_be_raised() {
    let (mut world, leader) = three(2);
    let behind = others(leader)[0];
    world.crash(behind, 0, false);
    for _ in 0..10 {
        world.propose(leader);
        rounds(&mut world, 3, &[1, 2, 3]);
    }
    world.checkpoint(leader, true);
    let snapshots = world.snapshots;
    world.start(behind);
    // The simulated driver always sends the rows of its newest view, which are newer than what the engine asked for.
    for _ in 0..20 {
        world.propose(leader);
        world.round(&[1, 2, 3]);
    }
    rounds(&mut world, 20, &[1, 2, 3]);
    assert!(world.snapshots > snapshots);
    let progress = world.node(leader).progress();
    assert!(
        progress.iter().all(|p| p.state == ReplicationMode::Replicate && p.recent_active),
        "{progress:?}"
    );
    assert_eq!(world.replicas[&behind].rows(), world.replicas[&leader].rows());
}

#[test]
fn a_crash_between_rows_and_record_of_a_snapshot_loses_nothing_and_time_stands_still_meanwhile() {
    for kept in 0..3 {
        for half in [false, true] {
            let (mut world, leader) = three(3);
            let behind = others(leader)[0];
            world.crash(behind, 0, false);
            for _ in 0..10 {
                world.propose(leader);
                rounds(&mut world, 3, &[1, 2, 3]);
            }
            world.checkpoint(leader, true);
            world.start(behind);
            // Write everything except its snapshot, until that is handed out.
            let before = world.snapshots;
            while world.snapshots == before {
                world.now += 1;
                world.call(leader, Node::tick);
                world.sync(leader, u64::MAX);
                if world.snapshots == before {
                    world.sync(behind, u64::MAX);
                }
                world.deliver();
            }
            assert!(world.unsynced(behind) > 0);
            for _ in 0..50 {
                world.call(behind, Node::tick);
            }
            assert!(!world.call(behind, Node::campaign).expect("up"));
            world.crash(behind, kept, half);
            world.settle(&[1, 2, 3]);
        }
    }
}

#[test]
fn leadership_is_handed_over_and_proposals_wait_meanwhile() {
    let (mut world, leader) = three(4);
    let to = others(leader)[0];
    // The new leader must not hear of it before its log is complete.
    world.cut.insert((leader, to));
    world.propose(leader);
    world.call(leader, |node| node.transfer_leader(to)).expect("up").expect("a voter that answers");
    assert!(world.node(leader).is_transferring() && !world.node(leader).may_propose());
    let data = Bytes::from_static(b"kept");
    let refused = world.call(leader, |node| node.propose(data.clone())).expect("up");
    assert_matches!(refused, Err(Error::Transferring(SHARD)));
    let change = MembershipChange { add_learners: vec![9], ..MembershipChange::default() };
    let refused = world.call(leader, |node| node.propose_membership(&change)).expect("up");
    assert_matches!(refused, Err(Error::Transferring(_)));
    world.cut.clear();
    rounds(&mut world, 10, &[1, 2, 3]);
    assert_eq!(world.leader(), Some(to));
    assert!(world.call(to, |node| node.propose(data.clone())).expect("up").is_ok());
    world.settle(&[1, 2, 3]);
}

#[test]
fn a_hand_over_is_refused_where_it_cannot_end() {
    let (mut world, leader) = three(5);
    let follower = others(leader)[0];
    let mut transfer = |from: u64, to: u64| world.call(from, |node| node.transfer_leader(to)).expect("up");
    assert_matches!(transfer(follower, leader), Err(Error::NotLeader(_)));
    assert_matches!(transfer(leader, leader), Err(Error::Refused(..)));
    assert_matches!(transfer(leader, 99), Err(Error::Refused(..)));
}

#[test]
fn one_change_at_a_time_and_never_the_last_voter() {
    let mut world = World::new(6, 2, &[1]);
    rounds(&mut world, 3, &[1]);
    let mut propose =
        |change: &MembershipChange| world.call(1, |node| node.propose_membership(change)).expect("up");
    let last = MembershipChange { remove: vec![1], ..MembershipChange::default() };
    assert_matches!(propose(&last), Err(Error::Refused(..)));
    let add = MembershipChange { add_learners: vec![2], ..MembershipChange::default() };
    assert!(propose(&add).is_ok());
    let again = MembershipChange { add_learners: vec![3], ..MembershipChange::default() };
    assert_matches!(propose(&again), Err(Error::Busy(_)));
}

#[test]
fn a_joint_change_ends_under_whichever_leader() {
    for (crash_all, demoted) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut world = World::new(7, 5, &[1, 2, 3]);
        world.settle(&[1, 2, 3]);
        let leader = world.leader().expect("settled");
        let add = MembershipChange { add_learners: vec![4, 5], ..MembershipChange::default() };
        world.call(leader, |node| node.propose_membership(&add)).expect("up").expect("leads");
        rounds(&mut world, 30, &[1, 2, 3, 4, 5]);
        let follower = others(leader)[0];
        let mut swap = MembershipChange { promote: vec![4, 5], ..MembershipChange::default() };
        if demoted { &mut swap.demote } else { &mut swap.remove }.push(follower);
        world.call(leader, |node| node.propose_membership(&swap)).expect("up").expect("one at a time");
        // Run until the leader has applied the joint membership. It must stop before it can send the end of the change.
        while !world.node(leader).membership().is_joint() {
            world.now += 1;
            for id in 1..=5 {
                world.sync(id, u64::MAX);
                // The leader applies one entry at a time, so that we see it between the two entries.
                world.apply(id, if id == leader { 1 } else { 100 });
                world.call(id, Node::tick);
            }
            world.deliver();
        }
        assert_eq!(world.node(leader).voters(), [1, 2, 3, 4, 5]);
        let gone: Vec<u64> = if crash_all { (1..=5).collect() } else { vec![leader] };
        gone.iter().for_each(|id| world.crash(*id, 0, false));
        let wanted: Vec<u64> = (1..=5).filter(|id| *id != follower).collect();
        gone.iter().for_each(|id| world.start(*id));
        rounds(&mut world, 100, &[1, 2, 3, 4, 5]);
        assert_eq!(world.node(leader).membership().is_learner(follower), demoted);
        world.settle(&wanted);
        assert!(!world.node(leader).membership().is_joint());
        assert!(!world.node(follower).is_leader());
    }
}

#[test]
fn a_lone_voter_tells_its_learner_nothing_before_its_term_is_durable() {
    let mut world = World::new(8, 2, &[1]);
    let add = MembershipChange { add_learners: vec![2], ..MembershipChange::default() };
    rounds(&mut world, 3, &[1, 2]);
    world.call(1, |node| node.propose_membership(&add)).expect("up").expect("leads");
    rounds(&mut world, 20, &[1, 2]);
    let term = world.node(1).term();
    let learner = world.node(2).last();
    world.checkpoint(1, false);
    // It leads at once after each restart. The checks make sure that no entry changes after it was sent.
    for _ in 0..3 {
        world.crash(1, 0, false);
        world.start(1);
        assert!(world.node(1).is_leader());
        world.propose(1);
        for _ in 0..5 {
            world.now += 1;
            world.call(1, Node::tick);
            world.deliver();
        }
        assert_eq!(world.node(1).term(), term.next());
        assert_eq!(world.node(2).last(), learner);
    }
    rounds(&mut world, 10, &[1, 2]);
    assert!(world.node(2).last() > learner);
}

#[test]
fn a_leader_that_is_removed_steps_down_and_the_rest_goes_on() {
    let (mut world, leader) = three(9);
    let next = others(leader)[0];
    let remove_itself = MembershipChange { remove: vec![leader], ..MembershipChange::default() };
    let refused = world.call(leader, |node| node.propose_membership(&remove_itself)).expect("up");
    assert_matches!(refused, Err(Error::Refused(..)));
    // Another leader proposes the change, hands leadership to the removed replica, and that one commits it.
    world.call(leader, |node| node.transfer_leader(next)).expect("up").expect("answers");
    rounds(&mut world, 10, &[1, 2, 3]);
    assert_eq!(world.leader(), Some(next));
    world.call(next, |node| node.propose_membership(&remove_itself)).expect("up").expect("leads");
    world.call(next, |node| node.transfer_leader(leader)).expect("up").expect("answers");
    let wanted: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    world.settle(&wanted);
    assert!(!world.node(leader).is_leader() && !world.node(leader).is_member());
}

#[test]
fn messages_that_could_break_a_replica_are_refused() {
    let (mut world, leader) = three(10);
    let follower = others(leader)[0];
    let term = world.node(follower).term().0;
    let mut step = |m: Message| world.call(follower, |node| node.step(m)).expect("up");
    assert!(matches!(
        step(message(MessageType::MsgHeartbeat, leader, 77, term)),
        Err(Error::NotMine { to: 77, .. })
    ));
    for kind in [
        MessageType::MsgPropose,
        MessageType::MsgReadIndex,
        MessageType::MsgHup,
        MessageType::MsgTransferLeader,
    ] {
        assert_matches!(step(message(kind, leader, follower, term)), Err(Error::Refused(..)));
    }
    assert!(matches!(
        step(message(MessageType::MsgHeartbeat, follower, follower, term)),
        Err(Error::Refused(..))
    ));
    // A term that no election ever reached. A replica that accepted it would have no higher term left to vote in.
    for kind in [MessageType::MsgHeartbeat, MessageType::MsgRequestVote, MessageType::MsgAppend] {
        let made_up = message(kind, leader, follower, (1 << 62) - 1);
        assert_matches!(step(made_up), Err(Error::Refused(..)));
    }
    let mut beyond = message(MessageType::MsgHeartbeat, leader, follower, term);
    beyond.0.commit = 1000;
    assert_matches!(step(beyond), Err(Error::Inconsistent(..)));
    let mut beyond = message(MessageType::MsgAppendResponse, follower, leader, term);
    beyond.0.index = 1000;
    let refused = world.call(leader, |node| node.step(beyond)).expect("up");
    assert_matches!(refused, Err(Error::Inconsistent(..)));
    let stranger = message(MessageType::MsgAppendResponse, 55, leader, term);
    assert!(world.call(leader, |node| node.step(stranger)).expect("up").is_ok());
    world.settle(&[1, 2, 3]);
}

#[test]
fn a_restarted_cluster_keeps_its_terms_and_elects_again() {
    let (mut world, leader) = three(11);
    world.propose(leader);
    rounds(&mut world, 5, &[1, 2, 3]);
    let (term, commit) = (world.node(leader).term(), world.node(leader).commit());
    for id in 1..=3 {
        world.crash(id, 0, false);
    }
    world.settle(&[1, 2, 3]);
    let leader = world.leader().expect("settled");
    assert!(world.node(leader).term() > term && world.node(leader).commit() > commit);
    assert_eq!(*world.node(leader).membership(), Membership::of(vec![1, 2, 3]));
    assert!(term > Term(1) && commit > Index(2));
}

#[test]
fn reads_wait_where_the_engine_would_forget_them() {
    let (mut world, leader) = three(12);
    let follower = others(leader)[0];
    assert!(!world.call(follower, |node| node.read_index(1)).expect("up"), "a follower confirms nothing");
    let served = world.reads_served;
    world.read(leader);
    rounds(&mut world, 3, &[1, 2, 3]);
    assert_eq!(world.reads_served, served + 1);
    // A leader that is cut off cannot confirm reads. It notices within one or two election timeouts and steps down.
    for other in others(leader) {
        world.cut.insert((other, leader));
    }
    world.read(leader);
    rounds(&mut world, 25, &[1, 2, 3]);
    assert_eq!(world.reads_served, served + 1);
    assert!(!world.node(leader).is_leader());
}

/// Figure 8 of the Raft paper: an entry of an earlier term is on a quorum and gets lost all the same.
fn an_old_entry_on_a_quorum() {
    let mut world = World::new(11, 5, &[1, 2, 3, 4, 5]);
    world.settle(&[1, 2, 3, 4, 5]);
    let first = world.leader().expect("settled");
    let rest: Vec<u64> = (1..=5).filter(|id| *id != first).collect();
    let (second, poor) = (rest[0], rest[1..].to_vec());
    // One more entry, too large to share a message with others, reaches only the second replica.
    poor.iter().for_each(|id| _ = world.cut.insert((first, *id)));
    let data = Bytes::from(vec![8; 200]);
    let (old, _) = world.call(first, |node| node.propose(data)).expect("up").expect("leads");
    rounds(&mut world, 3, &[first, second]);
    assert_eq!((world.node(first).last(), world.node(second).last()), (old, old));
    world.crash(first, 0, false);
    world.crash(second, 0, false);
    // One of the others becomes the leader and writes its first entry, at the same index, only to its own disk.
    let rival = led_by_one_of(&mut world, &poor);
    poor.iter().for_each(|id| _ = world.cut.insert((rival, *id)));
    world.sync(rival, u64::MAX);
    assert_eq!(world.node(rival).last(), old);
    // Its messages get lost.
    world.deliver();
    world.crash(rival, 0, false);
    let poor: Vec<u64> = poor.into_iter().filter(|id| *id != rival).collect();
    // One of the first two leads again, and sends the old entry to a third replica before its own.
    world.start(first);
    world.start(second);
    world.cut.clear();
    let third = poor[0];
    let again = led_by_one_of(&mut world, &[first, second, third]);
    assert_ne!(again, third);
    let has_old = |world: &World| {
        let progress = world.node(again).progress();
        progress.iter().any(|peer| peer.replica == third && peer.matched == old)
    };
    for _ in 0..50 {
        if has_old(&world) {
            break;
        }
        [first, second, third].iter().for_each(|id| world.sync(*id, u64::MAX));
        // Each message travels one hop.
        world.deliver();
    }
    assert!(has_old(&world), "the third has the old entry and no other");
    let counted = world.node(again).commit() >= old;
    // Its own entry is on its way to the third replica, and gets lost.
    world.cut.insert((again, third));
    world.deliver();
    world.cut.clear();
    world.crash(first, 0, false);
    world.crash(second, 0, false);
    // The last entry of the rival has a later term than those of the others. So it wins, and its entry replaces theirs.
    world.start(rival);
    let last = led_by_one_of(&mut world, &[rival, poor[0], poor[1]]);
    assert_eq!(last, rival);
    rounds(&mut world, 10, &[rival, poor[0], poor[1]]);
    assert!(world.node(rival).commit() > old);
    assert!(!counted, "an entry of an earlier term was counted as committed");
    world.settle(&[1, 2, 3, 4, 5]);
}

/// Runs the replicas in `ids` until one of them is the leader. Returns it before it has sent any message as the
/// leader.
fn led_by_one_of(world: &mut World, ids: &[u64]) -> u64 {
    for _ in 0..500 {
        world.round(ids);
        if let Some(leader) = world.leader().filter(|id| ids.contains(id)) {
            return leader;
        }
    }
    panic!("none of {ids:?} is elected");
}

#[test]
fn an_entry_of_an_earlier_term_is_committed_only_with_one_of_the_leaders_own() {
    an_old_entry_on_a_quorum();
}

#[test]
#[cfg(feature = "planted-bugs")]
fn a_commit_by_counting_entries_of_an_earlier_term_is_caught() {
    PlantedBug::CommitOldTerm.plant();
    let why = std::panic::catch_unwind(an_old_entry_on_a_quorum).expect_err("a committed entry is replaced");
    println!("{why:?}");
}

#[test]
fn a_leader_that_goes_back_in_its_log_sends_only_messages_that_can_be_read() {
    let (mut world, leader) = three(3);
    let behind = others(leader)[0];
    world.propose(leader);
    world.call(leader, |node| {
        let answer = message(MessageType::MsgHeartbeatResponse, behind, leader, node.term().0);
        node.step(answer.clone()).expect("causes an empty append");
        node.report_unreachable(behind);
        node.step(answer).expect("causes an append of the last entry");
        let is_mixed = |m: &RaftMessage| m.entries.first().is_some_and(|first| first.index <= m.index);
        assert!(node.engine.raft.msgs.iter().any(is_mixed), "raft-rs has merged the two");
        for message in node.ready().expect("there were messages").messages {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            assert_eq!(Message::decode(&mut bytes.into()), Ok(message));
        }
    });
    world.settle(&[1, 2, 3]);
}
