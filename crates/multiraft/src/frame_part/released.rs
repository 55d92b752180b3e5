//! Checks that digests, and the messages for healing and health, are encoded as in each release (ADR-0040).
//! `frame_part.rs` tests the other parts.

use z4_consensus::{LogPosition, LogReport, Membership};
use z4_golden::RecordedFacts;
use z4_store::TermHistory;
use z4_types::{ByteReader, EntryKind, HostId, Index, LogEntry, ShardId, Term, hex};
use z4_wal::LogFragment;

use super::{FramePart, FrameParts, HealingMessage};
use crate::host_health::{HealthReport, HostImpairment, ImpairmentCause, LinkProbe};

#[test]
fn parts_have_the_released_bytes() {
    let mut parts = vec![
        ("digest", FramePart::Digest { to: 1, index: Index(2), digest: 3 }),
        ("compare", FramePart::Compare { to: 1, from: 2, index: Index(3), digest: 4, is_backed: true }),
        ("probe", FramePart::Probe(LinkProbe { number: 1, padding_bytes: 2 })),
    ];
    parts.extend(health().into_iter().map(|(name, report)| (name, FramePart::Health(report))));
    parts.extend(
        healing().into_iter().map(|(name, what)| (name, FramePart::Healing { to: 1, from: 2, what })),
    );

    let mut facts = RecordedFacts::new();
    for (name, part) in parts {
        let mut frame = Vec::new();
        part.encode(ShardId(9), &mut frame);
        facts.insert(name.into(), hex(&frame));
        assert_eq!(
            FrameParts::new(frame.into()).expect("has our version").next(),
            Some(Ok((ShardId(9), part)))
        );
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
        impairment: Some(HostImpairment { cause, delay_ms: 6, is_outlier }),
        ..well
    };
    vec![
        ("on probation", HealthReport { is_on_probation: true, ..well }),
        ("misses bulk", HealthReport { misses_bulk: true, ..well }),
        ("impaired log", impaired(ImpairmentCause::Log, true)),
        ("impaired checkpoint", impaired(ImpairmentCause::Checkpoint, false)),
        ("impaired network", impaired(ImpairmentCause::Network, false)),
        ("impaired driver", impaired(ImpairmentCause::Driver, false)),
        ("impaired read", impaired(ImpairmentCause::Read, false)),
    ]
}

fn healing() -> Vec<(&'static str, HealingMessage)> {
    let end_and_one_term = [&[1; 8][..], &[2; 8], &[1, 0, 0, 0], &[3; 8], &[4; 8], &[5; 8], &[6; 8]].concat();
    let history = TermHistory::take(&mut ByteReader::new(&end_and_one_term)).expect("is a history");
    let entry = LogEntry { index: Index(3), term: Term(2), kind: EntryKind::Normal, data: "a".into() };
    let fragment = LogFragment { term_before: Term(1), entries: vec![entry] };
    vec![
        ("history", HealingMessage::History(history)),
        ("inquiry", HealingMessage::Inquiry { end: position(1, 2), committed: position(3, 4), is_new: true }),
        (
            "log of a leader",
            HealingMessage::Log(Box::new(LogReport { is_leader: true, ..report() }), Some(fragment)),
        ),
        ("log with its end", HealingMessage::Log(Box::new(LogReport { has_end: true, ..report() }), None)),
        ("ask", HealingMessage::Ask { least: Index(1), most: Index(2) }),
        ("offer", HealingMessage::Offer(Index(1))),
        ("fetch", HealingMessage::Fetch(Index(1), vec![2]..vec![3])),
        ("rows", HealingMessage::Rows { digest: 1, keys: vec![2]..vec![5], rows: vec![(vec![3], vec![4])] }),
        ("routes", HealingMessage::Routes(vec![(1, HostId("a".into()))])),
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

fn position(term: u64, index: u64) -> LogPosition {
    LogPosition { term: Term(term), index: Index(index) }
}
