//! The chart of what will come due in a queue, by minute, hour or day.

use z4_proto::convert::{pb_duration, timestamp};
use z4_proto::v1::{self, ForecastPeriod};
use z4_types::{DurationMs, Failure, Millis};

use crate::clock::{Clock, millis};
use crate::formatting::{count, things};
use crate::link::Link;
use crate::parts::{Card, Chart, Colour, Column, EmptyState, Span, Table, Tabs, folded, row};
use crate::request::{ApiResult as _, PageRequest};

const SERIES: &[(&str, Colour)] = &[("waiting tasks", Colour::Created), ("from schedules", Colour::Planned)];
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

/// The bars of a chart, by the visitor's clock and calendar.
struct Bars {
    /// The bounds of the bars. There is one more than there are bars.
    edges: Vec<Millis>,
    /// The period to ask for, milliseconds. Days are added up from hours, because they differ in length.
    period: u64,
    length: &'static str,
    /// The formats for the name of a bar, and for a label on the axis.
    formats: [&'static str; 2],
    has_tick: fn(&jiff::ZonedDateTime) -> bool,
}

impl Bars {
    fn by(unit: &str, clock: &Clock) -> Self {
        let midnight = clock.midnight(0).0;
        let edges = |period: u64, bars: u64| {
            let first = clock.now.0 - clock.now.0.saturating_sub(midnight) % period;
            (0..=bars).map(|bar| Millis(first + bar * period)).collect()
        };
        match unit {
            "minute" => Self {
                edges: edges(MINUTE, 60),
                period: MINUTE,
                length: "hour",
                formats: ["%H:%M"; 2],
                has_tick: |at| at.minute() % 15 == 0,
            },
            "day" => Self {
                edges: (0..=30).map(|day| clock.midnight(day)).collect(),
                period: HOUR,
                length: "30 days",
                formats: ["%a %-d %b", "%-d %b"],
                has_tick: |at| at.weekday() == jiff::civil::Weekday::Monday,
            },
            _ => Self {
                edges: edges(HOUR, 48),
                period: HOUR,
                length: "48 hours",
                formats: ["%a %H:%M"; 2],
                has_tick: |at| at.hour() % 12 == 0,
            },
        }
    }
}

pub(super) async fn card(visit: &PageRequest, queue: &str) -> Result<Card, Failure> {
    let unit = Some(visit.get("future")).filter(|unit| ["minute", "day"].contains(unit)).unwrap_or("hour");
    let (clock, bars) = (&visit.clock, Bars::by(unit, &visit.clock));
    let (from, until) = (bars.edges[0], bars.edges[bars.edges.len() - 1]);
    let request = v1::GetForecastRequest {
        queue: queue.to_owned(),
        from: Some(timestamp(from)),
        period: Some(pb_duration(DurationMs(bars.period))),
        periods: until.since(from).0.div_ceil(bars.period) as u32,
    };
    let forecast = visit.insights().get_forecast(request).await.answer()?;
    let units = [("Minute", "minute"), ("Hour", "hour"), ("Day", "day")];
    let switch = units.into_iter().fold(Tabs::switch("Forecast period"), |tabs, (name, it)| {
        tabs.add(name, visit.here("future", it), it == unit)
    });

    let (mut columns, mut rows, mut total) = (Vec::new(), Vec::new(), 0);
    for edges in bars.edges.windows(2) {
        let [first, next] = [edges[0], edges[1]]
            .map(|edge| forecast.periods.partition_point(|it| millis(it.at) < Some(edge)));
        let sum = |of: fn(&ForecastPeriod) -> u64| forecast.periods[first..next].iter().map(of).sum::<u64>();
        let (tasks, planned) = (sum(|it| it.tasks), sum(|it| it.from_schedules));
        let name = clock.format(edges[0], bars.formats[0]);
        let link = (tasks > 0).then(|| {
            let filter =
                format!("deliver_at >= {} AND deliver_at < {}", edges[0].rfc3339(), edges[1].rfc3339());
            Link::tasks(queue, "scheduled").with("filter", filter)
        });
        if tasks + planned > 0 {
            let waiting = link.iter().fold(Span::count(tasks), Span::to);
            rows.push(row![name.as_str(), waiting, Span::count(planned)]);
        }
        total += tasks + planned;
        let tick = (bars.has_tick)(&clock.local(edges[0])).then(|| clock.format(edges[0], bars.formats[1]));
        columns.push(Column { name, tick, values: vec![tasks as f64, planned as f64], link });
    }

    let at_least = if forecast.schedules_cut { "At least " } else { "" };
    let later = if forecast.later > 0 {
        format!(", and {} after that", count(forecast.later))
    } else {
        String::new()
    };
    let note = format!("{at_least}{} in the next {}{later}", things(total, "task"), bars.length);
    let card = Card::new("Upcoming tasks").note(note).tools(switch);
    if total == 0 {
        return Ok(card.add(EmptyState::new(
            "Nothing is scheduled in this period",
            "Delayed tasks, retries and scheduled runs appear here.",
        )));
    }
    let table =
        Table::new("The future").text("From").number("Waiting tasks").number("From schedules").rows(rows);
    Ok(card.add(Chart::bars(SERIES, columns)).add(folded("Show as a table", table)))
}
