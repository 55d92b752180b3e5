//! The faults. Each one begins, lasts for a while, and is then repaired.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use z4_env::MemoryDisk;

use crate::cluster::{Cluster, eventually, set_links};
use crate::monitor::STALL_MAX;
use crate::operations::{any_task_shard, reshard};
use crate::scenario::{ScenarioContext, ScenarioStep, steps};
use crate::server::{ADMIN, Server, call};
use crate::stale_dns::stale_dns;
use crate::workload::check_on_hold;
use crate::world::{
    DiskFailure, Link, MachineState, below, millis, note, one_in, pick, random, with_network,
};

pub(crate) const FAULTS: &[ScenarioStep] = steps![
    kill,
    power_loss,
    lost_disk,
    blackout,
    lost_majority,
    isolated_host,
    broken_link,
    slow_links,
    connection_resets,
    dns_outage,
    stale_dns,
    slow_disks,
    hanging_host,
    disk_errors,
    no_inodes,
    full_disk,
    bit_rot,
    wrong_clock,
    cloned_disks,
    forked_disks,
    mistaken_fork,
    empty_fork,
    shuffled_addresses
];

/// The faults that a running task must survive without running again.
pub(crate) const OUTAGES: &[ScenarioStep] =
    steps![kill, power_loss, blackout, lost_majority, isolated_host, hanging_host];

/// Waits for the end of a fault. Short faults provoke races, and long ones let the monitor judge progress.
async fn endure(run: &ScenarioContext) {
    sleep(match below(3) {
        0 if !run.is_scripted => millis(0..1_500),
        1 if !run.is_scripted => millis(1_500..8_000),
        _ => STALL_MAX + millis(5_000..10_000),
    })
    .await;
}

async fn kill(run: &ScenarioContext) {
    let victim = run.cluster.any_server();
    victim.kill();
    if one_in(2) {
        // Once a cluster has grown, its founder gets the same settings as the others.
        run.cluster.set_join_addresses();
    }
    endure(run).await;
    victim.start();
}

async fn power_loss(run: &ScenarioContext) {
    let victim = run.cluster.any_server();
    cut_power_during_write(&victim).await;
    endure(run).await;
    victim.start();
}

async fn cut_power_during_write(victim: &Server) {
    victim.may_exit.set(true);
    victim.disk.borrow().crash_at_change(1 + below(10));
    for _ in 0..1_000 {
        if victim.disk.borrow().is_up() {
            sleep(Duration::from_millis(1)).await;
        }
    }
    victim.cut_power();
    victim.may_exit.set(false);
}

async fn lost_disk(run: &ScenarioContext) {
    let victim = run.cluster.any_server();
    victim.wipe();
    endure(run).await;
    victim.start();
}

async fn blackout(run: &ScenarioContext) {
    run.monitor.set_outage(true);
    cut_power_during_write(&run.cluster.any_server()).await;
    run.cluster.servers().iter().for_each(|server| server.cut_power());
    for server in run.cluster.servers() {
        sleep(millis(0..1_500)).await;
        server.start();
    }
    run.monitor.set_outage(false);
}

async fn lost_majority(run: &ScenarioContext) {
    lose_majority_during(run, endure(run)).await;
}

/// All hosts keep running, but they cannot reach each other, or their disks hang.
pub(crate) async fn lose_majority_during(run: &ScenarioContext, outage: impl Future<Output = ()>) {
    let is_network = one_in(2);
    let set_broken = |is_broken| {
        run.monitor.set_outage(is_broken);
        for server in run.cluster.servers() {
            if is_network {
                set_links(&run.cluster, &server, Link { is_broken, ..Link::default() });
            } else {
                server.set_state(MachineState { disk_hangs: is_broken, ..MachineState::default() });
            }
        }
    };
    set_broken(true);
    outage.await;
    set_broken(false);
}

async fn isolated_host(run: &ScenarioContext) {
    degrade_links(run, Link { is_broken: true, ..Link::default() }).await;
}

async fn slow_links(run: &ScenarioContext) {
    degrade_links(
        run,
        Link {
            latency: millis(10..200),
            bytes_per_second: Some(pick(&[100_000, 1_000_000])),
            is_broken: false,
        },
    )
    .await;
}

async fn degrade_links(run: &ScenarioContext, link: Link) {
    let victim = run.cluster.any_server();
    set_links(&run.cluster, &victim, link);
    endure(run).await;
    set_links(&run.cluster, &victim, Link::default());
}

