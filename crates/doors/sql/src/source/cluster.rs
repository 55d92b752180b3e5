//! The tables `hosts`, `shards` and `replicas`.
//!
//! They show what this host knows, as `z4t host list` does. So they also work without a majority, which is when they
//! are needed most.

use z4_grpc::Door;
use z4_host::Route;
use z4_types::ShardId;

use crate::pages::Builder;

pub(super) fn hosts(door: &Door, page: &mut Builder<'_>) {
    let (silent, disks) = (door.handle().silent_hosts(), door.handle().disks());
    for host in door.handle().registry().members() {
        page.row(&[
            ("name", &host.id.0),
            ("address", &host.address),
            ("state", &host.status.to_string()),
            ("service_address", &host.door(door.name())),
            ("reachable", &!silent.contains(&host.id)),
            ("disk_left_bytes", &disks.get(&host.id).map(|disk| disk.left)),
        ]);
    }
}

pub(super) fn shards(door: &Door, page: &mut Builder<'_>) {
    for shard in &door.handle().registry().shards {
        page.row(&[
            ("id", &shard.id.0),
            ("kind", &shard.kind.as_str()),
            ("name", &shard.name),
            ("leader", &leader(door, shard.id)),
        ]);
    }
}

pub(super) fn replicas(door: &Door, page: &mut Builder<'_>) {
    for shard in &door.handle().registry().shards {
        for replica in &shard.replicas {
            page.row(&[
                ("id", &replica.id),
                ("shard", &shard.id.0),
                ("host", &replica.host.0),
                ("role", &replica.role.to_string()),
            ]);
        }
    }
}

fn leader(door: &Door, shard: ShardId) -> Option<String> {
    match door.route(shard) {
        Route::Here => Some(door.handle().identity().host.0.clone()),
        Route::There { host, .. } => Some(host.0),
        Route::Nowhere => None,
    }
}
