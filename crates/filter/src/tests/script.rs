//! Runs the scripts in `src/testscripts`: commands, a line `---`, and their expected output.
//!
//! `UPDATE_SCRIPTS=1` replaces the expected output. Read the diff afterwards.
//!
//! ```text
//! match FILTER    which of the ten tasks pass       print FILTER    the filter as it was understood
//! bounds FILTER   where a scan reads, and which fields it needs
//! ```
//! Now is 2026-01-01T12:00:00Z. These are the tasks, with times relative to now. Their ids begin with the time of
//! creation, and otherwise ascend from a.
//! ```text
//!   state      priority  deliver_at  created_at  deliveries/failures
//! a waiting    10        -1h         -2h         0/0    key=order-1 group=acme
//! b waiting    128       0           -1h         0/0
//! c waiting    128       +1h         -1h         0/0    key=order-2 group=acme user_id=newuser@example.com
//! d waiting    200       +2d         -1d         4/3    last_error="connect: timeout after 5s" size=10
//! e leased     128       -5m         -10m        1/0    consumer=worker-1 group=globex
//! f dead       0         -1d         -2d         20/20  consumer=worker-2 last_error="HTTP 500: *boom*" "any name"=x
//! g blocked    128       +1h         -1h         0/0    key=invoice-7
//! h done       128       -3h         -4h         1/0    consumer=worker-1
//! i cancelled  255       +1h         -1h         0/0    empty=
//! j expired    128       -10m        -1h         0/0    app.io/name-x=y
//! ```

use std::fmt::Write as _;

use z4_types::{Millis, TaskId, TaskState};

use super::{NOW, Task};
use crate::{Field, Filter, ScanWindow};

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

#[test]
fn golden_scripts_print_the_expected_output() {
    let tasks = tasks();
    z4_golden::check_scripts(env!("CARGO_MANIFEST_DIR"), |script| {
        script.lines().map(|line| run(line, &tasks)).collect()
    });
}

fn run(line: &str, tasks: &[(char, Task)]) -> String {
    let (verb, text) = line.split_once(' ').unwrap_or((line, ""));
    let filter = match Filter::parse(text, NOW) {
        Ok(filter) => filter,
        Err(error) => return format!("{error}\n"),
    };
    match verb {
        "match" => {
            let passed = tasks.iter().filter(|(_, task)| filter.matches(task)).map(|(name, _)| *name);
            format!("[{}]\n", passed.collect::<String>())
        }
        "print" => format!("{filter}\n"),
        "bounds" => bounds(&filter),
        _ => panic!("unknown command {verb}"),
    }
}

fn bounds(filter: &Filter) -> String {
    let bounds = filter.bounds();
    let mut out = String::new();
    let windows = TaskState::ALL.map(|state| bounds.window(state));
    if let [Some(first), ..] = windows
        && windows == [Some(first); 7]
    {
        out = format!("each state{}, ", window(first));
    } else {
        for state in bounds.states().iter() {
            let found = bounds.window(state).expect("one of them");
            write!(out, "{state:?}{}, ", window(found)).expect("to a string");
        }
    }
    let needs = bounds.needs();
    let fields: Vec<&str> =
        Field::ALL.into_iter().filter(|field| needs.has(*field)).map(Field::name).collect();
    let rows = [(needs.state(), " +state row"), (needs.body(), " +body")];
    let rows: String = rows.iter().filter(|(needed, _)| *needed).map(|(_, row)| *row).collect();
    let nothing = if bounds.hull().is_none() { "nothing, " } else { "" };
    format!("{out}{nothing}by {}{rows}\n", fields.join(" "))
}

fn window(window: ScanWindow) -> String {
    let ScanWindow { from, until, tried_from, tried_until, priority_from, priority_until } = window;
    let mut out = String::new();
    if (from, until) != (ScanWindow::ALL.from, ScanWindow::ALL.until) {
        write!(out, " {}..={}", from_now(from), from_now(until)).expect("to a string");
    }
    if (tried_from, tried_until) != (ScanWindow::ALL.tried_from, ScanWindow::ALL.tried_until) {
        write!(out, " tried {}..={}", from_now(tried_from), from_now(tried_until)).expect("to a string");
    }
    if (priority_from, priority_until) != (ScanWindow::ALL.priority_from, ScanWindow::ALL.priority_until) {
        write!(out, " priority {}..={}", priority_from.0, priority_until.0).expect("to a string");
    }
    out
}

fn from_now(time: Millis) -> String {
    match time {
        Millis(0) => "0".to_owned(),
        Millis::NEVER => "never".to_owned(),
        NOW => "now".to_owned(),
        time => {
            let ms = i128::from(time.0) - i128::from(NOW.0);
            format!("now{ms:+}ms")
        }
    }
}

/// The tasks that the test scripts filter, each with its letter.
fn tasks() -> Vec<(char, Task)> {
    let row = |name: char, state, priority, deliver_at: i64, created_at: i64, deliveries, failures| {
        let at = |offset: i64| Millis(NOW.0.checked_add_signed(offset).expect("days around now"));
        let task = Task {
            id: TaskId::new(at(created_at), 1, u64::from(u32::from(name) - u32::from('a'))),
            state,
            priority,
            deliver_at: at(deliver_at),
            next_try: at(deliver_at),
            deliveries,
            failures,
            key: String::new(),
            group: String::new(),
            consumer: String::new(),
            last_error: String::new(),
            metadata: std::collections::BTreeMap::new(),
        };
        (name, task)
    };
    let mut tasks = vec![
        row('a', TaskState::Waiting, 10, -HOUR, -2 * HOUR, 0, 0),
        row('b', TaskState::Waiting, 128, 0, -HOUR, 0, 0),
        row('c', TaskState::Waiting, 128, HOUR, -HOUR, 0, 0),
        row('d', TaskState::Waiting, 200, 2 * DAY, -DAY, 4, 3),
        row('e', TaskState::Leased, 128, -5 * MINUTE, -10 * MINUTE, 1, 0),
        row('f', TaskState::Dead, 0, -DAY, -2 * DAY, 20, 20),
        row('g', TaskState::Blocked, 128, HOUR, -HOUR, 0, 0),
        row('h', TaskState::Done, 128, -3 * HOUR, -4 * HOUR, 1, 0),
        row('i', TaskState::Cancelled, 255, HOUR, -HOUR, 0, 0),
        row('j', TaskState::Expired, 128, -10 * MINUTE, -HOUR, 0, 0),
    ];
    let mut set = |name: char, field: &str, value: &str| {
        let (_, task) = tasks.iter_mut().find(|(each, _)| *each == name).expect("one of the ten");
        let value = value.to_owned();
        match field {
            "key" => task.key = value,
            "group" => task.group = value,
            "consumer" => task.consumer = value,
            "last_error" => task.last_error = value,
            _ => _ = task.metadata.insert(field.to_owned(), value),
        }
    };
    set('a', "key", "order-1");
    set('a', "group", "acme");
    set('c', "key", "order-2");
    set('c', "group", "acme");
    set('c', "user_id", "newuser@example.com");
    set('d', "last_error", "connect: timeout after 5s");
    set('d', "size", "10");
    set('e', "consumer", "worker-1");
    set('e', "group", "globex");
    set('f', "consumer", "worker-2");
    set('f', "last_error", "HTTP 500: *boom*");
    set('f', "any name", "x");
    set('g', "key", "invoice-7");
    set('h', "consumer", "worker-1");
    set('i', "empty", "");
    set('j', "app.io/name-x", "y");
    tasks
}
