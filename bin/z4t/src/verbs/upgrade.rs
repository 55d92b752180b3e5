//! `upgrade status`, `hold` and `finish`, and `host can-stop`: the steps of a rolling upgrade.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use serde_json::json;
use z4_client::Client;
use z4_proto::v1::{CanStopRequest, CanStopResponse, UpgradeRequest, UpgradeState};

use crate::args::UpgradeVerb;
use crate::confirmation::{ConfirmOptions, Preview, some_of};
use crate::failure::Failure;
use crate::output::{self, Column, Table, things};
use crate::session::Session;

/// The average time between two questions of a command that waits.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(z4: &Session, verb: UpgradeVerb) -> Result<(), Failure> {
    let state = match verb {
        UpgradeVerb::Status => z4.client.get_upgrade(UpgradeRequest {}).await?,
        UpgradeVerb::Hold => z4.client.hold_upgrade(UpgradeRequest {}).await?,
        UpgradeVerb::Finish { consent } => {
            if !agreed_to_finish(z4, consent).await? {
                return Ok(());
            }
            finish(&z4.client, z4.timeout).await?
        }
    };
    if z4.is_json() {
        let hosts = state
            .hosts
            .iter()
            .map(|it| json!({ "id": it.host, "release": it.release, "newest_version": it.newest_version }));
        return output::json(
            &json!({ "version": state.version, "under_way": state.under_way, "held": state.held, "hosts": Vec::from_iter(hosts) }),
        );
    }
    let mut table = Table::new(
        z4.format,
        [Column::name("HOST"), Column::word("RELEASE"), Column::word("CAN RUN VERSION")],
    );
    state
        .hosts
        .into_iter()
        .for_each(|it| table.row([it.host.into(), it.release.into(), it.newest_version.into()]));
    table.print()?;
    let under_way = match &*state.under_way {
        "" if state.held => "the next upgrade will not be finalized until you run `z4t upgrade finish`",
        "" => "no upgrade is in progress",
        text => text,
    };
    output::line(format_args!("the cluster has version {}; {under_way}", state.version))
}

/// Succeeds only when all hosts have the new version, because a script goes on to use it.
async fn finish(client: &Client, wait: Duration) -> Result<UpgradeState, Failure> {
    let mut state = client.finish_upgrade(UpgradeRequest {}).await?;
    let began = Instant::now();
    while !state.under_way.is_empty() {
        if began.elapsed() >= wait {
            return Err(Failure::NotServing(format!("{}; see `z4t upgrade status`", state.under_way)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        state = client.get_upgrade(UpgradeRequest {}).await?;
    }
    Ok(state)
}

async fn agreed_to_finish(z4: &Session, consent: ConfirmOptions) -> Result<bool, Failure> {
    let mut preview = Preview::asking_only_people(z4).await?;
    let mut undo = "none: after this, you cannot roll back to the old release";
    if let Some(state) = preview.if_allowed(z4.client.get_upgrade(UpgradeRequest {}).await)? {
        let is_current = state.hosts.iter().all(|host| host.newest_version == state.version);
        if is_current && state.under_way.is_empty() {
            undo = "not needed: the cluster already has the newest version that its hosts can run";
        }
        let under_way =
            if state.under_way.is_empty() { "no upgrade is in progress" } else { &state.under_way };
        preview.line("version", format!("{}; {under_way}", state.version));
        preview.line(
            "hosts",
            some_of(state.hosts.iter().map(|it| format!("{} can run {}", it.host, it.newest_version))),
        );
        preview.fact("version", state.version);
    }
    preview.line("undo", undo);
    preview.agreed(z4, consent, "Finish the upgrade?")
}

pub(super) async fn can_stop(
    z4: &Session,
    host: String,
    wait: Duration,
    reserve: bool,
) -> Result<(), Failure> {
    let began = Instant::now();
    let CanStopResponse { host, needed_by } = loop {
        let request = CanStopRequest { host: host.clone() };
        let answer =
            if reserve { z4.client.reserve_stop(request).await } else { z4.client.can_stop(request).await };
        if began.elapsed() >= wait
            || answer.as_ref().map_or_else(|error| !error.is_retryable(), |it| it.needed_by.is_empty())
        {
            break answer?;
        }

        // Two callers that keep asking at the same moment would keep refusing each other.
        let percent = 50 + RandomState::new().hash_one(()) as u32 % 100;
        tokio::time::sleep(POLL_INTERVAL * percent / 100).await;
    };
    if z4.is_json() {
        output::json(&json!({ "id": host, "can_stop": needed_by.is_empty(), "needed_by": needed_by }))?;
    }
    match needed_by.first() {
        None if z4.is_json() => Ok(()),
        None if reserve => output::line(format_args!("{host} can stop; stop it within a minute")),
        None => output::line(format_args!("{host} can stop")),
        Some(first) if reserve => Err(Failure::Conflict(format!(
            "without {host}, {} would have no majority; another host may be down, behind, or about to stop; see \
             `z4t shard show {first}`",
            things(needed_by.len() as u64, "shard")
        ))),
        Some(first) => Err(Failure::Conflict(format!(
            "without {host}, {} would have no majority of up-to-date replicas; see `z4t shard show {first}`",
            things(needed_by.len() as u64, "shard")
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::{Request, Response, Status};
    use z4_proto::v1::upgrades_server::{Upgrades, UpgradesServer};

    use super::*;

    /// A cluster whose last host has the new version only after `FinishUpgrade` has returned.
    struct SlowCluster;

    type Answer<T> = Result<Response<T>, Status>;

    #[tonic::async_trait]
    impl Upgrades for SlowCluster {
        async fn finish_upgrade(&self, _: Request<UpgradeRequest>) -> Answer<UpgradeState> {
            Ok(Response::new(UpgradeState { under_way: "waits for host b".into(), ..Default::default() }))
        }

        async fn get_upgrade(&self, _: Request<UpgradeRequest>) -> Answer<UpgradeState> {
            Ok(Response::new(UpgradeState::default()))
        }

        async fn hold_upgrade(&self, _: Request<UpgradeRequest>) -> Answer<UpgradeState> {
            unreachable!()
        }

        async fn can_stop(&self, _: Request<CanStopRequest>) -> Answer<CanStopResponse> {
            unreachable!()
        }

        async fn reserve_stop(&self, _: Request<CanStopRequest>) -> Answer<CanStopResponse> {
            unreachable!()
        }
    }

    #[tokio::test]
    async fn an_upgrade_that_waits_for_a_host_is_no_success() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback");
        let address = listener.local_addr().expect("is bound").to_string();
        let server = tonic::transport::Server::builder().add_service(UpgradesServer::new(SlowCluster));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        let patience = Duration::from_secs(600);
        let client = Client::builder([address]).timeout(patience).build().expect("is an address");

        assert_matches!(finish(&client, Duration::ZERO).await, Err(Failure::NotServing(_)));
        assert!(finish(&client, patience).await.is_ok_and(|state| state.under_way.is_empty()));
    }
}
