//! The hosts of a test, no matter whether they are processes or containers.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use serde_json::Value;
use z4_testkit::Poller;

use super::z4t_command::Z4tCommand;

/// How long to wait between two checks of a condition.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Hosts that can be started and stopped one by one.
pub(crate) trait Fleet {
    /// Returns the number of hosts.
    fn len(&self) -> usize;
    /// Returns the id of a host.
    fn id(&self, at: usize) -> String;
    /// Returns the address at which clients, such as this test, reach a host.
    fn service(&self, at: usize) -> String;
    /// Returns the address at which other hosts reach a host.
    fn peer(&self, at: usize) -> String;
    /// Starts a host.
    fn start(&mut self, at: usize) -> Result<()>;
    /// Stops a host as an operator would, and waits until it has ended.
    fn stop(&mut self, at: usize) -> Result<()>;
    /// Returns the `z4t` program that the test uses to talk to the hosts.
    fn tool(&self) -> &Z4tCommand;
    /// Returns the last lines of a host's log.
    fn log_tail(&self, at: usize) -> String;
}

/// What the tests do with their hosts, whether these are processes or containers.
pub(crate) trait FleetExt: Fleet {
    /// Runs `z4t` against a host and returns what it prints.
    fn ask(&self, at: usize, arguments: &[&str]) -> Result<String> {
        self.tool().run(&self.service(at), arguments)
    }

    /// Runs `z4t -o json` against a host and returns the parsed output.
    fn ask_json(&self, at: usize, arguments: &[&str]) -> Result<Value> {
        let text = self.ask(at, &[&["-o", "json"], arguments].concat())?;
        serde_json::from_str(&text)
            .with_context(|| format!("the output of z4t {arguments:?} is not JSON: {text}"))
    }

    /// Returns the shards that a host knows: id, leader and replicas of each.
    fn shards(&self, at: usize) -> Result<Vec<Value>> {
        let text = self.ask(at, &["-o", "json", "shard", "list"])?;
        text.lines()
            .map(|line| {
                serde_json::from_str(line)
                    .with_context(|| format!("a line of z4t shard list is not JSON: {line}"))
            })
            .collect()
    }

    /// Waits until `done` returns true. If `done` returns false or an error, it is called again until the time is
    /// up.
    fn wait(&self, what: &str, within: Duration, mut done: impl FnMut(&Self) -> Result<bool>) -> Result<()> {
        Poller::at_most(within).every(CHECK_INTERVAL).until_blocking(what, || done(self)).map_err(|error| {
            let logs: Vec<_> =
                (0..self.len()).map(|at| format!("{}: {}", self.id(at), self.log_tail(at))).collect();
            anyhow!("{error}\n{}", logs.join("\n"))
        })
    }

    /// Returns how many members of the cluster the host at `at` knows.
    fn members(&self, at: usize) -> Result<usize> {
        Ok(self.ask_json(at, &["info"])?["members"].as_array().map_or(0, Vec::len))
    }

    /// Returns whether every shard has a leader and `voters` voting replicas, according to the host at `at`.
    fn is_placed(&self, at: usize, voters: usize) -> Result<bool> {
        let shards = self.shards(at)?;
        let good = |shard: &Value| {
            let replicas = shard["replicas"].as_array().cloned().unwrap_or_default();
            let of_role = replicas.iter().filter(|replica| replica["role"].as_str() == Some("voter")).count();
            shard["leader"].as_str().is_some_and(|leader| !leader.is_empty()) && of_role == voters
        };
        Ok(!shards.is_empty() && shards.iter().all(good))
    }

    /// Returns whether the replicas of each shard hold the same state, according to `z4t shard verify`.
    fn replicas_agree(&self, at: usize) -> Result<bool> {
        Ok(self.ask(at, &["shard", "verify"]).is_ok())
    }
}

impl<F: Fleet> FleetExt for F {}
