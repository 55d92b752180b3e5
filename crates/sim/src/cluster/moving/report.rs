//! The results of simulations with moving buckets.

use super::states::REACHED;
use crate::checks::Violation;
use crate::cluster;
use crate::report::{Reached, Seeded, Tally};

/// What has happened in one simulation with moving buckets.
#[derive(Debug, Default)]
pub struct Outcome(pub(super) cluster::Outcome);

impl Seeded for Outcome {
    type Totals = Totals;

    fn run(seed: u64, trace: bool) -> Self {
        super::run(seed, trace)
    }

    fn describe(seed: u64) -> String {
        super::swarm(seed).to_string()
    }

    fn again(seed: u64) -> String {
        format!("moves --seed {seed} --trace")
    }

    fn failed(seed: u64, violation: Violation) -> Self {
        Self(cluster::Outcome::failed(seed, violation))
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
pub struct Totals {
    clusters: cluster::Totals,
    reached: Reached,
}

impl Tally<Outcome> for Totals {
    fn add(&mut self, outcome: &Outcome) {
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
        REACHED.iter().copied().filter(|state| self.reached.count(state) == 0).collect()
    }

    fn seeds(&self) -> u64 {
        self.clusters.seeds()
    }

    fn table(&self, seconds: f64) -> String {
        let lines: Vec<_> =
            REACHED.iter().map(|state| format!("  {state:<44}{:>9}\n", self.reached.count(state))).collect();
        let (seeds, violations) = (self.seeds(), self.violations().len());
        format!("clusters {seeds}  in {seconds:.1} s\nreached:\n{}violations {violations}\n", lines.concat())
    }
}
