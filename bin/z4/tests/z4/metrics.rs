//! Holds the metrics of three hosts against what the API tells `z4t`. Each gauge is combined as its own help text says.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use z4_client::{
    Client, HandlerError, LeaseOptions, Millis, NewTask, QueueStats, QueueStatus, Task, Verdict,
};
use z4_env::{Clock as _, RealClock};
use z4_testkit::{Poller, Servers, TIMEOUT, http, until};

const AGE: &str = "z4_queue_oldest_due_age_seconds";
const DAY: Duration = Duration::from_secs(86_400);
const WAIT: Poller = Poller::at_most(TIMEOUT).every(Duration::from_millis(250));

/// Reads one number of a queue.
type Number = fn(&QueueStats) -> u64;

const GAUGES: [(&str, Number); 9] = [
    ("z4_queue_waiting_tasks", |stats| stats.waiting),
    ("z4_queue_due_tasks", |stats| stats.due),
    ("z4_queue_due_in_1m_tasks", |stats| stats.due_in_1m),
    ("z4_queue_due_in_5m_tasks", |stats| stats.due_in_5m),
    ("z4_queue_due_in_60m_tasks", |stats| stats.due_in_60m),
    ("z4_queue_leased_tasks", |stats| stats.leased),
    ("z4_queue_blocked_tasks", |stats| stats.blocked),
    ("z4_queue_dead_tasks", |stats| stats.dead),
    ("z4_queue_finished_tasks", |stats| stats.finished),
];

/// The pages of all hosts that are running.
struct Scrape(Vec<String>);

impl Scrape {
    async fn of(servers: &Servers) -> Result<Self> {
        let mut pages = Vec::new();
        for server in servers.iter().filter(|server| server.pid().is_some()) {
            let (status, page) = http(&server.metrics.address(), "GET /metrics", &[], "").await?;
            ensure!(status == 200, "{} answers {status}: {page}", server.id);
            pages.push(page);
        }
        Ok(Self(pages))
    }

    fn lines(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flat_map(|page| page.lines())
    }

    /// Returns the samples of a metric whose labels contain `labels`.
    fn samples(&self, name: &str, labels: &str) -> Vec<f64> {
        let rests = self.lines().filter_map(|line| line.strip_prefix(name)?.rsplit_once(' '));
        let ours = rests.filter(|(has, _)| (has.is_empty() || has.starts_with('{')) && has.contains(labels));
        ours.map(|(_, value)| value.parse().expect("a number")).collect()
    }

    /// Combines those samples as the help text says.
    fn combined(&self, name: &str, labels: &str) -> Result<f64> {
        let start = format!("# HELP {name} ");
        let help =
            self.lines().find(|line| line.starts_with(&start)).with_context(|| format!("no {name}"))?;
        let combine: fn(f64, f64) -> f64 = match help.rsplit(' ').next() {
            Some("sum()." | "sum(rate()).") => |a, b| a + b,
            Some("max().") => f64::max,
            Some("min().") => f64::min,
            _ => bail!("cannot combine: {help}"),
        };
        self.samples(name, labels)
            .into_iter()
            .reduce(combine)
            .with_context(|| format!("no {name} with {labels}"))
    }

    fn check(&self, name: &str, labels: &str, expected: u64) -> Result<()> {
        let found = self.combined(name, labels)?;
        ensure!(found == expected as f64, "{name} with `{labels}` is {found}, but the API says {expected}");
        Ok(())
    }

    /// Returns each sample of a counter of tasks, by its host and its name with labels.
    fn counters(&self) -> BTreeMap<(usize, &str), u64> {
        let lines = self.0.iter().enumerate().flat_map(|(at, page)| page.lines().map(move |line| (at, line)));
        let samples = lines.filter(|(_, line)| line.starts_with("z4_tasks_")).map(|(at, line)| {
            let (series, value) = line.rsplit_once(' ').expect("has a value");
            ((at, series), value.parse().expect("a count"))
        });
        samples.collect()
    }
}

async fn start(always: Option<&str>) -> Result<(Servers, Client)> {
    z4_testkit::begin_test();
    let mut servers = Servers::new(&std::env::temp_dir(), 3, || Command::new(crate::Z4))?;
    servers.iter_mut().for_each(|server| server.set("Z4_METRICS_QUEUES", always.unwrap_or_default()));
    servers.start().await?;
    let client = Client::builder(servers.addresses()).timeout(TIMEOUT).build()?;
    Ok((servers, client))
}

fn label(queue: &str) -> String {
    format!("queue={queue:?}")
}

fn now() -> Millis {
    RealClock::new().wall()
}

