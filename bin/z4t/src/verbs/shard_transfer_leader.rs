//! `shard transfer-leader SHARD HOST`: lets another host lead a shard, and waits until it does.

use serde_json::json;

use crate::failure::Failure;
use crate::output;
use crate::session::Session;

pub(super) async fn run(z4: &Session, shard: &str, to: &str) -> Result<(), Failure> {
    let id = z4.client.get_shard(shard).await?.id;
    z4.client.transfer_leader(id, to).await?;
    if z4.is_json() {
        return output::json(&json!({ "shard": id, "leader": to }));
    }
    output::line(format_args!("{to} now leads shard {shard}"))
}
