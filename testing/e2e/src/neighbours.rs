//! One user of a secured cluster tries to stop the others (P18). Each of these attacks has once worked.
//!
//! Each attack has a user of its own, and checks that its old effect is gone. Meanwhile another tenant pushes, and none
//! of its pushes may fail. While the attack still goes on, `z4t user remove` must work. With `--long`, the p99 of the
//! pushes is compared with that just before the attack. Names after `--` choose some of the attacks.

mod data;
mod floods;
mod tenant_cluster;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::LocalBoxFuture;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};
use z4_client::{ClientBuilder, NewTask};
use z4_testkit::{TIMEOUT, say};

use tenant_cluster::{OngoingAttack, Tenant, TenantCluster};

/// How much slower the other tenant may get.
const SLOWDOWN_MAX: f64 = 3.0;
/// How often it pushes, whether or not the last push was answered: with `--long`, and without.
const PUSH_INTERVAL_LONG: Duration = Duration::from_millis(5);
const PUSH_INTERVAL_SHORT: Duration = Duration::from_millis(50);
/// How long it pushes before an attack, and after the attack has built up: with `--long`, and without.
const MEASURED_LONG: Duration = Duration::from_secs(4);
const MEASURED_SHORT: Duration = Duration::from_millis(200);

/// An attack makes thousands of calls, so it gets more time than a single wait.
const ATTACK_TIMEOUT: Duration = TIMEOUT.saturating_mul(5);

type Attack = for<'a> fn(&'a TenantCluster, &'a Tenant) -> LocalBoxFuture<'a, Result<OngoingAttack>>;

/// The name of each attack and of its user, and the user's role. If `transaction` works, the cluster is lost.
const ATTACKS: [(&str, Option<&str>, Attack); 11] = [
    ("request-ids", Some("key-writer"), |scene, user| Box::pin(data::take_request_ids(scene, user))),
    ("task-ids", Some("admin"), |scene, user| Box::pin(data::use_up_task_ids(scene, user))),
    ("kept-tasks", Some("producer"), |scene, user| Box::pin(data::keep_expired_tasks(scene, user))),
    ("unseen", Some("admin"), |scene, user| Box::pin(data::act_unseen(scene, user))),
    ("watchers", Some("key-reader"), |scene, user| Box::pin(floods::watch_long_keys(scene, user))),
    ("half-pushes", None, |scene, user| Box::pin(floods::leave_pushes_unfinished(scene, user))),
    ("slow-reads", Some("viewer"), |scene, user| Box::pin(floods::occupy_sql_and_watches(scene, user))),
    ("silence", None, |scene, _| Box::pin(floods::connect_silently(scene))),
    ("fleet", Some("consumer"), |scene, user| Box::pin(floods::connect_idle_workers(scene, user))),
    ("transaction", Some("key-writer"), |scene, user| Box::pin(data::sort_keys_endlessly(scene, user))),
    ("queues", Some("producer"), |scene, user| Box::pin(data::use_up_queues(scene, user))),
];

/// Runs the test.
pub(super) async fn run(programs: &Path, long: bool, only: &[String]) -> Result<()> {
    let names = ATTACKS.map(|(name, ..)| name);
    ensure!(only.iter().all(|name| names.contains(&name.as_str())), "the attacks are: {}", names.join(", "));

    let mut scene = TenantCluster::start(programs).await?;
    let mut failed = Vec::new();
    for (name, role, attack) in ATTACKS {
        // Creating 50,000 queues takes a minute.
        let is_chosen =
            if only.is_empty() { long || name != "queues" } else { only.iter().any(|chosen| chosen == name) };
        if !is_chosen {
            continue;
        }
        let user = scene.add_tenant(name, role).await?;
        match name {
            "transaction" => data::store_keys(&scene, &user).await?,
            "queues" => data::create_queues(&scene, &user).await?,
            _ => {}
        }
        if let Err(error) = withstand(&scene, &user, attack, long).await {
            say!("{name:<12} FAILED: {error:#}");
            failed.push(name);
        }
    }
    ensure!(failed.is_empty(), "these attacks have worked: {}", failed.join(", "));
    scene.servers.check()
}

async fn withstand(scene: &TenantCluster, user: &Tenant, attack: Attack, long: bool) -> Result<()> {
    // Latencies are sampled for this long.
    let measure = async || {
        sleep(if long { MEASURED_LONG } else { MEASURED_SHORT }).await;
        Ok(())
    };
    let pace = if long { PUSH_INTERVAL_LONG } else { PUSH_INTERVAL_SHORT };
    let usual = p99_during(scene, pace, measure()).await?;

    let attacking = async {
        let _ongoing =
            timeout(ATTACK_TIMEOUT, attack(scene, user)).await.context("the cluster does not answer")??;
        measure().await?;
        scene.z4t(&format!("user remove {} --yes", user.name)).await.map(drop)
    };
    let began = Instant::now();
    let attacked = p99_during(scene, pace, attacking).await?;
    ensure!(scene.client(user)?.who_am_i().await.is_err(), "the removed user still gets in");

    let slowdown = attacked.div_duration_f64(usual);
    say!(
        "{:<12} withstood for {:.0?}; p99 of pushes {attacked:.1?}, usually {usual:.1?} ({slowdown:.1}x)",
        user.name,
        began.elapsed()
    );
    ensure!(!long || slowdown <= SLOWDOWN_MAX, "the other tenant is more than {SLOWDOWN_MAX} times slower");
    Ok(())
}

/// Returns the p99 of the other tenant's pushes. They have a thread of their own, so that our `work` cannot delay them.
async fn p99_during(
    scene: &TenantCluster,
    pace: Duration,
    work: impl Future<Output = Result<()>>,
) -> Result<Duration> {
    let (stop, stopped) = oneshot::channel();
    let (connect, connected) = oneshot::channel();
    let builder = scene.builder(&scene.victim);
    let pushing = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(push_steadily(builder, pace, connect, stopped))
    });
    if connected.await.is_ok() {
        work.await?;
    }
    drop(stop);

    let mut latencies = pushing.await?.context("a push of the other tenant has failed")?;
    latencies.sort_unstable();
    latencies.get(latencies.len() * 99 / 100).copied().context("nothing was pushed")
}

async fn push_steadily(
    builder: ClientBuilder,
    pace: Duration,
    connected: oneshot::Sender<()>,
    mut stopped: oneshot::Receiver<()>,
) -> Result<Vec<Duration>> {
    let client = builder.build()?;
    client.create("shop/orders", NewTask::new("first")).await?;
    connected.send(()).ok();

    let mut pushes = JoinSet::new();
    let mut ticks = interval(pace);
    while pushes.is_empty() || stopped.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
        ticks.tick().await;
        let client = client.clone();
        let began = Instant::now();
        pushes.spawn(async move {
            client.create("shop/orders", NewTask::new("order")).await.map(|_| began.elapsed())
        });
    }
    Ok(pushes.join_all().await.into_iter().collect::<Result<_, _>>()?)
}
