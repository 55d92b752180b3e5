//! Get a task in any state, by its id or by queue and key.

use z4_grpc::Call;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::TaskInfo;
use z4_tasks::command::Which;
use z4_types::Millis;

use super::{names, stale};
use crate::messages;

pub(super) async fn get(call: Call<'_>, request: v1::GetTaskRequest) -> Result<v1::GetTaskResponse, Failure> {
    let (bucket, which) = names::one(&request.id, &request.queue, &request.key)?;
    match which {
        Which::Id(id) if request.stale => call.serve_stale(bucket, request, |_| stale::get(call, id)).await,
        Which::Id(id) => {
            let local = |_| async move {
                let (now, info) = call.read(call.handle().get(id)).await?;
                described(call, now, info).await
            };
            call.serve(bucket, request, local).await
        }
        Which::Key { .. } if request.stale => {
            let what = "a stale read needs the id of the task; give the id, or leave out `stale`";
            Err(Failure::invalid("stale", reason::FIELD_INVALID, what))
        }
        Which::Key { queue, key } => {
            let local = |_| async move {
                let (now, info) = call.read(call.handle().get_by_key(queue, key)).await?;
                described(call, now, info).await
            };
            call.serve(bucket, request, local).await
        }
    }
}

async fn described(call: Call<'_>, now: Millis, info: TaskInfo) -> Result<v1::GetTaskResponse, Failure> {
    let (id, has_result) = (info.id, info.result_bytes.is_some());
    let mut task = messages::task(info, now);
    if has_result {
        // The task may have been deleted since, because its retention time has ended.
        task.result = call.read(call.handle().result(id)).await?.unwrap_or_default();
    }
    Ok(v1::GetTaskResponse { task: Some(task), freshness: None, forwarded_to: String::new() })
}
