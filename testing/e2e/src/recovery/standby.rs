//! A standby 80 ms away: a cut link, the loss of the main region, and what the standby costs (ADR-0044).

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};
use z4_client::{Client, Millis, NewTask};
use z4_env::{Clock as _, RealClock};
use z4_proto::v1::RescueRequest;
use z4_testkit::say;

use super::drill::Application;
use super::network::{Link, MAIN_HOSTS};
use super::{Cluster, QUEUES, WAIT, payload, push};

const HOSTS: usize = 6;
const TAKEOVER: &str = "rescue takeover --assume-stopped --yes";

/// Each figure is the median of so many rounds, each with so many pushes, a thousand a second.
const ROUNDS: usize = 7;
const PUSHES: usize = 5_000;
const SLOWDOWN_MAX: f64 = 1.2;

pub(crate) async fn standby(programs: &Path, long: bool) -> Result<()> {
    if long {
        return measure(programs).await;
    }
    let (mut cluster, link) = start(programs, HOSTS, None).await?;
    let mut application = Application::start(&cluster).await?;
    let early = push(&cluster.client()?, 100).await?;
    say!("{}", cluster.says("status", "standby: 3 hosts, at most").await?);
    cluster.refuses(TAKEOVER, "is running").await?;

    // Operators rely on the vote of a host that was "added".
    let members = cluster.servers[0].admin().cluster_info().await?.members;
    let host = members.iter().find(|host| host.standby).context("no host is on standby")?;
    let added = cluster.z4t(&format!("host add {} {}", host.id, host.address)).await?;
    ensure!(added.contains("has no vote"), "{added}");

    // The standby has no votes to give up, so it need not be listed.
    cluster.z4t("host keep peer1 peer2 peer3 --drain --yes").await?;
    cluster.refuses("host keep peer4 --yes", "no host was removed").await?;

    cut_link(&cluster, &link).await?;
    application.has_lost_nothing().await?;
    let events = cluster.z4t("events --cluster --limit 1000").await?;
    let of_standby = Vec::from_iter(
        events.lines().filter(|line| ["peer4", "peer5", "peer6"].iter().any(|host| line.contains(host))),
    );
    ensure!(of_standby.iter().any(|line| line.contains("was added as a learner")), "{events}");
    ensure!(of_standby.iter().all(|line| !line.contains("voter")), "the standby has voted: {events}");

    lose_main_region(&mut cluster, &link).await?;
    application.works().await?;
    cluster.says("audit", "the standby takes over with").await?;
    cluster.refuses(TAKEOVER, "has already taken over").await?;
    cluster.is_redundant().await?;

    // The setting is still there, but no longer counts.
    cluster.power_off(MAIN_HOSTS..HOSTS);
    cluster.power_on(MAIN_HOSTS..HOSTS)?;
    application.works().await?;
    cluster.is_redundant().await?;
    cluster.has(&early).await?;
    say!("the former standby is an ordinary cluster, and the application has gone on");
    Ok(())
}

/// Starts the main region, and all further hosts as its standby. These keep their data in `apart`, if it is given.
async fn start(programs: &Path, hosts: usize, apart: Option<&Path>) -> Result<(Cluster, Link)> {
    let mut cluster = Cluster::secured(programs, hosts, &[])?;
    cluster.use_names(apart.is_some())?;
    for server in &mut cluster.servers[MAIN_HOSTS..] {
        server.set("Z4_STANDBY", "true");
        if let Some(folder) = apart.map(|apart| apart.join(&server.id)) {
            server.set("Z4_DB_DATA_DIR", folder.join("db"));
            server.set("Z4_PEER_DATA_DIR", folder.join("peer"));
        }
    }

    let link = Link::open(&cluster).await?;
    cluster.power_on(0..hosts)?;
    caught_up(&cluster).await?;
    cluster.settled().await?;
    Ok((cluster, link))
}

/// Waits until all hosts of the standby say that they have everything up to this call.
pub(super) async fn caught_up(cluster: &Cluster) -> Result<()> {
    let began = Instant::now();
    let client = cluster.servers[0].admin();
    let has_all = async || {
        let waited_ms = began.elapsed().as_millis() as u64;
        let lags = client.cluster_info().await?.members.into_iter().filter_map(|host| host.standby_lag_ms);
        anyhow::Ok(lags.filter(|lag| *lag < waited_ms).count() == cluster.servers.len() - MAIN_HOSTS)
    };
    WAIT.until("the standby has caught up", has_all).await.with_context(|| cluster.logs())
}

async fn cut_link(cluster: &Cluster, link: &Link) -> Result<()> {
    link.set_cut(true);
    cluster.z4t("kv set colour blue").await?;
    cluster.z4t("backup create saved").await?;
    cluster.says("host can-stop peer2", "peer2 can stop").await?;
    cluster.z4t("restore saved --shard kv --yes").await?;

    let request = RescueRequest { takeover: true, check: true, ..RescueRequest::default() };
    let refusal = cluster.servers[MAIN_HOSTS].admin().rescue(request).await.err();
    refusal.context("the standby takes a cut link for the loss of the main region")?;

    cluster.z4t("shard split 1 --no-wait").await?;
    let waits =
        async || cluster.servers.iter().any(|server| server.log().contains("is waiting for the standby"));
    WAIT.until("the source of a move keeps its rows", waits).await?;
    let status = cluster.says("status", "tolerates the failure of 1 host").await?;
    ensure!(!status.contains("z4t rescue"), "{status}");
    say!("with a cut link:\n{status}");

    link.set_cut(false);
    cluster.settled().await
}

