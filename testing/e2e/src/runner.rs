//! Starts the tests that the command line has chosen.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use z4_testkit::{run_until_signal, say};

use crate::catalog::{self, Test};
use crate::options::Arguments;
use crate::store::Store;
use crate::{
    architectures, batch, cluster, coredns, costs, crash, fleet, gateway, helm, json, kubernetes, mixed,
    monitoring, neighbours, parallel, patroni, previous_release, recovery, report, scripts, secured, tools,
    upgrade,
};

/// Runs the chosen tests, each with a new cluster, or lists all. A failed test does not stop the others.
///
/// # Errors
/// If a test has failed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let tests = arguments.tests()?;
    if tests.is_empty() {
        catalog::list();
        return Ok(());
    }

    ensure!(
        std::env::consts::OS == "linux",
        "the end-to-end tests run only on Linux: they need namespaces, /proc and Debian's packages"
    );

    let programs = arguments.programs.folder()?;
    let [test] = tests[..] else {
        return parallel::run(&tests, &programs, arguments);
    };

    let began = Instant::now();
    run_one(test, &programs, arguments).with_context(|| format!("{test} has failed"))?;
    if !arguments.is_isolated {
        say!("{test}: passed in {} s", began.elapsed().as_secs());
    }
    Ok(())
}

fn run_one(test: Test, programs: &Path, arguments: &Arguments) -> Result<()> {
    let &Arguments { long, rounds, hosts, seed, ref more, .. } = arguments;
    let store = async || {
        if arguments.etcd { Store::etcd().await } else { Store::z4(programs, arguments.secured).await }
    };

    match test {
        // Other people's programs.
        Test::Gateway => with_store(store(), gateway::run),
        Test::Coredns => with_store(store(), coredns::run),
        Test::Secured => with_store(Store::z4(programs, true), secured::run),
        Test::Json => with_store(store(), async |store| json::run(store, long).await),
        Test::Patroni => with_store(store(), patroni::run),
        Test::Kubernetes => with_store(store(), kubernetes::run),
        Test::Migration => block_on(kubernetes::migrate(programs)),
        Test::Monitoring => block_on(monitoring::run(programs)),
        Test::Etcdctl => cluster::etcdctl::run(&tools::install("etcdctl")?.join("etcdctl"), programs),
        Test::EtcdClients => cluster::clients::libraries(programs, more),

        // Faults and operations.
        Test::Crash => crash::run(programs, hosts.unwrap_or(1), rounds.get(), seed, long),
        Test::Batch => block_on(batch::run(programs, long, more)),
        Test::Fleet => block_on(fleet::run(programs, long, more)),
        Test::Resources => block_on(crate::resources::run(programs, more)),
        Test::Costs => block_on(costs::run(programs, long, arguments.minutes, seed)),
        Test::Walk => cluster::walk_processes(programs, hosts.unwrap_or(3)),
        Test::Compose => cluster::walk_containers(programs),
        Test::Starts => cluster::starts::run(programs, rounds.get(), seed),
        Test::Salvage => block_on(recovery::salvage(programs)),
        Test::Containment => block_on(recovery::containment(programs, long)),
        Test::Damage => block_on(recovery::damage(programs, long, seed)),
        Test::Mistakes => block_on(recovery::mistakes(programs)),
        Test::Copies => block_on(recovery::copies(programs)),
        Test::Disasters => block_on(recovery::disasters(programs)),
        Test::Backup => block_on(recovery::backup(programs, long)),
        Test::Lives => block_on(recovery::lives(programs)),
        Test::Rescue => block_on(recovery::rescue(programs)),
        Test::Standby => block_on(recovery::standby(programs, long)),
        Test::Progress => block_on(recovery::progress(programs, more)),
        Test::Scrub => block_on(recovery::scrub(programs)),
        Test::Steady => block_on(report::leader_stability::run(programs, arguments.minutes, more)),
        Test::Upgrade if long => block_on(upgrade::run(programs, upgrade::UpgradeRoute::ToNextRelease)),
        Test::Upgrade => block_on(upgrade::run(programs, upgrade::UpgradeRoute::Restart)),
        Test::RealUpgrade => block_on(upgrade::run(programs, upgrade::UpgradeRoute::ToThisBuild)),
        Test::Neighbours => block_on(neighbours::run(programs, long, more)),
        Test::Mixed => block_on(mixed::run(programs)),
        Test::Architectures => block_on(architectures::run(programs, more)),
        Test::Releases => block_on(recovery::releases(programs)),
        Test::Record => block_on(recovery::record(programs)),

        // These change mounts and the network.
        Test::Helm | Test::HelmTemplate if !arguments.is_isolated => {
            // Its build may have to download crates.
            previous_release::DEBUG.folder()?;
            in_namespaces(test, helm::TOOLS, programs, arguments)
        }
        Test::Report if !arguments.is_isolated => in_namespaces(test, report::TOOLS, programs, arguments),
        Test::Stalls if !arguments.is_isolated => {
            in_namespaces(test, report::stalls::TOOLS, programs, arguments)
        }
        Test::Stalls => block_on(report::stalls::run(programs, long, more)),
        Test::Helm => block_on(helm::managed(programs)),
        Test::HelmTemplate => block_on(helm::manifests(programs, more)),
        Test::Report => block_on(report::run(programs, arguments.minutes, arguments.skip_fsync, seed)),

        // These are written in other languages.
        Test::Conformance if long => {
            scripts::run(&format!("{} --long", scripts::CONFORMANCE), programs, more)
        }
        Test::Conformance => scripts::run(scripts::CONFORMANCE, programs, more),
        Test::Outbox if long => scripts::run(scripts::OUTBOX_LONG, programs, more),
        Test::Outbox => scripts::run(scripts::OUTBOX, programs, more),
        Test::Webhooks if long => scripts::run(&format!("{} -s --long", scripts::WEBHOOKS), programs, more),
        Test::Webhooks => scripts::run(scripts::WEBHOOKS, programs, more),
        Test::WebhooksSpeed => scripts::run(scripts::WEBHOOKS_SPEED, programs, more),
        Test::Sqs if long => scripts::run(&format!("{} -s --long", scripts::SQS), programs, more),
        Test::Sqs => scripts::run(scripts::SQS, programs, more),
        Test::SqsClients => scripts::run(scripts::SQS_CLIENTS, programs, more),
        Test::SqsSpeed => scripts::run(scripts::SQS_SPEED, programs, more),
        Test::Shop => {
            let mut options = vec![format!("--minutes={}", arguments.minutes)];
            options.extend(seed.map(|seed| format!("--seed={seed}")));
            options.extend(arguments.skip_fsync.then(|| "--skip-fsync".to_owned()));
            options.extend_from_slice(more);
            scripts::run(scripts::SHOP, programs, &options)
        }
        Test::ShopUpgrade => {
            let (server, sources) = (previous_release::DEBUG.folder()?.join("z4"), tempfile::tempdir()?);
            previous_release::unpack(sources.path())?;
            let paths = [sources.path(), &server].map(|path| path.display().to_string());
            scripts::run(scripts::SHOP_UPGRADE, programs, &paths)
        }
        Test::Python => scripts::run(scripts::PYTHON, programs, more),
        Test::Clients => scripts::run(scripts::CLIENTS, programs, more),
        Test::Django => scripts::run(scripts::DJANGO, programs, more),
        Test::WebApps => scripts::run(scripts::WEB_APPS, programs, more),
        Test::CeleryVersions => scripts::run(scripts::CELERY_VERSIONS, programs, more),
        Test::CelerySuite => scripts::run(scripts::CELERY_SUITE, programs, more),
        Test::Airflow => scripts::run(scripts::AIRFLOW, programs, more),
        Test::CeleryFaults => scripts::run(scripts::CELERY_FAULTS, programs, more),
        Test::Browser => scripts::run(scripts::BROWSER, programs, more),
        Test::Logins => scripts::run(scripts::LOGINS, programs, more),
        Test::Shipped => scripts::run(scripts::SHIPPED, programs, more),
        Test::Chart => scripts::run(scripts::CHART, programs, more),
        Test::Tutorials => scripts::run(scripts::TUTORIALS, programs, more),
        Test::ProductionPath => scripts::run(scripts::PRODUCTION_PATH, programs, more),
        Test::Site => scripts::run(scripts::SITE, programs, more),
        Test::Snippets => scripts::run(scripts::SNIPPETS, programs, more),
        Test::Accounts => scripts::run(scripts::ACCOUNTS, programs, more),
        Test::Million => scripts::run(scripts::MILLION, programs, more),
        Test::Packages if long => scripts::run(scripts::PACKAGES, programs, more),
        Test::Packages => {
            scripts::run(&format!("export FAST_COMPRESSION=1; {}", scripts::PACKAGES), programs, more)
        }
        Test::Image => scripts::run(scripts::IMAGE, programs, more),
        Test::Address => scripts::run(scripts::ADDRESS, programs, more),
        Test::Publishing => scripts::run(scripts::PUBLISHING, programs, more),
        Test::Sql => scripts::run(scripts::SQL, programs, more),
        Test::SqlClients => scripts::run(scripts::SQL_CLIENTS, programs, more),
        Test::SqlCorpus => scripts::run(scripts::SQL_CORPUS, programs, more),
    }
}

