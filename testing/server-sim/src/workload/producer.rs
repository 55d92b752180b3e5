//! Pushes tasks, and repeats each push with its request id until it is confirmed.

use std::rc::Rc;

use tokio::time::sleep;
use z4_service::refused;
use z4_tasks::OpenBatch;
use z4_tasks::command::FollowUp;
use z4_types::TaskId;

use super::ledger::{Behaviour, TaskNumber, TaskPlan};
use super::{DEAD_LETTERS, FOLLOW_UPS, JOBS, POLLED, Workload, request_id, tenant_of};
use crate::server::call;
use crate::world::{millis, pick};

#[derive(Clone, Copy)]
pub(super) enum Shape {
    Plain,
    Timer,
    Flaky,
    WithFollowUp,
    Doomed,
    WithDependent,
    Batch,
}

pub(super) async fn produce(workload: Rc<Workload>, queue: &'static str) {
    use Shape::{Batch, Doomed, Flaky, Plain, Timer, WithDependent, WithFollowUp};
    let shapes: &[Shape] = match queue {
        JOBS => &[Plain, Timer, Flaky, WithFollowUp, Doomed, WithDependent, Batch],
        POLLED => &[Plain],
        _ => &[Plain, Plain, Timer, Flaky],
    };
    while !workload.is_draining.get() {
        push_shape(&workload, queue, pick(shapes)).await;
        sleep(millis(0..2_000)).await;
    }
}

pub(super) async fn push_shape(workload: &Workload, queue: &'static str, shape: Shape) {
    let ledger = &workload.ledger;
    let plan = match shape {
        Shape::Timer => TaskPlan { delay: millis(1..3_000), ..TaskPlan::default() },
        Shape::Flaky => TaskPlan { behaviour: Behaviour::FailOnce, ..TaskPlan::default() },
        Shape::Batch => return open_batch(workload).await,
        _ => TaskPlan::default(),
    };
    let number = ledger.add(queue, plan);
    match shape {
        Shape::WithFollowUp => ledger.add_successor(number, FOLLOW_UPS, Behaviour::Continue),
        Shape::Doomed => ledger.add_successor(number, DEAD_LETTERS, Behaviour::Die),
        _ => {}
    }
    let id = push(workload, number, Vec::new()).await;

    if let Shape::WithDependent = shape {
        let dependent = ledger.add(FOLLOW_UPS, TaskPlan { after: vec![number], ..TaskPlan::default() });
        push(workload, dependent, vec![id]).await;
    }
}

async fn push(workload: &Workload, number: TaskNumber, after: Vec<TaskId>) -> TaskId {
    let FollowUp { queue, mut task } = workload.ledger.request(number);
    task.after = after;
    let tasks = [task];
    let request = request_id();
    let created = workload
        .cluster
        .must(
            "push",
            tenant_of(queue.as_str()),
            call!(|call| {
                let mut results = call.tasks().push(queue.clone(), Some(request), &tasks).await?;
                results.remove(0).map_err(|refusal| refused(&refusal))
            }),
        )
        .await;
    workload.ledger.record_id(number, created.id);
    created.id
}

async fn open_batch(workload: &Workload) {
    let ledger = &workload.ledger;
    let members = [JOBS, FOLLOW_UPS].map(|queue| ledger.add(queue, TaskPlan::default()));
    let callback = ledger.add(FOLLOW_UPS, TaskPlan { after: members.into(), ..TaskPlan::default() });
    let batch = OpenBatch {
        queue: super::queue(JOBS),
        request: Some(request_id()),
        description: String::new(),
        on_success: Some(ledger.request(callback)),
        on_end: None,
        tasks: members.map(|member| ledger.request(member)).into(),
        is_closed: true,
    };
    workload
        .cluster
        .must("open a batch", tenant_of(JOBS), call!(|call| call.batches().open(batch.clone()).await))
        .await;
}
