//! Get the settings of a queue: those that were set, those that apply, and where they come from.

use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_types::BucketId;

use super::config;
use crate::convert::queue_name;

pub(super) async fn get(
    call: Call<'_>,
    request: v1::GetQueueSettingsRequest,
) -> Result<v1::GetQueueSettingsResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let bucket = BucketId::of(&queue);
    let local = |_| async move {
        let config = Some(config(call, queue).await?);
        Ok(v1::GetQueueSettingsResponse { config, forwarded_to: String::new() })
    };
    call.serve(bucket, request, local).await
}
