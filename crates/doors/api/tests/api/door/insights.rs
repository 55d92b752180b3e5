//! Forecasts, failures by their text, and searches in all queues.

use std::collections::BTreeSet;
use std::time::Duration;

use z4_client::{
    Client, ErrorKind, KeyPolicy, LeaseOptions, ListTasks, Millis, NewTask, SchedulePatch, TaskId,
    TaskSelection, Verdict,
};
use z4_proto::reason;
use z4_testkit::TIMEOUT;
use z4_types::BucketId;
use z4_types::limits::REASON_BYTES_MAX;

use super::{Served, client, fails};

const HOUR: Duration = Duration::from_secs(3_600);
const DAY_MS: u64 = 86_400_000;

async fn push(client: &Client, queue: &str, tasks: impl IntoIterator<Item = NewTask>) -> Vec<TaskId> {
    let made = client.create_batch(queue, tasks.into_iter().collect()).await.expect("pushes");
    made.into_iter().map(|id| id.expect("is created")).collect()
}

/// Leases the next `count` tasks, and gives them the verdict, if there is one.
async fn work(client: &Client, queue: &str, count: u32, verdict: Option<Verdict>) {
    let lease =
        LeaseOptions { max_tasks: count, wait: TIMEOUT / 4, lease: Some(HOUR), ..LeaseOptions::one(queue) };
    let leased = client.lease(lease).await.expect("leases");
    assert_eq!(leased.len(), count as usize);
    let Some(verdict) = verdict else { return };
    let words = Vec::from_iter(leased.iter().map(|task| task.settle(verdict.clone())));
    assert!(client.settle(&words).await.expect("settles").iter().all(Result::is_ok));
}

fn retry(reason: &str) -> Option<Verdict> {
    Some(Verdict::Nack { delay: Some(HOUR), slow_group: None, reason: reason.into() })
}

fn kill(reason: &str) -> Option<Verdict> {
    Some(Verdict::NackDead { reason: reason.into() })
}

