//! Writes the changes of queues and schedules to the audit trail, and reads the trail.
//!
//! The trail is the registry's feed of changes. Changes of the registry name their user by themselves. A change in another shard is
//! written to the trail *before* it is made, so that none can be missing. If it then fails, a second entry says so (ADR-0031).

use serde::Serialize;
use serde_json::Value;
use z4_access::{Resource, Verb};
use z4_host::{Change, Repeat};
use z4_registry::Command;
use z4_tasks::outcome::{Outcome, Refusal};
use z4_types::queue_settings::{self, SETTINGS, Setting};
use z4_types::{Duration, FailedChange, Failure, Kind, QueueName, cut, reason};

use crate::call::Call;
use crate::cluster::Cluster;
use crate::refusals::accepted;

/// How much is kept of the text of an entry, bytes.
const TEXT_BYTES_MAX: usize = 2 << 10;
/// The fields of settings that are durations. `serde` makes plain milliseconds of them.
const DURATIONS: [&str; 10] = [
    "lease_duration",
    "ttl",
    "ageing",
    "time_limit",
    "dead_retention",
    "age",
    "initial",
    "cap",
    "window",
    "cool_down",
];

impl Call<'_> {
    /// Writes `text` to the audit trail, and then makes the change. `kind` names it for programs, as `docs/FORMATS.md` lists.
    pub(crate) async fn audited<T>(
        self,
        kind: &str,
        text: String,
        change: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        Box::pin(self.write_note(kind, &text)).await.map_err(|failure| match failure.kind {
            Kind::OutcomeUnknown => {
                let what = "nothing was changed, because the audit trail cannot be written: the registry has no majority; try again";
                Failure::new(Kind::Unavailable, reason::NO_LEADER, what)
            }
            _ => failure,
        })?;
        let changed = change.await;
        if let Err(failure) = &changed {
            let is_certain = failure.kind != Kind::OutcomeUnknown;
            let failed = FailedChange { is_certain, reason: &failure.reason, change: &text };
            drop(Box::pin(self.write_note(FailedChange::KIND, &failed.to_string())).await);
        }
        changed
    }

    /// Does the same as [`Call::audited`] for a change that is one command about `queue`.
    pub(crate) async fn manage_audited<T>(
        self,
        (kind, text): (&str, String),
        queue: &QueueName,
        repeat: Repeat,
        command: z4_tasks::command::Command,
        take: fn(Outcome) -> Option<Result<T, Refusal>>,
    ) -> Result<T, Failure> {
        self.audited(kind, text, async { accepted(self.manage(queue, repeat, command, take).await?) }).await
    }

    async fn write_note(self, kind: &str, text: &str) -> Result<(), Failure> {
        let text = cut(text, TEXT_BYTES_MAX).replace(char::is_control, " ");
        self.until(self.deadline.part(2))
            .write(self.session.signed_handle().change(Command::Note { kind: kind.into(), text }))
            .await
    }
}

impl Cluster<'_> {
    /// Checks that the caller may read the feed of changes, and returns the number of the newest one that this host knows.
    pub fn newest_change(self) -> Result<u64, Failure> {
        if !self.0.session.allows(Verb::Audit, Resource::Cluster) {
            self.inspect()?;
        }
        Ok(self.0.handle().registry().sequence)
    }

    /// Reads up to `limit` changes that follow the one with the number `after`. Returns those that the caller may see, and the number
    /// from which to continue. Without the verb `audit`, those are the changes of hosts, shards and replicas, without their users.
    pub async fn changes(self, after: u64, limit: usize) -> Result<(Vec<Change>, u64), Failure> {
        self.newest_change()?;
        let mut changes = self.0.read(self.0.handle().changes_stale(after, limit)).await?;
        let last = changes.last().map_or(after, |change| change.sequence);
        if !self.0.session.allows(Verb::Audit, Resource::Cluster) {
            changes.retain(Change::is_about_placement);
            changes.iter_mut().for_each(|change| change.user.clear());
        }
        Ok((changes, last))
    }
}

/// Shows the fields of `settings` that are set, such as ` max_attempts=3 retention=(age=1d count=100)`.
pub(crate) fn set_fields(settings: &impl Serialize) -> String {
    serde_json::to_value(settings).map(|settings| fields(&settings)).unwrap_or_default()
}

fn fields(settings: &Value) -> String {
    let field = |(name, value): (&String, &Value)| match (value, value.as_u64()) {
        (Value::Null, _) => String::new(),
        (Value::Object(_), _) => format!(" {name}=({})", fields(value).trim_start()),
        (_, Some(rate)) if name == "billionths" => format!(" per_second={}", rate as f64 / 1e9),
        (_, Some(ms)) if DURATIONS.contains(&name.as_str()) => {
            let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
            let (unit, word) = units.into_iter().find(|(unit, _)| ms % unit == 0).unwrap_or((1, "ms"));
            format!(" {name}={}{word}", ms / unit)
        }
        _ => format!(" {name}={value}"),
    };
    settings.as_object().into_iter().flatten().map(field).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn settings_are_shown_in_the_units_of_people() {
        let settings = json!({"ageing": null, "rate": {"billionths": 5_500_000_000_u64, "burst": 10}, "ttl": 21_600_000});
        assert_eq!(super::set_fields(&settings), " rate=(per_second=5.5 burst=10) ttl=6h");
    }
}