async fn broken_link(run: &ScenarioContext) {
    let one = run.cluster.any_server();
    let other = pick(&run.cluster.others(&one));
    note(format_args!("the link between {} and {} breaks", one.name(), other.name()));
    with_network(|network| {
        network.set_link(one.ip(), other.ip(), Link { is_broken: true, ..Link::default() })
    });
    endure(run).await;
    with_network(|network| network.set_link(one.ip(), other.ip(), Link::default()));
}

async fn connection_resets(run: &ScenarioContext) {
    for _ in 0..1 + below(10) {
        let victim = run.cluster.any_server();
        with_network(|network| network.reset_connections(victim.ip()));
        sleep(millis(0..700)).await;
    }
}

/// Webhooks need DNS, so this is kept shorter than a stall.
async fn dns_outage(run: &ScenarioContext) {
    with_network(|network| network.is_dns_down = true);
    connection_resets(run).await;
    with_network(|network| network.is_dns_down = false);
}

async fn slow_disks(run: &ScenarioContext) {
    let (victims, sync_delay) = if one_in(2) {
        (run.cluster.servers(), millis(50..350))
    } else {
        (vec![run.cluster.any_server()], millis(100..3_000))
    };
    degrade(run, &victims, MachineState { sync_delay, ..MachineState::default() }).await;
}

async fn hanging_host(run: &ScenarioContext) {
    let disk_hangs = one_in(2);
    degrade(
        run,
        &[run.cluster.any_server()],
        MachineState { disk_hangs, driver_hangs: !disk_hangs, ..MachineState::default() },
    )
    .await;
}

async fn wrong_clock(run: &ScenarioContext) {
    let clock_error_ms = pick(&[-3_600_000, -20_000, 20_000, 3_600_000]);
    degrade(run, &[run.cluster.any_server()], MachineState { clock_error_ms, ..MachineState::default() })
        .await;
}

async fn degrade(run: &ScenarioContext, victims: &[Rc<Server>], state: MachineState) {
    victims.iter().for_each(|victim| victim.set_state(state));
    endure(run).await;
    victims.iter().for_each(|victim| victim.set_state(MachineState::default()));
}

async fn disk_errors(run: &ScenarioContext) {
    run.monitor.allow_warning("damage");
    fail_disk_calls(run, DiskFailure::random()).await;
}

async fn no_inodes(run: &ScenarioContext) {
    fail_disk_calls(run, DiskFailure::NoInodes).await;
}

async fn fail_disk_calls(run: &ScenarioContext, failure: DiskFailure) {
    let victim = run.cluster.any_server();
    note(format_args!("the disk of {} fails: {failure:?}", victim.name()));
    victim.may_exit.set(true);
    *victim.disk_failure.lock() = Some(failure);
    endure(run).await;
    *victim.disk_failure.lock() = None;

    // The last error may still be on its way to the driver.
    sleep(Duration::from_secs(1)).await;
    victim.may_exit.set(false);
}

async fn full_disk(run: &ScenarioContext) {
    let victim = run.cluster.any_server();
    let disk = victim.disk.borrow().clone();
    note(format_args!("the disk of {} fills up", victim.name()));
    disk.set_capacity(Some(disk.used_bytes() + below(100_000)));
    endure(run).await;
    disk.set_capacity(None);
}

/// Fills every disk until over half of its reserve is used. Hosts can still write, but reject new tasks and results.
pub(crate) async fn spend_reserves_during(run: &ScenarioContext, shortage: impl Future<Output = ()>) {
    let disks = Vec::from_iter(run.cluster.servers().iter().map(|server| server.disk.borrow().clone()));
    run.monitor.set_outage(true);
    disks.iter().for_each(|disk| disk.set_capacity(Some(disk.used_bytes() + (100 << 20))));
    shortage.await;
    disks.iter().for_each(|disk| disk.set_capacity(None));
    run.monitor.set_outage(false);
}

async fn bit_rot(run: &ScenarioContext) {
    run.monitor.allow_warning("damage");
    let victim = run.cluster.any_server();
    let rot = victim.disk.borrow().rot_random(|path| path.extension().is_some());
    note(format_args!("on {}: {rot:?}", victim.name()));
    scrub(&run.cluster).await;
}

/// Makes every host read all its files.
pub(crate) async fn scrub(cluster: &Cluster) {
    let id = random();
    eventually("the scrub ends", async || {
        let hosts = cluster.must("scrub", ADMIN, call!(|call| call.recovery().scrub(id).await)).await;
        if hosts.iter().all(|(_, has_ended)| matches!(has_ended, Ok(true))) {
            Ok(())
        } else {
            Err(format!("{hosts:?}"))
        }
    })
    .await;
}

