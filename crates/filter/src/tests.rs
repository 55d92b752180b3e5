//! Tests of the language: scripts with expected output, texts that do not fit into a script, and properties.

mod properties;
mod script;
mod texts;

use std::collections::BTreeMap;

use z4_types::{Millis, Priority, TaskId, TaskState};

use crate::TaskFields;

/// The current time in these tests: 2026-01-01T12:00:00Z.
const NOW: Millis = Millis(1_767_268_800_000);

/// A task with a plain field for everything that a filter can ask.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Task {
    id: TaskId,
    state: TaskState,
    priority: u8,
    deliver_at: Millis,
    next_try: Millis,
    deliveries: u32,
    failures: u32,
    key: String,
    group: String,
    consumer: String,
    last_error: String,
    metadata: BTreeMap<String, String>,
}

impl TaskFields for Task {
    fn id(&self) -> TaskId {
        self.id
    }
    fn state(&self) -> TaskState {
        self.state
    }
    fn priority(&self) -> Priority {
        Priority(self.priority)
    }
    fn deliver_at(&self) -> Millis {
        self.deliver_at
    }
    fn next_try(&self) -> Millis {
        self.next_try
    }
    fn deliveries(&self) -> u32 {
        self.deliveries
    }
    fn failures(&self) -> u32 {
        self.failures
    }
    fn key(&self) -> &str {
        &self.key
    }
    fn group(&self) -> &str {
        &self.group
    }
    fn consumer(&self) -> &str {
        &self.consumer
    }
    fn last_error(&self) -> &str {
        &self.last_error
    }
    fn labels(&self) -> impl Iterator<Item = &str> {
        self.metadata.values().map(String::as_str)
    }
    fn cause(&self) -> String {
        String::new()
    }
    fn variant(&self) -> String {
        String::new()
    }
    fn ended_at(&self) -> Option<Millis> {
        (self.state == TaskState::Dead || self.state.is_finished()).then_some(self.next_try)
    }
    fn payload(&self) -> &[u8] {
        &[]
    }
    fn metadata(&self, name: &str) -> Option<&str> {
        self.metadata.get(name).map(String::as_str)
    }
}
