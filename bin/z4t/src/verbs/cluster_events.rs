//! `events --cluster`: what has happened to hosts, shards and replicas, oldest first.
//!
//! Each change is one line that begins with its number. There is no table, because lines are printed as they come.

use serde_json::json;
use z4_client::{ClusterChange, Millis};
use z4_proto::convert::millis;

use crate::args::ClusterEvents;
use crate::failure::Failure;
use crate::output;
use crate::session::Session;
use crate::time::format_time;

pub(super) async fn run(z4: &Session, events: ClusterEvents) -> Result<(), Failure> {
    if !events.cluster {
        let queue = events.queue.as_deref().unwrap_or("QUEUE");
        return Err(Failure::Usage(format!("use `z4t events --cluster`, or `z4t queue events {queue}`")));
    }
    let mut left = z4.limit(events.limit);
    let mut after = match events.after {
        Some(after) => after,
        None => before_latest(z4, left).await?,
    };
    if events.follow {
        let mut watch = z4.client.watch_cluster(Some(after));
        loop {
            watch.next().await?.changes.iter().try_for_each(|change| print(z4, change))?;
        }
    }
    while left > 0 {
        let page = z4.client.list_cluster_changes(after, u32::try_from(left).unwrap_or(u32::MAX)).await?;
        page.changes.iter().try_for_each(|change| print(z4, change))?;
        if page.changes.is_empty() || page.last >= page.newest {
            return Ok(());
        }
        (after, left) = (page.last, left.saturating_sub(page.changes.len() as u64));
    }
    output::talk(format_args!("there are more; to continue: --after {after}"));
    Ok(())
}

/// Returns the number after which the latest `count` changes follow, or 0 if not that many are kept.
async fn before_latest(z4: &Session, count: u64) -> Result<u64, Failure> {
    let oldest = z4.client.list_cluster_changes(0, 1).await?;
    Ok(oldest.newest.checked_sub(count).filter(|after| *after >= oldest.last).unwrap_or(0))
}

fn print(z4: &Session, change: &ClusterChange) -> Result<(), Failure> {
    let ClusterChange { sequence, time, kind, host, shard, text } = change;
    let time = format_time(time.and_then(|time| millis(time, "time").ok()).unwrap_or(Millis(0)));
    if z4.is_json() {
        let host = Some(host).filter(|host| !host.is_empty());
        return output::json(&json!({
            "sequence": sequence, "time": time, "kind": kind, "host": host, "shard": shard, "text": text,
        }));
    }
    if z4.is_wide() {
        return output::line(format_args!("{sequence:>4}  {time}  {kind:<16}  {text}"));
    }
    let seconds = time.split('.').next().unwrap_or_default();
    output::line(format_args!("{sequence:>4}  {seconds}Z  {text}"))
}
