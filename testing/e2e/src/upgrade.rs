//! Upgrades three hosts under load, goes back, and upgrades them for good (P15).
//!
//! The long test starts with the real previous release. It goes to this build, on to a next release that it makes from
//! `testing/e2e/next-release.patch`, all the way back, and forward again. The short one restarts a single program.

use std::cell::Cell;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use z4_client::{Client, NewTask};
use z4_testkit::crash::{CrashTest, Load};
use z4_testkit::{Servers, TIMEOUT, say};

use super::pushers::Pushers;
use super::recovery::places;
use super::store::WAIT;
use super::tools::{self, shell};
use crate::{previous_release, workspace};

/// How long each mix of programs runs.
const MIXED: Duration = Duration::from_secs(2);

pub(super) async fn run(programs: &Path, is_long: bool) -> Result<()> {
    let own = programs.join("z4");
    let mut old = own.clone();
    let mut stages = vec![("this build", own)];
    if is_long {
        old = previous_release::DEBUG.folder()?.join("z4");
        let next = build_next().await?;
        stages.extend([
            ("the next release", next.clone()),
            ("the previous release", old.clone()),
            ("the next release again", next),
        ]);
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
    let pushers = Pushers::start(Client::connect(servers.addresses())?, command.clone());
    let mut test = CrashTest::start(&mut servers, Load::light(1))?;

    for (what, program) in &stages {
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
        WAIT.until("the replicas agree", async || z4t("shard verify").await.map(|_| true)).await?;
        say!("{what}:\n{}", z4t("upgrade status").await?);
    }
    // The patch marks its rows and its command with these words.
    let has_new_bytes = || {
        [("runs", "row 2"), ("wal", "command 2")]
            .map(|(files, mark)| !places(&folder, files, mark).is_empty())
    };
    ensure!(has_new_bytes() == [false; 2], "new formats were written too early");
    say!("finished:\n{}", z4t("upgrade finish").await?);
    test.watch(MIXED, |_| false).await?;
    pushers.finish(test).await?;
    say!("{}", z4t("shard verify --deep").await?);
    if is_long {
        check_new_field(&servers, Some("blue")).await?;
        servers[0].stop()?;
        ensure!(has_new_bytes() == [true; 2], "the new formats are not used");
        let files = || shell(&folder, "find peer1 -type f | sort | xargs cksum");
        let before = files().await?;
        install(0, &old)?;
        servers[0].start()?;
        ensure!(
            !servers[0].wait()?.success() && files().await? == before,
            "the old program has not left the data alone"
        );
        ensure!(servers[0].log_tail().contains("needs z4 0.2.999 or later"), "{}", servers[0].log_tail());
        say!("{}", servers[0].log().lines().last().unwrap_or_default());
    }
    Ok(())
}

/// Checks that every host shows a new task with this colour. The patch adds that field, and shows it as metadata.
async fn check_new_field(servers: &Servers, expected: Option<&str>) -> Result<()> {
    let id = servers[0].admin().create("coloured", NewTask::new("x")).await?;
    for server in servers.iter() {
        let task = server.admin().get(id).await?;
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
