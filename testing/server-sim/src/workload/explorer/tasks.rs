//! Probes that read and change tasks and batches.

use z4_service::{
    BulkAction, CallContext, DueFilter, LeaseRequest, RedriveRate, RemovalRequest, TaskChange, TaskListQuery,
    TaskOrder, TaskSelection, refused,
};
use z4_tasks::command::{
    AttemptReport, DueTime, FollowUp, LeaseVerdict, NewTask, OnKeyConflict, Settlement, TargetTask, TaskRef,
    UniqueKey,
};
use z4_tasks::{ListFilter, OpenBatch};
use z4_types::{DurationMs, Failure, QueueName, TaskId, TaskStates, labels};

use super::{Probe, Sandbox, probes};
use crate::workload::request_id;
use crate::world::{below, millis, one_in, pick};

const FILTERS: [&str; 5] =
    ["", "state = waiting", "state = dead", "group = 'g1'", "key = 'k1' OR priority > 3"];

pub(super) const PROBES: &[Probe] = probes![
    inspect_task,
    settle_tasks,
    change_task,
    change_many_tasks,
    list_tasks,
    search_tasks,
    remove_and_undo,
    erase_tasks,
    use_batch
];

async fn inspect_task(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let id = any_task(call, sandbox).await?;
    let found = call.tasks().get(TaskRef::Id(id)).await?;
    call.tasks().explain(TaskRef::Id(id)).await?;
    call.tasks().predecessors(id, "").await?;
    call.tasks().dependents(&[id], "").await?;
    call.tasks().first_deliveries(&found.task.queue, vec![id]).await?;
    call.tasks().wait(id, true, millis(0..500)).await?;
    call.tasks().get_stale(id).await?;
    Ok(())
}

async fn settle_tasks(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let queue = sandbox.queue();
    push(call, sandbox, &queue).await?;
    let verdict = pick(&[
        LeaseVerdict::AckWith { result: "result".into() },
        LeaseVerdict::AckThen { result: "".into(), follow_ups: vec![follow_up(sandbox)] },
        LeaseVerdict::Nack { delay: None, slow_group: None, reason: "failed".into() },
        LeaseVerdict::NackDead { reason: "failed".into() },
        LeaseVerdict::Release { delay: DurationMs(100) },
        LeaseVerdict::ExtendWith { ttl: DurationMs(2_000), progress: "half".into() },
    ]);
    settle_due(call, queue, verdict).await?;
    Ok(())
}

async fn change_task(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let id = any_task(call, sandbox).await?;
    let target = TargetTask { which: TaskRef::Id(id), etag: one_in(5).then(|| below(3)) };
    match below(5) {
        0 => drop(call.tasks().cancel(vec![target]).await?),
        1 => drop(call.tasks().run_now(vec![target]).await?),
        2 => drop(call.tasks().redrive(vec![(target, DurationMs(0))]).await?),
        3 => drop(call.tasks().update(vec![change().of(target)]).await?),
        _ => call.tasks().free_key(sandbox.queue(), "k1".into()).await?,
    }
    Ok(())
}

async fn change_many_tasks(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let selection = TaskSelection {
        queue: sandbox.queue(),
        filter: pick(&FILTERS).into(),
        dry_run: one_in(3),
        page_token: String::new(),
    };
    push(call, sandbox, &selection.queue).await?;
    let action = match below(4) {
        0 => BulkAction::Cancel,
        1 => BulkAction::Run,
        2 => BulkAction::Update(change()),
        _ => BulkAction::Redrive(RedriveRate { per_second: Some(10.0) }),
    };
    call.tasks().change_all(selection, action).await?;
    Ok(())
}

async fn list_tasks(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let query = TaskListQuery {
        queue: sandbox.queue(),
        bounds: ListFilter::default(),
        timing: pick(&[DueFilter::Any, DueFilter::Due, DueFilter::Scheduled]),
        filter: pick(&FILTERS).into(),
        limit: 1,
        newest_first: one_in(3),
    };
    push(call, sandbox, &query.queue).await?;
    let mut page = call.tasks().list(query.clone(), "").await?;
    call.tasks().results(&mut page).await?;
    call.tasks().list(query.clone(), &page.next_page_token).await?;
    let page = call.tasks().list_stale(query.clone(), "").await?;
    call.tasks().list_stale(query.clone(), &page.next_page_token).await?;
    call.tasks().sorted(query, TaskOrder::parse(pick(&["priority", "created_at desc"]))?).await?;
    Ok(())
}

async fn search_tasks(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    push(call, sandbox, &sandbox.queue()).await?;
    let filter = pick(&FILTERS[1..]);
    let page = call.tasks().search(filter, 1, "").await?;
    call.tasks().search(filter, 10, &page.next_page_token).await?;
    Ok(())
}

