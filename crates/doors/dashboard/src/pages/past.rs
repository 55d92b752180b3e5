//! The charts of the last hour or day.

use z4_proto::v1::{self, GetHistoryResponse, HistoryStep};
use z4_types::{Duration, Failure, Millis};

use crate::clock::{Clock, millis};
use crate::parts::{Card, Chart, Colour, Column, Empty, Html, Scale, Tabs, beside};
use crate::visit::{Called as _, Visit};
use crate::words::{exactly, span};

const RATES: &[(&str, Colour)] =
    &[("created", Colour::Created), ("done", Colour::Done), ("failed", Colour::Failed)];
const LATENESS: &[(&str, Colour)] = &[("age of the oldest due task", Colour::Late)];

/// The lengths that a chart can have, with the distance of the labels on its axis, in minutes. A young history gets a
/// short chart, where it is more than a sliver.
const HOUR: [(u64, u64); 4] = [(5, 1), (10, 2), (20, 5), (60, 15)];
const DAY: [(u64, u64); 4] = [(60, 15), (240, 60), (720, 180), (1_440, 360)];
/// Steps are joined until there are at most this many.
const COLUMNS_MAX: u64 = 120;

/// Returns the charts of `queue`, or of all queues if that is empty.
pub(super) async fn charts(visit: &Visit, queue: &str) -> Result<Html, Failure> {
    let is_day = visit.get("past") == "day";
    let (wanted, lengths) = if is_day { (v1::Span::Day, DAY) } else { (v1::Span::Hour, HOUR) };
    let request = v1::GetHistoryRequest { queue: queue.to_owned(), span: wanted.into() };
    let history = visit.insights().get_history(request).await.answer()?;
    let switch = |label| {
        Tabs::switch(label).add("Hour", visit.here("past", ""), !is_day).add(
            "Day",
            visit.here("past", "day"),
            is_day,
        )
    };
    let (rates, lateness) = (
        Card::new("Throughput").tools(switch("Span of throughput")),
        Card::new("Lateness").tools(switch("Span of lateness")),
    );
    let Some(first) = history.steps.first() else {
        let empty = || Empty::new("No history yet", "The first numbers come within twenty seconds.");
        return Ok(beside(rates.add(empty()), lateness.add(empty())));
    };
    let known = visit.clock.age(first.at).0 / 60_000;
    let (minutes, tick) = lengths.into_iter().find(|(minutes, _)| *minutes > known).unwrap_or(lengths[3]);
    let columns = |values| columns(&visit.clock, &history, (minutes * 60_000, tick), values);
    let rate = columns(|steps| {
        let mean = |of: fn(&HistoryStep) -> f64| steps.iter().map(of).sum::<f64>() / steps.len() as f64;
        vec![
            mean(|it| it.created_per_second),
            mean(|it| it.acked_per_second),
            mean(|it| it.failed_per_second),
        ]
    });
    let late =
        columns(|steps| vec![steps.iter().map(|it| span(it.lateness).0).max().unwrap_or(0) as f64 / 1e3]);
    let length = if minutes == 1_440 { "24 h".to_owned() } else { exactly(Duration(minutes * 60_000)) };
    Ok(beside(
        rates.note(format!("Tasks per second, last {length}")).add(Chart::lines(RATES, Scale::Rate, rate)),
        lateness.note(format!("How long tasks had to wait, last {length}")).add(Chart::lines(
            LATENESS,
            Scale::Seconds,
            late,
        )),
    ))
}

/// Divides the last `length` milliseconds into columns, with a label every `tick` minutes.
fn columns(
    clock: &Clock,
    history: &GetHistoryResponse,
    (length, tick): (u64, u64),
    values: fn(&[HistoryStep]) -> Vec<f64>,
) -> Vec<Column> {
    let at = |step: &HistoryStep| millis(step.at).map_or(0, |at| at.0);
    let step = span(history.step).0.max(1);
    let width = step * (length / step).div_ceil(COLUMNS_MAX).max(1);
    // The step that has not ended is left out unless it is known, or each line would end in a gap.
    let until = millis(history.until).unwrap_or(clock.now).0;
    let last = history.steps.last().map_or(0, at).max(until.saturating_sub(2 * step));
    let end = (last / width + 1) * width;
    let column = |from: u64| {
        let [first, next] =
            [from, from + width].map(|time| history.steps.partition_point(|step| at(step) < time));
        let local = clock.local(Millis(from));
        let second =
            (i64::from(local.hour()) * 60 + i64::from(local.minute())) as u64 * 60 + local.second() as u64;
        Column {
            name: clock.format(Millis(from), if width < 60_000 { "%H:%M:%S" } else { "%a %H:%M" }),
            tick: (second * 1_000 % (tick * 60_000) < width).then(|| clock.format(Millis(from), "%H:%M")),
            values: if first < next { values(&history.steps[first..next]) } else { Vec::new() },
            link: None,
        }
    };
    (end.saturating_sub(length)..end).step_by(width as usize).map(column).collect()
}
