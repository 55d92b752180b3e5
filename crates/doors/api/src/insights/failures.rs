//! `ListFailures`: the failed tasks of a queue, counted by the cause of their last failure.

use z4_proto::v1;
use z4_service::CallContext;
use z4_tasks::{FailureCause, FailureCount, FailureSummary, VariantCount};
use z4_types::Failure;

use crate::convert::{queue_name, timestamp};
use crate::messages::id_text;

pub(super) async fn list(
    call: CallContext<'_>,
    request: v1::ListFailuresRequest,
) -> Result<v1::ListFailuresResponse, Failure> {
    let FailureSummary { errors, counted, is_sample, .. } =
        call.queues().failures(queue_name(&request.queue, "queue")?).await?;
    let failures = errors.into_iter().map(count).collect();
    Ok(v1::ListFailuresResponse { failures, counted, is_sample })
}

fn count(count: FailureCount) -> v1::FailureCount {
    let FailureCount { error, dead, retrying, example, details } = count;
    let counts =
        v1::FailureCount { error, dead, retrying, example_id: id_text(example), ..Default::default() };
    let Some(details) = details else { return counts };
    let (location, code) =
        details.location.map(|location| (location.place, location.code)).unwrap_or_default();
    v1::FailureCount {
        cause: details.cause.to_string(),
        filter: format!("cause = \"{}\"", details.cause),
        first_seen: details.first_seen.map(timestamp),
        last_seen: details.last_seen.map(timestamp),
        r#type: details.task_type.unwrap_or_default(),
        location,
        code,
        variants: details.variants.into_iter().map(|count| variant(details.cause, count)).collect(),
        ..counts
    }
}

fn variant(cause: FailureCause, count: VariantCount) -> v1::FailureVariant {
    let VariantCount { variant, error, dead, retrying, example } = count;
    v1::FailureVariant {
        error,
        dead,
        retrying,
        example_id: id_text(example),
        variant: variant.to_string(),
        filter: format!("cause = \"{cause}\" AND variant = \"{variant}\""),
    }
}