/// Somebody snapshots the volumes of one or all hosts, and starts the copies on the same network (P19).
async fn cloned_disks(run: &ScenarioContext) {
    run.monitor.allow_warning("copy");
    let originals = if one_in(2) { run.cluster.servers() } else { vec![run.cluster.any_server()] };
    let staging = snapshot_hosts(&run.cluster, &originals).await;
    staging.servers().iter().for_each(|copy| copy.may_exit.set(true));
    if originals.len() > 1 {
        staging.set_initial_peers();
    }

    sleep(millis(0..3_000)).await;
    staging.servers().iter().for_each(Server::start);
    endure(run).await;
    for original in &originals {
        let registry = original.handle().expect("P19: the original keeps running").registry();
        let address = registry.host(&original.id).map(|host| host.address.clone());
        assert_eq!(address, Some(original.address()), "P19: a copy has taken the place of its original");
    }
    staging.servers().iter().for_each(|copy| copy.kill());
}

/// The copies become a cluster of their own. It must deliver nothing, and must not disturb the original (P19).
async fn forked_disks(run: &ScenarioContext) {
    let mut originals = run.cluster.servers();
    if originals.len() == 3 {
        originals.truncate(1 + below(3) as usize);
    }
    let changes = async {
        if one_in(2) {
            sleep(millis(0..500)).await;
            reshard(run, any_task_shard(&run.cluster).await).await;
        }
    };
    let (staging, ()) = tokio::join!(snapshot_hosts(&run.cluster, &originals), changes);
    staging.options.version.set(z4_types::ClusterVersion::NEWEST);
    staging.set_initial_peers();
    for copy in staging.servers() {
        copy.config.replace_with(|config| staging.options.install_program(config.clone()));
        copy.config.borrow_mut().fork = Some("staging".into());
        copy.start();
        sleep(millis(0..1_000)).await;
    }

    for copy in staging.servers() {
        eventually("the fork finishes", async || match copy.handle() {
            Some(host) if !host.is_forking() => Ok(()),
            host => Err(format!("{:?}", host.map(|host| host.warnings()))),
        })
        .await;
    }
    staging.wait_until_settled().await;
    staging.verify_replicas().await;
    check_on_hold(&staging).await;
    staging.servers().iter().for_each(|copy| copy.kill());
}

/// A member restarts with `Z4_FORK`, which was meant for its copy. It must still be a member without the setting.
async fn mistaken_fork(run: &ScenarioContext) {
    let victim = run.cluster.any_server();
    victim.stop().await;
    if one_in(2) {
        victim.move_to(&format!("new.{}", victim.name()));
        run.cluster.set_join_addresses();
    }
    victim.config.borrow_mut().fork = Some("staging".into());
    victim.may_exit.set(true);
    victim.start();
    sleep(millis(0..3_000)).await;

    victim.kill();
    victim.config.borrow_mut().fork = None;
    victim.may_exit.set(false);
    victim.start();
}

/// A copy's volume is not mounted. The empty host must not replace its original, which is down for a while.
async fn empty_fork(run: &ScenarioContext) {
    run.cluster.set_join_addresses();
    let original = run.cluster.any_server();
    let copy = Server::new(original.config.borrow().clone(), "staging");
    copy.config.borrow_mut().fork = Some("staging".into());
    original.kill();
    copy.start();
    endure(run).await;
    copy.kill();
    original.start();
}

/// All hosts restart at once, and get each other's addresses, as containers do after a reboot.
async fn shuffled_addresses(run: &ScenarioContext) {
    let servers = run.cluster.servers();
    servers.iter().for_each(|server| server.kill());
    servers.windows(2).for_each(|pair| pair[0].swap_machines(&pair[1]));
    run.cluster.set_join_addresses();
    servers.iter().for_each(Server::start);
}

/// Returns stopped servers whose disks are snapshots of the `originals`, taken at slightly different times.
async fn snapshot_hosts(cluster: &Cluster, originals: &[Rc<Server>]) -> Rc<Cluster> {
    let staging = Cluster::empty(cluster.options.clone(), "staging");
    for original in originals {
        let copy = Server::new(original.config.borrow().clone(), "staging");
        let snapshot = MemoryDisk::copy(&original.disk.borrow(), random());
        snapshot.crash();
        copy.disk.replace(snapshot);
        staging.enlist(&copy);
        sleep(millis(0..500)).await;
    }
    staging
}
