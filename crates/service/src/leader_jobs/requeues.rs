//! Carries out a requeue (`requeue.rs` in `z4-tasks`): lists the due tasks of its queue, and sends them page by page.
//!
//! The next page waits until the last one has arrived. So if a target is full, the other tasks stay where they are, and
//! `status` names the queue. A new leader begins with the first page, on which the moved tasks no longer are.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use z4_host::{Idempotency, JobMonitor};
use z4_tasks::command::Command;
use z4_tasks::{ListFilter, RequeueCommand, RequeueRequest, RequeueState, TaskInfo};
use z4_types::{ErrorKind, Failure, QueueName, TaskState, TaskStates, labels};

use super::jobs::{Job, wait_until_released};
use crate::admission::{Admitted, Proposable, TaskMove};
use crate::refusals::accepted;
use crate::rpc::outcome;
use crate::session::Session;
use crate::tasks::{DueFilter, TaskListQuery};

const PAGE_MAX: u64 = 200;
/// With a rate, so many pages go in a second.
const PAGES_PER_SECOND: u64 = 10;
const ARRIVAL_POLL_MIN: Duration = Duration::from_millis(10);
const ARRIVAL_POLL_MAX: Duration = Duration::from_millis(200);

/// Returns when the requeue has ended, or its queue is gone.
pub(super) async fn run(job: &Job, monitor: &JobMonitor, queue: &QueueName, id: u64) -> Result<(), Failure> {
    wait_until_released(&job.session, monitor).await;
    match send_all(job, monitor, queue, id).await {
        Err(failure) if failure.kind == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

async fn send_all(job: &Job, monitor: &JobMonitor, queue: &QueueName, id: u64) -> Result<(), Failure> {
    let Job { session, turns, .. } = job;
    let requeues = session.call().queues().setup(queue).await?.config.requeues;
    let Some(requeue) = requeues.into_iter().find(|requeue| requeue.id == id) else { return Ok(()) };
    if requeue.order.user.is_some() {
        // Otherwise a leader that has just started would fail the requeue for lack of rights.
        session.service().require_all_users_known()?;
    }

    let rate = requeue.order.per_second;
    let listing = TaskListQuery {
        queue: queue.clone(),
        bounds: ListFilter { states: TaskStates::of(&[TaskState::Waiting]), ..ListFilter::OPEN },
        timing: DueFilter::Due,
        filter: String::new(),
        limit: rate.map_or(PAGE_MAX, |rate| (rate / PAGES_PER_SECOND).clamp(1, PAGE_MAX)) as u32,
        newest_first: false,
    };

    let mut state = RequeueState::Done;
    let mut configured = BTreeSet::new();
    let mut token = String::new();
    loop {
        let began = Instant::now();
        let turn = turns.acquire().await;
        let page = session.call().tasks().list(listing.clone(), &token).await?;
        let page_token = std::mem::replace(&mut token, page.next_page_token);

        let mut tasks = Vec::new();
        let mut listed = BTreeSet::new();
        for task in page.tasks.into_iter().filter(|task| requeue.includes(task.id)) {
            listed.insert((task.id, task.deliveries));
            match target(session, &requeue.order, &task) {
                Ok(admitted) => tasks.push(admitted),
                Err(why) => state = RequeueState::Failed(format!("task {} has stayed: {why}", task.id)),
            }
        }
        drop(turn);

        for to in BTreeSet::from_iter(tasks.iter().map(|task| task.to.clone())) {
            if is_deleted(session, &to, &mut configured).await? {
                tasks.retain(|task| task.to != to);
                state = RequeueState::Failed(format!(
                    "some tasks were not moved, because queue {to} was deleted"
                ));
            }
        }

        let pause =
            rate.map_or(Duration::ZERO, |rate| Duration::from_micros(tasks.len() as u64 * 1_000_000 / rate));
        if !tasks.is_empty() {
            take_step(session, queue, Admitted::requeue(queue.clone(), id, tasks)).await?;
            monitor.succeeded();

            // The shard skips tasks with dependents, but also those that a consumer has just taken.
            if state == RequeueState::Done {
                let left = session.call().tasks().list(listing.clone(), &page_token).await?.tasks;
                if let Some(task) = left.iter().find(|task| listed.contains(&(task.id, task.deliveries))) {
                    state =
                        RequeueState::Failed(format!("task {} was not moved: it has dependents", task.id));
                }
            }
        }
        while session.call().queues().counts(queue).await?.stats.outgoing > 0 {
            monitor.succeeded();
            sleep((began.elapsed() / 2).clamp(ARRIVAL_POLL_MIN, ARRIVAL_POLL_MAX)).await;
        }

        if token.is_empty() {
            let end = Command::Requeue(queue.clone(), RequeueCommand::End { id, state });
            return take_step(session, queue, end).await;
        }
        sleep_until(began + pause).await;
    }
}

/// A page that is on its way when its target is deleted creates that again, without settings. To notice this too, we
/// remember which targets were `configured`.
async fn is_deleted(
    session: &Session,
    queue: &QueueName,
    configured: &mut BTreeSet<QueueName>,
) -> Result<bool, Failure> {
    let has_settings = match session.call().queues().setup(queue).await {
        Err(failure) if failure.kind == ErrorKind::NotFound => return Ok(true),
        setup => setup?.config.etag != 0,
    };
    if has_settings {
        configured.insert(queue.clone());
    }
    Ok(!has_settings && configured.contains(queue))
}

/// Returns where a task goes, or why it must stay.
fn target(session: &Session, order: &RequeueRequest, task: &TaskInfo) -> Result<Admitted<TaskMove>, String> {
    // The shard would skip such a task without telling anybody.
    if task.key.is_some() || labels::get(&task.metadata, labels::BATCH).is_some() {
        return Err("it would lose its key or its batch".into());
    }

    let origin = || labels::origin(&task.metadata);
    let to = order
        .to
        .clone()
        .or_else(origin)
        .ok_or("it has no original queue to return to; specify a destination")?;
    session.admit_requeued_task(order, task.id, to)
}

async fn take_step(session: &Session, queue: &QueueName, command: impl Proposable) -> Result<(), Failure> {
    accepted(session.call().manage(queue, Idempotency::Safe, command, outcome!(Requeued)).await?).map(drop)
}
