//! Create a schedule.

use z4_grpc::Call;
use z4_host::ScheduleChange;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::command::SetMode;
use z4_types::BucketId;

use super::set;
use crate::convert::{queue_name, schedule_name, schedule_patch};

pub(super) async fn create(
    call: Call<'_>,
    request: v1::CreateScheduleRequest,
) -> Result<v1::CreateScheduleResponse, Failure> {
    let (queue, name) = (queue_name(&request.queue, "queue")?, schedule_name(request.name.clone())?);
    let patch = schedule_patch(request.schedule.clone(), None, &queue)?;
    if patch.cron.is_none() {
        let what = "is empty; say when the schedule fires, for example `0 9 * * MON-FRI` or `@every 90s`";
        return Err(Failure::invalid("schedule.cron", reason::FIELD_MISSING, what));
    }
    let bucket = BucketId::of(&queue);
    let change = ScheduleChange { queue, name, mode: SetMode::Create, etag: None, patch };
    let local = |_| async move {
        let schedule = Some(set(call, change).await?);
        Ok(v1::CreateScheduleResponse { schedule, forwarded_to: String::new() })
    };
    call.serve(bucket, request, local).await
}
