//! Why a task is not running; it is named by its id, or by queue and key.

use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::v1;

use super::names;
use crate::explain;

pub(super) async fn explain(
    call: Call<'_>,
    request: v1::ExplainTaskRequest,
) -> Result<v1::ExplainTaskResponse, Failure> {
    let (bucket, which) = names::one(&request.id, &request.queue, &request.key)?;
    let local = |_| async move {
        let (now, explained) = call.read(call.handle().explain(which)).await?;
        let explanation = Some(explain::task(explained, now));
        Ok(v1::ExplainTaskResponse { explanation, forwarded_to: String::new() })
    };
    call.serve(bucket, request, local).await
}
