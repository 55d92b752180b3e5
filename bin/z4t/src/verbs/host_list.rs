//! `host list`: the hosts of the cluster, how much each of them does, and which of them are silent.

use serde_json::json;

use super::info::role;
use crate::failure::Failure;
use crate::output::{self, Column, Table, Text};
use crate::session::Session;

pub(super) async fn run(z4: &Session) -> Result<(), Failure> {
    let (info, shards) = tokio::try_join!(z4.client.info(), z4.client.list_shards())?;
    let columns = [
        Column::name("HOST"),
        Column::word("ADDRESS"),
        Column::word("PEER ADDRESS").only_wide(),
        Column::number("LEADS").always(),
        Column::number("COPIES").always(),
        Column::word("REGISTRY").only_wide(),
        Column::word("STATUS"),
    ];
    let mut table = Table::new(z4.format, columns);
    for host in &info.members {
        let leads = shards.iter().filter(|shard| shard.leader == host.id).count() as u64;
        let holds =
            |shard: &&z4_client::ShardPlacement| shard.replicas.iter().any(|each| each.host == host.id);
        let copies = shards.iter().filter(holds).count() as u64;
        if z4.is_json() {
            output::json(&json!({
                "id": host.id, "service_address": host.service_address, "address": host.address,
                "role": role(host.role()), "leader": host.leader, "draining": host.draining, "silent": host.silent,
                "shards_led": leads, "replicas": copies,
            }))?;
            continue;
        }
        let status = match host {
            _ if host.silent && host.draining && copies <= 1 => Text::warn("drained, silent"),
            _ if host.silent => Text::bad("silent"),
            // Every member keeps a copy of the registry.
            _ if host.draining => Text::warn(if copies > 1 { "draining" } else { "drained" }),
            _ => Text::good("ok"),
        };
        let registry = if host.leader { "leader" } else { role(host.role()) };
        let (service, peer) = (host.service_address.as_str(), host.address.as_str());
        table.row([
            host.id.as_str().into(),
            service.into(),
            peer.into(),
            leads.into(),
            copies.into(),
            registry.into(),
            status,
        ]);
    }
    table.print()
}
