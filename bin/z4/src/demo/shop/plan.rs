//! The tables that describe the shop: its queues, tenants and schedules.
//!
//! Each queue is there to show something, which its comment names. To show something more, add a row.

use std::ops::Range;
use std::time::Duration;

use z4_client::{NewTask, QueuePatch, RetryPolicy};

use super::failure_modes::{BAD_AMOUNT, DECLINED, FailureMode, GONE, GREYLISTED, TIMED_OUT, UNAVAILABLE};
use super::rng::DemoRng;
use super::{DAY, HOUR, MINUTE, reminders, tasks};

pub(super) const CHARGES: &str = "billing/charges";
pub(super) const CRM: &str = "crm/sync";
pub(super) const INVOICES: &str = "billing/invoices";
pub(super) const RECEIPTS: &str = "mail/receipts";
pub(super) const REMINDERS: &str = "reminders";
pub(super) const REPORTS: &str = "reports";
pub(super) const SEARCH: &str = "search/index";
pub(super) const WEBHOOKS: &str = "webhooks";
pub(super) const NOISY_TENANT: &str = "megadeals";
pub(super) const PAUSED_SCHEDULE: &str = "stock-forecast";

/// A queue of the shop, with its producer and its consumers.
pub(super) struct Queue {
    pub(super) name: &'static str,
    /// Adds the settings of this queue to those that all have.
    pub(super) settings: fn(QueuePatch) -> QueuePatch,
    /// Makes up a task.
    pub(super) task: fn(&mut DemoRng) -> NewTask,
    /// How many tasks are pushed in a second, on average.
    pub(super) per_second: f64,
    /// How many tasks it has at the start.
    pub(super) backlog: u32,
    /// The names of its consumers.
    pub(super) consumers: &'static [&'static str],
    /// How many tasks each consumer runs at the same time.
    pub(super) concurrency: usize,
    /// How long a task takes. Most are near the lower end.
    pub(super) work_ms: Range<u64>,
    /// The steps that a consumer reports as its progress. If there are none, it reports nothing.
    pub(super) steps: &'static [&'static str],
    /// Makes up the result of a task.
    pub(super) result: Option<fn(&mut DemoRng) -> String>,
    /// What can go wrong.
    pub(super) troubles: &'static [FailureMode],
}

/// A merchant who sells in the shop. Each is a group in the queue of webhooks.
pub(super) struct Tenant {
    pub(super) name: &'static str,
    /// Which part of the webhooks is for this tenant. The parts add up to 1.
    pub(super) share: f64,
    /// The weight of its group.
    pub(super) weight: u32,
}

/// What a row of [`QUEUES`] has unless it says otherwise.
const USUAL: Queue = Queue {
    name: "",
    settings: |bounds| bounds,
    task: |_| NewTask::new(""),
    per_second: 0.0,
    backlog: 0,
    consumers: &[],
    concurrency: 16,
    work_ms: 50..400,
    steps: &[],
    result: None,
    troubles: &[],
};

