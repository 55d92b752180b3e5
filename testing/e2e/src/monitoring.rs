//! Lets a real Prometheus watch three hosts under load, with the files in `deploy/`, and makes faults for its alerts.
//!
//! Each step makes or ends faults, and names the alerts that must then fire. It waits until exactly those do.
//! Meanwhile, no alert may fire that belongs neither to this step nor to the one before. So the test also finds false
//! alarms. Faults that have nothing to do with each other share a step, because each step takes about ten seconds.
//!
//! # Not here
//! - Whether the numbers are right: `bin/z4/tests/z4/metrics.rs` holds them against those of the API.
//! # Caveats
//! - Grafana itself is not run. The test checks the expressions of its dashboard, but not the layout.

mod hosts;
mod prometheus;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use z4_client::{
    AlertMatcher, Client, HandlerError, Millis, NewTask, PurgeState, QueuePatch, SchedulePatch, Task,
};
use z4_env::{Clock as _, RealClock};
use z4_testkit::{checks_latency, say};

use super::store::WAIT;
use crate::slow_calls::{FOR_EVER, SlowCall};
use crate::workspace;
use hosts::{Disk, Hosts};
use prometheus::{HOST_BUSY, Prometheus};

/// These rules pass on warnings of hosts. Other suites make those faults, and look for them in `z4t status`.
const OF_WARNINGS: [&str; 4] =
    ["Z4ClusterWorkStuck", "Z4RecoveryNeeded", "Z4MaintenanceUnfinished", "Z4ConfigurationNeedsAttention"];
const DAY: Duration = Duration::from_secs(86_400);
/// For how long the healthy cluster is watched: longer than any alert needs to fire.
const HEALTHY_FOR: Duration = Duration::from_secs(10);
/// The pause between two pushes of the load.
const PUSH_EVERY: Duration = Duration::from_millis(200);
/// The delay of each sync on the slow disk. With a much longer one, the host would count as impaired.
const SLOW_SYNC: Duration = Duration::from_millis(40);
/// The pace of the pushes that keep the slow disk busy, and how many may be in flight.
const FLOOD_EVERY: Duration = Duration::from_millis(5);
const FLOOD_CALLS_MAX: usize = 64;

/// Runs the test with the programs in this folder.
pub(super) async fn run(programs: &Path) -> Result<()> {
    let mut hosts = Hosts::start(programs).await?;
    let mut prometheus = Prometheus::start(&hosts).await?;
    let client = hosts.admin.clone();

    // Of the mails, every tenth fails once.
    let _mail = client.consumer("mail").run(async |task: Task| {
        match task.payload.is_empty() && task.deliveries == 1 {
            true => Err(HandlerError::new("the relay is busy")),
            false => Ok(()),
        }
    })?;
    let _reports = client.consumer("reports").run(async |_: Task| Ok::<_, HandlerError>(()))?;
    let _throttled = client.consumer("throttled").run(async |_: Task| Ok::<_, HandlerError>(()))?;
    let _one_bad =
        client.consumer("one-bad").run(async |_: Task| Err::<(), _>(HandlerError::new("bad input")))?;
    let _invoices = client
        .consumer("invoices")
        .run(async |_: Task| Err::<(), _>(HandlerError::new("no such customer").for_good()))?;
    client.create_schedule("reports", "often", SchedulePatch::new().cron("@every 1s")).await?;
    for queue in (0..21).map(|number| format!("tomorrow/{number}")).chain(["reports".into()]) {
        client.create_batch(&queue, vec![NewTask::new("later").delay(DAY); 5]).await?;
    }

    let steps = async {
        healthy(&hosts, &mut prometheus).await?;
        faults_in_operation(&mut hosts, &mut prometheus).await?;
        failures_of_hosts(&mut hosts, &mut prometheus).await
    };
    tokio::select! {
        result = steps => result?,
        () = push(&client, "mail", Duration::ZERO) => {}
        () = push(&client, "uploads", DAY) => {}
    }
    // Those of the outbox need PostgreSQL, so `outbox --long` makes their faults.
    let has_own_test =
        |alert: &str| alert.starts_with("Z4Outbox") || alert == HOST_BUSY || OF_WARNINGS.contains(&alert);
    let is_tried = |alert: &str| prometheus.has_fired(alert) || has_own_test(alert);
    let untried = Vec::from_iter(alerts()?.into_iter().filter(|alert| !is_tried(alert)));
    ensure!(untried.is_empty(), "no step makes the fault of {untried:?}; add one");
    hosts.servers.check()
}

