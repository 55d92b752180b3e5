//! Upgrades three hosts under load, goes back, and upgrades them for good (P15).
//!
//! The load comes from this build's client, and from the `z4t` of the release that the hosts have begun with.
//! That `z4t` also fills a backlog with every task feature before each stage, and drains it afterwards.

use std::cell::Cell;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use z4_client::{Client, NewTask};
use z4_testkit::crash::{CrashTest, LoadConfig};
use z4_testkit::{Server, Servers, TIMEOUT, checks_latency, say};

use super::pushers::Pushers;
use super::recovery::{places, upgrade_retired_directories};
use super::store::WAIT;
use super::tools::{self, shell};
use crate::{previous_release, workspace};

/// How long each mix of programs runs.
const MIXED: Duration = Duration::from_secs(2);

/// Which programs the hosts run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UpgradeRoute {
    /// Only this build, which is restarted.
    Restart,
    /// The real previous release, this build, and both once more.
    ToThisBuild,
    /// The same, but on to a release that is made from `testing/e2e/next-release.patch`.
    ToNextRelease,
}

pub(super) async fn run(programs: &Path, route: UpgradeRoute) -> Result<()> {
    let first = if route == UpgradeRoute::Restart {
        programs.to_owned()
    } else {
        previous_release::DEBUG.folder()?
    };
    let old = first.join("z4");
    let mut stages = vec![("this build", programs.join("z4"))];
    if route == UpgradeRoute::ToNextRelease {
        stages.push(("the next release", build_next().await?));
    }
    if route != UpgradeRoute::Restart {
        stages.extend([("the previous release", old.clone()), stages[stages.len() - 1].clone()]);
    }

    let links = tempfile::tempdir()?;
    let count = Cell::new(0);
    let link = |host: usize| links.path().join(host.to_string());
    let install =
        |host, program: &Path| std::fs::remove_file(link(host)).and_then(|()| symlink(program, link(host)));
    (0..3).try_for_each(|host| symlink(&old, link(host)))?;
    let mut servers =
        Servers::new(&std::env::temp_dir(), 3, || Command::new(link(count.replace(count.get() + 1))))?;
    servers.start().await?;
    let (command, folder) =
        (tools::z4t(programs, ("Z4_TARGET", servers.addresses().join(","))), servers.folder().to_owned());
    let z4t = async |words: &str| tools::with_words(command(), words).await;
    let old_z4t = tools::z4t(&first, ("Z4_TARGET", servers.addresses().join(",")));
    let backlog = Backlog::new(route, &first, &servers);
    backlog.run("fill", "first").await?;
    let backup = links.path().join("saved").display().to_string();
    for words in ["task push early letter", "kv set early bird", &format!("backup create {backup}")] {
        tools::with_words(old_z4t(), words).await?;
    }

    let first_version = cluster_version(&servers[0]).await?;

    // That the default timeouts cover a restart is a latency limit.
    let pushers = if route != UpgradeRoute::Restart || checks_latency() {
        Pushers::start(Client::connect(servers.addresses())?, old_z4t)
    } else {
        Pushers::start(Client::builder(servers.addresses()).timeout(TIMEOUT).build()?, move || {
            let mut command = old_z4t();
            command.arg("--timeout=60s");
            command
        })
    };
    let mut test = CrashTest::start(&mut servers, LoadConfig::light(1))?;

    for (stage, (what, program)) in stages.iter().enumerate() {
        let prefix = format!("stage-{stage}");
        backlog.run("fill", &prefix).await?;
        for host in 0..3 {
            z4t(&format!("host can-stop peer{} --wait 60s", host + 1)).await?;
            test.outage_begins();
            test.servers[host].stop()?;
            ensure!(
                z4t(&format!("host can-stop peer{}", (host + 1) % 3 + 1)).await.is_err(),
                "a second host may stop"
            );
            install(host, program)?;
            test.servers[host].start()?;
            test.servers[host].serving(TIMEOUT).await?;
            test.outage_ends();
            check_new_field(test.servers, None).await?;
            test.watch(MIXED, |_| false).await?;
        }
        backlog.run("drain", &prefix).await?;
        WAIT.until("the replicas agree", async || z4t("shard verify").await.map(|_| true)).await?;
        say!("{what}:\n{}", z4t("upgrade status").await?);
    }
    // The patch marks its rows and its command with these words.
    let has_new_bytes = || {
        [("runs", "row 2"), ("wal", "command 2")]
            .map(|(files, mark)| !places(&folder, files, mark).is_empty())
    };
    ensure!(has_new_bytes() == [false; 2], "new formats were written too early");
    ensure!(cluster_version(&test.servers[0]).await? == first_version, "the version rose too early");
    say!("finished:\n{}", z4t("upgrade finish").await?);
    test.watch(MIXED, |_| false).await?;
    backlog.run("drain", "first").await?;
    for verb in ["fill", "drain"] {
        backlog.run(verb, "last").await?;
    }
    pushers.finish(test).await?;
    say!("{}", z4t("shard verify --deep").await?);
    check_new_field(&servers, (route == UpgradeRoute::ToNextRelease).then_some("blue")).await?;

    servers[0].stop()?;
    ensure!(has_new_bytes() == [route == UpgradeRoute::ToNextRelease; 2], "the new formats are not used");
    if route != UpgradeRoute::Restart {
        install(0, &old)?;
        check_no_way_back(&mut servers).await?;
    }
    drop(servers);
    if route != UpgradeRoute::Restart {
        upgrade_retired_directories(programs, &first).await?;
    }
    check_restore(programs, &backup, |servers| Backlog::new(route, &first, servers)).await
}

