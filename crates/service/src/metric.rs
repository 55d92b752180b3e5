//! What a metric is called, what it means, and how the values of several hosts are combined.
//!
//! Prometheus asks every host, and somebody then writes `sum(…)`. That is right for open connections, because each host
//! has its own. It is wrong for the number of keys, because each host has a copy of all. Nothing in the number shows
//! which case it is. So a gauge cannot be declared without a [`GaugeAggregation`], and its help text ends with it.
//!
//! # Not here
//! - Most metrics, and their text format: `z4-ops`. The types are here because other doors have metrics too.

/// How the values that several hosts report for a gauge become one for the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GaugeAggregation {
    /// Each host reports its own part.
    Sum,
    /// The highest value counts: it is the worst, or the newest copy of the same number.
    Max,
    /// The lowest value counts.
    Min,
    /// The value says something only about its host.
    Never,
}

/// The description of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metric {
    name: &'static str,
    meaning: &'static str,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Counter,
    Histogram,
    Gauge(GaugeAggregation),
}

/// A metric without labels, and its present value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MetricReading {
    /// What was measured.
    pub metric: Metric,
    /// The value, in the unit that the name ends with.
    pub value: f64,
}

impl Metric {
    /// Describes a count of what this host has done since its start. The name should end with `_total`.
    #[must_use]
    pub const fn counter(name: &'static str, meaning: &'static str) -> Self {
        Self { name, meaning, kind: Kind::Counter }
    }

    /// Describes the durations that this host has measured since its start.
    #[must_use]
    pub const fn histogram(name: &'static str, meaning: &'static str) -> Self {
        Self { name, meaning, kind: Kind::Histogram }
    }

    /// Describes a number that goes up and down.
    #[must_use]
    pub const fn gauge(name: &'static str, combine: GaugeAggregation, meaning: &'static str) -> Self {
        Self { name, meaning, kind: Kind::Gauge(combine) }
    }

    /// Returns the metric with a whole number as its value.
    #[must_use]
    pub fn reads(self, value: u64) -> MetricReading {
        MetricReading { metric: self, value: value as f64 }
    }

    /// Returns the name.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the type, as Prometheus calls it.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        match self.kind {
            Kind::Counter => "counter",
            Kind::Histogram => "histogram",
            Kind::Gauge(_) => "gauge",
        }
    }

    /// Returns what the metric means, and then how to combine the values of all hosts.
    #[must_use]
    pub fn help(&self) -> String {
        let advice = match self.kind {
            Kind::Counter | Kind::Histogram => "Combine hosts with sum(rate()).",
            Kind::Gauge(GaugeAggregation::Sum) => "Combine hosts with sum().",
            Kind::Gauge(GaugeAggregation::Max) => "Combine hosts with max().",
            Kind::Gauge(GaugeAggregation::Min) => "Combine hosts with min().",
            Kind::Gauge(GaugeAggregation::Never) => "Do not combine hosts.",
        };
        format!("{} {advice}", self.meaning)
    }
}