/// Pushes tasks until it is dropped. The faults make some pushes fail, and it goes on.
async fn push(client: &Client, queue: &str, delay: Duration) {
    for number in 0..=u64::MAX {
        let task = NewTask::new(if number % 10 == 0 { "" } else { "hello" }).delay(delay);
        drop(client.create_batch(queue, vec![task]).await);
        tokio::time::sleep(PUSH_EVERY).await;
    }
}

async fn healthy(hosts: &Hosts, prometheus: &mut Prometheus) -> Result<()> {
    let (shard, leader) = hosts.leader_of("mail").await?;
    let next = &hosts.servers[(leader + 1) % hosts.servers.len()].id;
    WAIT.until("another host leads", async || hosts.admin.transfer_leader(shard, next).await.map(Some))
        .await?;
    prometheus.until_all_are_scraped().await?;
    prometheus.check_files_and_metrics(hosts).await?;
    say!("promtool accepts the settings, the rules, and the metrics of each host");
    let expressions = expressions()?;
    for expression in &expressions {
        prometheus.until_it_has_data(expression).await?;
    }
    say!("all {} expressions of the Grafana dashboard return data", expressions.len());
    prometheus.expect_after(HEALTHY_FOR, "healthy under load, after a change of leader", &[]).await
}

/// Makes the faults that leave all hosts working, and ends them again.
async fn faults_in_operation(hosts: &mut Hosts, prometheus: &mut Prometheus) -> Result<()> {
    let client = hosts.admin.clone();
    let limit = |tasks| QueuePatch::new().max_backlog(tasks);

    // These are untidy, but healthy. They stay so during all steps, and must raise no alert.
    let long_ago = Millis(RealClock::new().wall().0 - 600_000);
    let old_task = NewTask::new("waits").deliver_at(long_ago);
    client.create_queue("hourly", QueuePatch::new().latency_target(DAY)).await?;
    client.create("hourly", old_task.clone()).await?;
    client.create_queue("throttled", QueuePatch::new().rate(0.1, Some(1))).await?;
    client.create_batch("throttled", vec![old_task.clone(); 1_000]).await?;
    client.create("one-bad", NewTask::new("fails").max_attempts(1_000)).await?;

    let broken =
        client.consumer("receipts").run(async |_: Task| Err::<(), _>(HandlerError::new("no template")))?;
    client.create_batch("receipts", vec![NewTask::new("fails"); 100]).await?;
    client.create_batch("codes", vec![NewTask::new("expires").ttl(Duration::from_secs(1)); 100]).await?;
    let alerts = ["Z4QueueFailing receipts", "Z4QueueFailing codes"];
    prometheus.expect("all attempts of a queue fail; all tasks of another expire", &alerts).await?;

    // Otherwise their alerts would outlast the next steps.
    broken.drain().await?;
    for queue in ["receipts", "codes"] {
        client.purge_queue(queue, &[]).await?;
        client.delete_queue(queue, None).await?;
    }

    client.create("stuck", old_task).await?;
    hosts.issue_certificate(0, 3).await?;
    hosts.fill_disk(Disk::NearlyFull)?;
    let alerts = ["Z4QueueLate stuck", "Z4CertificateExpires peer1", "Z4DiskNearlyFull peer3"];
    prometheus
        .expect("one task without a consumer; a certificate for three days; little disk space", &alerts)
        .await?;

    let of_queue = AlertMatcher { queues: "stuck".into(), ..AlertMatcher::default() };
    let silence = client.create_silence(of_queue, DAY, "we know", "").await?;
    prometheus.expect("the queue is silenced", &alerts[1..]).await?;
    client.delete_silence(silence.id).await?;

    client.pause_queue("stuck", "", "").await?;
    hosts.issue_certificate(0, hosts::CERTIFICATE_DAYS).await?;
    hosts.fill_disk(Disk::Empty)?;
    client.update_queue("reports", limit(1)).await?;
    hosts.set_clock(5)?;
    let alerts = [
        "Z4QueuePaused stuck",
        "Z4ScheduleSkipped reports",
        "Z4QueueStuckOrFull reports",
        "Z4ClockWrong peer2",
    ];
    prometheus
        .expect("the late queue is paused; a schedule's queue is full; a clock is 5 s ahead", &alerts)
        .await?;

    client.purge_queue("stuck", &[]).await?;
    client.resume_queue("stuck").await?;
    client.update_queue("reports", limit(u32::MAX.into())).await?;
    hosts.set_clock(0)?;
    client.create("invoices", NewTask::new("fails")).await?;
    client.update_queue("uploads", limit(1)).await?;
    hosts.break_certificate(0)?;
    let alerts = [
        "Z4QueueHasDeadTasks invoices",
        "Z4CallsRefused",
        "Z4QueueStuckOrFull uploads",
        "Z4CertificateFilesBroken peer1",
    ];
    prometheus
        .expect("a task dies; a producer's queue is full; a certificate file is garbage", &alerts)
        .await?;

    client.purge_queue("invoices", &[PurgeState::Dead]).await?;
    client.update_queue("uploads", limit(u32::MAX.into())).await?;
    hosts.issue_certificate(0, hosts::CERTIFICATE_DAYS).await?;
    // Otherwise an alert could end only because its host is not scraped, and come back in a later step.
    prometheus.expect("the three causes are removed", &[]).await?;
    prometheus.scrape_all_but(Some(hosts.leader_of("mail").await?.1))?;
    prometheus.expect("a leader is missing from Prometheus's targets", &["Z4MetricsIncomplete"]).await?;
    prometheus.scrape_all_but(None)?;
    prometheus.until_all_are_scraped().await
}

