//! Reads the data directory and the backup that each release has recorded in `testing/e2e/releases` (P15).
//!
//! A recording also has the answers of that release to some questions. Later releases may add fields to them, but must
//! not change any. Directories with a retired cluster version must be refused, untouched (ADR-0069).

use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::Value;
use z4_testkit::say;

use super::tools::shell;
use super::{Cluster, files, push};
use crate::store::WAIT;
use crate::workspace;

/// The recording whose directories have a cluster version that is no longer supported.
const RETIRED: &str = "0.1.0.tar.gz";

/// `#` is `base` for what gets into a checkpoint, and `log` for what does not. Nothing here comes due before 2099.
/// `LARGE` is a payload that compresses well.
const COMMANDS: [&str; 17] = [
    "queue set # --create --retry 5s:10m --max-attempts 5 --events-kept 100",
    "task push # done --repeat 3",
    "consume # --count 3",
    "task push # keyed --key order-7 --priority 7 --meta customer=c7 --deliver-at 2099-01-01T00:00:00Z",
    "task push # grouped --group acme --repeat 3",
    "schedule create # yearly --cron @yearly --payload report",
    "schedule pause # yearly",
    "kv set #/colour blue",
    "role create # --verbs read --queues #",
    "task push # LARGE --repeat 20",
    "batch open # --tasks member --description holiday --on-end #",
    "queue create #-hooks --webhook https://192.0.2.1/hook",
    "queue set letters --create --max-attempts 5",
    "queue set #-orders --create --dead-letter-queue letters",
    "task push #-orders doomed",
    "consume #-orders --count 1 --nack broken --dead",
    // This waits for the dead letter. A dead task stays as it is, whereas a retry would come due.
    "consume letters --count 1 --nack again --dead",
];
/// Spaces separate the arguments, so SQL has tabs.
const QUESTIONS: [&str; 8] = [
    "task export base log after alpha",
    "kv scan -o json",
    "role list -o json",
    "sql SELECT\tname,cron\tFROM\tschedules -o json",
    // A webhook shows in its defaults for attempts and concurrency.
    "sql SELECT\tname,max_attempts,concurrency,dead_letter_queue\tFROM\tqueues -o json",
    "sql SELECT\tid,state,failures,last_error,metadata\tFROM\tall_tasks\tWHERE\tqueue='letters' -o json",
    "batch list base -o json",
    "batch list log -o json",
];

/// Makes the recording of this release.
pub(crate) async fn record(programs: &Path) -> Result<()> {
    let mut cluster = Cluster::start(programs, 1, &[("Z4_LOG_SEGMENT_BYTES", "16MiB".into())]).await?;
    for part in ["base", "log"] {
        cluster.servers[0].stop()?;
        cluster.servers.start().await?;
        for command in COMMANDS {
            cluster.z4t(&command.replace('#', part).replace("LARGE", &"text".repeat(500))).await?;
        }
        cluster.z4t(&format!("task push after x --after {}", push(&cluster.client()?, 50).await?[0])).await?;
    }
    cluster.z4t("backup create backup").await?;
    let mut recorded = serde_json::Map::new();
    for question in QUESTIONS {
        recorded.insert(question.into(), answer(&cluster, question).await?.into());
    }
    std::fs::write(cluster.servers.folder().join("answers.json"), serde_json::to_string(&recorded)?)?;
    cluster.servers[0].kill()?;
    let file = workspace::root().join(concat!("testing/e2e/releases/", env!("CARGO_PKG_VERSION"), ".tar.gz"));
    let pack = format!(
        "tar czf '{}' --exclude '*.spare' --exclude '*.tmp' --exclude STARTED peer1 backup answers.json",
        file.display()
    );
    shell(cluster.servers.folder(), &pack).await.map(drop)
}

