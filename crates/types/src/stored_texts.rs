//! Stored texts that programs read again.
//!
//! **This file is a format.** In released data, some facts have no field of their own, and are a part of a text. So
//! these words serve as codes, and only this file writes and reads them. New rows store a code instead (ADR-0040).

use std::fmt;

/// The advice in the text of a replica whose trouble does not heal by itself.
pub const RESCUE_ADVICE: &str = "run `z4t rescue plan`";

/// Returns whether a replica that reports this `trouble` waits for an operator to rescue its shard.
#[must_use]
pub fn needs_rescue(trouble: &str) -> bool {
    trouble.contains(RESCUE_ADVICE)
}

/// An entry of the audit trail which says that the change in an earlier entry has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailedChangeAudit<'a> {
    /// False if the outcome is unknown, so that the change may have been made.
    pub is_certain: bool,
    /// The [reason](crate::reason) of the failure.
    pub reason: &'a str,
    /// The text of the earlier entry.
    pub change: &'a str,
}

impl<'a> FailedChangeAudit<'a> {
    /// The kind of these entries.
    pub const KIND: &'static str = "change-failed";
    const CERTAIN: &'static str = "this has failed";
    const UNCERTAIN: &'static str = "this may have failed";

    /// Reads an entry of the audit trail. Returns None if it is of another kind.
    #[must_use]
    pub fn read(kind: &str, text: &'a str) -> Option<Self> {
        let (outcome, rest) = text.split_once(" (")?;
        let (reason, change) = rest.split_once("): ")?;
        (kind == Self::KIND).then_some(Self { is_certain: outcome == Self::CERTAIN, reason, change })
    }
}

impl fmt::Display for FailedChangeAudit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = if self.is_certain { Self::CERTAIN } else { Self::UNCERTAIN };
        write!(f, "{outcome} ({}): {}", self.reason, self.change)
    }
}

/// Returns how every warning about a host in this state begins. Released hosts send their warnings as plain text.
#[must_use]
pub fn host_state_text(host: &str, state: &str) -> String {
    format!("host {host} is {state}")
}

/// The text of an audit entry about a change of tasks. Only the text says which tasks were changed.
#[derive(Debug, Clone, Copy)]
pub struct TaskChangeText<'a>(pub &'a str);

impl<'a> TaskChangeText<'a> {
    /// What comes before the list of tasks that were named one by one.
    pub const NAMED: &'static str = " by id or key";

    /// Returns the words for a task that was named by its key.
    #[must_use]
    pub fn key(queue: &str, key: &str) -> String {
        format!("{key:?} of queue {queue}")
    }

    /// Returns the words for the tasks that match a filter, in one queue or in all.
    #[must_use]
    pub fn filter(queue: Option<&str>, filter: &str) -> String {
        match queue {
            Some(queue) => format!("of queue {queue} where {filter}"),
            None => format!("of all queues where {filter}"),
        }
    }

    /// Returns the entry without its list of tasks.
    #[must_use]
    pub fn summary(self) -> &'a str {
        self.0.split_once(Self::NAMED).map_or(self.0, |(summary, _)| summary)
    }

    /// Returns whether the entry names a task, by its id or by its key.
    #[must_use]
    pub fn names_task(self, id: &str, queue: &str, key: &str) -> bool {
        // The queue's name can be a prefix of another name.
        let ends_name = |rest: &str| rest.is_empty() || rest.starts_with([' ', ',']);
        self.0.contains(id) || self.0.split(&Self::key(queue, key)).skip(1).any(ends_name)
    }

    /// Returns whether the entry has a filter that was applied to a queue.
    #[must_use]
    pub fn filters_queue(self, queue: &str) -> bool {
        [Some(queue), None].into_iter().any(|queue| self.0.contains(&Self::filter(queue, "")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADVICE: &str = "z4 0.1.0 writes and reads these words, so keep them";

    #[test]
    fn task_changes_and_host_states_have_the_released_words() {
        let named = TaskChangeText(r#"cancel 2 tasks by id or key: 01ab, "k" of queue mail"#);
        assert!(named.names_task("01ab", "other", "") && named.names_task("01cd", "mail", "k"), "{ADVICE}");
        assert!(!named.names_task("01cd", "ma", "k") && !named.filters_queue("mail"));
        assert_eq!(named.summary(), "cancel 2 tasks", "{ADVICE}");
        for text in ["cancel all tasks of queue mail where a", "cancel 2 tasks of all queues where a"] {
            assert!(TaskChangeText(text).filters_queue("mail"), "{ADVICE}");
        }
        assert_eq!(host_state_text("a", "lost"), "host a is lost", "{ADVICE}");
    }

    #[test]
    fn a_failed_change_has_the_words_of_the_first_release() {
        for (is_certain, text) in [
            (true, "this has failed (WHY): purge (a): b"),
            (false, "this may have failed (WHY): purge (a): b"),
        ] {
            let failed = FailedChangeAudit { is_certain, reason: "WHY", change: "purge (a): b" };
            assert_eq!(failed.to_string(), text, "{ADVICE}");
            assert_eq!(FailedChangeAudit::read("change-failed", text), Some(failed), "{ADVICE}");
            assert_eq!(FailedChangeAudit::read("queue-purged", text), None);
        }
    }

    #[test]
    fn the_first_release_is_understood_when_it_asks_for_a_rescue() {
        assert!(
            needs_rescue("no good copy of a row was found; run `z4t rescue plan` (checksum)"),
            "{ADVICE}"
        );
        assert!(!needs_rescue("storage failed; see `z4t status`"));
    }
}
