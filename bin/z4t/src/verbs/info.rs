//! `info`: the host, its cluster and its shards. JSON unless a table is asked for, because scripts read it: indented,
//! or on one line with `-o json`. `status` is for people.

use std::time::Duration;

use serde::Serialize;
use z4_client::Info;

use crate::failure::Failure;
use crate::output::{self, Column, Table, Text};
use crate::session::Session;
use crate::shards::role;
use crate::time::format_span;

#[derive(Serialize)]
struct InfoJson<'a> {
    server_id: &'a str,
    leader_address: &'a str,
    members: Vec<MemberJson<'a>>,
    cluster_name: &'a str,
    cluster_id: &'a str,
    life: &'a str,
    version: &'a str,
    uptime_seconds: u64,
    shards: Vec<ShardJson<'a>>,
}

#[derive(Serialize)]
struct MemberJson<'a> {
    id: &'a str,
    address: &'a str,
    service_address: &'a str,
    /// The role of the host's replica of the registry, such as leader.
    role: &'a str,
    leader: bool,
    draining: bool,
    silent: bool,
}

#[derive(Serialize)]
struct ShardJson<'a> {
    id: u32,
    leader: &'a str,
    replica: u64,
    role: &'a str,
    term: u64,
    commit: u64,
    applied: u64,
    last_index: u64,
    digest: &'a str,
}

pub(super) async fn run(z4: &Session) -> Result<(), Failure> {
    let info = z4.client.info().await?;
    let uptime: Duration = info.uptime.and_then(|span| span.try_into().ok()).unwrap_or_default();
    if z4.format.is_some() && !z4.is_json() {
        return print_table(z4, &info, uptime);
    }
    let members = info.members.iter().map(|m| MemberJson {
        id: &m.id,
        address: &m.address,
        service_address: &m.service_address,
        role: role(m.role()),
        leader: m.leader,
        draining: m.draining,
        silent: m.silent,
    });
    let shards = info.shards.iter().map(|s| ShardJson {
        id: s.id,
        leader: &s.leader,
        replica: s.replica,
        role: role(s.role()),
        term: s.term,
        commit: s.commit,
        applied: s.applied,
        last_index: s.last_index,
        digest: &s.digest,
    });
    let info = InfoJson {
        server_id: &info.server_id,
        leader_address: &info.leader_address,
        members: members.collect(),
        cluster_name: &info.cluster_name,
        cluster_id: &info.cluster_id,
        life: &info.life,
        version: &info.version,
        uptime_seconds: uptime.as_secs(),
        shards: shards.collect(),
    };
    if z4.is_json() { output::json(&info) } else { output::pretty(&info) }
}

fn print_table(z4: &Session, info: &Info, uptime: Duration) -> Result<(), Failure> {
    output::fields(&[
        ("host", info.server_id.as_str().into()),
        ("leader", info.leader_address.as_str().into()),
        ("cluster", format!("{} ({})", info.cluster_name, info.cluster_id).into()),
        ("life", info.life.as_str().into()),
        ("version", info.version.as_str().into()),
        ("up", format_span(uptime).into()),
    ])?;
    output::line("")?;
    let columns = [
        Column::name("MEMBER"),
        Column::word("ADDRESS"),
        Column::word("PEER ADDRESS"),
        Column::word("REGISTRY"),
    ];
    let mut members = Table::new(z4.format, columns);
    for member in &info.members {
        let part = if member.leader { "leader" } else { role(member.role()) };
        let words =
            [&member.id, &member.service_address, &member.address].map(|word| Text::from(word.as_str()));
        let [id, service, peer] = words;
        members.row([id, service, peer, part.into()]);
    }
    members.print()?;
    output::line("")?;
    let columns = [
        Column::number("SHARD").always(),
        Column::word("LEADER"),
        Column::number("TERM"),
        Column::number("COMMIT"),
        Column::number("APPLIED"),
        Column::number("LAST"),
        Column::word("DIGEST").spare(),
    ];
    let mut shards = Table::new(z4.format, columns);
    for shard in &info.shards {
        let leader = if shard.leader.is_empty() { Text::bad("none") } else { shard.leader.as_str().into() };
        let [term, commit, applied, last] =
            [shard.term, shard.commit, shard.applied, shard.last_index].map(Text::from);
        shards.row([
            u64::from(shard.id).into(),
            leader,
            term,
            commit,
            applied,
            last,
            shard.digest.as_str().into(),
        ]);
    }
    shards.print()
}