async fn failures_of_hosts(hosts: &mut Hosts, prometheus: &mut Prometheus) -> Result<()> {
    hosts.fill_disk(Disk::Full)?;
    prometheus.expect("a disk is full", &["Z4DiskFull peer3", "Z4ShardsDegraded"]).await?;
    hosts.fill_disk(Disk::Empty)?;
    prometheus.expect("there is room again", &[]).await?;

    slow_disk(hosts, prometheus).await?;
    SlowCall::Fsync.set(&hosts.servers, 0, FOR_EVER)?;
    prometheus.expect("a disk hangs", &["Z4HostImpaired peer1", "Z4ShardsDegraded"]).await?;

    hosts.kill(0)?;
    SlowCall::Fsync.set(&hosts.servers, 0, Duration::ZERO)?;
    prometheus.expect("a host is killed", &["Z4HostDown peer1", "Z4ShardsDegraded"]).await?;
    hosts.kill(1)?;
    prometheus
        .expect("the majority is lost", &["Z4HostDown peer1", "Z4HostDown peer2", "Z4ShardsUnavailable"])
        .await?;
    hosts.servers[..2].iter_mut().try_for_each(|server| server.start())?;
    prometheus.expect("both hosts are back", &[]).await?;
    let done = hosts.admin.begin_backup(Default::default()).await?;
    let at_ms = done.at_ms - 2 * DAY.as_millis() as u64;
    hosts
        .admin
        .end_backup(z4_proto::v1::EndBackupRequest { backup: done.backup, saved_at_ms: at_ms })
        .await?;
    hosts.admin.create("mail", NewTask::new("failpoint.push.check")).await.err().context("no bug was hit")?;
    hosts.lose_standby().await?;
    prometheus
        .expect(
            "the last backup is two days old; the standby is down; a push hits a bug",
            &["Z4BackupOverdue", "Z4BugHit", "Z4HostDown far", "Z4StandbyBehind far"],
        )
        .await?;

    // This alert lasts for an hour, so it comes last.
    super::recovery::flip(&(
        super::recovery::files(&hosts.servers.folder().join("peer1"), "wal").pop().context("no log")?,
        100,
    ))?;
    hosts.admin.scrub(z4_proto::v1::ScrubRequest { id: 1 }).await?;
    prometheus
        .expect(
            "a bit has flipped too",
            &["Z4BackupOverdue", "Z4BugHit", "Z4DamageFound peer1", "Z4HostDown far", "Z4StandbyBehind far"],
        )
        .await
}

