//! The ways in which the tasks of the shop fail, with the stack traces that its Python code would have.

use std::fmt::Write as _;

use serde_json::Value;

/// One way in which tasks fail.
pub(super) struct FailureMode {
    /// `{order}` stands for the order in the payload. So one cause has many texts, as it has in real programs.
    pub(super) error: &'static str,
    /// The file, line, function and code of each call, the outermost first.
    frames: &'static [(&'static str, u32, &'static str, &'static str)],
    pub(super) victims: AffectedTasks,
    /// How many deliveries of such a task fail. If the queue allows no more attempts than that, the task dies.
    pub(super) failures: u32,
    /// How many tasks have died of it before the demo starts.
    pub(super) dead_at_start: u32,
}

/// Which tasks have a trouble.
pub(super) enum AffectedTasks {
    /// This part of all tasks.
    Share(f64),
    /// Those with this text in their payload. Whoever edits it out has cured the task.
    Containing(&'static str),
}

const DELIVER: (&str, u32, &str, &str) =
    ("shop/hooks/tasks.py", 31, "notify", "deliver(event[\"url\"], body)");

/// The bug that the demo invites people to find: some refunds have a comma in their amount.
pub(super) const BAD_AMOUNT: FailureMode = FailureMode {
    error: "ValueError: the amount of order {order} is not a number",
    frames: &[
        ("shop/hooks/tasks.py", 58, "notify_refund", "body = render_refund(event[\"data\"])"),
        ("shop/hooks/render.py", 112, "render_refund", "\"cents\": refunded_cents(refund),"),
        ("shop/money.py", 42, "refunded_cents", "return round(number(refund, \"amount\") * 100)"),
    ],
    victims: AffectedTasks::Containing(",90\""),
    failures: u32::MAX,
    dead_at_start: 23,
};

pub(super) const UNAVAILABLE: FailureMode = FailureMode {
    error: "HTTPError: 503 Service Unavailable",
    frames: &[DELIVER, ("shop/hooks/http.py", 27, "deliver", "response.raise_for_status()")],
    victims: AffectedTasks::Share(0.01),
    failures: 1,
    dead_at_start: 0,
};

pub(super) const TIMED_OUT: FailureMode = FailureMode {
    error: "ConnectTimeout: connection timed out",
    frames: &[
        DELIVER,
        ("shop/hooks/http.py", 22, "deliver", "response = session.post(url, json=body, timeout=1)"),
    ],
    victims: AffectedTasks::Share(0.0005),
    failures: 5,
    dead_at_start: 6,
};

pub(super) const GONE: FailureMode = FailureMode {
    error: "EndpointGone: HTTP 410, the endpoint was removed",
    frames: &[DELIVER, ("shop/hooks/http.py", 25, "deliver", "raise EndpointGone(response)")],
    victims: AffectedTasks::Share(0.0002),
    failures: 1,
    dead_at_start: 3,
};

pub(super) const GREYLISTED: FailureMode = FailureMode {
    error: "SMTPDataError: 451 4.7.1 greylisted, try again later",
    frames: &[("shop/mail/smtp.py", 64, "send", "relay.send_message(message)")],
    victims: AffectedTasks::Share(0.015),
    failures: 1,
    dead_at_start: 0,
};

pub(super) const DECLINED: FailureMode = FailureMode {
    error: "CardError: the payment for order {order} was declined",
    frames: &[("shop/billing/tasks.py", 19, "charge_card", "payment = gateway.capture(card, total)")],
    victims: AffectedTasks::Share(0.03),
    failures: 1,
    dead_at_start: 0,
};

impl FailureMode {
    /// Returns whether a task with this payload has the trouble. `luck` is a random number from 0 to 1.
    pub(super) fn hits(&self, payload: &[u8], luck: f64) -> bool {
        match self.victims {
            AffectedTasks::Share(share) => luck < share,
            AffectedTasks::Containing(text) => String::from_utf8_lossy(payload).contains(text),
        }
    }

    /// Returns the error and the stack trace for a task with this payload.
    pub(super) fn report(&self, payload: &[u8]) -> (String, String) {
        let error = self.error.replace("{order}", &order(payload).unwrap_or_default());
        let mut trace = "Traceback (most recent call last):\n".to_owned();
        for (file, line, function, code) in self.frames {
            let _ = writeln!(trace, "  File \"/app/{file}\", line {line}, in {function}\n    {code}");
        }
        trace += &error;
        (error, trace)
    }
}

/// Returns what a handler logs about a task with this payload.
pub(super) fn log(payload: &[u8]) -> Option<String> {
    order(payload).map(|order| format!("loaded order {order} from the database"))
}

fn order(payload: &[u8]) -> Option<String> {
    let json: Value = serde_json::from_slice(payload).ok()?;
    json.get("data").unwrap_or(&json)["order"].as_str().map(str::to_owned)
}