fn block_on(test: impl Future<Output = Result<()>>) -> Result<()> {
    run_until_signal(test)?.context("interrupted")
}

/// Runs a test that gets three running hosts, and checks that they still run afterwards.
fn with_store(
    start: impl Future<Output = Result<Store>>,
    test: impl AsyncFnOnce(&mut Store) -> Result<()>,
) -> Result<()> {
    block_on(async {
        let mut store = start.await?;
        test(&mut store).await?;
        store.check()
    })
}

/// Runs a test with a network, mounts and processes of its own, which all end with it.
fn in_namespaces(test: Test, needed: &[&str], programs: &Path, arguments: &Arguments) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "{test} mounts file systems, so run it as root");

    // Nothing can be downloaded from inside.
    for tool in needed {
        tools::install(tool)?;
    }

    let folder = tempfile::tempdir()?;
    let mut command = tokio::process::Command::new("env");
    if test == Test::Stalls {
        command.args(["sh", "-ec", report::stalls::WITH_WATCHDOG, "sh"]);
    }
    command
        .arg("unshare")
        .args("--net --mount --uts --pid --fork --kill-child --mount-proc sh -ec".split(' '))
        .args([r#"ip link set lo up; mount -t tmpfs z4 /dev/shm; "$@"; exit"#, "sh"])
        .arg(std::env::current_exe()?)
        .args(["e2e", "--is-isolated"])
        .args(arguments.for_child(test, programs))
        .env("TMPDIR", folder.path())
        .kill_on_drop(true);
    block_on(async {
        ensure!(command.status().await?.success(), "see above");
        Ok(())
    })
}
