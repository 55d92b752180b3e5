//! The entries of each release still cause the same writes, and stored sentences keep their words (ADR-0040).

use std::assert_matches;

use z4_golden::{DigestStore, ROWS_ADVICE, RecordedLog, TEXTS_ADVICE};
use z4_types::{ClusterVersion, DurationMs, Millis, QueueName, TaskId};

use crate::command::{Command, NewTask, SetMode, SetQueue};
use crate::outcome::CommandOutcome;
use crate::rows::stored_texts::StoredText;
use crate::{
    EntryBuilder, EntryCompressor, HandOverOffer, HandOverSource, MemoryStore, QueueSettings, RequeueCommand,
    RequeueRequest, RequeueState, SettingsPatch, SourceRowId, TaskMachine, decode_entry, encode,
};

#[test]
fn entries_cause_the_released_writes() {
    z4_golden::record_logs("tasks", || super::script::logs().into_iter().chain([second_version()]).collect());
    z4_golden::replay("tasks", "tasks-rows", ROWS_ADVICE, |log| {
        let mut store = DigestStore::default();
        let mut machine = TaskMachine::open(&store).expect("is empty");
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
            StoredText::BreakerTripped { failed: 2, ended: 3, span: DurationMs(60_000), reason: "why" },
        ),
        ("probe", StoredText::ProbeFailed { reason: "why" }),
        ("backlog", StoredText::BacklogFull { queue, limit: 1_000 }),
        ("key", StoredText::KeyWasTaken("k")),
        ("outgoing", StoredText::TooManyOutgoing),
        ("batch", StoredText::NotInBatch(TaskId(7))),
        ("superseded", StoredText::Superseded { by: TaskId(7), error: "" }),
        ("superseded after an error", StoredText::Superseded { by: TaskId(7), error: "why" }),
        ("sent back", StoredText::SentBack),
        ("moved", StoredText::Moved { to: queue, error: "why" }),
        ("groups", StoredText::TooManyGroups(1_000)),
    ];
    let facts = examples.map(|(name, text)| (name.to_owned(), text.to_string())).into();
    z4_golden::pin("tasks-texts", &facts, TEXTS_ADVICE);
    z4_golden::assert_all_texts_occur(include_str!("../rows/stored_texts.rs"), &facts);
}

/// Returns a log with the formats of cluster version 2 that no script has.
fn second_version() -> RecordedLog {
    let mut store = MemoryStore::new();
    let mut machine = TaskMachine::open(&store).expect("is empty");
    let mut entries = Vec::new();
    let mut apply = |command: Command| {
        let mut entry = EntryBuilder::new(Millis(1 << 40)).with_version(ClusterVersion::SECOND);
        entry.push(&command);
        // A replay only reads these bytes, so a later build may compress differently.
        let entry = EntryCompressor::default().compress(entry.finish());
        entries.push(entry.to_vec());
        machine.apply(&mut store, &entry).expect("applies").remove(0)
    };
    let mail = || QueueName::new("mail").expect("is valid");

    let patch = SettingsPatch { set: labels_and_webhook(), ..SettingsPatch::default() };
    apply(Command::SetQueue(Box::new(SetQueue { queue: mail(), mode: SetMode::Create, etag: None, patch })));

    for state in [RequeueState::Done, RequeueState::Failed("why".into())] {
        let order = RequeueRequest {
            to: QueueName::new("other").ok(),
            per_second: Some(2),
            user: Some("ann".into()),
        };
        let CommandOutcome::Requeued(Ok(started)) =
            apply(Command::Requeue(mail(), RequeueCommand::Start(order)))
        else {
            panic!("the queue exists and has no running requeue")
        };
        apply(Command::Requeue(mail(), RequeueCommand::End { id: started.id, state }));
    }

    let task = NewTask { payload: vec![b'x'; 2_000].into(), ..NewTask::default() };
    let rows = vec![(SourceRowId { number: 2, tag: 3 }, task)];
    let offer = HandOverOffer { source: HandOverSource::Outbox(1), version: 0, queue: mail(), rows };
    let outcome = apply(Command::Offer(Box::new(offer)));
    assert_matches!(&outcome, CommandOutcome::Taken(taken) if taken.receipt.rows.len() == 1);
    assert!(entries.iter().all(|entry| entry.len() < 2_000), "the offer is compressed");

    RecordedLog { name: "second version".into(), entries }
}

fn labels_and_webhook() -> QueueSettings {
    QueueSettings {
        labels: Some([("team".to_owned(), "shop".to_owned())].into()),
        webhook: Some("https://a.example/hook".into()),
        webhook_hosts: Some("*.b.example".into()),
        webhook_timeout: Some(DurationMs(5_000)),
        webhook_secret: Some("sealed:AAAA".into()),
        webhook_headers: Some("sealed:BBBB".into()),
        ..QueueSettings::default()
    }
}
