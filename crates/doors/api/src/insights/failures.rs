//! `ListFailures`: the failed tasks of a queue, counted by their last error.

use z4_proto::v1;
use z4_service::Call;
use z4_tasks::{FailureCount, Failures};
use z4_types::Failure;

use crate::convert::queue_name;
use crate::messages::id_text;

pub(super) async fn list(
    call: Call<'_>,
    request: v1::ListFailuresRequest,
) -> Result<v1::ListFailuresResponse, Failure> {
    let Failures { errors, counted, is_sample, .. } =
        call.queues().failures(queue_name(&request.queue, "queue")?).await?;
    let count = |FailureCount { error, dead, retrying, example }| v1::FailureCount {
        error,
        dead,
        retrying,
        example_id: id_text(example),
    };
    Ok(v1::ListFailuresResponse { failures: errors.into_iter().map(count).collect(), counted, is_sample })
}
