//! Words for the messages about alerts, which `z4t` and the dashboard share.

use crate::v1::{Alert, AlertMatcher};

impl AlertMatcher {
    /// Says which alerts it selects, such as `late for queue mail`.
    #[must_use]
    pub fn describe(&self) -> String {
        let condition = if self.condition.is_empty() { "all alerts" } else { &self.condition };
        let subjects = [("queue", &self.queues), ("host", &self.host), ("user", &self.user)];
        match subjects.into_iter().find(|(_, name)| !name.is_empty()) {
            Some((scope, name)) => format!("{condition} for {scope} {name}"),
            None => condition.to_owned(),
        }
    }
}

impl Alert {
    /// Returns whether a silence mutes it.
    #[must_use]
    pub fn is_silenced(&self) -> bool {
        self.silence_id > 0
    }
}
