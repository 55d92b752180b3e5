//! The methods of `z4.v1.Recovery` with which tools preview a removal, save what it takes, and undo it (ADR-0043).

use z4_proto::convert::{queue_name, task_id, timestamp};
use z4_proto::v1;
use z4_service::{CallContext, ImportedSetup, RemovalRequest};
use z4_tasks::command::{ErasureTarget, OnDependencyFailure};
use z4_types::{Failure, TaskId};

use crate::convert::{etag, etag_text, purge_states};

pub(crate) async fn plan_removal(
    call: CallContext<'_>,
    request: v1::PlanRemovalRequest,
) -> Result<v1::PlanRemovalResponse, Failure> {
    let removal = removal(&request.queue, &request.states, request.filter)?;
    let before = Some(request.before).filter(|before| *before > 0);
    let plan = call.tasks().plan_removal(&removal, before, &request.page_token).await?;

    let tasks =
        plan.tasks.iter().map(|(id, etag)| v1::PlannedTask { id: id.to_string(), etag: etag_text(*etag) });
    Ok(v1::PlanRemovalResponse {
        tasks: tasks.collect(),
        bytes: plan.bytes,
        exportable: call.recovery().may_export(&removal.queue),
        before: plan.before,
        next_page_token: plan.next_page_token,
        reserved_keys_token: plan.reserved_keys_token,
        has_batch_members: plan.has_batch_members,
    })
}

pub(crate) async fn list_followers(
    call: CallContext<'_>,
    request: v1::ListFollowersRequest,
) -> Result<v1::ListFollowersResponse, Failure> {
    let (found, next_page_token) = call.tasks().dependents(&ids(&request.ids)?, &request.page_token).await?;
    let dependents = found.into_iter().map(|dependent| v1::Follower {
        id: dependent.id.to_string(),
        waits_for: dependent.waits_for.to_string(),
        runs_after_failure: dependent.on_failure == OnDependencyFailure::Run,
        exportable: dependent.queue.as_ref().is_some_and(|queue| call.recovery().may_export(queue)),
        queue: dependent.queue.map(|queue| queue.to_string()).unwrap_or_default(),
    });
    Ok(v1::ListFollowersResponse { followers: dependents.collect(), next_page_token })
}

pub(crate) async fn export_tasks_by_id(
    call: CallContext<'_>,
    request: v1::ExportTasksByIdRequest,
) -> Result<v1::ExportTasksByIdResponse, Failure> {
    Ok(v1::ExportTasksByIdResponse { lines: call.tasks().export_by_id(&ids(&request.ids)?).await? })
}

pub(crate) async fn remove_tasks(
    call: CallContext<'_>,
    request: v1::RemoveTasksRequest,
) -> Result<v1::RemoveTasksResponse, Failure> {
    let removal = removal(&request.queue, &request.states, request.filter)?;
    let follow_ups = request.tasks.iter().map_while(|task| match ErasureTarget::parse(&task.id)? {
        ErasureTarget::Outgoing(row) => Some(row),
        _ => None,
    });
    let follow_ups = Vec::from_iter(follow_ups);
    if !follow_ups.is_empty() {
        return Ok(v1::RemoveTasksResponse {
            removed: call.tasks().withdraw(&removal.queue, &follow_ups).await?,
        });
    }

    let mut tasks = Vec::new();
    for task in &request.tasks {
        tasks.push((task_id(&task.id, "tasks.id")?, etag(&task.etag)?));
    }
    Ok(v1::RemoveTasksResponse { removed: call.tasks().remove(&removal, &tasks).await? })
}

pub(crate) async fn list_pending_tasks(
    call: CallContext<'_>,
    request: v1::ListPendingTasksRequest,
) -> Result<v1::ListPendingTasksResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let page = call.tasks().list_pending(&queue, request.export, &request.page_token).await?;
    let tasks = page.tasks.into_iter().map(|task| v1::PendingTask {
        id: task.target.to_string(),
        source: task.source.to_string(),
        destination: task.destination.to_string(),
        sent_at: Some(timestamp(task.since)),
        batch: task.batch.map(|batch| batch.to_string()).unwrap_or_default(),
        line: task.line.unwrap_or_default(),
    });
    Ok(v1::ListPendingTasksResponse { tasks: tasks.collect(), next_page_token: page.next_page_token })
}

pub(crate) async fn export_setup(
    call: CallContext<'_>,
    request: v1::ExportSetupRequest,
) -> Result<v1::ExportSetupResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let (lines, next_page_token) = call.recovery().export_setup(&queue, &request.page_token).await?;
    Ok(v1::ExportSetupResponse { lines, next_page_token })
}

pub(crate) async fn import_setup(
    call: CallContext<'_>,
    request: v1::ImportSetupRequest,
) -> Result<v1::ImportSetupResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let ImportedSetup { what, existed, differs } =
        call.recovery().import_setup(queue, &request.line, request.dry_run).await?;
    Ok(v1::ImportSetupResponse { what, existed, differs })
}

fn removal(queue: &str, states: &[i32], filter: String) -> Result<RemovalRequest, Failure> {
    let purged = (!states.is_empty()).then(|| purge_states(states)).transpose()?;
    Ok(RemovalRequest { queue: queue_name(queue, "queue")?, purged, filter })
}

pub(crate) fn ids(texts: &[String]) -> Result<Vec<TaskId>, Failure> {
    texts.iter().map(|text| task_id(text, "ids")).collect()
}