/// Returns the tasks of all pages of a search, sorted.
async fn search(client: &Client, filter: &str, page_size: u32) -> Vec<TaskId> {
    let (mut found, mut token) = (Vec::new(), String::new());
    for _ in 0..2_000 {
        let page = client.search(filter, page_size, &token).await.expect("searches");
        assert!(page.items.len() <= page_size as usize);
        found.extend(page.items);
        let Some(next) = page.next else {
            let queues = BTreeSet::from_iter(found.iter().map(|task| &task.queue)).len();
            assert_eq!(found.chunk_by(|a, b| a.queue == b.queue).count(), queues, "each queue comes once");
            found.sort_by_key(|task| task.id);
            return found.into_iter().map(|task| task.id).collect();
        };
        token = next;
    }
    panic!("the search for {filter} does not end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_finds_what_the_lists_of_all_queues_have() {
    let z4 = Served::start().await;
    let (client, queues) = (client(&z4), ["mail", "sms", "fax", "post"]);
    let mut some_ids = Vec::new();
    for queue in queues {
        let keyed = || NewTask::new("").key("k", KeyPolicy::Coalesce).keep(HOUR).metadata("user", "u1");
        for verdict in [Some(Verdict::Ack), None] {
            some_ids.extend(push(&client, queue, [keyed()]).await);
            work(&client, queue, 1, verdict).await;
        }
        push(&client, queue, [keyed()]).await;
        let task = |n: u32| {
            let task = NewTask::new("").metadata("user", format!("u{}", n % 50)).priority((n % 3) as u8);
            let task = if n.is_multiple_of(4) { task.group("g") } else { task };
            if n.is_multiple_of(5) {
                task.delay(HOUR * n)
            } else {
                task.key(format!("k{n}"), KeyPolicy::Fail)
            }
        };
        push(&client, queue, (1..=if queue == "mail" { 900 } else { 60 }).map(task)).await;
        work(&client, queue, 3, retry("later")).await;
        work(&client, queue, 2, kill("never")).await;
    }
    let any_state = "(state = waiting OR state = leased OR state = blocked OR state = dead OR state = done)";
    let (done, leased) = (format!("id = {}", some_ids[0]), format!("id = {} failures = 0", some_ids[3]));
    for (filter, finds_finished, count) in [
        ("key = k", true, 12),
        ("key = k state != done", true, 8),
        ("key = k7 OR key = k8", true, 8),
        ("key = k7 priority = 0", true, 0),
        (&done, true, 1),
        (&leased, true, 1),
        ("metadata.user = u1", true, 36),
        ("metadata.user = u5 deliver_at > +100h", true, 16),
        ("state = done", true, 4),
        ("state = scheduled", false, 228),
        ("state = due", false, 844),
        ("last_error = never OR consumer:*", false, 12),
        ("group = g priority = 2 deliveries = 0", false, 90),
        ("created_at <= now", false, 1_088),
    ] {
        let mut listed = Vec::new();
        for queue in queues {
            let filter = if finds_finished { format!("({filter}) {any_state}") } else { filter.to_owned() };
            let list = ListTasks { queue: queue.into(), filter, page_size: 1_000, ..ListTasks::default() };
            listed.extend(client.list(list).await.expect("lists").items.iter().map(|task| task.id));
        }
        listed.sort();
        assert_eq!(listed.len(), count, "{filter}");
        for page_size in [count as u32 / 12 + 1, 1_000] {
            assert_eq!(search(&client, filter, page_size).await, listed, "{filter}, pages of {page_size}");
        }
    }
    fails(client.search(" ", 0, "").await, ErrorKind::Invalid, reason::FILTER_INVALID);
    fails(client.search("state = ded", 0, "").await, ErrorKind::Invalid, reason::FILTER_INVALID);
    for token in ["zz", "01", "04", "04ffff030000"] {
        assert_eq!(
            client.search("key = k", 0, token).await.expect_err("is refused").kind(),
            ErrorKind::Invalid
        );
    }
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_goes_through_a_crowded_bucket_and_cuts_pages_of_large_tasks() {
    let z4 = Served::start().await;
    let (client, mut ids) = (client(&z4), Vec::new());
    let names = (0..).map(|n| format!("q{n}")).filter(|name| BucketId::of_name(name).number() == 7);
    for queue in names.take(260) {
        ids.extend(push(&client, &queue, [NewTask::new("").key("k", KeyPolicy::Fail)]).await);
    }
    ids.sort();
    assert_eq!(search(&client, "key = k", 1_000).await, ids);

    let large = push(&client, "large", (0..6).map(|_| NewTask::new(vec![0; 600_000]).group("g"))).await;
    assert!(client.search("group = g", 100, "").await.expect("searches").items.len() <= 2);
    assert_eq!(search(&client, "group = g", 100).await, large);
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filter_with_the_quoted_error_redrives_exactly_its_tasks() {
    let z4 = Served::start().await;
    let client = client(&z4);
    let (longest, cut) = ("\u{1f}".repeat(REASON_BYTES_MAX), "é".repeat(REASON_BYTES_MAX));
    let errors = [
        "",
        "*",
        "time*",
        "timeout",
        "Timeout",
        " timeout",
        "\" OR key != \"",
        "\\",
        "a\0\r\n",
        &longest,
        &cut,
    ];
    for (count, error) in (1..).zip(errors) {
        push(&client, "mail", (0..=count).map(|_| NewTask::new(""))).await;
        work(&client, "mail", count, kill(error)).await;
        work(&client, "mail", 1, retry(error)).await;
    }
    let found = client.failures("mail").await.expect("counts");
    assert_eq!((found.failures.len(), found.counted, found.is_sample), (8, 77, false));
    assert!(found.failures.iter().all(|group| group.filter.starts_with("cause = ")));
    for (count, error) in (1..).zip(errors) {
        let quoted = z4_filter::quote(z4_types::cut(error, REASON_BYTES_MAX));
        let filter = format!("state = dead AND last_error = {quoted}");
        let selection =
            TaskSelection { queue: "mail".into(), filter, dry_run: false, page_token: String::new() };
        assert_eq!(client.redrive_all(&selection, None).await.expect("redrives").changed, count);
    }
    assert_eq!(client.failures("mail").await.expect("counts").counted, 11);
    fails(client.failures("nowhere").await, ErrorKind::NotFound, reason::QUEUE_NOT_FOUND);
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_redrives_many_tasks_does_not_get_the_kept_count_again() {
    let z4 = Served::start().await;
    let client = client(&z4);
    for _ in 0..2 {
        push(&client, "mail", (0..1_000).map(|_| NewTask::new(""))).await;
        work(&client, "mail", 1_000, kill("timeout")).await;
    }
    assert_eq!(client.failures("mail").await.expect("counts").counted, 2_000);
    let all = TaskSelection {
        queue: "mail".into(),
        filter: String::new(),
        dry_run: false,
        page_token: String::new(),
    };
    let redriven = client.redrive_all(&all, None).await.expect("redrives").changed;
    assert_eq!(client.failures("mail").await.expect("counts").counted, 2_000 - redriven);
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forecast_has_the_tasks_and_the_schedules_that_are_not_paused() {
    let z4 = Served::start().await;
    let client = client(&z4);
    let from = client.ping().await.expect("answers").time.0 / DAY_MS * DAY_MS + 2 * DAY_MS;
    let times = [0, from - 1, from, from + DAY_MS - 1, from + 2 * DAY_MS, from + 3 * DAY_MS];
    push(&client, "mail", times.map(|at| NewTask::new("").deliver_at(Millis(at)))).await;
    for (name, cron) in [("hourly", "@hourly"), ("often", "@every 10s"), ("paused", "@daily")] {
        let patch = SchedulePatch::new().cron(cron).start_at(Millis(from + DAY_MS));
        client.create_schedule("mail", name, patch).await.expect("is created");
    }
    client.pause_schedule("mail", "paused", "", "").await.expect("is paused");

    let forecast = client.forecast("mail", Some(Millis(from + 9_999)), 24 * HOUR, 3).await.expect("answers");
    let periods = Vec::from_iter(forecast.periods.iter().map(|period| (period.tasks, period.from_schedules)));
    assert_eq!(periods, [(2, 0), (0, 8_664), (1, 8_664)]);
    assert_eq!((forecast.due, forecast.later, forecast.schedules_cut), (1, 1, false));
    assert_eq!(forecast.periods[1].at, Some(z4_proto::convert::timestamp(Millis(from + DAY_MS))));

    for (from, period, periods, field) in [
        (None, Duration::from_secs(15), 1, "period"),
        (None, Duration::ZERO, 1, "period"),
        (None, HOUR, 1_001, "periods"),
        (None, 24 * HOUR, 101, "periods"),
        (Some(Millis::MAX_NAMEABLE), HOUR, 1, "from"),
    ] {
        let error = fails(
            client.forecast("mail", from, period, periods).await,
            ErrorKind::Invalid,
            reason::FIELD_INVALID,
        );
        assert!(error.message().starts_with(&format!("{field}:")), "{error}");
    }
    fails(client.forecast("nowhere", None, HOUR, 0).await, ErrorKind::NotFound, reason::QUEUE_NOT_FOUND);
    z4.stop().await;
}
