//! Redrive dead tasks: they get all their attempts again. They are named by their ids, by queue and keys, or by a
//! filter. To spare the consumers, they can be spread over time.

use z4_grpc::Call;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::command::Target;
use z4_types::limits::BATCH_TASKS_MAX;
use z4_types::{BucketId, Duration, TaskId};

use super::cancel::names;
use super::names::Names;
use super::selection::{Action, all, either};
use super::split::{Item, Split, check_count, each, failures};
use crate::convert::{duration, pb_duration, queue_name, targets};

/// The rates that a caller can ask for, in tasks per second.
const RATES: std::ops::RangeInclusive<f64> = 0.001..=1_000_000.0;

/// One task to redrive, the etag it must have, and how much later it is due.
#[derive(Clone)]
pub(super) struct Redrive(TaskId, Option<u64>, Duration);

/// How redriven tasks are spread over time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Spread {
    /// How many tasks per second are redriven. None if all are due at once.
    per_second: Option<f64>,
}

impl Spread {
    /// Returns how much later than the first task the task with this number becomes due.
    pub(super) fn delay(self, number: u64) -> Duration {
        // No overflow here: other code limits durations to what the calendar can represent.
        self.per_second.map_or(Duration(0), |rate| Duration((number as f64 * 1_000.0 / rate) as u64))
    }
}

pub(super) async fn redrive(
    call: Call<'_>,
    request: v1::RedriveTasksRequest,
) -> Result<v1::RedriveTasksResponse, Failure> {
    let spread = spread(request.rate)?;
    if let Some((queue, targets)) = named(&request).by_key()? {
        if !request.delays.is_empty() {
            let what = "only works with ids; use `rate` instead";
            return Err(Failure::invalid("delays", reason::FIELD_INVALID, what));
        }
        let bucket = BucketId::of(&queue);
        let tasks = (0..).zip(targets).map(|(number, target)| (target, spread.delay(number))).collect();
        let local =
            |_| async move { Ok(Redrive::reply(failures(call.write(call.handle().redrive(tasks)).await?))) };
        return call.serve(bucket, request, local).await;
    }
    if let Some(selection) = either(&request.ids, request.selection.as_ref())? {
        let queue = queue_name(&selection.queue, "selection.queue")?;
        let bucket = BucketId::of(&queue);
        let local = |_| async move {
            let matched = Some(all(call, queue, selection, Action::Redrive(spread)).await?);
            Ok(v1::RedriveTasksResponse { matched, ..Default::default() })
        };
        return call.serve(bucket, request, local).await;
    }
    check_count("ids", request.ids.len(), BATCH_TASKS_MAX)?;
    let delays = delays(&request, spread)?;
    let items = targets(&request.ids, &request.etags)?.zip(delays);
    let items = items.map(|(target, delay)| target.map(|(id, etag)| Redrive(id, etag, delay)));
    let Split { errors, forwarded_to } = each(call, items).await?;
    Ok(v1::RedriveTasksResponse { errors, matched: None, forwarded_to })
}

fn named(request: &v1::RedriveTasksRequest) -> Names<'_> {
    let v1::RedriveTasksRequest { ids, queue, keys, etags, selection, .. } = request;
    Names { ids, etags, queue, keys, selection: selection.as_ref() }
}

fn spread(rate: f64) -> Result<Spread, Failure> {
    match rate {
        0.0 => Ok(Spread { per_second: None }),
        rate if RATES.contains(&rate) => Ok(Spread { per_second: Some(rate) }),
        rate => {
            let what = format_args!(
                "{rate} is not a valid rate; use 0.001 to 1,000,000 tasks per second, or 0 for all at once"
            );
            Err(Failure::invalid("rate", reason::FIELD_INVALID, what))
        }
    }
}

/// Returns for each task of a request how much later it is due.
fn delays(request: &v1::RedriveTasksRequest, spread: Spread) -> Result<Vec<Duration>, Failure> {
    if request.delays.is_empty() {
        return Ok((0..request.ids.len() as u64).map(|number| spread.delay(number)).collect());
    }
    if request.delays.len() != request.ids.len() || request.rate != 0.0 {
        let what = "needs one value for each id, and no `rate`";
        return Err(Failure::invalid("delays", reason::FIELD_INVALID, what));
    }
    request.delays.iter().map(|span| duration(*span, "delays")).collect()
}

impl Item for Redrive {
    type Request = v1::RedriveTasksRequest;
    type Reply = v1::RedriveTasksResponse;

    fn task(&self) -> TaskId {
        self.0
    }

    fn request(items: Vec<Self>) -> Self::Request {
        let (ids, etags) = names(items.iter().map(|Self(id, etag, _)| (*id, *etag)));
        let delays = items.iter().map(|Self(.., delay)| pb_duration(*delay)).collect();
        v1::RedriveTasksRequest { ids, etags, delays, ..Default::default() }
    }

    fn items(request: Self::Request) -> Result<Vec<Self>, Failure> {
        let delays = delays(&request, Spread { per_second: None })?;
        let targets = targets(&request.ids, &request.etags)?.zip(delays);
        targets.map(|(target, delay)| target.map(|(id, etag)| Self(id, etag, delay))).collect()
    }

    async fn here(call: Call<'_>, items: Vec<Self>) -> Result<Vec<v1::ItemError>, Failure> {
        let tasks = items.into_iter().map(|Self(id, etag, delay)| (Target::id(id, etag), delay)).collect();
        Ok(failures(call.write(call.handle().redrive(tasks)).await?))
    }

    fn split(reply: v1::RedriveTasksResponse) -> Split {
        Split { errors: reply.errors, forwarded_to: reply.forwarded_to }
    }

    fn reply(errors: Vec<v1::ItemError>) -> v1::RedriveTasksResponse {
        v1::RedriveTasksResponse { errors, ..Default::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_spreads_the_tasks_over_time_and_an_impossible_one_is_refused() {
        let delays = |rate: f64| [0, 1, 10].map(|number| spread(rate).expect("fine").delay(number).0);
        assert_eq!(delays(0.0), [0, 0, 0]);
        assert_eq!(delays(10.0), [0, 100, 1_000]);
        assert_eq!(delays(0.001), [0, 1_000_000, 10_000_000]);
        for wrong in [-1.0, f64::NAN, f64::INFINITY, 1e-9, 1e9] {
            assert_eq!(spread(wrong).expect_err("no rate").field.as_deref(), Some("rate"));
        }
    }
}
