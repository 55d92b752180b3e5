//! The command line of `cargo xtask e2e`.

use std::num::{NonZeroU32, NonZeroUsize};
use std::path::Path;

use anyhow::{Result, ensure};

use crate::catalog::{Suite, Test};
use crate::workspace::Programs;

/// The quick and extended suites judge a change, so their random choices are the same in every run.
const FIXED_SEED: u64 = 1;

/// Options of `e2e`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The tests to run. Without any, all tests are listed.
    #[arg(hide_possible_values = true)]
    tests: Vec<Test>,
    /// Run all tests of a suite.
    #[arg(long, conflicts_with = "tests")]
    suite: Option<Suite>,
    /// How many tests run at the same time. With many more than there are cores, they run into timeouts.
    #[arg(long, default_value = "3")]
    pub(crate) jobs: NonZeroUsize,
    /// Use a real etcd instead of z4, to check the test itself. For gateway, coredns, patroni and kubernetes.
    #[arg(long)]
    pub(crate) etcd: bool,
    /// Give z4 a cluster secret, so that the programs need TLS and a login. For json, patroni and kubernetes.
    #[arg(long, conflicts_with = "etcd")]
    pub(crate) secured: bool,
    /// Run the long form. For json: ten times as many requests, also forbidden ones. For damage: 200 rounds. For
    /// backup: five million tasks. For upgrade: from the previous release to one with new formats. For stalls: all
    /// faults, and limits for the times.
    #[arg(long)]
    pub(crate) long: bool,
    /// For crash: how often a host is killed. For starts: how many clusters are formed.
    #[arg(long, default_value = "5")]
    pub(crate) rounds: NonZeroU32,
    /// For crash (default: 1) and walk (default: 3): the number of hosts.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub(crate) hosts: Option<u8>,
    /// For crash, costs, damage, report, shop and starts: the seed of their random choices. Default: 1 in the quick
    /// and extended suites, and otherwise a new one.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// For report and shop: how long to make faults. For steady: the length of each phase. For costs: how long to
    /// search.
    #[arg(long, default_value_t = 1)]
    pub(crate) minutes: u64,
    /// For report and shop: plant a bug, to see the report fail. The hosts skip fsync.
    #[arg(long)]
    pub(crate) skip_fsync: bool,
    /// Says that this process already has namespaces of its own.
    #[arg(long, hide = true)]
    pub(crate) is_isolated: bool,
    #[command(flatten)]
    pub(crate) programs: Programs,
    /// For python, django and browser: arguments of pytest. For sql-clients and etcd-clients: names of clients. For
    /// stalls: faults, such as `kill` or `frozen-disk:leader`. For steady: `busy` or `slow-disks`. For fleet: `idle`,
    /// `failover` or `overflow`, and perhaps a number of workers, as in `idle:5000`. For batch: a number of tasks.
    #[arg(last = true)]
    pub(crate) more: Vec<String>,
}

impl Arguments {
    /// Returns the chosen tests. Fails if one of them cannot use the chosen kind of cluster.
    pub(crate) fn tests(&self) -> Result<Vec<Test>> {
        let tests = if self.suite.is_some() { Test::of(self.suite).collect() } else { self.tests.clone() };
        for test in &tests {
            ensure!(
                !self.etcd || test.takes_etcd(),
                "{test} cannot run with --etcd; --help says which tests can"
            );
            ensure!(
                !self.secured || test.takes_secured(),
                "{test} cannot run with --secured; --help says which tests can"
            );
        }
        Ok(tests)
    }

    /// Returns the arguments after `e2e` with which a child process runs one test with our options.
    pub(crate) fn for_child(&self, test: Test, programs: &Path) -> Vec<String> {
        let mut words = vec![
            test.to_string(),
            format!("--programs={}", programs.display()),
            format!("--rounds={}", self.rounds),
            format!("--minutes={}", self.minutes),
        ];
        words.extend(self.hosts.map(|hosts| format!("--hosts={hosts}")));
        let is_repeatable = matches!(self.suite, Some(Suite::Quick | Suite::Extended));
        let seed = self.seed.or(is_repeatable.then_some(FIXED_SEED));
        words.extend(seed.map(|seed| format!("--seed={seed}")));

        let flags = [
            ("--etcd", self.etcd),
            ("--secured", self.secured),
            ("--long", self.long),
            ("--skip-fsync", self.skip_fsync),
        ];
        words.extend(flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_string()));

        words.push("--".into());
        words.extend_from_slice(&self.more);
        words
    }
}
