//! Create one task or a batch. In a batch, an invalid task fails alone.

use z4_grpc::{Call, Share};
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::command::NewTask;
use z4_types::{BucketId, QueueName};

use crate::convert::{Create, create_batch, create_one, queue_name};
use crate::messages::id_text;
use crate::moves::follow;
use crate::status;

pub(super) async fn one(
    call: Call<'_>,
    request: v1::CreateTaskRequest,
) -> Result<v1::CreateTaskResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let bucket = BucketId::of(&queue);
    let local = |request| async move {
        let task = create_one(&queue, request)?;
        let creating = call.handle().create(queue, None, &[task]);
        let mut results = call.write(creating).await?;
        match results.pop() {
            Some(Ok(made)) => Ok(v1::CreateTaskResponse {
                id: id_text(made.id),
                existed: made.existed,
                forwarded_to: String::new(),
            }),
            Some(Err(why)) => Err(status::refusal(&why)),
            None => Err(z4_grpc::defect("a create of one task was answered with none")),
        }
    };
    let is_named = is_named(&request.request_id, request.task.as_slice());
    call.repeatable(is_named).serve(bucket, request, local).await
}

pub(super) async fn batch(
    call: Call<'_>,
    request: v1::BatchCreateTasksRequest,
) -> Result<v1::BatchCreateTasksResponse, Failure> {
    // The memory that is counted for this request is given back when the call is answered.
    all(call, request, None).await
}

/// Creates the valid tasks of a batch, and returns an error for each of the others. `share` stands for the memory
/// that the request uses, which is limited. If this host leads the shard, `share` is given back as soon as the
/// tasks are encoded and queued, which is during the first poll of this future. Otherwise it is kept until the
/// other host has answered.
pub(super) async fn all(
    call: Call<'_>,
    request: v1::BatchCreateTasksRequest,
    share: Option<Share>,
) -> Result<v1::BatchCreateTasksResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let bucket = BucketId::of(&queue);
    let is_named = is_named(&request.request_id, &request.tasks);
    // Keeping a copy of the batch for another attempt is expensive, so we only do it during a move.
    if call.handle().registry().buckets.is_moving(bucket) {
        let (call, queue) = (call.repeatable(is_named), &queue);
        let attempt =
            |_, request| call.serve(bucket, request, move |request| here(call, queue.clone(), request, None));
        return Box::pin(follow(call, request, attempt)).await;
    }
    call.repeatable(is_named).serve(bucket, request, |request| here(call, queue, request, share)).await
}

/// Creates the valid tasks of a batch on this host.
async fn here(
    call: Call<'_>,
    queue: QueueName,
    request: v1::BatchCreateTasksRequest,
    share: Option<Share>,
) -> Result<v1::BatchCreateTasksResponse, Failure> {
    let Create { queue, request, tasks } = create_batch(queue, request.tasks, &request.request_id)?;
    let count = tasks.len();
    let (good, bad) = part(tasks);
    let results = if good.is_empty() {
        Vec::new()
    } else {
        let creating = call.handle().create(queue, request, &good);
        // The tasks are encoded now and count in the host's budget. The decoded ones are dropped before we wait
        // for the disk.
        drop((good, share));
        call.write(creating).await?
    };
    let mut created = v1::BatchCreateTasksResponse { ids: Vec::with_capacity(count), ..Default::default() };
    let mut bad = bad.into_iter().peekable();
    let mut results = results.into_iter();
    for index in 0..count {
        let failure = match bad.next_if(|(at, _)| *at == index) {
            Some((_, failure)) => failure,
            None => match results.next() {
                Some(Ok(made)) => {
                    if made.existed {
                        created.existed.push(index as u32);
                    }
                    created.ids.push(id_text(made.id));
                    continue;
                }
                Some(Err(why)) => status::refusal(&why),
                None => z4_grpc::defect("a batch was answered with too few results"),
            },
        };
        created.ids.push(String::new());
        created.errors.push(failure.to_item(index));
    }
    Ok(created)
}

/// Returns whether a create request has a request id, either for the whole call or for each task. Then the request
/// can be repeated safely: the second answer has the same tasks as the first.
fn is_named(request_id: &str, tasks: &[v1::NewTask]) -> bool {
    !request_id.is_empty() || !tasks.is_empty() && tasks.iter().all(|task| !task.request_id.is_empty())
}

/// Separates the valid tasks of a batch from the invalid ones. Returns the valid tasks, and an error with the
/// position in the batch for each of the others.
fn part(tasks: Vec<Result<NewTask, Failure>>) -> (Vec<NewTask>, Vec<(usize, Failure)>) {
    let mut good = Vec::with_capacity(tasks.len());
    let mut bad = Vec::new();
    for (index, task) in tasks.into_iter().enumerate() {
        match task {
            Ok(task) => good.push(task),
            Err(failure) => bad.push((index, failure)),
        }
    }
    (good, bad)
}
