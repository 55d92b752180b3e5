//! The tables `hosts`, `shards` and `replicas`.
//!
//! They show what this host knows, as `z4t host list` does. So they also work without a majority, which is when they
//! are needed most.

use z4_host::HostHandle;

use crate::pages::Builder;

pub(super) fn hosts(handle: &HostHandle, page: &mut Builder<'_>) {
    let (silent, disks) = (handle.silent_hosts(), handle.disks());
    for host in handle.registry().members() {
        let tags: Vec<_> = host.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
        page.row(&[
            ("name", &host.id.0),
            ("address", &host.address),
            ("state", &host.status.to_string()),
            ("service_address", &host.door_for_clients(z4_service::API)),
            ("reachable", &!silent.contains(&host.id)),
            ("disk_left_bytes", &disks.get(&host.id).map(|disk| disk.left)),
            ("liveness", &host.liveness.to_string()),
            ("tags", &tags.join(",")),
        ]);
    }
}

pub(super) fn shards(handle: &HostHandle, page: &mut Builder<'_>) {
    let overview = handle.overview();
    for shard in overview.registry.shards.iter() {
        let health = overview.shard(shard);
        page.row(&[
            ("id", &shard.id.0),
            ("kind", &shard.kind.as_str()),
            ("name", &shard.name),
            ("leader", &health.leader.map(|host| host.0)),
            ("state", &health.state.word()),
            ("placement", &shard.rules().to_string()),
            ("problems", &Some(health.problems.join("; ")).filter(|text| !text.is_empty())),
            ("buckets", &(health.buckets.held as u64)),
        ]);
    }
}

pub(super) fn replicas(handle: &HostHandle, page: &mut Builder<'_>) {
    let overview = handle.overview();
    for shard in overview.registry.shards.iter() {
        for replica in &shard.replicas {
            let (state, problem) = overview.replica(shard.id, replica);
            page.row(&[
                ("id", &replica.id),
                ("shard", &shard.id.0),
                ("host", &replica.host.0),
                ("role", &replica.role.to_string()),
                ("state", &state.word()),
                ("problem", &problem),
            ]);
        }
    }
}
