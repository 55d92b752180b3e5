//! Numbers about attempts that can be added up, over minutes, types and hosts.
//!
//! Percentiles cannot be added, but histograms can. Ours have four buckets for each power of two, so the middle of a
//! bucket is at most an eighth away from any value in it. Only the buckets from the lowest value to the highest are
//! kept.
//!
//! Sources: HdrHistogram.

use serde::{Deserialize, Serialize};
use z4_tasks::{AttemptOutcome, EndedAttempt};

/// Longer durations count as this one, which is 50 days. A consumer can report any run time.
const MICROS_MAX: u64 = (1 << 42) - 1;

/// The attempts that have ended in some period.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptStats {
    /// How many were acknowledged.
    pub succeeded: u64,
    /// How many have failed.
    pub failed: u64,
    /// How many have ended without a result.
    pub interrupted: u64,
    /// How long their tasks had been due when they were delivered.
    pub wait: DurationHistogram,
    /// How long those with a result have taken.
    pub run: DurationHistogram,
}

/// A histogram of durations, in microseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurationHistogram {
    /// The bucket of the first count.
    first: u8,
    counts: Vec<u64>,
    sum: u128,
    max: u64,
}

impl AttemptStats {
    /// Returns the number of all attempts.
    #[must_use]
    pub fn attempts(&self) -> u64 {
        self.succeeded + self.failed + self.interrupted
    }

    /// Adds the attempts of `other`.
    pub fn add(&mut self, other: &Self) {
        self.succeeded += other.succeeded;
        self.failed += other.failed;
        self.interrupted += other.interrupted;
        self.wait.add(&other.wait);
        self.run.add(&other.run);
    }

    pub(super) fn count(&mut self, attempt: &EndedAttempt) {
        if let Some(waited) = attempt.waited {
            self.wait.record(waited.0.saturating_mul(1_000));
        }
        match attempt.outcome {
            AttemptOutcome::Succeeded => self.succeeded += 1,
            AttemptOutcome::Failed => self.failed += 1,
            _ => {
                // It may never have begun, so its duration says nothing about the handler.
                self.interrupted += 1;
                return;
            }
        }
        if let Some(micros) = attempt.run_micros {
            self.run.record(micros);
        }
    }
}

impl DurationHistogram {
    /// Returns the duration that `percent` of all do not exceed, or `None` if there are none. The highest is exact.
    #[must_use]
    pub fn percentile(&self, percent: u64) -> Option<u64> {
        let rank = (self.count() * percent).div_ceil(100);
        let mut below = 0;
        let (bucket, _) = self.buckets().find(|(_, count)| {
            below += count;
            below >= rank
        })?;
        let middle = start_of(bucket).midpoint(start_of(bucket + 1));
        Some(if rank == self.count() { self.max } else { middle.min(self.max) })
    }

    /// Returns how many durations there are.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns how many are below `micros`, which must be a power of two.
    #[must_use]
    pub fn count_below(&self, micros: u64) -> u64 {
        self.buckets().take_while(|(bucket, _)| start_of(*bucket) < micros).map(|(_, count)| count).sum()
    }

    /// Returns their sum in seconds.
    #[must_use]
    pub fn sum_seconds(&self) -> f64 {
        self.sum as f64 / 1e6
    }

    pub(super) fn record(&mut self, micros: u64) {
        let micros = micros.min(MICROS_MAX);
        *self.count_mut(bucket_of(micros)) += 1;
        self.sum += u128::from(micros);
        self.max = self.max.max(micros);
    }

    fn add(&mut self, other: &Self) {
        for (bucket, count) in other.buckets() {
            *self.count_mut(bucket) += count;
        }
        self.sum += other.sum;
        self.max = self.max.max(other.max);
    }

    fn buckets(&self) -> impl Iterator<Item = (u8, u64)> {
        (self.first..=bucket_of(MICROS_MAX)).zip(self.counts.iter().copied())
    }

    #[inline]
    fn count_mut(&mut self, bucket: u8) -> &mut u64 {
        if bucket < self.first || usize::from(bucket - self.first) >= self.counts.len() {
            self.widen_to(bucket);
        }
        &mut self.counts[usize::from(bucket - self.first)]
    }

    #[cold]
    fn widen_to(&mut self, bucket: u8) {
        if self.counts.is_empty() {
            self.first = bucket;
        }
        if bucket < self.first {
            self.counts.splice(..0, std::iter::repeat_n(0, usize::from(self.first - bucket)));
            self.first = bucket;
        } else {
            self.counts.resize(usize::from(bucket - self.first) + 1, 0);
        }
    }
}

/// A bucket is given by the position of the highest bit, and the two bits after it. Up to 7, each value has its own.
fn bucket_of(micros: u64) -> u8 {
    let dropped_bits = (micros | 4).ilog2() - 2;
    (4 * u64::from(dropped_bits) + (micros >> dropped_bits)) as u8
}

fn start_of(bucket: u8) -> u64 {
    let dropped_bits = (bucket / 4).saturating_sub(1);
    u64::from(bucket - 4 * dropped_bits) << dropped_bits
}
