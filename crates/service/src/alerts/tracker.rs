//! Decides when an alert starts and ends, for notifications. It does no I/O.
//!
//! ```text
//!   absent ──seen──▶ pending ──held for its delay──▶ firing ──gone for a minute, or silenced──▶ absent
//!                                                     │  ▲
//!                                                     └──┘ once, from warning to critical
//! ```
//! The firing alerts are in the registry. The timers are only here, so a new leader starts them over. That can delay a
//! notification, but never adds one.
//!
//! # Invariants
//! - A firing alert does not end while its subject cannot be checked, nor when it drops from critical to warning.

use std::collections::{BTreeMap, BTreeSet};

use z4_registry::FiringAlert;
use z4_types::alerts::{Alert, Condition, Severity};
use z4_types::{DurationMs, Millis, cut};

use super::ActiveAlert;

/// A shorter gap does not count as the end of an alert. The Prometheus rules bridge the same time.
const GAP_MAX: DurationMs = DurationMs::from_secs(60);
/// The same for failures. They are counted in memory, so a new leader may need a while to see them again.
const FAILURE_GAP_MAX: DurationMs = DurationMs::from_secs(5 * 60);
/// An alert that has only become harmless, such as a backlog that drains at last, ends after this long.
const HARMLESS_GAP_MAX: DurationMs = DurationMs::from_secs(15 * 60);
/// How much of an alert's text is stored and sent.
const TEXT_BYTES_MAX: usize = 400;

/// The name of a condition, and its subject.
pub(super) type AlertKey = (String, String);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AlertStatus {
    Firing,
    Resolved,
    Silenced,
}

/// A change that somebody should be told about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AlertChange {
    pub(super) key: AlertKey,
    pub(super) status: AlertStatus,
    pub(super) alert: FiringAlert,
}

/// See the documentation of the module.
#[derive(Debug, Default)]
pub(super) struct AlertTracker {
    /// Since when each alert has held, or a firing warning has been critical.
    pending_since: BTreeMap<AlertKey, Millis>,
    /// The alerts that were firing in the last round.
    was_firing: BTreeSet<AlertKey>,
    /// Since when each pending or firing alert has been gone.
    gone_since: BTreeMap<AlertKey, Millis>,
}

impl AlertTracker {
    /// Compares the present alerts, the most severe first, with those that are `firing`. A change is returned again
    /// until `firing` shows it.
    pub(super) fn changes(
        &mut self,
        present: &[ActiveAlert],
        firing: &BTreeMap<AlertKey, FiringAlert>,
        is_unchecked: impl Fn(&AlertKey) -> bool,
        now: Millis,
    ) -> Vec<AlertChange> {
        let mut by_key = BTreeMap::new();
        for active in present {
            by_key
                .entry((active.alert.condition.to_string(), active.alert.subject.clone()))
                .or_insert(active);
        }

        self.pending_since
            .retain(|key, _| self.gone_since.get(key).is_none_or(|since| now.since(*since) < GAP_MAX));

        // An escalation has a delay of its own.
        self.pending_since.retain(|key, _| self.was_firing.contains(key) == firing.contains_key(key));

        let mut changes = Vec::new();
        let mut pending_since = BTreeMap::new();
        for (key, active) in &by_key {
            match firing.get(key) {
                Some(notified) if active.silence.is_some() => {
                    changes.push(AlertChange {
                        key: key.clone(),
                        status: AlertStatus::Silenced,
                        alert: notified.clone(),
                    });
                }
                notified if active.silence.is_none() && is_news(&active.alert, notified) => {
                    // If the clock was set back, the timer starts over.
                    let since = self.pending_since.get(key).map_or(now, |since| now.min(*since));
                    pending_since.insert(key.clone(), since);
                    if now.since(since) >= active.alert.condition.spec().delay {
                        changes.push(start(key, &active.alert, notified.map_or(since, |alert| alert.since)));
                    }
                }
                _ => {}
            }
        }

        // A late queue that loses its workers has not recovered, although it is now listed for that.
        let is_replaced = |(condition, queue): &AlertKey| {
            *condition == Condition::Late.to_string()
                && by_key.contains_key(&(Condition::NoConsumer.to_string(), queue.clone()))
        };
        let is_gone = |key: &AlertKey| {
            by_key
                .get(key)
                .is_none_or(|active| active.alert.severity == Severity::Info && active.silence.is_none())
                && !is_replaced(key)
        };
        let mut gone_since = BTreeMap::new();
        for key in self.pending_since.keys().chain(firing.keys()).filter(|key| is_gone(key)) {
            let since =
                self.gone_since.get(key).filter(|_| !is_unchecked(key)).map_or(now, |since| now.min(*since));
            gone_since.insert(key.clone(), since);
            pending_since.extend(self.pending_since.get(key).map(|since| (key.clone(), *since)));
        }
        for (key, alert) in firing {
            let is_about_failures = matches!(
                Condition::named(&key.0),
                Some(Condition::Failing | Condition::Interrupted | Condition::Expiring)
            );
            let gap_max = match by_key.contains_key(key) {
                true => HARMLESS_GAP_MAX,
                false if is_about_failures => FAILURE_GAP_MAX,
                false => GAP_MAX,
            };
            if gone_since.get(key).is_some_and(|since| now.since(*since) >= gap_max) {
                changes.push(AlertChange {
                    key: key.clone(),
                    status: AlertStatus::Resolved,
                    alert: alert.clone(),
                });
            }
        }

        *self = Self { pending_since, gone_since, was_firing: firing.keys().cloned().collect() };
        // Only some fit into one command. Ends make room, and critical alerts should not wait for warnings.
        changes.sort_by_key(|change| {
            let is_start = change.status == AlertStatus::Firing;
            (is_start, !change.alert.is_critical, Condition::named(&change.key.0))
        });
        changes
    }
}

