//! `cargo xtask cluster`: tests with several real hosts, as processes or containers.
//!
//! * `walk`: does what a new user does. It forms a cluster by hand, stops a host, goes on working, starts the host
//!   again, and checks that every task was delivered exactly once.
//! * `etcdctl`: uses the key-value store with the tool of etcd, which has to be installed.
//! * `clients`: uses it with etcd's client libraries for Go, Rust and Python, while the leader is killed.
//! * `starts`: starts hosts that form a cluster by themselves, many times and in random order.
//!
//! The tests use the hosts only through `z4t` and etcd's clients, as a user would.
//!
//! # Not here
//! - Leaders that are killed or stopped under load: see `z4 demo --kills 20` and its option `--gracefully`.
//! - Faults of disks and the network: the simulator tests these.

use std::path::PathBuf;

use anyhow::Result;

use crate::workspace::Programs;

mod clients;
mod containers;
pub(crate) mod etcdctl;
mod fleet;
mod processes;
mod starts;
mod tool;
mod walk;

/// Options of `cluster`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(subcommand)]
    test: Test,
    #[command(flatten)]
    programs: Programs,
}

#[derive(clap::Subcommand)]
enum Test {
    /// Start a cluster, use it as a new user would, and check the results. Example: cargo xtask cluster walk
    /// --hosts 5
    Walk {
        /// Number of hosts: 3 to 5.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=5))]
        hosts: u64,
        /// Use the three containers of `make compose_up`. They must not be running yet, and are removed at the end.
        #[arg(long)]
        containers: bool,
    },
    /// Run every command of etcdctl against a cluster. It has to be installed. Example: cargo xtask
    /// cluster etcdctl
    Etcdctl {
        /// Path or name of the `etcdctl` program.
        #[arg(long, default_value = "etcdctl")]
        etcdctl: PathBuf,
    },
    /// Use etcd's client libraries while the leader is killed. Example: cargo xtask cluster clients go etcd3
    Clients {
        /// The libraries to use. They have to be installed.
        #[arg(default_values = ["go", "rust", "etcd3", "etcd3gw", "z4t"])]
        libraries: Vec<clients::Library>,
    },
    /// Start clusters whose hosts find each other with Z4_INITIAL_PEERS. Example: cargo xtask cluster starts
    /// --times 50
    Starts {
        /// How many clusters to start, one after the other.
        #[arg(long, default_value_t = 10)]
        times: u32,
        /// Seed for the random order in which the hosts start, and the delays between them. Default: a random seed.
        #[arg(long)]
        seed: Option<u64>,
    },
}

/// Runs one of the tests.
///
/// # Errors
/// If a check fails, or a host does not start or respond.
pub fn run(arguments: &Arguments) -> Result<()> {
    let folder = arguments.programs.folder()?;
    match &arguments.test {
        Test::Walk { containers: true, .. } => walk::run(&mut containers::Containers::up(&folder)?),
        Test::Etcdctl { etcdctl } => etcdctl::run(etcdctl, &folder),
        Test::Walk { hosts, .. } => {
            walk::run(&mut processes::Processes::by_hand(&folder, usize::try_from(*hosts)?)?)
        }
        Test::Clients { libraries } => libraries.iter().try_for_each(|each| clients::library(&folder, *each)),
        Test::Starts { times, seed } => starts::run(&folder, *times, *seed),
    }
}