pub(super) static QUEUES: [Queue; 11] = [
    // Keys, and settings that come from a policy.
    Queue {
        name: "mail/welcome",
        task: tasks::welcome,
        per_second: 0.8,
        consumers: &["mailer-1"],
        troubles: &[GREYLISTED],
        ..USUAL
    },
    // Priorities. It also has the last step of each sale.
    Queue {
        name: RECEIPTS,
        task: tasks::receipt,
        per_second: 2.5,
        consumers: &["mailer-2", "mailer-3"],
        troubles: &[GREYLISTED],
        ..USUAL
    },
    // Tenants, of which one is noisy, and failures of all kinds. Only this queue needs attention.
    Queue {
        name: WEBHOOKS,
        settings: |bounds| {
            traced(bounds)
                .retry(back_off(3))
                .max_attempts(5)
                .non_retryable_reasons([GONE.error])
                .time_limit(MINUTE)
        },
        task: tasks::webhook,
        per_second: 9.0,
        consumers: &["hooks-1", "hooks-2"],
        work_ms: 80..900,
        troubles: &[BAD_AMOUNT, UNAVAILABLE, TIMED_OUT, GONE],
        ..USUAL
    },
    // Binary payloads.
    Queue {
        name: "thumbnails",
        settings: |bounds| bounds.retention(HOUR, Some(500)),
        task: tasks::image,
        per_second: 3.5,
        consumers: &["images-1", "images-2"],
        work_ms: 300..1_500,
        ..USUAL
    },
    // Text payloads. The operators give it a rate limit, which it reaches at the top of some waves.
    Queue { name: SEARCH, task: tasks::reindex, per_second: 6.0, consumers: &["indexer-1"], ..USUAL },
    // The first two steps of each sale. Invoices are blocked until the card was charged.
    Queue {
        name: CHARGES,
        settings: |bounds| traced(bounds).retry(back_off(60)).max_attempts(4),
        consumers: &["billing-1"],
        work_ms: 600..2_000,
        result: Some(tasks::charged),
        troubles: &[DECLINED],
        ..USUAL
    },
    Queue {
        name: INVOICES,
        settings: traced,
        consumers: &["billing-2"],
        result: Some(tasks::invoiced),
        ..USUAL
    },
    // Long tasks with progress and results, and most of the schedules.
    Queue {
        name: REPORTS,
        settings: |bounds| traced(bounds).time_limit(10 * MINUTE),
        task: tasks::report,
        per_second: 0.04,
        backlog: 3,
        consumers: &["reporter-1", "reporter-2"],
        concurrency: 4,
        work_ms: 14_000..45_000,
        steps: &["reading orders", "adding up", "drawing charts", "uploading"],
        result: Some(tasks::reported),
        ..USUAL
    },
    // The future.
    Queue {
        name: REMINDERS,
        settings: |bounds| bounds.max_backlog(100_000).default_ttl(DAY),
        task: reminders::new,
        per_second: reminders::PER_SECOND,
        consumers: &["notifier-1"],
        ..USUAL
    },
    // Few tasks, which take some seconds.
    Queue {
        name: "exports",
        settings: |bounds| traced(bounds).default_ttl(DAY),
        task: tasks::export,
        per_second: 0.05,
        backlog: 2,
        consumers: &["exporter-1"],
        work_ms: 2_000..9_000,
        ..USUAL
    },
    // A time to live. The operators have paused it for a while.
    Queue {
        name: CRM,
        settings: |bounds| bounds.default_ttl(6 * HOUR),
        task: tasks::contact,
        per_second: 0.3,
        consumers: &["crm-bridge-1"],
        ..USUAL
    },
];

pub(super) const TENANTS: [Tenant; 6] = [
    Tenant { name: NOISY_TENANT, share: 0.5, weight: 1 },
    Tenant { name: "northwind", share: 0.2, weight: 5 },
    Tenant { name: "acme", share: 0.13, weight: 5 },
    Tenant { name: "blue-fern", share: 0.09, weight: 2 },
    Tenant { name: "paper-and-ink", share: 0.05, weight: 1 },
    Tenant { name: "tiny-bakery", share: 0.03, weight: 1 },
];

/// The queue, name, cron expression, time zone and payload of each schedule.
pub(super) const SCHEDULES: [(&str, &str, &str, &str, &str); 7] = [
    (REPORTS, "live-sales", "* * * * *", "UTC", r#"{"report":"sales","period":"last-hour"}"#),
    (
        REPORTS,
        "daily-sales",
        "0 7 * * MON-FRI",
        "Europe/Berlin",
        r#"{"report":"sales","period":"yesterday"}"#,
    ),
    (
        REPORTS,
        "weekly-returns",
        "30 8 * * MON",
        "America/New_York",
        r#"{"report":"returns","period":"last-week"}"#,
    ),
    (
        REPORTS,
        PAUSED_SCHEDULE,
        "0 */6 * * *",
        "Australia/Sydney",
        r#"{"report":"stock","period":"next-month"}"#,
    ),
    (INVOICES, "merchant-fees", "0 2 1 * *", "Europe/London", r#"{"invoice":"fees","period":"last-month"}"#),
    (SEARCH, "bestsellers", "*/5 * * * *", "UTC", "rank bestsellers"),
    (SEARCH, "nightly-rebuild", "15 3 * * *", "Asia/Tokyo", "rebuild catalogue ja"),
];

/// Returns the type of the tasks that the schedules of a queue create.
pub(super) fn scheduled_type(queue: &str) -> &'static str {
    match queue {
        REPORTS => "build_report",
        INVOICES => "write_invoice",
        _ => "rebuild_index",
    }
}

/// Returns the settings that keep each queue small, however long the demo runs.
pub(super) fn bounds() -> QueuePatch {
    QueuePatch::new().max_backlog(20_000).dead_retention(6 * HOUR)
}

/// Returns the settings that all queues for mail share.
pub(super) fn mail_policy() -> QueuePatch {
    traced(QueuePatch::new()).retry(back_off(30)).max_attempts(8)
}

/// Keeps finished tasks and events, so that tasks have a time line.
fn traced(settings: QueuePatch) -> QueuePatch {
    settings.retention(DAY, Some(5_000)).events_kept(50_000)
}

fn back_off(first_seconds: u64) -> RetryPolicy {
    let initial = Duration::from_secs(first_seconds);
    RetryPolicy { initial, max: 10 * MINUTE, multiplier_percent: 200, jitter_percent: 20 }
}
