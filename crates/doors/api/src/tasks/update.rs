//! Change waiting tasks: one by its id or by queue and key, or all that match a filter.

use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::command::Target;
use z4_types::BucketId;

use super::names;
use super::selection::{Action, all, selected};
use crate::convert::{change, etag, etag_text, queue_name, timestamp};
use crate::status;

pub(super) async fn one(
    call: Call<'_>,
    request: v1::UpdateTaskRequest,
) -> Result<v1::UpdateTaskResponse, Failure> {
    let (bucket, which) = names::one(&request.id, &request.queue, &request.key)?;
    let target = Target { which, etag: etag(&request.etag)? };
    let update = change(request.update.clone(), request.update_mask.as_ref())?.of(target);
    let local = |_| async move {
        let answers = call.write(call.handle().update_tasks(vec![update])).await?;
        let answer = answers.into_iter().next().ok_or_else(|| z4_grpc::defect("an update has no answer"))?;
        let updated = answer.map_err(|why| status::refusal(&why))?;
        Ok(v1::UpdateTaskResponse {
            etag: etag_text(updated.etag),
            next_try: Some(timestamp(updated.next_try)),
            forwarded_to: String::new(),
        })
    };
    call.serve(bucket, request, local).await
}

pub(super) async fn many(
    call: Call<'_>,
    request: v1::UpdateTasksRequest,
) -> Result<v1::UpdateTasksResponse, Failure> {
    let selection = selected(request.selection.as_ref())?;
    let queue = queue_name(&selection.queue, "selection.queue")?;
    let change = change(request.update.clone(), request.update_mask.as_ref())?;
    let bucket = BucketId::of(&queue);
    let local = |_| async move {
        let matched = Some(all(call, queue, selection, Action::Update(change)).await?);
        Ok(v1::UpdateTasksResponse { matched, forwarded_to: String::new() })
    };
    call.serve(bucket, request, local).await
}
