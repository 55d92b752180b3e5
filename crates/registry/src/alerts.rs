//! What the cluster stores about alerts: silences, and which alerts it has sent notifications for.
//!
//! Alerts themselves are not stored. They are computed whenever somebody asks (`service/src/alerts.rs`).
//!
//! A notification is recorded in the same command as the change that it reports, and is pushed afterwards. So a new
//! leader neither repeats nor forgets it.
//!
//! Sources: ADR-0083.

use std::collections::BTreeMap;
use std::fmt;

use z4_types::Millis;
use z4_types::alerts::{Alert, AlertScope, Condition};

use crate::refusal::RegistryRefusal;

/// The maximum number of silences. They are stored in a row that every registry change rewrites.
pub const SILENCES_MAX: usize = 500;
/// How many alerts can have notifications at the same time.
pub const FIRING_MAX: usize = 500;
/// How many notifications can wait to be pushed.
pub const UNSENT_MAX: usize = 50;
/// After a restore, numbers skip this many, so that they are above those that were used after the backup.
const RESTORE_GAP: u64 = 1_000_000;

/// See the documentation of the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AlertState {
    /// The silences, by id. Expired ones are removed when the next one is created.
    pub silences: BTreeMap<u64, Silence>,
    /// The highest id that a silence has had.
    pub last_silence: u64,
    /// The queue that gets notifications. Empty: there are none.
    pub notification_queue: String,
    /// The alerts whose start has been notified and whose end has not, by condition and subject.
    pub firing: BTreeMap<(String, String), FiringAlert>,
    /// The payloads of the notifications that have not been pushed yet, by number.
    pub unsent: BTreeMap<u64, String>,
    /// The number of the latest notification.
    pub last_notification: u64,
}

/// Selects alerts. An empty field matches everything. Invariant: at most one of `queues`, `host` and `user` is set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AlertMatcher {
    /// The name of a condition.
    pub condition: String,
    /// A queue's name, or a pattern such as `acme/*`.
    pub queues: String,
    /// A host's name.
    pub host: String,
    /// A user's name.
    pub user: String,
}

/// Mutes the alerts that it matches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Silence {
    /// The alerts that it mutes.
    pub matcher: AlertMatcher,
    /// Why it was created.
    pub note: String,
    /// Who created it.
    pub author: String,
    /// When it was created.
    pub created_at: Millis,
    /// When it ends.
    pub expires_at: Millis,
    /// For an acknowledgement: the level of the alert's [`DeadTaskMarker`] at the time.
    pub acknowledged: Option<u64>,
}

/// Tells whether more tasks have died since an alert was acknowledged.
#[derive(Debug, Clone, Copy, Default)]
pub struct DeadTaskMarker {
    /// The time of the latest death, or how many dead letters have arrived.
    pub level: u64,
    /// For dead letters: when the oldest of them arrived.
    pub oldest: Millis,
}

/// An alert whose start has been notified.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FiringAlert {
    /// Whether it was notified as critical.
    pub is_critical: bool,
    /// When it was first seen.
    pub since: Millis,
    /// What the notification said.
    pub text: String,
}

/// The start, escalation or end of an alert.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AlertTransition {
    /// The name of the condition, and the subject.
    pub key: (String, String),
    /// `None` if the alert has ended.
    pub firing: Option<FiringAlert>,
    /// The payload of its notification.
    pub payload: String,
}

/// A change of [`AlertState`]. Needs cluster version 3.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AlertCommand {
    /// Creates a silence, or replaces the one of the same kind that has the same matcher.
    Silence(Silence),
    /// Deletes a silence, if it exists.
    Unsilence(u64),
    /// Chooses the queue for notifications. An empty name turns them off.
    SetQueue(String),
    /// Records transitions, and queues their notifications.
    Record {
        /// The latest notification that the proposer knew. If there is a later one, the command does nothing.
        after: u64,
        /// The transitions, in order.
        transitions: Vec<AlertTransition>,
    },
    /// Forgets the notifications up to this number, because they have been pushed.
    Sent(u64),
}

impl AlertState {
    /// Returns the id of a silence that mutes an alert at `now`.
    #[must_use]
    pub fn silence_of(&self, alert: &Alert, marker: DeadTaskMarker, now: Millis) -> Option<u64> {
        let mutes = |silence: &Silence| {
            silence.is_active(now) && silence.matcher.matches(alert) && silence.has_seen(alert, marker)
        };
        self.silences.iter().find(|(_, silence)| mutes(silence)).map(|(id, _)| *id)
    }

    /// Returns the id of the silence that `new` would replace.
    #[must_use]
    pub fn replaced_by(&self, new: &Silence) -> Option<u64> {
        let is_alike = |old: &Silence| {
            old.matcher == new.matcher && old.acknowledged.is_some() == new.acknowledged.is_some()
        };
        self.silences.iter().find(|(_, old)| is_alike(old)).map(|(id, _)| *id)
    }

    pub(crate) fn apply(&mut self, command: &AlertCommand) -> Result<(), RegistryRefusal> {
        match command {
            AlertCommand::Silence(silence) => self.add_silence(silence)?,
            AlertCommand::Unsilence(id) => drop(self.silences.remove(id)),
            AlertCommand::SetQueue(queue) => self.set_queue(queue),
            AlertCommand::Record { after, transitions } => {
                if *after == self.last_notification && !self.notification_queue.is_empty() {
                    self.record(transitions);
                }
            }
            AlertCommand::Sent(up_to) => self.unsent.retain(|number, _| number > up_to),
        }
        Ok(())
    }

