//! Change the fields of a schedule that are listed in a mask. With an etag, only if nobody else has changed it.

use z4_grpc::Call;
use z4_host::ScheduleChange;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::command::SetMode;
use z4_types::BucketId;

use super::set;
use crate::convert::{etag, queue_name, schedule_name, schedule_patch};

pub(super) async fn update(
    call: Call<'_>,
    request: v1::UpdateScheduleRequest,
) -> Result<v1::UpdateScheduleResponse, Failure> {
    let (queue, name) = (queue_name(&request.queue, "queue")?, schedule_name(request.name.clone())?);
    let mode = if request.allow_missing { SetMode::Upsert } else { SetMode::Update };
    let patch = schedule_patch(request.schedule.clone(), request.update_mask.as_ref(), &queue)?;
    let bucket = BucketId::of(&queue);
    let change = ScheduleChange { queue, name, mode, etag: etag(&request.etag)?, patch };
    let local = |_| async move {
        let schedule = Some(set(call, change).await?);
        Ok(v1::UpdateScheduleResponse { schedule, forwarded_to: String::new() })
    };
    call.serve(bucket, request, local).await
}
