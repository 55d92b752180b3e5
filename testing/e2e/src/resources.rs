//! A host stays within its memory, and its background jobs neither starve a queue nor fail silently (P10, P18).
//!
//! Names after `--` choose some of the parts.

mod jobs;
mod memory;

use std::path::Path;

use anyhow::{Result, bail, ensure};
use tonic::transport::{Channel, Endpoint};
use z4_testkit::{Server, say};

const PARTS: [&str; 8] = [
    "tiny-container",
    "small-container",
    "tickets",
    "subscriptions",
    "outcomes",
    "settlements",
    "follow-ups",
    "outage",
];

/// Runs the parts that `chosen` names, or all.
pub(super) async fn run(programs: &Path, chosen: &[String]) -> Result<()> {
    let all = PARTS.map(String::from);
    let mut failed = Vec::new();
    for part in if chosen.is_empty() { &all[..] } else { chosen } {
        let result = match part.as_str() {
            "tiny-container" => memory::tiny_container(programs).await,
            "small-container" => memory::small_container(programs).await,
            "tickets" => memory::flood_workers(programs, 9, memory::forged_tickets()).await,
            "subscriptions" => memory::flood_workers(programs, 60, memory::many_queues()).await,
            "outcomes" => memory::flood_workers(programs, 30, memory::forged_outcomes()).await,
            "settlements" => memory::unread_settlements(programs).await,
            "follow-ups" => jobs::follow_ups(programs).await,
            "outage" => jobs::outage(programs).await,
            _ => bail!("there is no part {part}; choose from {PARTS:?}"),
        };
        match result {
            Ok(summary) => say!("{part:<16} {summary}"),
            Err(error) => {
                say!("{part:<16} FAILED: {error:#}");
                failed.push(part.as_str());
            }
        }
    }
    ensure!(failed.is_empty(), "these parts have failed: {}", failed.join(", "));
    Ok(())
}

/// Returns a connection without retries. Its window is small, so the host must keep the replies that we do not read.
async fn connect(server: &Server) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{}", server.service.address()))?;
    Ok(endpoint.initial_stream_window_size(1 << 10).connect().await?)
}
