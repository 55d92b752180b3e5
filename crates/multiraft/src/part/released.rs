//! Checks that digests, and the messages for healing and health, are encoded as in each release (ADR-0040).
//! `part.rs` tests the other parts.

use z4_consensus::{LogReport, Membership, Position};
use z4_golden::Facts;
use z4_store::History;
use z4_types::{Entry, EntryKind, HostId, Index, Reader, ShardId, Term, hex};
use z4_wal::Fragment;

use super::{Healing, Part, Parts};
use crate::host_health::{Cause, HealthReport, Impairment, LinkProbe};

#[test]
fn parts_have_the_released_bytes() {
    let mut parts = vec![
        ("digest", Part::Digest { to: 1, index: Index(2), digest: 3 }),
        ("compare", Part::Compare { to: 1, from: 2, index: Index(3), digest: 4, is_backed: true }),
        ("probe", Part::Probe(LinkProbe { number: 1, padding_bytes: 2 })),
    ];
    parts.extend(health().into_iter().map(|(name, report)| (name, Part::Health(report))));
    parts.extend(healing().into_iter().map(|(name, what)| (name, Part::Healing { to: 1, from: 2, what })));

    let mut facts = Facts::new();
    for (name, part) in parts {
        let mut frame = Vec::new();
        part.encode(ShardId(9), &mut frame);
        facts.insert(name.into(), hex(&frame));
        assert_eq!(Parts::new(frame.into()).expect("has our version").next(), Some(Ok((ShardId(9), part))));
    }
    z4_golden::pin(
        "driver-parts",
        &facts,
        "Hosts of that release read only these bytes. Add a new kind of part instead.",
    );
}

fn health() -> Vec<(&'static str, HealthReport)> {
    let well = HealthReport {
        probe: 1,
        asked: 2,
        answered: 3,
        write_ms: 4,
        resignations: 5,
        ..HealthReport::default()
    };
    let impaired = |cause, is_outlier| HealthReport {
        impairment: Some(Impairment { cause, delay_ms: 6, is_outlier }),
        ..well
    };
    vec![
        ("on probation", HealthReport { is_on_probation: true, ..well }),
        ("misses bulk", HealthReport { misses_bulk: true, ..well }),
        ("impaired log", impaired(Cause::Log, true)),
        ("impaired checkpoint", impaired(Cause::Checkpoint, false)),
        ("impaired network", impaired(Cause::Network, false)),
        ("impaired driver", impaired(Cause::Driver, false)),
        ("impaired read", impaired(Cause::Read, false)),
    ]
}

fn healing() -> Vec<(&'static str, Healing)> {
    let end_and_one_term = [&[1; 8][..], &[2; 8], &[1, 0, 0, 0], &[3; 8], &[4; 8], &[5; 8], &[6; 8]].concat();
    let history = History::take(&mut Reader::new(&end_and_one_term)).expect("is a history");
    let entry = Entry { index: Index(3), term: Term(2), kind: EntryKind::Normal, data: "a".into() };
    let fragment = Fragment { term_before: Term(1), entries: vec![entry] };
    vec![
        ("history", Healing::History(history)),
        ("inquiry", Healing::Inquiry { end: position(1, 2), committed: position(3, 4), is_new: true }),
        (
            "log of a leader",
            Healing::Log(Box::new(LogReport { is_leader: true, ..report() }), Some(fragment)),
        ),
        ("log with its end", Healing::Log(Box::new(LogReport { has_end: true, ..report() }), None)),
        ("ask", Healing::Ask { least: Index(1), most: Index(2) }),
        ("offer", Healing::Offer(Index(1))),
        ("fetch", Healing::Fetch(Index(1), vec![2]..vec![3])),
        ("rows", Healing::Rows { digest: 1, keys: vec![2]..vec![5], rows: vec![(vec![3], vec![4])] }),
        ("routes", Healing::Routes(vec![(1, HostId("a".into()))])),
    ]
}

fn report() -> LogReport {
    LogReport {
        term: Term(1),
        end: position(2, 3),
        reach: position(4, 5),
        commit: Index(6),
        members_at: Index(7),
        members: Membership::single(8),
        ..LogReport::default()
    }
}

fn position(term: u64, index: u64) -> Position {
    Position { term: Term(term), index: Index(index) }
}
