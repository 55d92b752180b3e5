//! Tests with several real hosts, as processes or containers.
//!
//! * `walk`: does what a new user does. It forms a cluster by hand, stops a host, goes on working, starts the host
//!   again, and checks that every task was delivered exactly once.
//! * `etcdctl`: uses the key-value store with the tool of etcd.
//! * `clients`: uses it with etcd's client libraries for Go, Rust and Python, while the leader is killed.
//! * `starts`: starts hosts that form a cluster by themselves, many times and in random order.
//!
//! The tests use the hosts only through `z4t` and etcd's clients, as a user would.
//!
//! # Not here
//! - Leaders that are killed or stopped under load: see `z4 demo --kills 20` and its option `--gracefully`.
//! - Faults of disks and the network: the simulator tests these.

use std::path::Path;

use anyhow::{Result, ensure};

pub(crate) mod clients;
mod containers;
pub(crate) mod etcdctl;
mod fleet;
mod processes;
pub(crate) mod starts;
mod walkthrough;
mod z4t_command;

/// Does what a new user does, with so many processes.
pub(crate) fn walk_processes(programs: &Path, hosts: u8) -> Result<()> {
    ensure!((3..=5).contains(&hosts), "give --hosts a number from 3 to 5");
    walkthrough::run(&mut processes::Processes::by_hand(programs, hosts.into())?)
}

/// The same with the containers of `make compose_up`. They must not be running yet, and are removed at the end.
pub(crate) fn walk_containers(programs: &Path) -> Result<()> {
    walkthrough::run(&mut containers::Containers::up(programs)?)
}
