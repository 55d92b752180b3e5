//! Add a host to the cluster, drain it, or remove it.
//!
//! Adding a host returns when its replicas vote. Removing one returns when no data is left on it.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use z4_host::HostStatus;
use z4_proto::{reason, v1};
use z4_service::CallContext;
use z4_types::{ErrorKind, Failure, HostId, ShardId};

use crate::convert::duration;

/// How often we check whether there still is data on a host that is being removed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long before the caller's deadline we stop waiting, so that there is time for an answer that says why it
/// takes so long.
const ANSWER_MARGIN: Duration = Duration::from_millis(300);

pub(super) async fn add(
    call: CallContext<'_>,
    request: v1::AddPeerRequest,
) -> Result<v1::AddPeerResponse, Failure> {
    call.session.authorize(z4_service::Verb::Operate, z4_service::Resource::Cluster)?;
    let host = host_id(request.id)?;

    // A caller that repeats the call to wait longer may find that the new host leads by now, or answers it.
    let registry = call.service().handle().registry();
    let is_known = registry.members().any(|known| known.id == host && known.address == request.address);
    let mut replicas = registry.shards.iter().filter_map(|shard| shard.on(&host));
    let is_unfinished = registry.backlog
        || replicas.any(|replica| replica.is_wanted() && replica.observed != Some(replica.role));
    let is_repeated = is_known && is_unfinished;
    match refuse_leader(call, &host) {
        Ok(()) => admit(call, host.clone(), request.address).await?,
        Err(_) if is_repeated => {}
        Err(refusal) => return Err(refusal),
    }

    if registry.members().any(|known| known.id == host) {
        refuse_idle_member(call, &host)?;
    }
    if !request.no_wait {
        call.cluster().wait_until_counted(&host).await?;
    }
    Ok(v1::AddPeerResponse {})
}

async fn admit(call: CallContext<'_>, host: HostId, address: String) -> Result<(), Failure> {
    if address.is_empty() {
        let what = "is empty; give the peer address of the new host, as host:port";
        return Err(Failure::invalid("address", reason::FIELD_MISSING, what));
    }
    // Otherwise the caller would be told to try again, as for a host that is down.
    if address.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
        let what = "has no port; give the peer address of the new host, as host:port";
        return Err(Failure::invalid("address", reason::FIELD_INVALID, what));
    }
    let timeout = call.deadline.earlier(ANSWER_MARGIN).left();
    call.cluster().change(|handle| handle.add_peer(host, address, timeout)).await
}

pub(super) async fn remove(
    call: CallContext<'_>,
    request: v1::RemovePeerRequest,
) -> Result<v1::RemovePeerResponse, Failure> {
    let host = host_id(request.id)?;
    let wait = request.wait.map(|span| duration(span, "wait")).transpose()?;
    let until = match wait {
        Some(wait) => call.deadline.within(Duration::from_millis(wait.0)),
        None => call.deadline.earlier(ANSWER_MARGIN).at(),
    };
    let mut left = call.cluster().change(|handle| handle.remove_peer(&host)).await?;
    while left > 0 && Instant::now() + POLL_INTERVAL < until {
        sleep(POLL_INTERVAL).await;
        // If the registry has no leader, the last number counts.
        left = call.service().handle().shards_left_on(&host).await.unwrap_or(left);
    }
    if left > 0 && wait.is_none() {
        let what = format!(
            "host {host} is being removed, but its replicas of {left} shards still have to move to other \
             hosts. Keep it running, and repeat the call to keep waiting"
        );
        return Err(
            Failure::new(ErrorKind::Unavailable, reason::STILL_MOVING, what).with_retry_after(ANSWER_MARGIN)
        );
    }
    Ok(v1::RemovePeerResponse { shards_left: u32::try_from(left).unwrap_or(u32::MAX) })
}

pub(super) async fn drain(
    call: CallContext<'_>,
    request: v1::DrainHostRequest,
) -> Result<v1::DrainHostResponse, Failure> {
    let (left, draining) = call.cluster().drain(host_id(request.id)?, !request.progress_only).await?;
    Ok(v1::DrainHostResponse {
        shards_left: u32::try_from(left).unwrap_or(u32::MAX),
        draining,
        ..Default::default()
    })
}

pub(super) async fn undrain(
    call: CallContext<'_>,
    request: v1::UndrainHostRequest,
) -> Result<v1::UndrainHostResponse, Failure> {
    let host = host_id(request.id)?;
    call.cluster().change(|handle| handle.undrain(&host)).await?;
    Ok(v1::UndrainHostResponse {})
}

/// Refuses the name of a host that is certainly running. Adding a member again is allowed, because the first
/// answer may have been lost, or the host may have lost its disk. But if the host with this name answers this call
/// or leads the cluster, two hosts have the same name.
fn refuse_leader(call: CallContext<'_>, host: &HostId) -> Result<(), Failure> {
    let handle = call.service().handle();
    let leads = handle.leader(ShardId(0)).as_ref() == Some(host);
    if !leads && *host != handle.identity().host {
        return Ok(());
    }
    let registry = handle.registry();
    let at = registry.host(host).map_or("", |known| known.address.as_str());
    let what = format_args!(
        "a host named {host} already exists at {at}: it {}. Choose another name for the new host, and set \
         it as that host's Z4_PEER_ID",
        if leads { "leads the cluster" } else { "answers this call" }
    );
    Err(Failure::invalid("id", reason::ALREADY_MEMBER, what))
}

/// Adding a member again doesn't give it a vote, but a caller who hears "added" relies on one.
fn refuse_idle_member(call: CallContext<'_>, host: &HostId) -> Result<(), Failure> {
    let (state, verb) = match call.service().handle().registry().host(host).map(|known| known.status) {
        Some(HostStatus::Draining) => ("drained", "undrain"),
        Some(HostStatus::Learner) => ("a learner", "promote"),
        _ => return Ok(()),
    };
    let what = format_args!("host {host} is already a member, but is {state}; run `z4t host {verb} {host}`");
    Err(Failure::invalid("id", reason::ALREADY_MEMBER, what))
}

fn host_id(text: String) -> Result<HostId, Failure> {
    if text.is_empty() {
        let what = "is empty; give the name of the host, which is its Z4_PEER_ID";
        return Err(Failure::invalid("id", reason::FIELD_MISSING, what));
    }
    Ok(HostId(text))
}
