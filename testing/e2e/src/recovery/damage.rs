//! Rounds of damage on three hosts, which must heal by themselves while clients push and lease.
//!
//! Each round leaves one good copy of everything. Before we damage two hosts, we wait until the third has caught up.
//! When we damage all three, we pick the payloads of a different queue on each.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use z4_env::{Rng as _, SeededRng};
use z4_testkit::say;

use super::{Cluster, QUEUES, flip, places, push};
use crate::workspace::seed_or_random;

pub(crate) async fn damage(programs: &Path, is_long: bool, seed: Option<u64>) -> Result<()> {
    let seed = seed_or_random(seed)?;
    say!("damage: seed {seed}");
    let mut rng = SeededRng::new(seed);

    let sizes = [("Z4_CHECKPOINT_BYTES", "1MiB".into()), ("Z4_LOG_SEGMENT_BYTES", "16MiB".into())];
    let mut cluster = Cluster::start(programs, 3, &sizes).await?;
    let (client, mut confirmed) = (cluster.client()?, Vec::new());
    for _ in 0..5 {
        confirmed.extend(push(&client, 1_000).await?);
    }
    for round in 0..if is_long { 200 } else { 6 } {
        let (first, began) = (rng.below(3) as usize, Instant::now());
        let victims: Vec<_> = (0..=round % 3).map(|next| (first + next) % 3).collect();
        if victims.len() > 1 {
            cluster.settled().await?;
        }
        // Some rot under the running host.
        let killed: Vec<_> = victims.iter().copied().filter(|_| rng.chance(3, 4)).collect();
        killed.iter().try_for_each(|host| cluster.servers[*host].kill())?;
        let done: Vec<_> = victims
            .iter()
            .map(|host| harm(&cluster.folder(*host), QUEUES[*host], victims.len() < 3, &mut rng))
            .collect();
        killed.iter().try_for_each(|host| cluster.servers[*host].start())?;
        let load = async {
            for queue in QUEUES.into_iter().cycle() {
                confirmed.extend(push(&client, 10).await?);
                drop(client.lease(z4_client::LeaseOptions::one(queue)).await);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            anyhow::Ok(())
        };
        let healed = async {
            super::WAIT
                .until("all is repaired", async || cluster.z4t("shard verify --deep").await.map(|_| true))
                .await?;
            push(&client, 10).await
        };
        let ended =
            tokio::select! { failed = load => failed.map(|()| Vec::new()), healed = healed => healed };
        confirmed.extend(ended.with_context(|| {
            format!("round {round}: hosts {victims:?}, killed {killed:?}: {done:?}\n{}", cluster.logs())
        })?);
        cluster.servers.check()?;
        say!("round {round}: {}; well again after {:.1?}", done.join(", "), began.elapsed());
    }
    cluster.has(&confirmed).await?;
    cluster.says("events --cluster -o json", "damage-repaired").await?;
    say!("all {} confirmed tasks are there", confirmed.len());
    Ok(())
}

/// Damages one file at a payload of `queue`, or `anywhere` before it. Returns what it has done.
fn harm(folder: &Path, queue: &str, anywhere: bool, rng: &mut SeededRng) -> String {
    let kind = if rng.chance(1, 2) { "wal" } else { "runs" };
    let mut places = places(folder, kind, queue);
    // The newest part of the log is the one that is needed.
    places.sort();
    let choices = if kind == "wal" { places.len().min(100) } else { places.len() };
    let Some((path, mut at)) = places.into_iter().nth_back(rng.below(choices.max(1) as u64) as usize) else {
        return "nothing".into();
    };
    if anywhere && rng.chance(1, 3) {
        at = rng.below(at + 1);
    }
    let file = std::fs::File::options().write(true).open(&path);
    let (what, done) = match rng.below(if anywhere { 3 } else { 2 }) {
        0 => ("flipped", flip(&(path, at))),
        1 => (
            "zeroed",
            file.and_then(|file| file.write_all_at(&vec![0; if anywhere { 4_096 } else { 200 }], at)),
        ),
        _ => ("cut", file.and_then(|file| file.set_len(at))),
    };
    // A running host may have removed the file.
    done.map_or("nothing".into(), |()| format!("{what} .{kind}"))
}
