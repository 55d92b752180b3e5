//! The service `z4.v1.Steps`: batches, predecessors and dead letters.

use z4_port::ApiContext;
use z4_proto::status::FailureExt as _;
use z4_proto::v1::steps_server::Steps;
use z4_proto::v1::{self, BatchRequest, ChangeBatchResponse};
use z4_service::{BatchState, BatchStatus, CallContext, TaskSummary};
use z4_tasks::OpenBatch;
use z4_types::{Failure, Millis, TaskId};

use crate::convert::{follow_up, follow_ups, queue_name, request_id, task_id, timestamp};

pub(crate) struct StepsService(pub(crate) ApiContext);

z4_port::methods! {
    impl Steps for StepsService, in v1 {
        open_batch(OpenBatchRequest) -> OpenBatchResponse = open;
        get_batch(BatchRequest) -> Batch = get;
        list_batches(ListBatchesRequest) -> ListBatchesResponse = list;
        close_batch(BatchRequest) -> ChangeBatchResponse = close;
        cancel_batch(BatchRequest) -> ChangeBatchResponse = cancel;
        retry_batch(BatchRequest) -> ChangeBatchResponse = retry;
        list_predecessors(ListPredecessorsRequest) -> ListPredecessorsResponse = predecessors;
        send_back_tasks(SendBackTasksRequest) -> SendBackTasksResponse = send_back;
    }
}

async fn open(
    call: CallContext<'_>,
    request: v1::OpenBatchRequest,
) -> Result<v1::OpenBatchResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let open = OpenBatch {
        request: request_id(&request.request_id, &queue, "request_id")?,
        queue,
        description: request.description,
        on_success: request.on_success.map(|callback| follow_up(callback, "on_success")).transpose()?,
        on_end: request.on_end.map(|callback| follow_up(callback, "on_end")).transpose()?,
        tasks: follow_ups(request.tasks, "tasks")?,
        is_closed: request.close,
    };
    Ok(v1::OpenBatchResponse { id: call.batches().open(open).await?.to_string() })
}

async fn get(call: CallContext<'_>, request: BatchRequest) -> Result<v1::Batch, Failure> {
    call.batches().get(task_id(&request.id, "id")?).await.map(batch)
}

async fn list(
    call: CallContext<'_>,
    request: v1::ListBatchesRequest,
) -> Result<v1::ListBatchesResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let (page, next_page_token) = call.batches().list(&queue, request.finished, &request.page_token).await?;
    Ok(v1::ListBatchesResponse { batches: page.into_iter().map(batch).collect(), next_page_token })
}

async fn close(call: CallContext<'_>, request: BatchRequest) -> Result<ChangeBatchResponse, Failure> {
    call.batches().close(task_id(&request.id, "id")?).await.map(|()| ChangeBatchResponse {})
}

async fn cancel(call: CallContext<'_>, request: BatchRequest) -> Result<ChangeBatchResponse, Failure> {
    call.batches().cancel(task_id(&request.id, "id")?).await.map(|()| ChangeBatchResponse {})
}

async fn retry(call: CallContext<'_>, request: BatchRequest) -> Result<ChangeBatchResponse, Failure> {
    call.batches().retry(task_id(&request.id, "id")?).await.map(|()| ChangeBatchResponse {})
}

async fn predecessors(
    call: CallContext<'_>,
    request: v1::ListPredecessorsRequest,
) -> Result<v1::ListPredecessorsResponse, Failure> {
    let (page, next_page_token) =
        call.tasks().predecessors(task_id(&request.id, "id")?, &request.page_token).await?;
    let now = call.service().handle().wall();
    let predecessors = page.into_iter().map(|(id, task)| predecessor(id, task, now)).collect();
    Ok(v1::ListPredecessorsResponse { predecessors, next_page_token })
}

async fn send_back(
    call: CallContext<'_>,
    request: v1::SendBackTasksRequest,
) -> Result<v1::SendBackTasksResponse, Failure> {
    let ids: Vec<_> = request.ids.iter().map(|id| task_id(id, "ids")).collect::<Result<_, _>>()?;
    let results = call.tasks().send_back(&ids).await?.into_iter().map(|answer| match answer {
        Ok(queue) => v1::SentBack { queue: queue.to_string(), failure: None },
        Err(failure) => v1::SentBack { queue: String::new(), failure: Some(failure.to_pb()) },
    });
    Ok(v1::SendBackTasksResponse { results: results.collect() })
}

fn batch(status: BatchStatus) -> v1::Batch {
    let state = match status.state() {
        BatchState::Open => v1::BatchState::Open,
        BatchState::Running => v1::BatchState::Running,
        BatchState::Failed => v1::BatchState::Failed,
        BatchState::Succeeded => v1::BatchState::Succeeded,
        BatchState::Cancelled => v1::BatchState::Cancelled,
    };
    let BatchStatus { batch, counts } = status;
    v1::Batch {
        id: batch.id.to_string(),
        queue: batch.queues[0].to_string(),
        description: batch.description,
        state: state.into(),
        total: counts.total(),
        open: counts.open,
        succeeded: counts.succeeded,
        dead: counts.dead,
        cancelled: counts.cancelled,
        queues: batch.queues.iter().map(ToString::to_string).collect(),
        created_at: Some(timestamp(batch.id.created_at())),
        finished_at: batch.finished.map(|(at, _)| timestamp(at)),
    }
}

fn predecessor(id: TaskId, task: Option<TaskSummary>, now: Millis) -> v1::Predecessor {
    let id = id.to_string();
    let Some(task) = task else { return v1::Predecessor { id, gone: true, ..Default::default() } };
    v1::Predecessor {
        id,
        gone: false,
        queue: task.queue.to_string(),
        r#type: task.task_type,
        state: v1::TaskState::of(task.state, task.next_try, now).into(),
        result_hidden: task.result.is_none(),
        result: task.result.unwrap_or_default(),
        last_error: task.last_error,
    }
}