/// Runs `upgrade_backlog.sh` with the `z4t` of the release that the hosts have begun with.
struct Backlog {
    z4t: PathBuf,
    target: String,
    /// A plain restart is part of the quick suite, and has no formats to convert.
    is_needed: bool,
}

impl Backlog {
    fn new(route: UpgradeRoute, programs: &Path, servers: &Servers) -> Self {
        let is_needed = route != UpgradeRoute::Restart;
        Self { z4t: programs.join("z4t"), target: servers.addresses().join(","), is_needed }
    }

    async fn run(&self, verb: &str, prefix: &str) -> Result<()> {
        if self.is_needed {
            let mut command = Command::new("bash");
            command.arg(workspace::root().join("testing/e2e/src/upgrade_backlog.sh")).args([verb, prefix]);
            command.env("Z4T", &self.z4t).env("Z4_TARGET", &self.target);
            tools::output(command).await?;
        }
        Ok(())
    }
}

async fn cluster_version(server: &Server) -> Result<String> {
    Ok(server.admin().get_upgrade(Default::default()).await?.version)
}

/// Starts the first host, which has the old program again.
async fn check_no_way_back(servers: &mut Servers) -> Result<()> {
    let folder = servers.folder().to_owned();
    let files = || shell(&folder, "find peer1 -type f | sort | xargs cksum");
    let before = files().await?;

    servers[0].start()?;
    ensure!(
        !servers[0].wait()?.success() && files().await? == before,
        "the old program has not left the data alone"
    );
    ensure!(servers[0].log_tail().contains("needs z4 0.3."), "{}", servers[0].log_tail());
    say!("{}", servers[0].log().lines().last().unwrap_or_default());
    Ok(())
}

/// Fills a new cluster of this build from the backup that was made first.
async fn check_restore(programs: &Path, backup: &str, backlog: impl Fn(&Servers) -> Backlog) -> Result<()> {
    let mut servers = Servers::new(&std::env::temp_dir(), 1, || Command::new(programs.join("z4")))?;
    servers.start().await?;
    let z4t = tools::z4t(programs, ("Z4_TARGET", servers.addresses().join(",")));
    for (words, expected) in [
        (&*format!("restore {backup} --yes"), ""),
        ("restore --release --yes", ""),
        ("consume early --count 1", "letter"),
        ("kv get early", "bird"),
    ] {
        let printed = tools::with_words(z4t(), words).await?;
        ensure!(printed.contains(expected), "`{words}` prints {printed}");
    }
    backlog(&servers).run("drain", "first").await?;
    say!("the first backup is restored");
    Ok(())
}

/// Checks that every host shows a new task with this colour. The patch adds that field, and shows it as metadata.
async fn check_new_field(servers: &Servers, expected: Option<&str>) -> Result<()> {
    let id =
        servers[0].admin_builder().timeout(TIMEOUT).build()?.create("coloured", NewTask::new("x")).await?;
    for server in servers.iter() {
        let task = server.admin_builder().timeout(TIMEOUT).build()?.get(id).await?;
        let colour = task.metadata.get("colour").map(String::as_str);
        ensure!(colour == expected, "{} shows the colour {colour:?}, not {expected:?}", server.id);
    }
    Ok(())
}

/// Builds a patched copy of the last commit. It shares the compiled dependencies.
async fn build_next() -> Result<PathBuf> {
    let target = workspace::target_dir()?;
    let (copy, root) = (target.join("next-release"), workspace::root().display());
    std::fs::create_dir_all(&copy)?;
    shell(&copy, &format!("git init -q && git fetch -q --depth 1 '{root}' HEAD && git reset -q --hard FETCH_HEAD && git apply testing/e2e/next-release.patch")).await?;
    let arguments = "build --package z4 --package z4-workspace-hack --bin z4-next --target-dir".split(' ');
    ensure!(
        workspace::cargo().current_dir(copy).args(arguments).arg(&target).status()?.success(),
        "cannot build the next release"
    );
    Ok(target.join("debug/z4-next"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patch_for_the_next_release_still_applies() {
        let patch = "testing/e2e/next-release.patch";
        if let Err(error) = workspace::output(Command::new("git").args(["apply", "--check", patch])) {
            panic!(
                "{error:#}\nAdapt {patch} to your change, and try it with `cargo xtask e2e upgrade --long`."
            );
        }
    }
}
