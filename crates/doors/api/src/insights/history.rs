//! `GetHistory`: what happened in the last hour or day.

use z4_proto::v1;
use z4_service::{CallContext, HistorySpan, HistoryStep};
use z4_types::{Failure, QueueName, reason};

use crate::convert::{pb_duration, queue_name, timestamp};

pub(super) async fn get(
    call: CallContext<'_>,
    request: v1::GetHistoryRequest,
) -> Result<v1::GetHistoryResponse, Failure> {
    let span = span(request.span)?;
    let queue = one_or_all(&request.queue)?;
    let history = call.queues().history(queue.as_ref(), span).await?;
    Ok(v1::GetHistoryResponse {
        steps: history.steps.iter().map(step).collect(),
        step: Some(pb_duration(span.step())),
        until: Some(timestamp(history.until)),
    })
}

pub(super) fn span(number: i32) -> Result<HistorySpan, Failure> {
    match v1::Span::try_from(number) {
        Ok(v1::Span::Unspecified | v1::Span::Hour) => Ok(HistorySpan::Hour),
        Ok(v1::Span::Day) => Ok(HistorySpan::Day),
        Err(_) => {
            let what = format_args!("{number} is not a span; use SPAN_HOUR or SPAN_DAY");
            Err(Failure::invalid("span", reason::FIELD_INVALID, what))
        }
    }
}

/// Reads the field `queue`, which is empty for all queues.
pub(super) fn one_or_all(queue: &str) -> Result<Option<QueueName>, Failure> {
    (!queue.is_empty()).then(|| queue_name(queue, "queue")).transpose()
}

fn step(step: &HistoryStep) -> v1::HistoryStep {
    v1::HistoryStep {
        at: Some(timestamp(step.at)),
        created_per_second: step.created_per_second,
        acked_per_second: step.acked_per_second,
        failed_per_second: step.failed_per_second,
        waiting: step.waiting,
        due: step.due,
        dead: step.dead,
        lateness: Some(pb_duration(step.lateness)),
    }
}
