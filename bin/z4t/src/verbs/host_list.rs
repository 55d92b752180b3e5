//! `host list`: the hosts of the cluster, how much each of them does, how full their disks are, and which of them are
//! silent.

use serde_json::json;
use z4_client::{Error, ErrorKind, HostReport, Member};

use crate::failure::Failure;
use crate::output::{self, Column, Table, Text};
use crate::session::Session;
use crate::shards::{role, tags};

pub(super) async fn run(z4: &Session) -> Result<(), Failure> {
    let (info, shards, reports) =
        tokio::try_join!(z4.client.cluster_info(), z4.client.list_shards(), reports(z4))?;
    let columns = [
        Column::name("HOST"),
        Column::word("ADDRESS"),
        Column::word("PEER ADDRESS").only_wide(),
        Column::number("LEADS").always(),
        Column::number("REPLICAS").always(),
        Column::number("DISK").spare(),
        Column::word("REGISTRY").only_wide(),
        Column::word("STATUS"),
        Column::text("TAGS", 12),
        Column::word("KINDS").only_wide(),
    ];
    let mut table = Table::new(z4.format, columns);
    for host in &info.members {
        let leads = shards.iter().filter(|shard| shard.leader == host.id).count() as u64;
        let holds =
            |shard: &&z4_client::ShardPlacement| shard.replicas.iter().any(|each| each.host == host.id);
        let copies = shards.iter().filter(holds).count() as u64;
        let report = reports.iter().find(|report| report.host == host.id && report.disk_bytes > 0);
        let impairment = z4_proto::impairment(&shards, &host.id);
        if z4.is_json() {
            output::json(&json!({
                "id": host.id, "service_address": host.service_address, "address": host.address,
                "role": role(host.role()), "leader": host.leader, "draining": host.draining, "silent": host.silent,
                "shards_led": leads, "replicas": copies, "liveness": host.liveness, "learner": host.learner,
                "standby": host.standby, "standby_lag_ms": host.standby_lag_ms, "impairment": impairment,
                "tags": host.tags, "kinds": host.kinds, "disk_bytes": report.map(|it| it.disk_bytes),
                "disk_free_bytes": report.map(|it| it.disk_free_bytes), "data_bytes": report.map(|it| it.data_bytes),
            }))?;
            continue;
        }
        let status = match host {
            _ if host.silent && host.draining && copies <= 1 => Text::warn("drained, silent"),
            _ if impairment.is_some() => Text::bad("impaired"),
            _ if host.liveness != "up" => Text::bad(&host.liveness),
            _ if host.silent => Text::bad("silent"),
            _ if host.standby => Text::good("standby"),
            _ if host.learner => Text::warn("learner"),
            // Every member keeps a copy of the registry.
            _ if host.draining => Text::warn(if copies > 1 { "draining" } else { "drained" }),
            _ => Text::good("ok"),
        };
        let registry = if host.leader { "leader" } else { role(host.role()) };
        let (service, peer) = (host.service_address.as_str(), host.address.as_str());
        // Every host can run task shards, so it reports only its other kinds.
        let kinds = Vec::from_iter(["tasks"].into_iter().chain(host.kinds.iter().map(String::as_str)));
        table.row([
            host.id.as_str().into(),
            service.into(),
            peer.into(),
            leads.into(),
            copies.into(),
            report.map_or("-".to_owned(), disk_used).into(),
            registry.into(),
            status,
            tags(&host.tags).into(),
            kinds.join(",").into(),
        ]);
    }
    table.print()?;

    // A host whose removal has finished still lists its own replicas, but knows no leader.
    let leaving = super::remove_peer::leaving_hosts(info.members.iter().map(|member| &member.id), &shards);
    for host in leaving.iter().filter(|host| **host != info.server_id || !info.leader_address.is_empty()) {
        output::talk(format_args!("{host} is being removed, but still holds data; keep it running"));
    }
    Ok(())
}

/// Returns what the hosts say about themselves. The list is useful without that, if the user may not ask or the server
/// is older.
async fn reports(z4: &Session) -> Result<Vec<HostReport>, Error> {
    match z4.client.host_reports().await {
        Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unsupported) => Ok(Vec::new()),
        answer => answer,
    }
}

/// Returns how much of a host's disk is used, in percent and rounded up. What the file system reserves for root counts
/// as used.
fn disk_used(report: &HostReport) -> String {
    let used = report.disk_bytes.saturating_sub(report.disk_free_bytes);
    format!("{}%", (u128::from(used) * 100).div_ceil(u128::from(report.disk_bytes)))
}

/// Returns the member with this name.
pub(super) async fn member(z4: &Session, host: &str) -> Result<Member, Failure> {
    let found = z4.client.cluster_info().await?.members.into_iter().find(|member| member.id == host);
    found
        .ok_or_else(|| Failure::NotFound(format!("there is no host {host}; `z4t host list` shows the hosts")))
}
