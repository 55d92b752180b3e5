//! `queue stats [QUEUE] --history`: what happened in the last hour or day, as one line of bars for each number.
//!
//! A bar stands for six steps of the history: a minute of the hour, or half an hour of the day. JSON has all steps.

use std::time::Duration;

use serde_json::{Value, json};
use z4_client::{History, HistoryStep, Span};

use crate::args::HistorySpan;
use crate::failure::Failure;
use crate::output;
use crate::session::Session;
use crate::settings::millis;
use crate::time::{format_span, format_time};

const STEPS_PER_BAR: u64 = 6;
/// The lowest bar is only for zero.
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const UNKNOWN: char = '·';

/// What the numbers of a line are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unit {
    /// A bar shows the average of its steps. For the other units, it shows the largest.
    PerSecond,
    Tasks,
    Seconds,
}

type Line = (&'static str, Unit, fn(&HistoryStep) -> f64);

const LINES: [Line; 7] = [
    ("created", Unit::PerSecond, |step| step.created_per_second),
    ("acked", Unit::PerSecond, |step| step.acked_per_second),
    ("failed", Unit::PerSecond, |step| step.failed_per_second),
    ("waiting", Unit::Tasks, |step| step.waiting as f64),
    ("due", Unit::Tasks, |step| step.due as f64),
    ("late", Unit::Seconds, |step| length(step.lateness).as_secs_f64()),
    ("dead", Unit::Tasks, |step| step.dead as f64),
];

pub(super) async fn run(z4: &Session, queue: Option<&str>, span: HistorySpan) -> Result<(), Failure> {
    let (span, count, start) = match span {
        HistorySpan::Hour => (Span::Hour, 60, "1h ago"),
        HistorySpan::Day => (Span::Day, 48, "24h ago"),
    };
    let history = z4.client.history(queue, span).await?;
    if z4.is_json() {
        return output::json(&json!({
            "queue": queue,
            "step_seconds": length(history.step).as_secs(),
            "until": millis(history.until).map(format_time),
            "steps": Vec::from_iter(history.steps.iter().map(step_json)),
        }));
    }
    let bars = grouped(&history, count);
    output::line(format_args!("{:9}{start:width$}now  highest", "", width = count - 3))?;
    for (name, unit, number) in LINES {
        let values: Vec<_> = bars.iter().map(|steps| value(steps, unit, number)).collect();
        let highest = values.iter().flatten().copied().fold(0.0, f64::max);
        output::line(format_args!("{name:9}{}  {}", drawn(&values, highest), text(highest, unit)))?;
    }
    Ok(())
}

fn length(span: Option<z4_proto::Duration>) -> Duration {
    span.and_then(|span| span.try_into().ok()).unwrap_or_default()
}

fn step_json(step: &HistoryStep) -> Value {
    let rounded = |rate: f64| (rate * 1_000.0).round() / 1_000.0;
    json!({
        "at": millis(step.at).map(format_time),
        "created_per_second": rounded(step.created_per_second),
        "acked_per_second": rounded(step.acked_per_second),
        "failed_per_second": rounded(step.failed_per_second),
        "waiting": step.waiting,
        "due": step.due,
        "lateness_seconds": length(step.lateness).as_secs_f64(),
        "dead": step.dead,
    })
}

/// Returns the known steps of each of `count` bars. The last bar ends with the present step.
fn grouped(history: &History, count: usize) -> Vec<Vec<&HistoryStep>> {
    let step_ms = (length(history.step).as_millis() as u64).max(1);
    let number = |at| millis(at).unwrap_or_default().0 / step_ms;
    let mut bars = vec![Vec::new(); count];
    for step in &history.steps {
        let back = number(history.until).saturating_sub(number(step.at)) / STEPS_PER_BAR;
        if let Some(bar) = bars.iter_mut().nth_back(back as usize) {
            bar.push(step);
        }
    }
    bars
}

/// Returns the value of a bar, or None if none of its steps is known.
fn value(steps: &[&HistoryStep], unit: Unit, number: fn(&HistoryStep) -> f64) -> Option<f64> {
    let numbers = steps.iter().map(|step| number(step));
    match unit {
        Unit::PerSecond => numbers.reduce(|sum, more| sum + more).map(|sum| sum / steps.len() as f64),
        Unit::Tasks | Unit::Seconds => numbers.reduce(f64::max),
    }
}

fn drawn(values: &[Option<f64>], highest: f64) -> String {
    let bar = |value: f64| if value > 0.0 { BARS[(value / highest * 7.0).ceil() as usize] } else { BARS[0] };
    values.iter().map(|value| value.map_or(UNKNOWN, bar)).collect()
}

fn text(value: f64, unit: Unit) -> String {
    match unit {
        Unit::PerSecond if value > 0.0 && value < 10.0 => format!("{value:.2}/s"),
        Unit::PerSecond => format!("{value:.0}/s"),
        Unit::Tasks => format!("{value:.0}"),
        Unit::Seconds => format_span(Duration::from_secs_f64(value)),
    }
}

#[cfg(test)]
mod tests {
    use z4_client::Millis;
    use z4_proto::convert::timestamp;

    use super::*;

    #[test]
    fn a_line_tells_unknown_from_zero_and_zero_from_little() {
        let step = |(seconds, created_per_second): (u64, f64)| HistoryStep {
            at: Some(timestamp(Millis(seconds * 1_000))),
            created_per_second,
            ..HistoryStep::default()
        };
        let history = History {
            steps: [(0, 9.0), (310, 0.0), (430, 0.1), (490, 50.0), (550, 150.0), (600, 50.0)]
                .map(step)
                .into(),
            step: Duration::from_secs(10).try_into().ok(),
            until: Some(timestamp(Millis(605_000))),
        };
        let (_, unit, number) = LINES[0];
        let values: Vec<_> = grouped(&history, 6).iter().map(|steps| value(steps, unit, number)).collect();
        assert_eq!(values, [None, Some(0.0), None, Some(0.1), Some(50.0), Some(100.0)]);
        assert_eq!(drawn(&values, 100.0), "·▁·▂▅█");
    }
}
