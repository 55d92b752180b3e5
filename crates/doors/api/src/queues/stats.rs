//! Get the statistics of a queue. This is cheap, however many tasks it has.

use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_types::BucketId;

use crate::convert::queue_name;
use crate::messages;

pub(super) async fn stats(
    call: Call<'_>,
    request: v1::GetQueueStatsRequest,
) -> Result<v1::GetQueueStatsResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let bucket = BucketId::of(&queue);
    let local = |_| async move {
        let (_, counts) = call.read(call.handle().queue_counts(queue)).await?;
        let stats = Some(messages::queue_stats(&counts));
        Ok(v1::GetQueueStatsResponse { stats, forwarded_to: String::new() })
    };
    call.serve(bucket, request, local).await
}
