//! The entries of each release still cause the same writes, and stored sentences keep their words (ADR-0040).

use z4_golden::{DigestStore, ROWS_ADVICE, TEXTS_ADVICE};
use z4_types::{Duration, QueueName, TaskId};

use crate::stored_texts::StoredText;
use crate::{Machine, decode_entry, encode};

#[test]
fn entries_cause_the_released_writes() {
    z4_golden::record_logs("tasks", super::script::logs);
    z4_golden::replay("tasks", "tasks-rows", ROWS_ADVICE, |log| {
        let mut store = DigestStore::default();
        let mut machine = Machine::open(&store).expect("is empty");
        for entry in &log.entries {
            machine.apply(&mut store, entry).expect(ROWS_ADVICE);
            // As a leader, this build must encode the same commands in a way that the release can read.
            let (_, commands) = decode_entry(entry).expect(ROWS_ADVICE);
            for command in &commands {
                store.note_message(&encode(command));
            }
        }
        store.facts(log)
    });
}

#[test]
fn stored_texts_have_the_released_words() {
    let queue = &QueueName::new("mail").expect("is valid");
    let examples = [
        ("time limit", StoredText::TimeLimit { consumer: "ann" }),
        ("lease expired", StoredText::LeaseExpired { consumer: "ann" }),
        ("consumer lost", StoredText::ConsumerLost { consumer: "ann" }),
        ("predecessor", StoredText::PredecessorFailed(TaskId(7))),
        ("author", StoredText::BreakerAuthor),
        (
            "breaker",
            StoredText::BreakerTripped { failed: 2, ended: 3, span: Duration(60_000), reason: "why" },
        ),
        ("probe", StoredText::ProbeFailed { reason: "why" }),
        ("backlog", StoredText::BacklogFull { queue, limit: 1_000 }),
        ("key", StoredText::KeyWasTaken("k")),
        ("outgoing", StoredText::TooManyOutgoing),
        ("batch", StoredText::NotInBatch(TaskId(7))),
        ("sent back", StoredText::SentBack),
        ("moved", StoredText::Moved { to: queue, error: "why" }),
        ("groups", StoredText::TooManyGroups(1_000)),
    ];
    let facts = examples.map(|(name, text)| (name.to_owned(), text.to_string())).into();
    z4_golden::pin("tasks-texts", &facts, TEXTS_ADVICE);
    z4_golden::assert_all_texts_occur(include_str!("../stored_texts.rs"), &facts);
}
