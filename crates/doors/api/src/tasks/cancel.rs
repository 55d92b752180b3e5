//! Cancel tasks, which are named by their ids, by queue and keys, or by a filter. With an etag, a task is only
//! cancelled if it has not changed.

use z4_grpc::Call;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::command::Target;
use z4_types::limits::BATCH_TASKS_MAX;
use z4_types::{BucketId, TaskId};

use super::names::Names;
use super::selection::{Action, all, either};
use super::split::{Item, Split, check_count, each, failures};
use crate::convert::{etag_text, queue_name, targets};
use crate::messages::id_text;

/// One task to cancel, and the etag it must have.
#[derive(Clone)]
pub(super) struct Cancel(TaskId, Option<u64>);

pub(super) async fn cancel(
    call: Call<'_>,
    request: v1::CancelTasksRequest,
) -> Result<v1::CancelTasksResponse, Failure> {
    if let Some((queue, targets)) = named(&request).by_key()? {
        let bucket = BucketId::of(&queue);
        let local = |_| async move {
            Ok(Cancel::reply(failures(call.write(call.handle().cancel_if(targets)).await?)))
        };
        return call.serve(bucket, request, local).await;
    }
    if let Some(selection) = either(&request.ids, request.selection.as_ref())? {
        if selection.filter.trim().is_empty() {
            let what =
                "is empty, which would cancel all tasks. Give a filter, or purge the queue if you mean all";
            return Err(Failure::invalid("selection.filter", reason::FIELD_MISSING, what));
        }
        let queue = queue_name(&selection.queue, "selection.queue")?;
        let bucket = BucketId::of(&queue);
        let local = |_| async move {
            let matched = Some(all(call, queue, selection, Action::Cancel).await?);
            Ok(v1::CancelTasksResponse { matched, ..Default::default() })
        };
        return call.serve(bucket, request, local).await;
    }
    check_count("ids", request.ids.len(), BATCH_TASKS_MAX)?;
    let items =
        targets(&request.ids, &request.etags)?.map(|target| target.map(|(id, etag)| Cancel(id, etag)));
    let Split { errors, forwarded_to } = each(call, items).await?;
    Ok(v1::CancelTasksResponse { errors, matched: None, forwarded_to })
}

fn named(request: &v1::CancelTasksRequest) -> Names<'_> {
    let v1::CancelTasksRequest { ids, queue, keys, etags, selection } = request;
    Names { ids, etags, queue, keys, selection: selection.as_ref() }
}

impl Item for Cancel {
    type Request = v1::CancelTasksRequest;
    type Reply = v1::CancelTasksResponse;

    fn task(&self) -> TaskId {
        self.0
    }

    fn request(items: Vec<Self>) -> Self::Request {
        let (ids, etags) = names(items.iter().map(|Self(id, etag)| (*id, *etag)));
        v1::CancelTasksRequest { ids, etags, ..Default::default() }
    }

    fn items(request: Self::Request) -> Result<Vec<Self>, Failure> {
        targets(&request.ids, &request.etags)?.map(|target| target.map(|(id, etag)| Self(id, etag))).collect()
    }

    async fn here(call: Call<'_>, items: Vec<Self>) -> Result<Vec<v1::ItemError>, Failure> {
        if items.iter().all(|Self(_, etag)| etag.is_none()) {
            let ids = items.into_iter().map(|Self(id, _)| id).collect();
            return Ok(failures(call.write(call.handle().cancel(ids)).await?));
        }
        let targets = items.into_iter().map(|Self(id, etag)| Target::id(id, etag)).collect();
        Ok(failures(call.write(call.handle().cancel_if(targets)).await?))
    }

    fn split(reply: v1::CancelTasksResponse) -> Split {
        Split { errors: reply.errors, forwarded_to: reply.forwarded_to }
    }

    fn reply(errors: Vec<v1::ItemError>) -> v1::CancelTasksResponse {
        v1::CancelTasksResponse { errors, ..Default::default() }
    }
}

/// Returns the ids and etags of tasks, in the form that a request needs. If no task has an etag, the second list
/// is empty.
pub(super) fn names(targets: impl Iterator<Item = (TaskId, Option<u64>)>) -> (Vec<String>, Vec<String>) {
    let (ids, etags): (Vec<String>, Vec<String>) =
        targets.map(|(id, etag)| (id_text(id), etag.map(etag_text).unwrap_or_default())).unzip();
    let any = etags.iter().all(String::is_empty);
    (ids, if any { Vec::new() } else { etags })
}
