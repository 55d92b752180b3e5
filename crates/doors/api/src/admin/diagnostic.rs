//! Everything that a host knows about itself, as JSON for people. It can change with each version.

use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};
use z4_host::PoolKind;
use z4_port::ApiContext;
use z4_proto::v1;
use z4_service::{CallContext, HostSnapshot};
use z4_types::Failure;

/// How many queues the diagnostic output shows. If there are more, those with the largest backlogs are shown.
const QUEUES_MAX: usize = 1_000;

pub(super) async fn diagnostic(
    door: &ApiContext,
    call: CallContext<'_>,
) -> Result<v1::DiagnosticResponse, Failure> {
    let snapshot = call.cluster().snapshot().await?;
    let mut json = json(door, &snapshot);
    json["bugs"] = json!(call.cluster().bugs().await?);
    let json = serde_json::to_string_pretty(&json).map_err(|error| z4_service::defect(&error.to_string()))?;
    Ok(v1::DiagnosticResponse { json })
}

fn json(door: &ApiContext, snapshot: &HostSnapshot) -> Value {
    let (service, handle) = (door.service(), door.service().handle());
    let registry = handle.registry();
    let identity = handle.identity();
    let threads = handle.runner_metrics();
    let tasks = service.task_metrics();
    let totals = tasks.totals();
    let mut queues: Vec<_> = snapshot.queues.iter().collect();
    queues.sort_by_key(|(_, stats)| std::cmp::Reverse(stats.waiting + stats.leased));
    json!({
        "host": identity.host.to_string(),
        "cluster": { "name": identity.cluster_name, "id": identity.cluster.to_string() },
        "version": env!("CARGO_PKG_VERSION"),
        "uptime_seconds": service.uptime().as_secs_f64(),
        "stopping": service.is_stopping(),
        "hosts": registry.members().map(|host| json!({
            "id": host.id.to_string(),
            "address": host.address,
            "doors": host.doors,
            "status": host.status.to_string(),
        })).collect::<Vec<_>>(),
        "clocks": handle.peer_clocks().into_iter().map(|(peer, clock)| json!({
            "peer": peer.to_string(),
            "offset_ms": clock.offset_ms,
            "uncertainty_ms": clock.uncertainty_ms,
            "age_ms": clock.age_ms,
            "off": clock.off,
        })).collect::<Vec<_>>(),
        "shards": snapshot.replicas.iter().map(|status| json!({
            "id": status.shard.0,
            "replica": status.replica,
            "leading": status.leading,
            "leader_replica": status.leader,
            "term": status.term.0,
            "vote": status.vote,
            "commit": status.commit.0,
            "applied": status.applied.0,
            "durable": status.durable.0,
            "last": status.last.0,
            "digest": format!("{:016x}", status.digest),
            "voters": status.membership.voters,
            "learners": status.membership.learners,
            "changing": status.membership.is_joint(),
            "progress": status.progress.iter().map(|peer| json!({
                "replica": peer.replica,
                "host": registry.host_of_replica(status.shard, peer.replica).map(|host| host.id.to_string()),
                "matched": peer.matched.0,
                "behind": status.last.0.saturating_sub(peer.matched.0),
                "state": format!("{:?}", peer.state).to_lowercase(),
                "active": peer.recent_active,
                "learner": peer.learner,
            })).collect::<Vec<_>>(),
        })).collect::<Vec<_>>(),
        "queues_total": snapshot.queues_total,
        "unread_shards": snapshot.unread_shards.iter().map(|shard| shard.0).collect::<Vec<_>>(),
        "queues": queues.iter().take(QUEUES_MAX).map(|(name, stats)| json!({
            "name": name.as_str(),
            "shard": registry.shard_of(name).0,
            "waiting": stats.waiting,
            "leased": stats.leased,
            "dead": stats.dead,
            "pushed": stats.pushed,
            "deliveries": stats.deliveries,
            "redelivered": stats.redelivered,
            "acked": stats.acked,
            "failed": stats.failed,
            "lease_expired": stats.lease_expired,
            "expired": stats.expired,
            "cancelled": stats.cancelled,
            "per_second": snapshot.rates.get(name).map(|rates| json!({
                "created": rates.created,
                "delivered": rates.delivered,
                "acked": rates.acked,
            })),
        })).collect::<Vec<_>>(),
        "since_start": {
            "pushed": totals.pushed,
            "delivered": totals.delivered,
            "redelivered": totals.redelivered,
            "acked": totals.acked,
            "failed": totals.failed,
            "dead": totals.dead,
            "stale": tasks.stale.load(Relaxed),
        },
        "disks": handle.disks().into_iter().map(|(host, disk)| json!({
            "host": host.to_string(),
            "state": disk.fullness.word(),
            "left_bytes": disk.left,
        })).collect::<Vec<_>>(),
        "storage": {
            "base_bytes": threads.base_bytes.load(Relaxed),
            "delta_bytes": threads.delta_bytes.load(Relaxed),
            "log_segments": threads.log_segments.load(Relaxed),
            "log_bytes_written": threads.log_bytes.load(Relaxed),
            "snapshots_sent": threads.snapshots_sent.load(Relaxed),
            "snapshot_bytes_sent": threads.snapshot_bytes_sent.load(Relaxed),
            "snapshots_received": threads.snapshots_received.load(Relaxed),
            "snapshot_bytes_received": threads.snapshot_bytes_received.load(Relaxed),
            "checkpoint_failures": threads.checkpoint_failures.load(Relaxed),
            "stalled_ms": threads.stalled_ns.load(Relaxed) / 1_000_000,
        },
        "calls": service.pool(PoolKind::Calls).used() + service.pool(PoolKind::Streams).used(),
        "waiting_calls": service.pool(PoolKind::Waiting).used() + service.pool(PoolKind::Streams).used(),
        "message_bytes": service.pool(PoolKind::Requests).used(),
        "request_bytes": service.pool(PoolKind::Inbox).used(),
        "wall_ahead_ms": threads.wall_ahead_ms.load(Relaxed).cast_signed(),
    })
}
