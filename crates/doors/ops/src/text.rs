//! Writes metrics in the text format of Prometheus. All values are read when the page is asked for, so there is no
//! registry of metrics.
//!
//! A sample can only be written through its [`Metric`]. So each has a type and a help text, and the help text says how
//! to combine the values of several hosts.
//!
//! Source: Prometheus, "Exposition formats", text version 0.0.4.

use std::fmt::{Display, Write as _};

use z4_service::Metric;

/// A page of metrics that is being written.
#[derive(Default)]
pub(crate) struct Page {
    out: String,
}

/// The metric of a page to which samples are being added.
pub(crate) struct Samples<'a> {
    page: &'a mut Page,
    name: &'static str,
}

impl Page {
    /// Begins a metric, and returns it for its samples.
    pub(crate) fn begin(&mut self, metric: Metric) -> Samples<'_> {
        let name = metric.name();
        self.put(format_args!("# HELP {name} {}\n# TYPE {name} {}\n", metric.help(), metric.type_name()));
        Samples { page: self, name }
    }

    /// Adds a metric with a single sample and no labels.
    pub(crate) fn single(&mut self, metric: Metric, value: impl Display) {
        self.begin(metric).add(&[], value);
    }

    /// Adds a metric with one label. Each sample has the text of the label, and a value.
    pub(crate) fn by(
        &mut self,
        metric: Metric,
        label: &str,
        samples: impl IntoIterator<Item = (impl AsRef<str>, impl Display)>,
    ) {
        let mut begun = self.begin(metric);
        for (text, value) in samples {
            begun.add(&[(label, text.as_ref())], value);
        }
    }

    /// Adds a histogram. Each bucket has its upper bound, in seconds, and its count; the last one has no upper bound.
    pub(crate) fn histogram(&mut self, metric: Metric, buckets: impl Iterator<Item = (f64, u64)>, sum: f64) {
        let mut total = 0;
        let mut sums = Vec::new();
        for (bound, count) in buckets {
            total += count;
            sums.push((bound, total));
        }
        sums.pop();
        self.begin(metric).add_histogram(&[], sums, total, sum);
    }

    /// Returns the text of the page.
    pub(crate) fn finish(self) -> String {
        self.out
    }

    fn put(&mut self, text: std::fmt::Arguments<'_>) {
        self.out.write_fmt(text).expect("a String takes everything");
    }
}

impl Samples<'_> {
    /// Adds a sample.
    pub(crate) fn add(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.add_part("", labels, value);
    }

    /// Adds a histogram of `count` values. Each bucket has its upper bound, and the number of all values up to that.
    pub(crate) fn add_histogram(
        &mut self,
        labels: &[(&str, &str)],
        buckets: impl IntoIterator<Item = (f64, u64)>,
        count: u64,
        sum: f64,
    ) {
        let buckets = buckets.into_iter().map(|(bound, below)| (bound.to_string(), below));
        for (bound, below) in buckets.chain([("+Inf".to_owned(), count)]) {
            self.add_part("_bucket", &[labels, &[("le", &bound)]].concat(), below);
        }
        self.add_part("_sum", labels, sum);
        self.add_part("_count", labels, count);
    }

    fn add_part(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        let page = &mut *self.page;
        page.out.push_str(self.name);
        page.out.push_str(suffix);
        for (at, (label, text)) in labels.iter().enumerate() {
            let before = if at == 0 { '{' } else { ',' };
            page.put(format_args!("{before}{label}=\""));
            for c in text.chars() {
                match c {
                    '\\' => page.out.push_str("\\\\"),
                    '"' => page.out.push_str("\\\""),
                    '\n' => page.out.push_str("\\n"),
                    c => page.out.push(c),
                }
            }
            page.out.push('"');
        }
        page.put(format_args!("{} {value}\n", if labels.is_empty() { "" } else { "}" }));
    }
}

#[cfg(test)]
mod tests {
    use z4_service::GaugeAggregation;

    use super::*;

    #[test]
    fn a_page_is_what_prometheus_reads() {
        let mut page = Page::default();
        page.single(Metric::gauge("z4_keys", GaugeAggregation::Max, "Keys."), 3);
        page.by(Metric::gauge("z4_waiting", GaugeAggregation::Sum, "Tasks."), "queue", [("a\"b\\c", 7)]);
        page.begin(Metric::counter("z4_calls_total", "Calls.")).add(&[("method", "A/B"), ("code", "OK")], 5);
        let buckets = [(0.5, 2), (1.0, 0), (2.0, 1)].into_iter();
        page.histogram(Metric::histogram("z4_x_seconds", "X."), buckets, 1.25);
        let expected = r#"# HELP z4_keys Keys. Combine hosts with max().
# TYPE z4_keys gauge
z4_keys 3
# HELP z4_waiting Tasks. Combine hosts with sum().
# TYPE z4_waiting gauge
z4_waiting{queue="a\"b\\c"} 7
# HELP z4_calls_total Calls. Combine hosts with sum(rate()).
# TYPE z4_calls_total counter
z4_calls_total{method="A/B",code="OK"} 5
# HELP z4_x_seconds X. Combine hosts with sum(rate()).
# TYPE z4_x_seconds histogram
z4_x_seconds_bucket{le="0.5"} 2
z4_x_seconds_bucket{le="1"} 2
z4_x_seconds_bucket{le="+Inf"} 3
z4_x_seconds_sum 1.25
z4_x_seconds_count 3
"#;
        assert_eq!(page.finish(), expected);
    }
}
