//! `GetForecast`: how many tasks of a queue will come due in each of a row of periods.

use z4_proto::v1;
use z4_service::{CallContext, Forecast, ForecastHorizon, ForecastPeriod};
use z4_types::{DurationMs, Failure};

use crate::convert::{duration, millis, queue_name, timestamp};

/// The periods of a request that does not describe them: the hours of a day.
const PERIOD_DEFAULT: DurationMs = DurationMs(3_600_000);
const PERIODS_DEFAULT: u32 = 24;

pub(super) async fn get(
    call: CallContext<'_>,
    request: v1::GetForecastRequest,
) -> Result<v1::GetForecastResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let horizon = ForecastHorizon {
        from: request.from.map(|time| millis(time, "from")).transpose()?,
        period: request.period.map_or(Ok(PERIOD_DEFAULT), |span| duration(span, "period"))?,
        periods: if request.periods == 0 { PERIODS_DEFAULT } else { request.periods },
    };
    let Forecast { periods, due, later, schedules_cut } = call.queues().forecast(queue, horizon).await?;
    let period = |ForecastPeriod { at, tasks, from_schedules }| v1::ForecastPeriod {
        at: Some(timestamp(at)),
        tasks,
        from_schedules,
    };
    Ok(v1::GetForecastResponse {
        periods: periods.into_iter().map(period).collect(),
        due,
        later,
        schedules_cut,
    })
}
