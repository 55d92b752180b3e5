//! Backs up to a real S3 server, and restores into clusters of other sizes.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use z4_client::{Client, NewTask};
use z4_testkit::{Process, ReservedPort, say};

use super::{Cluster, QUEUES, WAIT, payload, tools};

/// The load is a batch of 50 tasks this often.
const PUSH_EVERY: Duration = Duration::from_millis(5);

pub(crate) async fn backup(programs: &Path, is_long: bool) -> Result<()> {
    let (folder, port) = (tempfile::tempdir()?, ReservedPort::reserve());
    std::fs::create_dir_all(folder.path().join("s3/bucket"))?;
    std::fs::write(folder.path().join("key"), "k".repeat(32))?;
    let mut command = Command::new(tools::install("minio")?.join("minio"));
    command
        .current_dir(&folder)
        .env("HOME", folder.path())
        .envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")])
        .args(["server", "s3", "--address", &port.address()]);
    let mut minio = Process::new(command, folder.path().join("minio.log"));
    minio.start()?;
    let variables = [
        ("AWS_ENDPOINT", format!("http://{}", port.address())),
        ("AWS_ACCESS_KEY_ID", "minioadmin".into()),
        ("AWS_SECRET_ACCESS_KEY", "minioadmin".into()),
        ("Z4_BACKUP_KEY_FILE", folder.path().join("key").display().to_string()),
    ];
    let cluster = Cluster::start(programs, 3, &variables).await?;
    let client = cluster.client()?;
    for batch in 0..if is_long { 5_000 } else { 30 } {
        let queue = QUEUES[batch as usize % 3];
        let task = |number: u64| {
            NewTask::new(payload(queue))
                .delay(Duration::from_secs(86_400 + (batch * 1_000 + number) * 7_919 % 2_000_000))
        };
        client.create_batch(queue, (0..1_000).map(task).collect()).await?;
    }
    cluster.z4t("kv set colour blue").await?;
    cluster.z4t("task push alpha x --key order-7 --delay 1d").await?;
    let first = cluster.z4t("task push first 1").await?;
    cluster.z4t(&format!("task push second 2 --after {}", first.trim())).await?;
    WAIT.until("MinIO answers", async || cluster.z4t("backup list s3://bucket/z4").await.map(|_| true))
        .await?;
    let expected = fingerprint(&cluster)?;

    let mut slow = Process::new(
        cluster.command("backup create s3://bucket/z4 --rate 1MiB"),
        folder.path().join("slow.log"),
    );
    slow.start()?;
    cluster.says("backup list s3://bucket/z4", "incomplete").await?;
    slow.kill()?;
    cluster.says("backup verify s3://bucket/z4", "no complete backup").await?;

    let create = async { cluster.z4t("backup create s3://bucket/z4 --keep 1").await.map(drop) };
    if is_long {
        let usual = p99(&client, async {
            tokio::time::sleep(Duration::from_secs(30)).await;
            Ok(())
        })
        .await?;
        let (began, during) = (Instant::now(), p99(&client, create).await?);
        say!(
            "the backup took {:.1?}; p99 of 10,000 pushes a second was {during:.1?}, and {usual:.1?} before",
            began.elapsed()
        );
    } else {
        cluster.z4t("shard create extra --kind tasks").await?;
        create.await?;
    }
    let list = cluster.z4t("backup list s3://bucket/z4").await?;
    ensure!(!list.contains("incomplete"), "the interrupted backup was not removed");
    cluster.says("restore s3://bucket/z4", "this cluster has data").await?;
    drop(cluster);

    for hosts in [1, 5] {
        let (cluster, began) = (Cluster::start(programs, hosts, &variables).await?, Instant::now());
        cluster.z4t("restore s3://bucket/z4").await.with_context(|| cluster.logs())?;
        let took = began.elapsed();
        cluster.settled().await?;
        ensure!(
            fingerprint(&cluster)? == expected && cluster.z4t("kv get colour").await?.trim() == "blue",
            "the restored data differs"
        );
        ensure!(
            cluster.client()?.lease(z4_client::LeaseOptions::one("first")).await?.is_empty(),
            "deliveries are not held"
        );
        for words in ["restore --release", "consume first --count 1", "consume second --count 1"] {
            cluster.z4t(words).await?;
        }
        say!("restored into {hosts} in {took:.1?}: all fields of {} tasks are equal", expected.0);
    }

    super::lives::all_disks_lost(programs, "s3://bucket/timed", &variables).await
}

/// Returns the number of exported tasks, and their hash.
fn fingerprint(cluster: &Cluster) -> Result<(u64, u64)> {
    let mut export = cluster
        .command(&format!("task export --timeout 60s first second {}", QUEUES.join(" ")))
        .stdout(Stdio::piped())
        .spawn()?;
    let (mut count, mut hash) = (0, DefaultHasher::new());
    for line in BufReader::new(export.stdout.take().expect("it is piped")).lines() {
        line?.hash(&mut hash);
        count += 1;
    }
    ensure!(export.wait()?.success(), "the export has failed");
    Ok((count, hash.finish()))
}

/// Pushes at a fixed rate until `work` ends. Times count from when a batch should have been sent.
async fn p99(client: &Client, work: impl Future<Output = Result<()>>) -> Result<Duration> {
    let (mut ticks, mut pushes, mut work) =
        (tokio::time::interval(PUSH_EVERY), tokio::task::JoinSet::new(), std::pin::pin!(work));
    loop {
        let due = tokio::select! { due = ticks.tick() => due, ended = &mut work => break ended? };
        let (client, tasks) = (client.clone(), vec![NewTask::new(payload("load")); 50]);
        pushes.spawn(async move { client.create_batch("load", tasks).await.map(|_| due.elapsed()) });
    }
    let mut times = pushes.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    times.sort();
    Ok(times[times.len() * 99 / 100])
}
