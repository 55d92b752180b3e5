//! Compares this build with another one: `z4-bench --against OLD_Z4`. In the same way, `--against-open` compares
//! secured servers with open ones.
//!
//! The speed of a shared machine changes from one minute to the next, so figures from two days say little. Instead,
//! the builds take turns under the same load generator. Each round gives one ratio. The median of these ratios is the
//! answer, and their range shows how far it can be trusted. CPU time varies less than throughput, so it is shown too.

use std::fmt;

use serde::Serialize;

use crate::report::{SERVER_CPU, Sample, median, number};

/// How this build did in one benchmark, compared with another build. All ratios are ours divided by theirs.
#[derive(Debug, Serialize)]
pub(crate) struct Comparison {
    /// The path of the other program, or `open servers`.
    pub(crate) against: String,
    /// What was measured.
    name: String,
    /// The number of rounds in which both builds had a result.
    pairs: usize,
    /// The medians of our main values and of theirs.
    medians: [f64; 2],
    /// The medians of our CPU time for each operation and of theirs, microseconds, if it was measured.
    cpu_medians_us: Option<[f64; 2]>,
    /// The ratio of the main values, such as throughputs.
    value: Spread,
    /// The ratio of the servers' CPU time for each operation, if it was measured.
    cpu: Option<Spread>,
    /// The ratio of the 99th percentiles of the latency, if it was measured.
    p99: Option<Spread>,
}

/// The median and the range of some ratios.
#[derive(Debug, PartialEq, Serialize)]
struct Spread {
    median: f64,
    min: f64,
    max: f64,
}

impl Spread {
    /// Divides what `pick` finds in the two samples of each pair. Returns `None` if no pair has such a ratio.
    fn of(pairs: &[(&Sample, &Sample)], pick: fn(&Sample) -> Option<f64>) -> Option<Self> {
        let ratios = pairs.iter().filter_map(|(ours, theirs)| Some(pick(ours)? / pick(theirs)?));
        let mut ratios: Vec<f64> = ratios.filter(|ratio| ratio.is_finite()).collect();
        ratios.sort_by(f64::total_cmp);
        Some(Self { min: *ratios.first()?, max: *ratios.last()?, median: median(ratios) })
    }
}

/// Returns the median of what `pick` finds in our samples, and the one of theirs. Returns `None` if a sample lacks it.
fn medians(pairs: &[(&Sample, &Sample)], pick: fn(&Sample) -> Option<f64>) -> Option<[f64; 2]> {
    let picked = pairs.iter().map(|(ours, theirs)| pick(ours).zip(pick(theirs)));
    let (ours, theirs) = picked.collect::<Option<(Vec<_>, Vec<_>)>>()?;
    Some([median(ours), median(theirs)])
}

/// Compares two builds. `ours` and `theirs` have the samples of each round; a round that failed has none.
pub(crate) fn compare(against: &str, ours: &[Vec<Sample>], theirs: &[Vec<Sample>]) -> Vec<Comparison> {
    let mut benchmarks: Vec<Vec<(&Sample, &Sample)>> = Vec::new();
    for (ours, theirs) in ours.iter().zip(theirs) {
        for our in ours {
            let Some(their) = theirs.iter().find(|their| their.name == our.name) else { continue };
            match benchmarks.iter_mut().find(|pairs| pairs[0].0.name == our.name) {
                Some(pairs) => pairs.push((our, their)),
                None => benchmarks.push(vec![(our, their)]),
            }
        }
    }
    let comparisons = benchmarks.iter().filter_map(|pairs| {
        Some(Comparison {
            against: against.to_owned(),
            name: pairs[0].0.name.clone(),
            pairs: pairs.len(),
            medians: medians(pairs, |sample| Some(sample.value))?,
            cpu_medians_us: medians(pairs, |sample| sample.details.get(SERVER_CPU).copied()),
            value: Spread::of(pairs, |sample| Some(sample.value))?,
            cpu: Spread::of(pairs, |sample| sample.details.get(SERVER_CPU).copied()),
            p99: Spread::of(pairs, |sample| Some(sample.latency.as_ref()?.p99_ms)),
        })
    });
    comparisons.collect()
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<28} {}", self.name, self.value)?;
        for (what, spread) in [("CPU", &self.cpu), ("p99", &self.p99)] {
            if let Some(spread) = spread {
                write!(f, " · {what} {spread}")?;
            }
        }
        let [ours, theirs] = self.medians.map(number);
        write!(f, " · pairs {}\n      medians {ours} and {theirs}", self.pairs)?;
        if let Some([ours, theirs]) = self.cpu_medians_us {
            write!(f, " · CPU {ours:.2} and {theirs:.2} µs for each operation")?;
        }
        Ok(())
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2}x ({:.2} to {:.2})", self.median, self.min, self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_results_of_the_same_round_are_compared() {
        let round = |value| vec![Sample::new("push", value, "/s")];
        let ours = [round(10.0), round(999.0), round(60.0), round(400.0)];
        let theirs = [round(10.0), Vec::new(), round(20.0), round(200.0)];
        let found = compare("old", &ours, &theirs);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].pairs, 3);
        assert_eq!(found[0].value, Spread { median: 2.0, min: 1.0, max: 3.0 });
        assert_eq!(found[0].medians, [60.0, 20.0]);
        assert_eq!(found[0].cpu, None);
    }
}
