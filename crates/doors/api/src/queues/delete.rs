//! Delete an empty queue.

use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_types::BucketId;

use super::accepted;
use crate::convert::{etag, queue_name};

pub(super) async fn delete(
    call: Call<'_>,
    request: v1::DeleteQueueRequest,
) -> Result<v1::DeleteQueueResponse, Failure> {
    let (queue, etag) = (queue_name(&request.queue, "queue")?, etag(&request.etag)?);
    let bucket = BucketId::of(&queue);
    let local = |_| async move {
        accepted(call.write(call.handle().delete_queue(queue, etag)).await?)?;
        Ok(v1::DeleteQueueResponse::default())
    };
    call.serve(bucket, request, local).await
}
