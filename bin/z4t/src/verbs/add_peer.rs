//! `host add HOST ADDRESS`, or `-p ADDRESS -id HOST add-peer`: adds a host to the cluster.
//!
//! People stop another host as soon as they read "peer added". So this says it only when the new host has its copies of
//! the data, and they vote.

use serde_json::json;

use crate::args::HostAdd;
use crate::failure::Failure;
use crate::output;
use crate::session::Session;
use crate::shards::settle_all;

pub(super) async fn run(z4: &Session, add: HostAdd) -> Result<(), Failure> {
    let HostAdd { host, address, peer, learner, wait } = add;
    let address = address.or(peer).unwrap_or_default();
    if learner {
        z4.client.add_learner(&host, &address).await.map_err(|error| learner_failure(error, &address))?;
    } else {
        z4.client.start_adding_peer(&host, &address).await?;
    }
    settle_all(z4, Some(&host), wait).await?;

    if z4.is_json() {
        return output::json(
            &json!({ "id": host, "address": address, "added": true, "settled": !wait.no_wait }),
        );
    }
    output::line(match wait.no_wait {
        true => "peer is being added",
        false if is_standby(z4, &host).await => "peer is on standby, and has no vote until you promote it",
        false => "peer added",
    })
}

/// Returns whether `host` is on standby. The add has already succeeded, so a failed lookup just returns false.
async fn is_standby(z4: &Session, host: &str) -> bool {
    let info = z4.client.cluster_info().await;
    info.is_ok_and(|info| info.members.iter().any(|member| member.id == host && member.standby))
}

/// Rewords an error of etcd's API, through which learners are added.
fn learner_failure(error: z4_client::Error, address: &str) -> Failure {
    if !error.message().contains("Peer URLs already exists") {
        return error.into();
    }
    Failure::Conflict(format!(
        "--learner works only for new hosts, and {address} is already in use; see `z4t host list`"
    ))
}
