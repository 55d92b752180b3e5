//! Block-level snapshots, whose files cannot be told from the original's. A disk in memory behaves like that.

use std::assert_matches;
use std::sync::Arc;

use z4_env::MemoryDisk;
use z4_host::{BootError, Config, HostHandle};
use z4_net::Listener;
use z4_testkit::{ReservedPort, until};
use z4_testkit_hosts::TestHosts;

/// Checks `disk` as if it were started with the settings of `original` at a new address.
async fn check(original: &Config, disk: &Arc<MemoryDisk>) -> Result<Option<String>, BootError> {
    let port = ReservedPort::reserve();
    let mut config = Config { disk: disk.clone(), advertise: port.address(), ..original.clone() };
    config.check_copy(&Listener::from(port.listen())).await?;
    Ok(config.copy_suspicion)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_stays_refused_while_the_original_may_move() {
    let disk = Arc::new(MemoryDisk::new(0));
    let mut hosts = TestHosts::new(3);
    hosts[2].config.disk = disk.clone();
    let mut hosts = hosts.form();
    let knows_all =
        |host: &HostHandle| host.is_joined() && host.registry().hosts.iter().all(|host| host.announced);
    until("all have announced themselves", async || hosts.running().iter().all(knows_all)).await;

    hosts[2].stop();
    let snapshot = Arc::new(disk.copy(1));
    hosts[2].start();
    let config = hosts[2].full_config();
    until("the snapshot is refused", async || {
        matches!(check(&config, &snapshot).await, Err(BootError::Copy { .. }))
    })
    .await;
    let warnings = || Vec::from_iter(hosts.iter().flat_map(|host| host.handle().warnings()));
    until("it is named", async || warnings().iter().any(|warning| warning.contains("a copy of host"))).await;

    hosts[2].stop();
    assert_matches!(check(&config, &snapshot).await, Err(BootError::Copy { .. }));
    assert_eq!(check(&config, &disk).await.expect("it has moved"), None);
}