    /// Another queue has not heard of the alerts that are firing, so they start over.
    pub(crate) fn set_queue(&mut self, queue: &str) {
        if self.notification_queue != queue {
            queue.clone_into(&mut self.notification_queue);
            self.firing.clear();
            self.unsent.clear();
        }
    }

    /// Takes the silences and the notification queue from a backup, unless it has none.
    pub(crate) fn restore(&mut self, backup: &Self) {
        if !backup.silences.is_empty() {
            self.silences.clone_from(&backup.silences);
            self.last_silence = self.last_silence.max(backup.last_silence);
        }
        if !backup.notification_queue.is_empty() {
            self.set_queue(&backup.notification_queue);
            self.last_notification =
                self.last_notification.max(backup.last_notification.saturating_add(RESTORE_GAP));
        }
    }

    /// Returns the entries of the audit trail for what people have changed since `old`.
    pub(crate) fn changes_since(&self, old: &Self) -> Vec<(&'static str, String)> {
        let mut changes = Vec::new();
        for (id, silence) in self.silences.iter().filter(|(id, new)| old.silences.get(id) != Some(new)) {
            let until = if silence.acknowledged.is_some() {
                "more tasks die".to_owned()
            } else {
                silence.expires_at.rfc3339()
            };
            let Silence { matcher, note, .. } = silence;
            changes.push(("silence-set", format!("silence {id} mutes {matcher} until {until}: {note}")));
        }
        for (id, silence) in old.silences.iter().filter(|(id, _)| !self.silences.contains_key(id)) {
            changes.push(("silence-ended", format!("silence {id} of {} has ended", silence.matcher)));
        }
        if self.notification_queue != old.notification_queue {
            let text = match self.notification_queue.as_str() {
                "" => "alert notifications are off".to_owned(),
                queue => format!("alert notifications go to queue {queue}"),
            };
            changes.push(("notifications-set", text));
        }
        changes
    }

    fn add_silence(&mut self, silence: &Silence) -> Result<(), RegistryRefusal> {
        self.silences.retain(|_, old| old.is_active(silence.created_at));
        let replaced = self.replaced_by(silence);
        if replaced.is_none() {
            if self.silences.len() >= SILENCES_MAX {
                return Err(RegistryRefusal::Invalid(format!(
                    "there are already {SILENCES_MAX} silences; delete some, or replace them with a pattern"
                )));
            }
            self.last_silence = self.last_silence.saturating_add(1);
        }
        self.silences.insert(replaced.unwrap_or(self.last_silence), silence.clone());
        Ok(())
    }

    /// Skips what does not fit. The proposer notices that in its next round.
    fn record(&mut self, transitions: &[AlertTransition]) {
        for AlertTransition { key, firing, payload } in transitions {
            let needs_room = firing.is_some() && !self.firing.contains_key(key);
            if self.unsent.len() >= UNSENT_MAX || (needs_room && self.firing.len() >= FIRING_MAX) {
                continue;
            }
            match firing {
                Some(firing) => self.firing.insert(key.clone(), firing.clone()),
                None => self.firing.remove(key),
            };
            self.last_notification = self.last_notification.saturating_add(1);
            self.unsent.insert(self.last_notification, payload.clone());
        }
    }
}

impl Silence {
    /// Returns whether it has not expired at `now`.
    #[must_use]
    pub fn is_active(&self, now: Millis) -> bool {
        now < self.expires_at
    }

    /// Returns `false` if this is an acknowledgement, and more tasks have died since.
    fn has_seen(&self, alert: &Alert, marker: DeadTaskMarker) -> bool {
        self.acknowledged.is_none_or(|seen| match alert.condition {
            // The count starts over if the queue is deleted and created again.
            Condition::DeadLetters => marker.level == seen && marker.oldest <= self.created_at,
            _ => marker.level <= seen,
        })
    }
}

impl AlertMatcher {
    /// Returns whether it selects this alert.
    #[must_use]
    pub fn matches(&self, alert: &Alert) -> bool {
        let (spec, subject) = (alert.condition.spec(), alert.subject.as_str());
        let has_subject = match (spec.scope, self.subject()) {
            (_, None) => true,
            (AlertScope::Queue, Some((AlertScope::Queue, pattern))) => {
                pattern.strip_suffix('*').map_or(pattern == subject, |prefix| subject.starts_with(prefix))
            }
            (scope, Some(wanted)) => (scope, subject) == wanted,
        };
        has_subject && (self.condition.is_empty() || self.condition == spec.name)
    }

    /// Returns the queues, host or user that it names.
    #[must_use]
    pub fn subject(&self) -> Option<(AlertScope, &str)> {
        [(AlertScope::Queue, &*self.queues), (AlertScope::Host, &self.host), (AlertScope::User, &self.user)]
            .into_iter()
            .find(|(_, name)| !name.is_empty())
    }
}

impl fmt::Display for AlertMatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.condition.is_empty() { "all alerts" } else { &self.condition })?;
        self.subject().map_or(Ok(()), |(scope, name)| write!(f, " for {} {name}", scope.name()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_leader_records_nothing_and_numbers_keep_rising_after_a_restore() {
        let record = |after| {
            let start =
                AlertTransition { firing: Some(FiringAlert::default()), ..AlertTransition::default() };
            AlertCommand::Record { after, transitions: vec![start] }
        };
        let mut state = AlertState::default();
        for command in [AlertCommand::SetQueue("pager".into()), record(0), record(0)] {
            state.apply(&command).expect("is accepted");
        }
        assert_eq!((state.last_notification, state.unsent.len(), state.firing.len()), (1, 1, 1));

        let mut restored = AlertState::default();
        restored.restore(&state);
        assert!(restored.last_notification > state.last_notification);

        state.set_queue("another");
        assert!(state.firing.is_empty() && state.unsent.is_empty());
    }
}
