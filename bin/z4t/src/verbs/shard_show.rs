//! `shard show SHARD`: the placement of a shard, its replicas, and its problems in whole sentences.

use crate::failure::Failure;
use crate::output::{self, Column, Table, Text};
use crate::session::Session;
use crate::shards::{role_in, settle, shard_json, state, tags};

pub(super) async fn run(z4: &Session, shard: &str, wait: bool) -> Result<(), Failure> {
    let (mut shard, info) = tokio::try_join!(z4.client.get_shard(shard), z4.client.cluster_info())?;
    if wait {
        shard = settle(z4, &shard).await?;
    }
    if z4.is_json() {
        return output::json(&shard_json(&shard));
    }
    let buckets = match (shard.buckets, shard.buckets_moving) {
        (0, 0) => String::new(),
        (held, 0) => held.to_string(),
        (held, moving) => format!("{held}, and {moving} still have to move"),
    };
    output::fields(&[
        ("shard", format!("{} (number {})", shard.name, shard.id).into()),
        ("kind", shard.kind.as_str().into()),
        ("state", state(&shard.state)),
        ("placement", shard.placement_text.as_str().into()),
        ("buckets", buckets.into()),
        ("writes", if shard.load > 0 { format!("{} KiB/s", shard.load).into() } else { Text::default() }),
    ])?;
    output::line("")?;
    let columns =
        [Column::name("HOST"), Column::word("ROLE"), Column::word("STATE"), Column::text("TAGS", 12)];
    let mut table = Table::new(z4.format, columns);
    shard.replicas.sort_by(|a, b| a.host.cmp(&b.host));
    for replica in &shard.replicas {
        let host = info.members.iter().find(|host| host.id == replica.host);
        let tags = host.map(|host| tags(&host.tags)).unwrap_or_default();
        table.row([
            replica.host.as_str().into(),
            role_in(&shard, replica).into(),
            state(&replica.state),
            tags.into(),
        ]);
    }
    table.print()?;
    if !shard.problems.is_empty() {
        output::line("")?;
    }
    shard.problems.iter().try_for_each(|problem| output::text(&Text::warn(problem)))
}
