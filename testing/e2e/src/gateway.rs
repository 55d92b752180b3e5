//! Compares the JSON gateway with that of a real etcd 3.5, first in a healthy cluster and then without a majority.
//!
//! This file only provides the clusters. `testing/e2e/real-programs/gateway.py` sends the requests and says what it
//! compares.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::store::{Store, WAIT, ask};
use super::tools;

/// Runs the test.
pub(super) async fn run(store: &mut Store) -> Result<()> {
    let mut etcd = Store::etcd().await?;
    let same_with_leader = compare("with-leader", &etcd, store).await?;
    for each in [&mut etcd, &mut *store] {
        each.host(1).kill()?;
        each.host(2).kill()?;
    }
    for address in [&etcd.addresses[0], &store.addresses[0]] {
        let is_alone = async || ask(address, "GET /health", "").await.map(|(status, _)| status == 503);
        WAIT.until("the last host notices that there is no leader", is_alone).await?;
    }
    let same_without_leader = compare("without-leader", &etcd, store).await?;
    ensure!(same_with_leader && same_without_leader, "some answers differ from those of etcd (see above)");
    Ok(())
}

/// Sends one list of requests to the first host of both stores. Returns whether all answers were the same.
async fn compare(list: &str, etcd: &Store, store: &Store) -> Result<bool> {
    let mut script = Command::new("python3");
    script.arg("-B").arg(tools::scripts().join("gateway.py"));
    script.args([list, &etcd.addresses[0], &store.addresses[0]]);
    let status = tokio::process::Command::from(script).kill_on_drop(true).status().await;
    Ok(status.context("cannot run python3")?.success())
}
