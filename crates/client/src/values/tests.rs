//! Tests of what only Rust's values have. The conformance suite sends values between the languages.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use z4_proto::v1;
use z4_types::TaskId;

use super::*;
use crate::{HandlerError, Handlers, SchedulePatch};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    prices: Vec<f64>,
}

fn delivered(NewTask(task): NewTask) -> Task {
    let v1::NewTask { payload, metadata, .. } = task;
    let leased = v1::LeasedTask { id: TaskId(1).to_string(), payload, metadata, ..Default::default() };
    Task::from_pb(leased, &"q".into()).expect("is valid")
}

fn read(json: &'static str) -> Result<Value, Error> {
    Task::for_test("q", json).json()
}

#[test]
fn what_json_would_change_is_refused_with_its_path() {
    fn check(value: impl Serialize, words: &str) {
        let error = NewTask::json(&value).expect_err(words);
        assert!(error.message().contains(words), "{error}");
        assert_eq!(HandlerSuccess::json(&value).expect_err(words).reason(), VALUE_INVALID);
    }

    check(Order { prices: vec![1.0, f64::NAN] }, "value.prices[1]: JSON cannot express NaN");
    check(BTreeMap::from([(7, Some(f32::INFINITY))]), "value[7]: JSON cannot express inf");
    check(Ok::<_, ()>((1, Bytes::new())), "value.Ok[1]: JSON cannot express bytes");
    check(u128::MAX, "more than 64 bits");
    check((0..128).fold(json!(1), |inner, _| json!([inner])), "nested too deeply");
}

#[test]
fn numbers_are_exact_or_refused() {
    assert_eq!(read("[18446744073709551615,-9223372036854775808]"), Ok(json!([u64::MAX, i64::MIN])));
    assert_eq!(read("[51.248178375505404,100000000000000000000]"), Ok(json!([51.248_178_375_505_404, 1e20])));
    assert!(read(r#"["\"18446744073709551617", 0.18446744073709551617]"#).is_ok());

    for json in ["18446744073709551617", r#"{"\\":-9223372036854775809}"#, "[100000000000000000000000]"] {
        assert!(read(json).expect_err(json).message().contains("more than 64 bits"));
    }
}

#[test]
fn the_string_label_is_set_only_where_needed_and_is_hidden_from_handlers() {
    let check = |task: NewTask, text: &str, label: Option<&str>| {
        let task = delivered(task);
        assert_eq!(task.text().as_deref(), Ok(text));
        assert_eq!(task.stored_metadata().get(STRING_LABEL).map(String::as_str), label, "{text}");
        assert!(task.metadata.is_empty());
    };

    check(NewTask::text("ann"), "ann", None);
    for text in ["", "123", "null", " {broken", "\u{feff}{}", "\"quoted\""] {
        check(NewTask::text(text), text, Some("text"));
    }
    check(NewTask::json("ann").expect("is JSON"), "ann", Some("json"));
    check(NewTask::json("ann").expect("is JSON").payload("\"bob\""), "\"bob\"", None);
}

#[test]
fn a_schedule_keeps_the_string_label_with_its_payload() {
    let labels = |patch: SchedulePatch| v1::Schedule::from(patch).task.expect("is set").metadata;
    let patch = SchedulePatch::new().task(NewTask::text("123"));
    assert!(labels(patch.clone().metadata([("a".into(), "b".into())])).contains_key(STRING_LABEL));
    assert!(labels(patch.payload("123")).is_empty());
}

#[test]
fn null_and_a_missing_result_are_not_turned_into_values() {
    assert_eq!(Task::for_test("q", "").json::<Option<u8>>(), Ok(None));
    assert!(Task::for_test("q", "").json::<u8>().is_err());
    assert!(WaitResult::Expired.json::<Option<u8>>().is_err());
    assert!(WaitResult::DoneResultGone.text().is_err());
}

#[test]
fn a_parse_error_does_not_quote_the_payload() {
    #[derive(Debug, Deserialize)]
    #[serde(try_from = "String")]
    struct Password;

    impl TryFrom<String> for Password {
        type Error = String;

        fn try_from(text: String) -> Result<Self, String> {
            Err(format!("{text} is too weak, expected more than {text}"))
        }
    }

    fn check<T: DeserializeOwned + std::fmt::Debug>(payload: &'static str, useful_part: &str) {
        let error = Task::for_test("q", payload).json::<T>().expect_err(payload).to_string();
        assert!(error.contains(useful_part), "{error}");
        assert!(!error.contains("4711"), "{error}");
    }

    check::<Order>(r#"{"prices":["4711"]}"#, "invalid type, expected f64 at line 1 column ");
    check::<Order>(r#"{"prices":["a, expected 4711"]}"#, "invalid type, expected f64");
    check::<Order>(r#"{"pin":4711}"#, "missing field `prices` at line 1");
    check::<u8>("4711", "invalid value, expected u8");
    check::<Result<u8, u8>>(r#"{"4711":1}"#, "unknown variant, expected `Ok` or `Err`");
    check::<Password>(r#""4711""#, "invalid value at line ");
    check::<Value>("[4711", "EOF while parsing a list");
    check::<Value>("471100000000000000000000001", "more than 64 bits");
}

#[tokio::test]
async fn a_handler_is_tested_without_a_server() {
    async fn charge(task: Task) -> Result<HandlerSuccess, HandlerError> {
        let order: Order = task.json()?;
        match order.prices.iter().sum::<f64>() {
            0.0 => Err(HandlerError::new("nothing to pay").for_good()),
            1e6.. => Err(HandlerError::give_back().retry_in(Duration::from_secs(5))),
            total => Ok(HandlerSuccess::json(&total)?.follow_up("shipping", NewTask::json(&order)?)),
        }
    }
    let handlers = Handlers::new().otherwise(charge);
    let run = |payload| handlers.handle(Task::for_test("orders", payload));

    let success = run(r#"{"prices":[1.5]}"#).await.expect("succeeds");
    assert_eq!(success.result.as_deref(), Some(&b"1.5"[..]));
    assert_eq!(success.follow_ups[0].queue(), "shipping");
    assert_eq!(success.follow_ups[0].to_test_task().json(), Ok(Order { prices: vec![1.5] }));

    assert!(run(r#"{"prices":[]}"#).await.expect_err("fails").is_for_good());
    let postponed = run(r#"{"prices":[1e7]}"#).await.expect_err("is given back");
    assert!(postponed.is_given_back());
    assert_eq!(postponed.retry_delay(), Some(Duration::from_secs(5)));

    let undecodable = run("{}").await.expect_err("fails");
    assert!(undecodable.to_string().contains("missing field `prices`"), "{undecodable}");
    assert!(!undecodable.is_for_good());
}