fn total(queues: &[QueueStatus], number: Number) -> u64 {
    queues.iter().filter_map(|queue| queue.stats.as_ref()).map(number).sum()
}

/// Waits until the gauges agree with the API, in total and for each queue that has a label. Returns them and the
/// queues.
async fn agreed(servers: &Servers, client: &Client) -> Result<(Scrape, Vec<QueueStatus>)> {
    let since = now();
    let compare = async || {
        let (scrape, page) = (Scrape::of(servers).await?, client.list_queue_stats(1_000, "").await?);
        ensure!(page.next.is_none() && page.shards_without_leader.is_empty(), "some queues are missing");
        let queues = page.queues;
        let mut selections = vec![(String::new(), &queues[..])];
        let waiting = Scrape(
            scrape.lines().filter(|line| line.starts_with("z4_queue_waiting")).map(Into::into).collect(),
        );
        for queue in queues.iter().filter(|queue| queue.queue != "_other") {
            let labels = label(&queue.queue);
            match waiting.samples("z4_queue_waiting_tasks", &labels).len() {
                0 => {}
                1 => selections.push((labels, std::slice::from_ref(queue))),
                hosts => bail!("{hosts} hosts report {labels}"),
            }
        }
        for (name, number) in GAUGES {
            let family = Scrape(scrape.lines().filter(|line| line.contains(name)).map(Into::into).collect());
            selections
                .iter()
                .try_for_each(|(labels, queues)| family.check(name, labels, total(queues, number)))?;
        }
        for is_paused in [false, true] {
            let stats = queues
                .iter()
                .filter(|queue| queue.pause.is_some() == is_paused)
                .flat_map(|queue| &queue.stats);
            let due =
                stats.filter_map(|stats| std::time::SystemTime::try_from(stats.oldest_due_at?).ok()).min();
            let due = due.map(|time| time.duration_since(UNIX_EPOCH).expect("is later").as_secs_f64());
            let age_at = |time: Millis| due.map_or(0.0, |due| time.0 as f64 / 1e3 - due);
            let (ages, age) =
                (age_at(since)..=age_at(now()), scrape.combined(AGE, &format!("paused=\"{is_paused}\""))?);
            ensure!(ages.contains(&age), "the greatest age is {age}, but the API says {ages:?}");
        }

        let (shards, hosts) = (client.list_shards().await?, client.cluster_info().await?.members);
        for (name, expected) in [
            ("z4_queues", queues.len()),
            ("z4_queue_paused", queues.iter().filter(|queue| queue.pause.is_some()).count()),
            ("z4_queue_consumers", client.consumers(None).await?.consumers.len()),
            ("z4_surveyed_shards", shards.iter().filter(|shard| shard.kind == "tasks").count()),
            ("z4_cluster_task_shards", shards.iter().filter(|shard| shard.kind == "tasks").count()),
            ("z4_cluster_failures_tolerated", z4_proto::failures_tolerated(&shards)),
            ("z4_cluster_unavailable_shards", 0),
            ("z4_led_shards", shards.len()),
            ("z4_raft_is_leader", shards.len()),
            ("z4_build_info", servers.pids().count()),
        ] {
            scrape.check(name, "", expected as u64)?;
        }
        for state in ["ok", "degraded"] {
            let expected = shards.iter().filter(|shard| shard.state == state).count();
            scrape.check("z4_cluster_shards", &format!("state={state:?}"), expected as u64)?;
        }
        scrape.check("z4_cluster_hosts", "missing", (hosts.len() - servers.pids().count()) as u64)?;
        Ok(Some((scrape, queues)))
    };
    WAIT.until("the metrics agree with the API", compare).await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_stuck_task_shows_among_larger_queues_and_counts_once_whoever_leads() -> Result<()> {
    let (mut servers, client) = start(None).await?;
    for number in 0..21 {
        client.create_batch(&format!("tomorrow/{number}"), vec![NewTask::new("").delay(DAY); 5]).await?;
    }
    client.create("stuck", NewTask::new("")).await?;
    for key in ["YQ==", "Yg=="] {
        let body = format!(r#"{{"key":"{key}"}}"#);
        assert_eq!(http(&servers[0].service.address(), "POST /v3/kv/put", &[], &body).await?.0, 200);
    }
    let is_seen = async |servers: &Servers| {
        let (scrape, _) = agreed(servers, &client).await?;
        scrape.check("z4_queue_waiting_tasks", "", 106)?;
        scrape.check("z4_kv_keys", "", 2)?;
        let age = scrape.combined(AGE, "")?;
        ensure!(age > 0.0 && age == scrape.combined(AGE, &label("stuck"))?, "the greatest age is {age}");
        Ok(())
    };
    is_seen(&servers).await?;

    let leader = servers.leader_of("stuck").await?;
    servers[leader].kill()?;
    is_seen(&servers).await?;
    let is_flagged = async || Scrape::of(&servers).await?.check("z4_queue_without_consumer", "", 1).map(Some);
    WAIT.until("the queue counts as without a consumer", is_flagged).await
}

#[tokio::test(flavor = "multi_thread")]
async fn hundreds_of_queues_add_up_and_the_important_ones_keep_their_names() -> Result<()> {
    z4_testkit::begin_exclusive_test();
    let (servers, client) = start(Some("vip, not yet")).await?;
    let (later, ago) =
        (|seconds| NewTask::new("").delay(Duration::from_secs(seconds)), |ms| Millis(now().0 - ms));
    let names = Vec::from_iter((0..450).map(|number| format!("many/{number}")));
    for names in names.chunks(50) {
        let pushes =
            names.iter().map(|name| client.create_batch(name, vec![NewTask::new("").delay(DAY); 10]));
        futures_util::future::try_join_all(pushes).await?;
    }
    // All of these come after the first hundred of their host, and are smaller.
    client.create("vip", later(86_400)).await?;
    client.create("_other", later(86_400)).await?;
    client.create("stuck", NewTask::new("").deliver_at(ago(600_000))).await?;
    client.create("paused", NewTask::new("").deliver_at(ago(3_600_000))).await?;
    client.pause_queue("paused", "", "").await?;
    let first = client.create("work", NewTask::new("").keep(DAY)).await?;
    client.create_batch("work", vec![NewTask::new("").keep(DAY); 9]).await?;
    client
        .create_batch("work", vec![later(55), later(115), later(175), later(280), later(3_000), later(3_000)])
        .await?;
    let leased = client
        .lease(LeaseOptions { max_tasks: 9, lease: Some(DAY / 2), ..LeaseOptions::one("work") })
        .await?;
    client.create_batch("work", vec![NewTask::new("").after([first]); 5]).await?;
    let verdicts = [vec![Verdict::Ack; 2], vec![Verdict::NackDead { reason: "broken".into() }; 3]].concat();
    let others = leased.iter().filter(|task| task.id != first);
    client.settle(&Vec::from_iter(others.zip(verdicts).map(|(task, verdict)| task.settle(verdict)))).await?;
    let consume = |queue| client.consumer(queue).run(async |_: Task| Ok::<_, HandlerError>(()));
    let _consumers = (consume("many/449")?, consume("vip")?);
    let are_listed = async || client.consumers(None).await.map(|list| list.consumers.len() == 3);
    until("both are listed, besides the holder of the leases", are_listed).await;

    let (before, queues) = agreed(&servers, &client).await?;
    for (name, number) in GAUGES {
        assert!(total(&queues, number) > 0, "{name} was compared with nothing but zeros");
    }
    assert!(
        before.combined("z4_queue_waiting_tasks", &label("_other"))? > 1_000.0,
        "not all queues have names"
    );
    assert!(before.combined(AGE, r#"queue="stuck",paused="false""#)? >= 600.0);
    assert!(before.combined(AGE, r#"queue="paused",paused="true""#)? >= 3_600.0);
    before.check("z4_queue_dead_tasks", &label("work"), 3)?;
    before.check("z4_queue_consumers", &label("vip"), 1)?;
    before.check("z4_tasks_pushed_total", &label("vip"), 1)?;
    before.check("z4_queue_waiting_tasks", &label("not yet"), 0)?;
    assert_eq!(before.samples("z4_queue_waiting_tasks", &label("_other")).len(), 3, "one for each host");

    let (shard, leader) = (client.get_queue("vip").await?.shard, servers.leader_of("vip").await?);
    let next = &servers[(leader + 1) % 3].id;
    WAIT.until("another host leads", async || client.transfer_leader(shard, next).await.map(Some)).await?;
    client.create("vip", later(86_400)).await?;
    client.purge_queue("many/0", &[]).await?;
    let (after, queues) = agreed(&servers, &client).await?;
    after.check("z4_tasks_pushed_total", &label("vip"), 2)?;
    after.check("z4_tasks_pushed_total", "", total(&queues, |stats| stats.created_total))?;
    after.check("z4_tasks_delivered_total", "", total(&queues, |stats| stats.deliveries_total))?;
    after.check("z4_tasks_acked_total", "", total(&queues, |stats| stats.acked_total))?;
    after.check("z4_tasks_failed_total", "", total(&queues, |stats| stats.failed_total))?;
    let counters = after.counters();
    for (series, count) in before.counters() {
        assert!(counters.get(&series) >= Some(&count), "{series:?} has gone down from {count}");
    }
    Ok(())
}