/// Returns whether an alert is worse than what has been notified.
fn is_news(alert: &Alert, notified: Option<&FiringAlert>) -> bool {
    match notified {
        None => alert.severity >= Severity::Warning,
        Some(notified) => alert.severity == Severity::Critical && !notified.is_critical,
    }
}

fn start(key: &AlertKey, alert: &Alert, since: Millis) -> AlertChange {
    let text = cut(&alert.sentence(), TEXT_BYTES_MAX).to_owned();
    let alert = FiringAlert { is_critical: alert.severity == Severity::Critical, since, text };
    AlertChange { key: key.clone(), status: AlertStatus::Firing, alert }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays a story with one letter for every 30 s: `c`ritical, `w`arning, `i`nfo, `s`ilenced, `.` for absent, `?` for
    /// unchecked, `n`o consumer, and `!` for critical under a new leader. Returns the notifications at the same
    /// positions: `C` and `W` for starts, `R`esolved and `S`ilenced.
    fn notifications(story: &str) -> String {
        let (mut tracker, mut firing) = (AlertTracker::default(), BTreeMap::new());
        let step = |(number, letter): (u64, char)| {
            if letter == '!' {
                tracker = AlertTracker::default();
            }
            let severity = match letter {
                'c' | '!' | 's' | 'n' => Some(Severity::Critical),
                'w' => Some(Severity::Warning),
                'i' => Some(Severity::Info),
                _ => None,
            };
            let condition = if letter == 'n' { Condition::NoConsumer } else { Condition::Late };
            let present = severity.map(|severity| ActiveAlert {
                alert: condition.alert("mail", "is late").at_most(severity),
                silence: (letter == 's').then_some(1),
                source: None,
            });

            let mut changes =
                tracker.changes(present.as_slice(), &firing, |_| letter == '?', Millis(number * 30_000));
            let Some(AlertChange { key, status, alert }) = changes.pop() else { return ' ' };
            assert_eq!(changes, []);
            firing.remove(&key);
            match status {
                AlertStatus::Resolved => 'R',
                AlertStatus::Silenced => 'S',
                AlertStatus::Firing if firing.entry(key).or_insert(alert).is_critical => 'C',
                AlertStatus::Firing => 'W',
            }
        };
        (0..).zip(story.chars()).map(step).collect()
    }

    #[test]
    fn an_alert_is_notified_once_when_it_starts_and_once_when_it_ends() {
        for (story, expected, what) in [
            ("ccccccc....", "    C    R ", "the plain case"),
            ("cccc.....cc", "           ", "too short"),
            ("iiiiiiiii", "         ", "expected"),
            ("c.c.c.c.c", "    C    ", "short gaps"),
            ("ccccc!ccc...", "    C      R", "a failover"),
            ("c!cccc", "     C", "a failover before the start"),
            ("ccccc??????cc...", "    C          R", "its shard has no leader"),
            ("wwwwwcwwcccccww...", "    W       C    R", "it gets worse, and then better"),
            ("sscccccssccccc", "      CS     C", "silences"),
            ("cccccnnnnc", "    C     ", "the workers of a late queue die"),
            (
                &format!("ccccc{}ccccc", "i".repeat(31)),
                &format!("    C{}R    C", " ".repeat(30)),
                "a second outage",
            ),
        ] {
            assert_eq!(notifications(story), expected, "{what}");
        }
    }
}
