//! Failures of one bug have one cause, and those of different bugs do not.

use std::collections::BTreeSet;

use super::*;
use crate::rows::stored_texts::StoredText;

#[test]
fn texts_are_grouped_without_their_values() {
    let lost = |consumer| StoredText::ConsumerLost { consumer }.to_string();
    let pairs = [
        ["row 17 has no price", "row 1800 has no price"],
        ["row 17 has no name", "row -1.5 has no name"],
        ["can't find 'Ann Lee' here", "can't find \"Bob\" here"],
        ["ann@example.com bounced", "bob@example.org bounced"],
        ["order 3f2a-77c1 is gone", "order deadbeef is gone"],
        ["connect to 10.0.0.1:5432: refused", "connect to [::1]:99: refused"],
        ["HTTP 503 from https://a.example/x", "HTTP 503 from https://b.example/y?z=k"],
        ["HTTP 404 from https://a.example/x", "HTTP 404 from https://a.example/z"],
        ["bad items [1, 2, 3] user=ann", "bad items [4] user=bob"],
        ["refused: {\"a\": {\"b\": true}}", "refused: {\"cut"],
        [&lost("ann"), &lost("bob (old)")],
        ["", " "],
    ];
    for [one, other] in pairs {
        assert_eq!(FailureCause::of(one, ""), FailureCause::of(other, "no trace\nat 12:30:05"), "{one}");
    }
    let causes: BTreeSet<_> = pairs.iter().map(|[one, _]| FailureCause::of(one, "")).collect();
    assert_eq!(causes.len(), pairs.len());
}

#[test]
fn variants_differ_in_their_status_but_not_in_their_values() {
    for text in [
        "HTTP {}",
        "HTTPError: {} for url",
        "{} from the bank",
        "the bank answered {}.",
        "status_code={}",
        "HTTPError: payment failed: {}",
        "request failed ({})",
        "upstream said {}",
        r#"{"order_id": 404, "status": {}}"#,
    ] {
        let [busy, unpaid] = ["503", "402"].map(|status| ErrorVariant::of(&text.replace("{}", status)));
        assert_ne!(busy, unpaid, "{text}");
    }
    assert_eq!(ErrorVariant::of("HTTP 503 for order 402"), ErrorVariant::of("HTTP 503 for order 17"));
}

const PYTHON: &str = r#"Traceback (most recent call last):
  File "/srv/v1/shop/tasks.py", line 9, in handle
    send(order)
  File "/srv/v1/shop/mail.py", line 42, in send
    user = users.get(name)
           ^^^^^^^^^^^^^^^
  File "/venv/site-packages/orm/query.py", line 700, in get
    raise Missing(name)
orm.Missing: ann"#;

#[test]
fn with_a_trace_the_class_and_the_own_code_decide() {
    let cause = |trace: &str| FailureCause::of(trace.lines().last().expect("has lines"), trace);
    for (old, new) in [("ann", "bob"), ("42", "57"), ("v1", "v2"), ("query.py", "lookup.py")] {
        assert_eq!(cause(&PYTHON.replace(old, new)), cause(PYTHON), "{old}");
    }
    for (old, new) in [("orm.Missing", "OSError"), ("users.get", "shops.get"), ("handle", "repeat")] {
        assert_ne!(cause(&PYTHON.replace(old, new)), cause(PYTHON), "{old}");
    }
    assert_eq!(
        FailureCause::of("exit status 1", PYTHON),
        cause(PYTHON),
        "a program's stderr has the class too"
    );
    assert_eq!(FailureCause::of(PYTHON, ""), cause(PYTHON));
    assert_eq!(without_traceback(PYTHON), "orm.Missing: ann");
}

#[test]
fn the_location_is_the_innermost_line_of_own_code() {
    let traces = [
        (PYTHON, "/srv/v1/shop/mail.py:42 in send"),
        ("Error: x\n    at get (/a/node_modules/b.js:1:2)\n    at send (/a/m.js:42:7)", "/a/m.js:42 in send"),
        ("E\n\tat java.base/java.A.b(A.java:1)\n\tat shop.M.send(M.java:42)", "M.java:42 in shop.M.send"),
        ("0: std::x\n  at /rustc/1/x.rs:1:2\n1: shop::send\n  at src/m.rs:42:7", "src/m.rs:42 in shop::send"),
        ("thread 'main' panicked at src/m.rs:42:7:\nboom", "src/m.rs:42"),
        ("goroutine 1 [running]:\nmain.send(0x1)\n\t/a/m.go:42 +0x1d", "/a/m.go:42 in main.send"),
        ("m.rb:42:in 'send': boom (RuntimeError)\n\tfrom m.rb:50:in '<main>'", "m.rb:42 in send"),
    ];
    for (trace, place) in traces {
        assert_eq!(CodeLocation::of(trace).expect(trace).place, place);
    }
    assert_eq!(CodeLocation::of(PYTHON).expect("is a trace").code, "user = users.get(name)");
    assert_eq!(CodeLocation::of("curl: (7) failed\nat 10.0.0.1:80"), None);
}

proptest::proptest! {
    #[test]
    fn any_text_has_a_cause_that_can_be_read_back(text in r#"(at |File "|", line |:in |[:(){}'"`=é1a \n]){0,40}"#) {
        let cause = FailureCause::of(&text, &text);
        assert_eq!(cause.to_string().parse(), Ok(cause));
        drop(CodeLocation::of(&text));
    }
}
