//! `host remove HOST`, or `-id HOST remove-peer`: removes a host from the cluster for good, and waits until nothing is
//! left on it.
//!
//! Its leaders and its data move to other hosts by themselves. If it is stopped before they have, shards may lose their
//! majority. So this says "peer removed" when the host can be stopped, and with `--no-wait` it says that it cannot be
//! stopped yet.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::json;
use z4_client::{Error, ErrorKind, ShardPlacement};
use z4_types::reason;

use crate::args::HostRemove;
use crate::confirmation::{ConfirmOptions, Preview, some_of};
use crate::failure::Failure;
use crate::output::{self, talk, things};
use crate::session::Session;

/// How long the server may wait for data to move away before it answers a request.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long we try again if the cluster does not answer, unless --timeout is longer.
const TIMEOUT_MIN: Duration = Duration::from_secs(60);

pub(super) async fn run(z4: &Session, remove: HostRemove) -> Result<(), Failure> {
    let HostRemove { host, no_wait, consent } = remove;
    let mut preview = Preview::asking_only_people(z4).await?;
    describe(z4, std::slice::from_ref(&host), LeaveReason::ForGood, consent, &mut preview).await?;
    if !preview.agreed(z4, consent, &format!("Remove {host} from the cluster?"))? {
        return Ok(());
    }
    self::remove(z4, host, no_wait).await
}

/// Why data moves off a host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaveReason {
    Drained,
    ForGood,
}

/// Returns the hosts that were removed, but still have replicas. They are no longer listed as members.
pub(super) fn leaving_hosts<'a>(
    members: impl Iterator<Item = &'a String>,
    shards: &[ShardPlacement],
) -> BTreeSet<String> {
    let members = BTreeSet::from_iter(members);
    let holders = shards.iter().flat_map(|shard| &shard.replicas).map(|replica| &replica.host);
    holders.filter(|host| !members.contains(host)).cloned().collect()
}

/// Adds to a preview what `hosts` have, and who remains. A dry run fails where the registry would refuse.
pub(super) async fn describe(
    z4: &Session,
    hosts: &[String],
    leaving: LeaveReason,
    consent: ConfirmOptions,
    preview: &mut Preview,
) -> Result<(), Failure> {
    preview.fact("hosts", hosts);
    let read = tokio::try_join!(z4.client.cluster_info(), z4.client.list_shards());
    let Some((info, shards)) = preview.if_allowed(read)? else { return Ok(()) };

    let label = if leaving == LeaveReason::ForGood { "removes" } else { "drains" };
    for host in hosts {
        let copies =
            shards.iter().filter(|shard| shard.replicas.iter().any(|each| each.host == *host)).count();
        // Only the registry knows whether that is a misspelt name, or a removal that is repeated.
        if copies == 0 && info.members.iter().all(|member| member.id != *host) {
            let why = format!("{host} is not a member of this cluster; `z4t host list` shows the hosts");
            preview.line(label, format!("nothing: {why}"));
            return if consent.dry_run { Err(Failure::NotFound(why)) } else { Ok(()) };
        }
        preview.line(
            label,
            format!("{host}; its replicas of {} move to other hosts", things(copies as u64, "shard")),
        );
    }

    let active = info.members.iter().filter(|member| !member.draining && !member.learner && !member.standby);
    let others = Vec::from_iter(active.map(|member| &member.id).filter(|id| !hosts.contains(id)));
    if others.is_empty() && consent.dry_run {
        return Err(Failure::Conflict(
            "no host would be left for the data; add or undrain one first".to_owned(),
        ));
    }

    // Of fewer than three hosts, a majority is all of them.
    let risk = if matches!(others.len(), 1 | 2) {
        "; after this, the cluster tolerates no host failure"
    } else {
        ""
    };
    preview.line("leaves", format!("{}{risk}", some_of(others)));
    if leaving == LeaveReason::ForGood {
        preview.line("undo", "none: the data directory of a removed host cannot be used again");
    }
    Ok(())
}

/// Removes a host without asking.
pub(super) async fn remove(z4: &Session, host: String, no_wait: bool) -> Result<(), Failure> {
    let mut left = z4.client.start_removing_peer(&host, Duration::ZERO).await?;
    if !no_wait {
        let look =
            async || z4.client.start_removing_peer(&host, POLL_INTERVAL.min(z4.timeout / 2)).await.map(Some);
        wait_until_empty(z4, &host, left, look).await?;
        left = 0;
    }
    if left == 0 {
        talk(format_args!("nothing is left on {host}; you can stop it now"));
    } else {
        talk(format_args!(
            "{host} still holds data of {}: keep it running until `z4t shard list` no longer shows it",
            things(left.into(), "shard")
        ));
    }
    if z4.is_json() {
        return output::json(&json!({ "id": host, "removed": left == 0, "shards_left": left }));
    }
    output::line(if left == 0 { "peer removed" } else { "peer is being removed" })
}

/// Shows the progress until `all` shards have left a host. `look` waits a moment and returns how many are still there,
/// or `None` if they are no longer meant to leave. Fails if a failure has stopped all moves for half a minute.
pub(super) async fn wait_until_empty(
    z4: &Session,
    host: &str,
    all: u32,
    look: impl AsyncFn() -> Result<Option<u32>, Error>,
) -> Result<(), Failure> {
    tokio::select! {
        biased;
        result = show_progress(z4, host, all, look) => result,
        stall = until_stalled(z4) => {
            talk(format_args!(
                "keep {host} running, because it still holds data. Start or remove the hosts that are down, or add a \
                 host, and then repeat this command"
            ));
            Err(stall.into())
        }
    }
}

/// Returns the reason once the replicas have stopped moving. The number of shards on a host cannot tell that, because a
/// single copy can take hours.
async fn until_stalled(z4: &Session) -> Error {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Err(error) = z4.client.wait_for_replicas(None, |_| {}).await
            && error.reason() == reason::STILL_MOVING
        {
            return error;
        }
    }
}

async fn show_progress(
    z4: &Session,
    host: &str,
    all: u32,
    look: impl AsyncFn() -> Result<Option<u32>, Error>,
) -> Result<(), Failure> {
    let (mut left, mut said, mut heard) = (all, None, Instant::now());
    while left > 0 {
        if said != Some(left) {
            let shards = things(all.into(), "shard");
            talk(format_args!("moving data off {host}: {} of {shards} done", all.saturating_sub(left)));
            said = Some(left);
        }
        match look().await {
            Ok(Some(now)) => (left, heard) = (now, Instant::now()),
            Ok(None) => {
                return Err(Failure::Failed(format!(
                    "someone has cancelled the drain of {host}; keep it running"
                )));
            }
            // There is an election, or we have asked the very host that is being removed.
            Err(error) if may_pass(error.kind()) && heard.elapsed() < TIMEOUT_MIN.max(z4.timeout) => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn may_pass(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::Unavailable | ErrorKind::Overloaded | ErrorKind::OutcomeUnknown)
}
