//! Tests with a single voter: no entry is handed out as committed before it is durable.

use bytes::Bytes;
use z4_types::{EntryKind, HardState, Index, LogEntry, ShardId, Term};

use crate::{Config, LogReader, Membership, Node, RecoveredState};

pub(super) struct Nothing;

impl LogReader for Nothing {
    fn entries(&self, _: ShardId, _: Index, _: Index, _: usize) -> Option<Vec<LogEntry>> {
        None
    }
    fn term(&self, _: ShardId, _: Index) -> Option<Term> {
        None
    }
}

fn open(hard_state: HardState, applied: (Index, Term), entries: Vec<LogEntry>) -> Node {
    let config = Config { shard: ShardId(1), replica: 1, election_seed: 0 };
    let membership = Membership::single(1);
    Node::open(
        &config,
        RecoveredState { hard_state, membership, applied, entries, read_back: Box::new(Nothing) },
    )
    .expect("a consistent disk opens")
}

fn fresh() -> Node {
    open(HardState::default(), (Index(0), Term(0)), Vec::new())
}

/// Does everything that the replica asks for: writes its data and applies its committed entries. Returns the data
/// of the applied entries.
fn settle(node: &mut Node) -> Vec<Bytes> {
    let mut applied = Vec::new();
    while let Some(ready) = node.ready() {
        if let Some(number) = ready.number {
            node.persisted(number);
        }
        for entry in ready.committed {
            node.applied(entry.index);
            applied.push(entry.data);
        }
    }
    applied
}

#[test]
fn one_voter_leads_after_its_first_write_is_durable() {
    let mut node = fresh();
    let ready = node.ready().expect("the election must be persisted");
    assert_eq!(ready.hard_state.map(|h| (h.term, h.vote)), Some((Term(1), 1)));
    assert!(ready.committed.is_empty());
    node.persisted(ready.number.expect("a vote is persisted"));
    settle(&mut node);
    assert!(node.is_leader());
    assert_eq!(node.commit(), Index(1));
}

#[test]
fn nothing_commits_before_it_is_durable_and_persisting_overlaps_proposing() {
    let mut node = fresh();
    settle(&mut node);
    node.propose(Bytes::from_static(b"one")).expect("leads");
    let first = node.ready().expect("an entry to persist");
    assert_eq!(first.entries.len(), 1);
    node.propose(Bytes::from_static(b"two")).expect("leads");
    let second = node.ready().expect("a second entry while the first is under way");
    assert!(first.committed.is_empty() && second.committed.is_empty());
    assert!(node.ready().is_none());
    node.persisted(first.number.expect("persist"));
    let ready = node.ready().expect("the first entry is committed");
    assert_eq!(ready.committed.iter().map(|e| e.data.clone()).collect::<Vec<_>>(), ["one"]);
    node.applied(Index(2));
    node.persisted(second.number.expect("persist"));
    assert_eq!(settle(&mut node), ["two"]);
}

#[test]
fn a_restart_replays_what_the_base_does_not_hold() {
    let entry = |index, data: &'static [u8]| LogEntry {
        index: Index(index),
        term: Term(1),
        kind: EntryKind::Normal,
        data: Bytes::from_static(data),
    };
    let hard_state = HardState { term: Term(1), vote: 1, commit: Index(5) };
    let mut node = open(hard_state, (Index(4), Term(1)), vec![entry(5, b"five"), entry(6, b"six")]);
    let applied = settle(&mut node);
    assert_eq!(applied, [&b"five"[..], b"six", b""]);
    assert_eq!(node.term(), Term(2));
}

#[test]
fn a_hole_after_the_applied_index_is_refused() {
    let config = Config { shard: ShardId(1), replica: 1, election_seed: 0 };
    let hole =
        LogEntry { index: Index(9), term: Term(1), kind: EntryKind::Normal, data: Bytes::from_static(b"x") };
    let recovered = RecoveredState {
        hard_state: HardState::default(),
        membership: Membership::single(1),
        applied: (Index(4), Term(1)),
        entries: vec![hole],
        read_back: Box::new(Nothing),
    };
    assert!(Node::open(&config, recovered).is_err());
}

#[test]
fn a_read_waits_for_the_first_commit_of_the_term_then_is_answered() {
    let mut node = fresh();
    assert!(!node.read_index(7), "before the first commit the read must wait");
    settle(&mut node);
    assert!(node.read_index(7));
    let ready = node.ready().expect("the read is confirmed");
    assert_eq!(ready.reads.iter().map(|r| (r.context, r.index)).collect::<Vec<_>>(), [(7, Index(1))]);
}
