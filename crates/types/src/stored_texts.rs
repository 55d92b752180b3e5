//! Stored texts that programs read again.
//!
//! **This file is a format.** In cluster version 1, two facts have no field of their own, and are a part of a text. So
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
pub struct FailedChange<'a> {
    /// False if the outcome is unknown, so that the change may have been made.
    pub is_certain: bool,
    /// The [reason](crate::reason) of the failure.
    pub reason: &'a str,
    /// The text of the earlier entry.
    pub change: &'a str,
}

impl<'a> FailedChange<'a> {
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

impl fmt::Display for FailedChange<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = if self.is_certain { Self::CERTAIN } else { Self::UNCERTAIN };
        write!(f, "{outcome} ({}): {}", self.reason, self.change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADVICE: &str = "z4 0.1.0 writes and reads these words, so keep them";

    #[test]
    fn a_failed_change_has_the_words_of_the_first_release() {
        for (is_certain, text) in [
            (true, "this has failed (WHY): purge (a): b"),
            (false, "this may have failed (WHY): purge (a): b"),
        ] {
            let failed = FailedChange { is_certain, reason: "WHY", change: "purge (a): b" };
            assert_eq!(failed.to_string(), text, "{ADVICE}");
            assert_eq!(FailedChange::read("change-failed", text), Some(failed), "{ADVICE}");
            assert_eq!(FailedChange::read("queue-purged", text), None);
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
