//! Get a schedule with its next slots.

use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_types::BucketId;

use super::read;
use crate::convert::{queue_name, schedule_name};

pub(super) async fn get(
    call: Call<'_>,
    request: v1::GetScheduleRequest,
) -> Result<v1::GetScheduleResponse, Failure> {
    let (queue, name) = (queue_name(&request.queue, "queue")?, schedule_name(request.name.clone())?);
    let bucket = BucketId::of(&queue);
    let local = |_| async move {
        let schedule = Some(read(call, queue, name).await?);
        Ok(v1::GetScheduleResponse { schedule, forwarded_to: String::new() })
    };
    call.serve(bucket, request, local).await
}
