//! The future of a queue: how many tasks come due in each of a row of periods, and how many its schedules will create.
//!
//! Both are read from the same view, so a task that a schedule has just created is counted once. A month of a large
//! queue has a quarter of a million rows, so such answers are used again for some seconds (`response_cache.rs`).

use z4_access::{Resource, Verb};
use z4_task_shard::ScheduleForecaster;
use z4_tasks::{ForecastPeriods, RowReader};
use z4_types::{BucketId, Failure, Millis, QueueName, ReplicaFault};

use super::QueueApi;
use crate::forecast::{Forecast, ForecastHorizon, ForecastPeriod};
use crate::refusals::of_queue;
use crate::rpc::Rpc;

/// How many schedules are read at most, and how many pages of them. A page has about 1 MiB at most.
const SCHEDULES_MAX: usize = 20_000;
const SCHEDULE_PAGES_MAX: usize = 32;
/// How many times of schedules are computed at most. That is enough for a month of three different ones that fire every
/// minute.
const SLOTS_MAX: u64 = 150_000;
/// Reading a schedule, and computing one of its times, take about as long as reading so many rows in order.
const SCHEDULE_WORK: u64 = 20;
const SLOT_WORK: u64 = 4;

/// The answer comes with its work.
pub(super) static FORECAST: Rpc<(QueueName, ForecastHorizon), (Forecast, u64)> =
    Rpc::new("queues.forecast", |context, (queue, horizon)| {
        Box::pin(context.view(BucketId::of(&queue).into(), move |rows, now| {
            horizon.check(now)?;
            Ok(of_queue(&queue, read(rows, &queue, horizon, now)?)?)
        }))
    });

impl QueueApi<'_> {
    /// Returns how many tasks of a queue will come due in each period. For a large queue, the answer can be some
    /// seconds old.
    pub async fn forecast(self, queue: QueueName, horizon: ForecastHorizon) -> Result<Forecast, Failure> {
        self.0.authorize(Verb::Read, Resource::Queue(queue.as_str()))?;
        let compute = self.0.ask(BucketId::of(&queue), &FORECAST, (queue.clone(), horizon));
        self.0.service().0.forecasts.answer((queue, horizon), self.0.deadline, compute).await
    }
}

/// Returns the forecast and its work, or `None` if the queue does not exist.
fn read(
    rows: &dyn RowReader,
    queue: &QueueName,
    horizon: ForecastHorizon,
    now: Millis,
) -> Result<Option<(Forecast, u64)>, ReplicaFault> {
    let periods = ForecastPeriods::new(horizon.from.unwrap_or(now), horizon.period, horizon.periods);
    let Some(tasks) = z4_tasks::coming_due(rows, queue, periods, now)? else { return Ok(None) };
    let (mut upcoming, mut after, mut schedules, mut has_all) =
        (ScheduleForecaster::default(), None, 0, false);
    for _ in 0..SCHEDULE_PAGES_MAX {
        let limit = (SCHEDULES_MAX - schedules).max(1);
        let page = z4_tasks::schedules(rows, queue, after.as_deref(), limit)?.unwrap_or_default();
        has_all = page.is_empty();
        if has_all || schedules >= SCHEDULES_MAX {
            break;
        }
        schedules += page.len();
        after = page.last().map(|last| last.name.clone());
        page.into_iter().for_each(|schedule| upcoming.add(schedule));
    }
    let slots = upcoming.count(periods, now, SLOTS_MAX);
    let period = |at| ForecastPeriod {
        at: periods.start_of(at),
        tasks: tasks.periods[at],
        from_schedules: slots.periods[at],
    };
    let forecast = Forecast {
        periods: (0..periods.count()).map(period).collect(),
        due: tasks.due,
        later: tasks.later,
        schedules_cut: slots.is_cut || !has_all,
    };
    Ok(Some((forecast, tasks.rows_read + schedules as u64 * SCHEDULE_WORK + slots.computed * SLOT_WORK)))
}
