//! Random sequences of all commands with all their options, on a small cluster.
//!
//! Bugs hide where features meet, so no generator here aims at a scenario. Each step draws a client's commands, a
//! piece of the leader's background work, or an event such as a restart. Commands name tasks, tokens and etags that
//! exist, and must pass the same checks as at the doors. Some arrive late or twice.
//!
//! There is no model. Instead, every entry must apply without a fault, pass `TaskMachine::check`, cause the same writes
//! on two replicas, and keep the promises in `random/promises.rs` and `random/relationships.rs`. At the end, all
//! remaining work must drain. Some entries are also tried with an injected panic (`random/bugs.rs`). Some cases
//! also run on a shard that is full of other tasks, where no command may become expensive (`random/ballast.rs`).
//!
//! Some cases begin on the previous cluster version, whose bugs we must keep. There, a failing entry is dropped. If
//! that version leaves inconsistent rows, the newest one must still apply every entry and drain.
//!
//! # Adding a command or an option
//! The compiler asks for its generator: `random/kinds.rs` matches each enum exhaustively, and the generators' struct
//! literals never use `..`.
//!
//! # Not here
//! - Long runs, replaying a seed, and fuzzing: the crate `z4-random`.
//! - Whether each answer is right: `model.rs` and the golden scripts. Other gaps: `docs/RELIABILITY.md`.

mod ballast;
mod bugs;
mod cluster;
mod commands;
mod drain;
mod erasure;
mod kinds;
mod leader;
mod print;
mod promises;
mod relationships;
mod values;

use z4_random::{RandomTest, TestCase};
use z4_types::ClusterVersion;

use cluster::Cluster;

#[test]
fn random_commands() {
    RandomTest { run, cases: 50, steps_max: 160, goals: &kinds::goals() }.check();
}

fn run(case: &mut TestCase) {
    let previous = ClusterVersion::new(ClusterVersion::NEWEST.number() - 1).expect("is not the first");
    let version = if case.one_in(6) { previous } else { ClusterVersion::NEWEST };
    let mut cluster = Cluster::new(case, version);
    while cluster.case.next_step() {
        let step = cluster.case.weighted::<fn(&mut _)>(&[
            (100, Cluster::propose_new_commands),
            (20, Cluster::pass_time),
            (8, Cluster::run_background_jobs),
            (5, Cluster::propose_late_command),
            (5, Cluster::restart_replica),
            (3, Cluster::export),
            (3, Cluster::read),
            (2, Cluster::set_clock),
            (2, Cluster::scale_work),
            (2, Cluster::upgrade),
            (1, Cluster::renew),
            (1, Cluster::quarantine),
        ]);
        step(&mut cluster);
    }
    cluster.upgrade();
    cluster.drain();
}