pub(crate) async fn releases(programs: &Path) -> Result<()> {
    let recordings = files(&workspace::root().join("testing/e2e/releases"), "gz");
    ensure!(
        recordings.iter().any(|file| file.ends_with(concat!(env!("CARGO_PKG_VERSION"), ".tar.gz"))),
        "this release has no recording; run `cargo xtask e2e record`"
    );
    for file in recordings {
        let mut cluster = Cluster::start(programs, 1, &[]).await?;
        shell(cluster.servers.folder(), &format!("tar xzf '{}' backup answers.json", file.display())).await?;
        cluster.z4t("restore backup").await?;
        compare(&cluster).await?;
        let name = file.file_name().unwrap_or_default().display();
        say!("the backup of {name} gives the recorded answers");

        replace_directories(&mut cluster, &file).await?;
        if file.ends_with(RETIRED) {
            check_refusal(&mut cluster).await?;
            say!("the directories of {name} are refused, untouched");
        } else {
            check_directories(&mut cluster).await?;
            say!("the directories of {name} give the recorded answers");
        }
    }
    Ok(())
}

/// Follows the advice of the refusal: the `previous` release finishes its upgrade, and then this build takes over. The
/// directories still have rows and log entries of the retired version.
pub(crate) async fn upgrade_retired_directories(programs: &Path, previous: &Path) -> Result<()> {
    let mut old = Cluster::start(previous, 1, &[]).await?;
    replace_directories(&mut old, &workspace::root().join("testing/e2e/releases").join(RETIRED)).await?;
    old.servers.start().await?;

    // Until the host has reported its new program, there is nothing to finish.
    let has_finished = async || {
        old.z4t("upgrade finish --yes").await?;
        anyhow::Ok(old.client()?.get_upgrade(Default::default()).await?.version != "1")
    };
    WAIT.until("the previous release has finished its upgrade", has_finished).await?;
    old.servers[0].kill()?;
    shell(old.servers.folder(), "tar czf upgraded.tar.gz peer1 answers.json").await?;

    let mut new = Cluster::start(programs, 1, &[]).await?;
    replace_directories(&mut new, &old.servers.folder().join("upgraded.tar.gz")).await?;
    check_directories(&mut new).await?;
    say!("the directories of {RETIRED} give the recorded answers after two upgrades");
    Ok(())
}

async fn replace_directories(cluster: &mut Cluster, archive: &Path) -> Result<()> {
    cluster.servers[0].kill()?;
    let unpack = format!("rm -r peer1 && tar xzf '{}' peer1 answers.json", archive.display());
    shell(cluster.servers.folder(), &unpack).await.map(drop)
}

async fn check_directories(cluster: &mut Cluster) -> Result<()> {
    cluster.servers.start().await?;
    compare(cluster).await?;
    for command in ["shard verify --deep", "consume alpha --count 100", "consume after --count 2"] {
        cluster.z4t(command).await?;
    }
    Ok(())
}

async fn check_refusal(cluster: &mut Cluster) -> Result<()> {
    let folder = cluster.folder(0);
    let checksums = || shell(&folder, "find db peer -type f | sort | xargs cksum");
    let before = checksums().await?;

    let server = &mut cluster.servers[0];
    server.start()?;
    ensure!(!server.wait()?.success(), "the host does not report an error");
    ensure!(server.log().contains("First run z4 0.2.0 on all hosts"), "{}", server.log_tail());
    ensure!(checksums().await? == before, "the host has changed its directories");
    Ok(())
}

async fn compare(cluster: &Cluster) -> Result<()> {
    let recorded: std::collections::BTreeMap<String, Vec<serde_json::Map<_, _>>> =
        serde_json::from_slice(&std::fs::read(cluster.servers.folder().join("answers.json"))?)?;
    for (question, then) in recorded {
        let now = answer(cluster, &question).await?;
        let missing = then
            .iter()
            .find(|row| !now.iter().any(|other| row.iter().all(|(field, value)| other[field] == *value)));
        ensure!(
            missing.is_none() && now.len() == then.len(),
            "`z4t {question}` has {} of {} rows, and lacks {missing:?}",
            now.len(),
            then.len()
        );
    }
    Ok(())
}

async fn answer(cluster: &Cluster, question: &str) -> Result<Vec<Value>> {
    Ok(cluster.z4t(question).await?.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
}
