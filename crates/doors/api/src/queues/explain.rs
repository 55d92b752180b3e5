//! Explain why a queue delivers no tasks.

use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_types::BucketId;

use crate::convert::queue_name;
use crate::explain;

pub(super) async fn explain(
    call: Call<'_>,
    request: v1::ExplainQueueRequest,
) -> Result<v1::ExplainQueueResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let bucket = BucketId::of(&queue);
    let local = |_| async move {
        let (_, held) = call.read(call.handle().explain_queue(queue.clone())).await?;
        Ok(explain::queue(queue.as_str(), held))
    };
    call.serve(bucket, request, local).await
}
