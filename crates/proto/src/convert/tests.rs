//! Tests the limits and the rounding of plain values.

use super::*;

fn at(seconds: i64, nanos: i32) -> Timestamp {
    Timestamp { seconds, nanos }
}

fn span(seconds: i64, nanos: i32) -> PbDuration {
    PbDuration { seconds, nanos }
}

fn queue() -> QueueName {
    QueueName::new("mail").expect("a valid name")
}

#[test]
fn times_are_rounded_up_and_times_before_1970_count_as_1970() {
    assert_eq!(millis(at(1, 0), "t"), Ok(Millis(1_000)));
    assert_eq!(millis(at(1, 1), "t"), Ok(Millis(1_001)), "never early");
    assert_eq!(millis(at(1, 999_999_999), "t"), Ok(Millis(2_000)));
    assert_eq!(millis(at(SECONDS_MIN, 0), "t"), Ok(Millis(0)));
    assert_eq!(millis(at(-1, 999_999_999), "t"), Ok(Millis(0)));
    assert_eq!(millis(at(SECONDS_MAX, 999_999_999), "t"), Ok(Millis::MAX_NAMEABLE));
    for bad in
        [at(SECONDS_MIN - 1, 0), at(SECONDS_MAX + 1, 0), at(0, -1), at(0, 1_000_000_000), at(i64::MAX, 0)]
    {
        let failure = millis(bad, "task.deliver_at").expect_err("out of range");
        assert_eq!(failure.reason, reason::TIME_OUT_OF_RANGE);
        assert_eq!(failure.field.as_deref(), Some("task.deliver_at"));
    }
}

#[test]
fn times_can_be_converted_both_ways() {
    for ms in [0, 1, 999, 1_000, 1_700_000_000_123, Millis::MAX_NAMEABLE.0] {
        assert_eq!(millis(timestamp(Millis(ms)), "t"), Ok(Millis(ms)));
    }
    assert_eq!(timestamp(Millis::NEVER), timestamp(Millis::MAX_NAMEABLE));
}

#[test]
fn durations_are_rounded_up_and_negative_ones_are_refused() {
    assert_eq!(duration(span(2, 500_000_001), "d"), Ok(DurationMs(2_501)));
    assert_eq!(duration(span(0, 0), "d"), Ok(DurationMs(0)));
    for bad in [
        span(-1, 0),
        span(0, -1),
        span(0, 1_000_000_000),
        span(DURATION_SECONDS_MAX + 1, 0),
        span(i64::MIN, 0),
    ] {
        assert_eq!(duration(bad, "d").expect_err("refused").reason, reason::DURATION_OUT_OF_RANGE);
    }
    assert_eq!(duration(pb_duration(DurationMs(12_345)), "d"), Ok(DurationMs(12_345)));
    assert_eq!(pb_duration(DurationMs(u64::MAX)).seconds, DURATION_SECONDS_MAX);
}

#[test]
fn a_request_id_is_read_as_a_number_or_hashed_and_differs_between_queues() {
    let id = |text: &str, queue: &str| {
        let queue = QueueName::new(queue).expect("a valid name");
        request_id(text, &queue, "r").expect("short enough").map(|id| id.0)
    };
    assert_eq!(id("", "mail"), None);
    let (zero, number) = (id(&"0".repeat(32), "mail"), id("000000000000000000000000000000ff", "mail"));
    assert_eq!(number.zip(zero).map(|(a, b)| a ^ b), Some(255));
    assert_ne!(id("+00000000000000000000000000000ff", "mail"), number, "a sign is no digit");
    assert_ne!(id("order-1", "mail"), id("order-2", "mail"));
    assert_ne!(
        id("order-1", "mail"),
        id("order-1", "sms"),
        "the same id means another request in another queue"
    );
    let long = request_id(&"x".repeat(129), &queue(), "r").expect_err("too long");
    assert_eq!(long.reason, reason::REQUEST_ID_INVALID);
}
