//! Tests what the API accepts, and how it names wrong fields.

use std::assert_matches;

use bytes::Bytes;
use z4_types::limits::PAYLOAD_BYTES_MAX;

use super::*;

fn span(seconds: i64, nanos: i32) -> PbDuration {
    PbDuration { seconds, nanos }
}

fn queue() -> QueueName {
    QueueName::new("mail").expect("a valid name")
}

#[test]
fn an_invalid_task_does_not_affect_the_others_and_its_error_names_the_field() {
    let good = v1::NewTask { payload: Bytes::from_static(b"x"), ..Default::default() };
    let bad = v1::NewTask { priority: Some(256), ..Default::default() };
    let create = create_batch(queue(), vec![good.clone(), bad, good], "").expect("the batch is fine");
    assert_eq!(create.tasks[0].priority, None, "the task has none, so that of the queue is used");
    assert_eq!(create.errors.positions, [0, 2]);

    let errors = create.errors.with_refusals(&[Ok(()), Ok(())]);
    let [v1::ItemError { index: 1, failure: Some(failure), .. }] = &errors[..] else { panic!("{errors:?}") };
    assert_eq!(failure.field, "tasks[1].priority");
    assert!(failure.message.starts_with("tasks[1].priority: "), "{}", failure.message);
}

#[test]
fn batches_that_exceed_a_limit_are_refused_as_a_whole() {
    let refused = |tasks| create_batch(queue(), tasks, "").expect_err("refused").reason;
    assert_eq!(refused(vec![]), reason::BATCH_EMPTY);
    assert_eq!(refused(vec![v1::NewTask::default(); 9_000]), reason::BATCH_TOO_LARGE);
    let big = v1::NewTask { payload: Bytes::from(vec![0; 1 << 20]), ..Default::default() };
    assert_eq!(refused(vec![big; 8]), reason::BATCH_TOO_LARGE);
}

#[test]
fn the_limits_of_a_single_task_are_checked() {
    let reason_of = |task| new_task(task, &queue(), "task").expect_err("refused").reason;
    let payload = Bytes::from(vec![0; PAYLOAD_BYTES_MAX + 1]);
    assert_eq!(reason_of(v1::NewTask { payload, ..Default::default() }), reason::PAYLOAD_TOO_LARGE);
    let metadata = (0..65).map(|n| (n.to_string(), String::new())).collect();
    assert_eq!(reason_of(v1::NewTask { metadata, ..Default::default() }), reason::METADATA_TOO_LARGE);
    assert_eq!(reason_of(v1::NewTask { max_attempts: Some(0), ..Default::default() }), reason::FIELD_INVALID);
    let ttl = v1::NewTask { ttl: Some(span(0, 0)), ..Default::default() };
    assert_eq!(reason_of(ttl), reason::DURATION_OUT_OF_RANGE, "it would expire at once");
    let retry = v1::RetryPolicy { initial_delay: Some(span(7_200, 0)), ..Default::default() };
    assert_eq!(reason_of(v1::NewTask { retry: Some(retry), ..Default::default() }), reason::FIELD_INVALID);
    let delay = Some(v1::new_task::Schedule::Delay(span(-5, 0)));
    let failure = new_task(v1::NewTask { schedule: delay, ..Default::default() }, &queue(), "task")
        .expect_err("negative");
    assert_eq!(failure.field.as_deref(), Some("task.delay"));
}

#[test]
fn two_request_ids_in_one_create_must_be_equal() {
    let create = |outer: &str, inner: &str| {
        let request = v1::CreateTaskRequest {
            queue: queue().as_str().into(),
            task: Some(v1::NewTask { request_id: inner.into(), ..Default::default() }),
            request_id: outer.into(),
        };
        create_one(&queue(), request)
    };
    let id = request_id("a", &queue(), "r").expect("short");
    assert_eq!(create("a", "").expect("outer").request, id);
    assert_eq!(create("", "a").expect("inner").request, id);
    assert_eq!(create("a", "a").expect("both").request, id);
    assert_eq!(create("a", "b").expect_err("two").reason, reason::REQUEST_ID_INVALID);
}

#[test]
fn settlements_are_checked() {
    let id = TaskId(77).to_string();
    let word = |verdict| v1::Settlement { id: id.clone(), token: 5, verdict, ..Default::default() };
    let ack = settlement(word(Some(v1::settlement::Verdict::Ack(v1::Ack::default())))).expect("ack");
    assert_eq!(ack, Settlement::new(TaskId(77), LeaseToken(5), LeaseVerdict::Ack));
    assert_eq!(settlement(word(None)).expect_err("no verdict").reason, reason::FIELD_MISSING);
    let long = v1::Nack { reason: "é".repeat(600), ..Default::default() };
    let nack = settlement(word(Some(v1::settlement::Verdict::Nack(long)))).expect("cut, not refused");
    assert_matches!(nack.verdict, LeaseVerdict::Nack { delay: None, reason, .. } if reason.len() == 1_024);
    let short = v1::Extend { lease_duration: Some(span(0, 1)), ..Default::default() };
    let failure = settlement(word(Some(v1::settlement::Verdict::Extend(short)))).expect_err("1 ns");
    assert_eq!(failure.reason, reason::LEASE_DURATION_OUT_OF_RANGE);
    let large = v1::Ack { result: vec![0; 65_537].into(), follow_ups: Vec::new() };
    let failure = settlement(word(Some(v1::settlement::Verdict::Ack(large)))).expect_err("64 KiB and one");
    assert_eq!(
        (failure.reason.as_ref(), failure.field.as_deref()),
        (reason::RESULT_TOO_LARGE, Some("ack.result"))
    );
    let both = v1::Nack { delay: Some(span(1, 0)), dead: true, ..Default::default() };
    let failure = settlement(word(Some(v1::settlement::Verdict::Nack(both)))).expect_err("dead, and later");
    assert_eq!(failure.field.as_deref(), Some("nack.delay"));
}
