//! `host drain HOST` moves all data off a host and waits until it can be stopped; `host undrain HOST` takes that back.
//!
//! Unlike a removed host, a drained one stays a member. Draining is for long repairs. A restart needs none, because the
//! other hosts have a majority meanwhile and the host catches up afterwards.

use std::time::Duration;

use serde_json::json;

use super::remove_peer::wait_until_empty;
use crate::args::HostDrain;
use crate::ask::confirm;
use crate::failure::Failure;
use crate::output::{self, is_person, talk, things};
use crate::session::Session;

/// The time between two questions about the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn drain(z4: &Session, drain: HostDrain) -> Result<(), Failure> {
    let HostDrain { host, no_wait, yes } = drain;
    if !yes && is_person() {
        ask(z4, &host).await?;
    }
    let mut left = z4.client.start_draining_host(&host).await?;
    if !no_wait {
        let look = async || {
            tokio::time::sleep(POLL_INTERVAL).await;
            z4.client.drain_progress(&host).await
        };
        wait_until_empty(z4, &host, left, look).await?;
        left = 0;
    }
    if z4.is_json() {
        return output::json(&json!({ "id": host, "draining": true, "shards_left": left }));
    }
    if left > 0 {
        talk(format_args!("keep {host} running until `z4t host drain {host}` says that you can stop it"));
        return output::line(format_args!("{host} is being drained"));
    }
    output::line(format_args!("{host} drained; you can stop it now"))
}

/// Asks the user, unless the host is drained already or the server will refuse anyway.
async fn ask(z4: &Session, host: &str) -> Result<(), Failure> {
    let (info, shards) = tokio::try_join!(z4.client.cluster_info(), z4.client.list_shards())?;
    let active: Vec<_> = info.members.iter().filter(|member| !member.draining && !member.learner).collect();
    if active.len() < 2 || active.iter().all(|member| member.id != host) {
        return Ok(());
    }
    let copies = shards.iter().filter(|shard| shard.replicas.iter().any(|each| each.host == host)).count();
    let others = active.len() - 1;
    // Of fewer than three hosts, a majority is all of them.
    let risk = if others < 3 { "\nUntil you undrain it, no other host may fail." } else { "" };
    confirm(&format!(
        "Drain {host}? It has data of {}, which moves to {}.{risk}",
        things(copies as u64, "shard"),
        things(others as u64, "other host")
    ))
}

pub(super) async fn undrain(z4: &Session, host: &str) -> Result<(), Failure> {
    z4.client.undrain_host(host).await?;
    if z4.is_json() {
        return output::json(&json!({ "id": host, "draining": false }));
    }
    output::line(format_args!("{host} now gets its share of the data and of the votes"))
}
