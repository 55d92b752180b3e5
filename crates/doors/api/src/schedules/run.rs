//! Create the task of a schedule now, independent of its slots.

use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::outcome::ScheduleRun;
use z4_types::BucketId;

use super::accepted;
use crate::convert::{queue_name, request_id, schedule_name};

pub(super) async fn run(
    call: Call<'_>,
    request: v1::RunScheduleRequest,
) -> Result<v1::RunScheduleResponse, Failure> {
    let (queue, name) = (queue_name(&request.queue, "queue")?, schedule_name(request.name.clone())?);
    let id = request_id(&request.request_id, &queue, "request_id")?;
    let bucket = BucketId::of(&queue);
    let local = |_| async move {
        let run = accepted(call.write(call.handle().run_schedule(queue, name, id)).await?)?;
        let (task_id, open_task_id) = match run {
            ScheduleRun::Created(id) => (id.to_string(), String::new()),
            ScheduleRun::Buffered { open } => (String::new(), open.to_string()),
        };
        Ok(v1::RunScheduleResponse { task_id, open_task_id, forwarded_to: String::new() })
    };
    call.serve(bucket, request, local).await
}