/// Checks that a slow disk shows in the metrics of [`HOST_BUSY`], and on a quiet machine that the alert fires.
async fn slow_disk(hosts: &Hosts, prometheus: &mut Prometheus) -> Result<()> {
    SlowCall::Fsync.set(&hosts.servers, 0, SLOW_SYNC)?;

    // Load on the machine can only increase the busy time per sync.
    let host = hosts.servers[0].metrics.address();
    let busy = format!(r#"rate(z4_thread_busy_seconds_total{{thread="log",instance="{host}"}}[6s])"#);
    let syncs = "rate(z4_log_fsync_seconds_count[6s])";
    let is_slow = format!("{busy} / ignoring (thread) {syncs} >= {}", SLOW_SYNC.as_secs_f64());
    prometheus.until_it_has_data(&is_slow).await?;
    if !checks_latency() {
        return Ok(());
    }

    // A push does not wait for the earlier ones, so that the log always has something to write.
    let flood = (0..).map(|number| format!("tomorrow/{}", number % 21));
    let flood = stream::iter(flood)
        .then(async |queue| {
            tokio::time::sleep(FLOOD_EVERY).await;
            queue
        })
        .for_each_concurrent(FLOOD_CALLS_MAX, async |queue| {
            drop(hosts.admin.create(&queue, NewTask::new("later").delay(DAY)).await);
        });
    tokio::select! {
        fired = prometheus.expect("a disk cannot keep up", &["Z4HostBusy peer1"]) => fired?,
        () = flood => {}
    }
    Ok(())
}

/// Returns the text of a file in `deploy/`.
fn deployed(path: &str) -> Result<String> {
    let path = workspace::root().join("deploy").join(path);
    std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

/// Returns the names of all alerts.
fn alerts() -> Result<BTreeSet<String>> {
    let rules = deployed("prometheus/alerts.yml")?;
    Ok(rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).map(str::to_owned).collect())
}

/// Returns the expressions of the Grafana dashboard, with values for its variables.
fn expressions() -> Result<Vec<String>> {
    let dashboard: Value = serde_json::from_str(&deployed("grafana/z4.json")?)?;
    let mut expressions = Vec::new();
    for panel in dashboard["panels"].as_array().context("the dashboard has no panels")? {
        // A row that is saved while it is folded hides its panels inside itself.
        ensure!(panel["panels"][0].is_null(), "unfold the row {} before you save", panel["title"]);
        for target in panel["targets"].as_array().into_iter().flatten() {
            let expression =
                target["expr"].as_str().with_context(|| format!("{target} has no expression"))?;
            expressions.push(expression.replace("$job", "z4").replace("$__rate_interval", "30s"));
        }
    }
    Ok(expressions)
}

#[cfg(test)]
mod tests {
    use z4_types::alerts::Condition;

    use super::*;

    /// `z4t`, the dashboard and the metrics show whatever the table has, so only these files can fall behind.
    #[test]
    fn the_rules_and_the_guide_have_every_condition_and_no_other() {
        let page = |path| std::fs::read_to_string(workspace::root().join(path)).expect("exists");
        let guide = page("docs/operations/alerts.md");
        let runbooks = page("docs/operations/runbooks.md");
        let rules = deployed("prometheus/alerts.yml").expect("exists");

        let mut in_rules = BTreeSet::new();
        for rule in rules.split("- alert: ").skip(1) {
            let name = rule.lines().next().expect("has a name");
            let value = |key: &str| rule.lines().find_map(|line| line.trim().strip_prefix(key));
            let selector = value("z4_alerts{condition=");
            assert!(
                selector.is_none_or(|it| it.contains(r#"severity!="info", silenced="false"}"#)),
                "{name}"
            );
            let conditions =
                selector.and_then(|it| it.split('"').nth(1)).or(value("condition: ")).expect(name);
            let delay = value("for: ").unwrap_or("0s");
            in_rules.extend(conditions.split('|').map(|condition| format!("{condition} {name} {delay}")));
            let runbook = format!("docs/operations/runbooks.md#{}", name.to_lowercase());
            assert_eq!(value("guide: "), Some(&*runbook));
        }

        let specs = Vec::from_iter(Condition::ALL.iter().map(|condition| condition.spec()));
        let expected = specs.iter().map(|spec| format!("{} {} {}", spec.name, spec.rule, spec.delay.text()));
        assert_eq!(in_rules, expected.collect());

        for spec in &specs {
            let (name, anchor, severity) = (spec.name, spec.rule.to_lowercase(), spec.severity.name());
            let row = format!("| [`{name}`](runbooks.md#{anchor}) | {severity} | {} |", spec.delay.text());
            assert!(guide.contains(&row), "the guide lacks {row}");
        }
        let rows = guide.matches("`](runbooks.md#z4").count();
        assert_eq!(rows, specs.len(), "the guide has a condition that z4 lacks");

        let mut described = BTreeSet::new();
        for section in runbooks.split("\n#").filter(|section| section.starts_with("## Z4")) {
            let (alert, text) = section["## ".len()..].split_once('\n').expect("a heading and a text");
            for part in ["**Meaning.**", "**Impact.**", "**Diagnosis.**", "**What to do.**"] {
                assert!(text.contains(part), "the runbook of {alert} lacks {part}");
            }
            described.insert(alert.to_owned());
        }
        assert_eq!(described, alerts().expect("are there"));
    }
}
