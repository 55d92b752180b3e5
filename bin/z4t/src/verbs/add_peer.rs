//! `host add HOST ADDRESS`, or `-p ADDRESS -id HOST add-peer`: adds a host to the cluster.
//!
//! It is a member when this ends. Its copies of the data come by themselves afterwards; `shard list` shows them.

use serde_json::json;

use crate::args::HostAdd;
use crate::failure::Failure;
use crate::output;
use crate::session::Session;

pub(super) async fn run(z4: &Session, add: HostAdd) -> Result<(), Failure> {
    let HostAdd { host, address, peer, learner } = add;
    let address = address.or(peer).unwrap_or_default();
    if learner {
        z4.client.add_learner(&host, &address).await?;
    } else {
        z4.client.add_peer(&host, &address).await?;
    }
    if z4.is_json() {
        return output::json(&json!({ "id": host, "address": address, "added": true }));
    }
    output::line("peer added")
}
