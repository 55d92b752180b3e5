//! Scenarios: simulations of a cluster that have clients and checks of their own, and their results.

use std::marker::PhantomData;

use super::ClusterSimConfig;
use crate::checks::Violation;
use crate::cluster;
use crate::report::{CoverageCounts, SeedResult, SeedTotals};

/// A kind of simulation.
pub trait Scenario: Default + Send {
    /// The command of `z4-sim` that runs it.
    const COMMAND: &str;
    /// The situations that a batch of seeds must reach at least once.
    const REACHED: &[&str];

    /// Returns the settings for a seed.
    fn swarm(seed: u64) -> ClusterSimConfig;

    /// Simulates a seed. If `trace` is set, prints what happens.
    fn run(seed: u64, trace: bool) -> cluster::Outcome;
}

/// What has happened in one run of a scenario.
#[derive(Debug, Default)]
pub struct Outcome<S>(cluster::Outcome, PhantomData<S>);

impl<S: Scenario> SeedResult for Outcome<S> {
    type Totals = Totals<S>;

    fn run(seed: u64, trace: bool) -> Self {
        Self(S::run(seed, trace), PhantomData)
    }

    fn describe(seed: u64) -> String {
        S::swarm(seed).to_string()
    }

    fn again(seed: u64) -> String {
        format!("{} --seed {seed} --trace", S::COMMAND)
    }

    fn failed(seed: u64, violation: Violation) -> Self {
        Self(cluster::Outcome::failed(seed, violation), PhantomData)
    }

    fn digest(&self) -> u64 {
        self.0.digest
    }

    fn violation(&self) -> Option<&Violation> {
        self.0.violation()
    }
}

/// Totals over many seeds.
#[derive(Debug, Default)]
pub struct Totals<S> {
    scenario: PhantomData<S>,
    clusters: cluster::Totals,
    reached: CoverageCounts,
}

impl<S: Scenario> SeedTotals<Outcome<S>> for Totals<S> {
    fn add(&mut self, outcome: &Outcome<S>) {
        self.clusters.add(&outcome.0);
        self.reached.add(&outcome.0.reached);
    }

    fn twice(&mut self, seed: u64, differed: bool) {
        self.clusters.twice(seed, differed);
    }

    fn violations(&self) -> &[(u64, Violation)] {
        self.clusters.violations()
    }

    fn differed(&self) -> &[u64] {
        self.clusters.differed()
    }

    fn missing(&self) -> Vec<&'static str> {
        S::REACHED.iter().copied().filter(|state| self.reached.count(state) == 0).collect()
    }

    fn seeds(&self) -> u64 {
        self.clusters.seeds()
    }

    fn table(&self, seconds: f64) -> String {
        let lines: Vec<_> = S::REACHED
            .iter()
            .map(|state| format!("  {state:<44}{:>9}\n", self.reached.count(state)))
            .collect();
        let (seeds, violations) = (self.seeds(), self.violations().len());
        format!("clusters {seeds}  in {seconds:.1} s\nreached:\n{}violations {violations}\n", lines.concat())
    }
}
