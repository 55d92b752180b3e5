//! What an operator does beside a host that stays impaired. Each answer must name that host and no other, and after
//! the grace the cluster must do without it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use z4_client::{Client, ErrorKind};
use z4_testkit::Servers;

use crate::report::PROBE;
use crate::store::WAIT;
use crate::tools;

/// A call that cannot succeed is retried for this long.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends the commands to the `witness`. The cluster needs a spare host for the new replicas.
pub(super) async fn works_beside(
    programs: &Path,
    servers: &Servers,
    victim: usize,
    witness: usize,
) -> Result<()> {
    let sick = &servers[victim].id;
    let address = servers[witness].service.address();
    let admin = servers[witness].admin();
    let shard = admin.get_queue(PROBE).await?.shard;

    for replica in admin.verify_shards(&[shard]).await?.iter().flat_map(|verdict| &verdict.replicas) {
        let is_right =
            if replica.host == *sick { replica.error.contains("impaired") } else { replica.error.is_empty() };
        ensure!(is_right, "`shard verify` says of {}: {:?}", replica.host, replica.error);
    }

    let hasty = Client::builder([&address]).timeout(CALL_TIMEOUT).build()?;
    let answer = hasty.transfer_leader(shard, sick).await;
    ensure!(
        answer.as_ref().is_err_and(
            |error| error.kind() == ErrorKind::Unavailable && error.message().contains("impaired")
        ),
        "a hand-over to the impaired host ends with {answer:?}"
    );

    let z4t = tools::z4t(programs, ("Z4_TARGET", address));
    tools::with_words(z4t(), "host grace 1s").await?;
    let is_replaced = async || {
        // Every member keeps a replica of the registry.
        for shard in admin.list_shards().await?.iter().filter(|shard| shard.id != 0) {
            ensure!(shard.state == "ok", "shard {} is {}", shard.name, shard.state);
        }
        Ok(true)
    };
    WAIT.until("the replicas of the impaired host are replaced", is_replaced).await?;
    Ok(())
}