async fn remove_and_undo(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let queue = sandbox.queue();
    push(call, sandbox, &queue).await?;
    let removal = RemovalRequest {
        queue: queue.clone(),
        purged: one_in(2).then_some(TaskStates::ALL),
        filter: pick(&FILTERS[..2]).into(),
    };
    let plan = call.tasks().plan_removal(&removal, None, "").await?;
    let undo = call.tasks().export_by_id(&Vec::from_iter(plan.tasks.iter().map(|(id, _)| *id))).await?;
    call.tasks()
        .remove(&removal, &Vec::from_iter(plan.tasks.iter().map(|(id, etag)| (*id, Some(*etag)))))
        .await?;
    call.recovery().import_tasks(queue, None, &undo).await?;
    Ok(())
}

async fn erase_tasks(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let id = any_task(call, sandbox).await?;
    let plan = if one_in(2) {
        call.tasks().plan_erasure_by_id(&[id], "").await?
    } else {
        call.tasks().plan_erasure("dan/sandbox-*", "group = 'g1'", "").await?
    };
    for item in plan.items {
        call.tasks().erase(&item.queue, &[item.target], "").await?;
    }
    Ok(())
}

async fn use_batch(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let queue = sandbox.queue();
    let batch = OpenBatch {
        queue: queue.clone(),
        request: Some(request_id()),
        description: "import".into(),
        on_success: Some(follow_up(sandbox)),
        on_end: Some(follow_up(sandbox)),
        tasks: Vec::new(),
        is_closed: false,
    };
    let id = call.batches().open(batch).await?;
    let member = NewTask { metadata: vec![(labels::BATCH.into(), id.to_string())], ..NewTask::default() };
    call.tasks().push(sandbox.queue(), None, &[member]).await?;
    call.tasks().list_pending(&queue, one_in(2), "").await?;

    call.batches().close(id).await?;
    _ = call.batches().get(id).await?.state();
    call.batches().list(&queue, one_in(2), "").await?;
    if one_in(2) {
        call.batches().cancel(id).await?;
    } else {
        call.batches().retry(id).await?;
    }
    Ok(())
}

/// Pushes a task with random options.
pub(super) async fn push(
    call: CallContext<'_>,
    sandbox: &Sandbox,
    queue: &QueueName,
) -> Result<TaskId, Failure> {
    let on_conflict = pick(&[OnKeyConflict::Fail, OnKeyConflict::Keep, OnKeyConflict::Replace]);
    let key =
        UniqueKey { name: format!("k{}", below(2)), on_conflict, window: DurationMs(0), max_wait: None };
    let task = NewTask {
        payload: "payload".into(),
        due: if one_in(3) { DueTime::After(DurationMs(below(100_000))) } else { DueTime::Now },
        keep: one_in(2).then_some(DurationMs(60_000)),
        group: one_in(2).then(|| format!("g{}", below(2))),
        key: one_in(5).then(|| Box::new(key)),
        after: sandbox.earlier_task().filter(|_| one_in(4)).into_iter().collect(),
        ..NewTask::default()
    };
    let created = call.tasks().push(queue.clone(), Some(request_id()), &[task]).await?.remove(0);
    let id = created.map_err(|refusal| refused(&refusal))?.id;
    sandbox.tasks.borrow_mut().push(id);
    Ok(id)
}

/// Leases a due task, if there is one, and settles it with `verdict`.
pub(super) async fn settle_due(
    call: CallContext<'_>,
    queue: QueueName,
    verdict: LeaseVerdict,
) -> Result<Option<TaskId>, Failure> {
    let request = LeaseRequest { tasks: 1, wait: millis(100..500), ..LeaseRequest::new(queue) };
    let Some(lease) = call.tasks().lease(request).await?.pop().map(|delivery| delivery.pick) else {
        return Ok(None);
    };
    call.tasks()
        .settle(vec![Settlement {
            id: lease.id,
            token: lease.token,
            verdict,
            report: AttemptReport::default(),
        }])
        .await?;
    Ok(Some(lease.id))
}

async fn any_task(call: CallContext<'_>, sandbox: &Sandbox) -> Result<TaskId, Failure> {
    match sandbox.earlier_task() {
        Some(id) if one_in(2) => Ok(id),
        _ => push(call, sandbox, &sandbox.queue()).await,
    }
}

fn follow_up(sandbox: &Sandbox) -> FollowUp {
    FollowUp { queue: sandbox.queue(), task: NewTask::default() }
}

fn change() -> TaskChange {
    TaskChange {
        due: Some(DueTime::After(DurationMs(1_000))),
        priority: None,
        payload: Some("changed".into()),
        metadata: None,
    }
}