async fn lose_main_region(cluster: &mut Cluster, link: &Link) -> Result<()> {
    // The link breaks first, so the main region confirms pushes that the standby never gets.
    let client = cluster.client()?;
    let began = RealClock::new().wall();
    let mut confirmed = Vec::new();
    let disaster = async {
        caught_up(cluster).await?;
        caught_up(cluster).await?;
        link.set_cut(true);
        let cut_at = RealClock::new().wall();
        let is_behind = async || {
            let status: Value = serde_json::from_str(&cluster.z4t("status -o json").await?)?;
            anyhow::Ok(status["standby_lag_ms"].as_u64() > Some(4_000))
        };
        WAIT.until("the lag grows", is_behind).await.map(|()| cut_at)
    };
    let cut_at = tokio::select! {
        cut_at = disaster => cut_at?,
        failed = keep_pushing(&client, &mut confirmed) => return failed,
    };
    cluster.power_off(0..HOSTS);
    cluster.power_on(MAIN_HOSTS..HOSTS)?;

    cluster.says("rescue takeover --yes", "cannot check whether").await?;
    say!("{}", cluster.z4t("rescue takeover --assume-stopped --dry-run").await?);
    cluster.says("status", "z4t rescue takeover").await?;
    let done: Value = serde_json::from_str(&cluster.z4t(&format!("{TAKEOVER} -o json")).await?)?;
    let until =
        done["complete_until"].as_str().context("the takeover does not say up to when it has everything")?;
    let until = Millis::from_rfc3339(until, z4_types::values::SubMillisPolicy::Refuse)?;
    ensure!((began..=cut_at).contains(&until), "{until:?} is not between {began:?} and {cut_at:?}");

    let before =
        |time| Vec::from_iter(confirmed.iter().filter(|(at, _)| *at < time).map(|(_, id)| id.clone()));
    cluster.has(&before(until)).await?;
    let loss = cluster.has(&before(Millis::NEVER)).await.err().context("the link was not really cut")?;
    say!(
        "the named time is {} ms before the cut; all {} pushes before it are there; {loss}",
        cut_at.since(until).0,
        before(until).len()
    );
    Ok(())
}

/// Pushes until it is dropped, and notes when each push was confirmed. The shards of other queues stay idle.
async fn keep_pushing(client: &Client, confirmed: &mut Vec<(Millis, String)>) -> Result<()> {
    let clock = RealClock::new();
    let mut pace = interval(Duration::from_millis(5));
    for queue in QUEUES[..2].iter().cycle() {
        pace.tick().await;
        let id = client.create(queue, NewTask::new(payload(queue))).await?;
        confirmed.push((clock.wall(), id.to_string()));
    }
    Ok(())
}

/// Compares two clusters in turns. A real standby has its own machines, so this one writes to memory.
async fn measure(programs: &Path) -> Result<()> {
    let memory = tempfile::tempdir_in("/dev/shm")?;
    let (alone, _) = start(programs, MAIN_HOSTS, None).await?;
    let (cluster, link) = start(programs, HOSTS, Some(memory.path())).await?;

    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let without = p99_ms(&alone).await?;
        let with = p99_ms(&cluster).await?;
        let status: Value = serde_json::from_str(&cluster.z4t("status -o json").await?)?;
        link.set_cut(true);
        let cut = p99_ms(&cluster).await?;
        link.set_cut(false);
        caught_up(&cluster).await?;

        let lag = &status["standby_lag_ms"];
        say!(
            "p99: {without:.2} ms without a standby, {with:.2} with it (lag {lag} ms), {cut:.2} with its link cut"
        );
        rounds.push([without, with, cut]);
    }

    let [without, with, cut] =
        [0, 1, 2].map(|case| percentile(rounds.iter().map(|round| round[case]).collect(), 50));
    say!(
        "medians: {without:.2} ms, {with:.2} ms ({:.2}x), {cut:.2} ms ({:.2}x)",
        with / without,
        cut / without
    );
    ensure!(with.max(cut) <= SLOWDOWN_MAX * without, "the standby costs more than {SLOWDOWN_MAX}x");
    Ok(())
}

/// Pushes at a fixed rate, however slow the answers are.
async fn p99_ms(cluster: &Cluster) -> Result<f64> {
    let client = cluster.client()?;
    // This finds the leaders, and opens the connections.
    for _ in 0..3 {
        push(&client, 1).await?;
    }

    let mut pace = interval(Duration::from_millis(1));
    let mut pushes = JoinSet::new();
    for queue in QUEUES.into_iter().cycle().take(PUSHES) {
        pace.tick().await;
        let client = client.clone();
        let began = Instant::now();
        pushes.spawn(async move {
            client.create(queue, NewTask::new(payload(queue))).await?;
            Ok(began.elapsed().as_secs_f64() * 1_000.0)
        });
    }
    Ok(percentile(pushes.join_all().await.into_iter().collect::<Result<_>>()?, 99))
}

fn percentile(mut values: Vec<f64>, percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() * percent / 100]
}
