//! A consumer that polls with `LeaseTasks`, and checks that "no tasks" is only said when it is true.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use z4_service::{Delivery, LeaseRequest};
use z4_tasks::TaskInfo;
use z4_tasks::command::{AttemptReport, Settlement, TaskRef};

use super::{POLLED, Workload, queue, tenant_of};
use crate::cluster::ATTEMPT_TIMEOUT;
use crate::server::call;
use crate::world::{millis, one_in};

pub(super) async fn poll(workload: Rc<Workload>) {
    loop {
        sleep(millis(0..1_500)).await;
        let wait = if one_in(2) { Duration::ZERO } else { millis(1..1_500) };
        let request = LeaseRequest { tasks: 10, wait, ..LeaseRequest::new(queue(POLLED)) };
        let due_task = first_due_task(&workload).await;

        let server = workload.cluster.any_server();
        let leased = server
            .call(
                "lease",
                tenant_of(POLLED),
                ATTEMPT_TIMEOUT,
                call!(|call| call.tasks().lease(request.clone()).await),
            )
            .await;
        let Ok(deliveries) = leased else {
            continue;
        };
        // A host that stops ends its long polls early, without looking at the queue.
        let has_stopped = server.service().is_none_or(|service| service.is_stopping());
        if let Some(before) = due_task.filter(|_| deliveries.is_empty() && !has_stopped) {
            // The answer is true if the task was leased meanwhile, to an earlier poll that had already ended.
            let has_changed =
                first_due_task(&workload).await.is_none_or(|after| after.revision != before.revision);
            assert!(
                has_changed,
                "P17: after {wait:?}, {} says that the queue is empty, but task {} is due",
                server.name(),
                before.id
            );
        }
        for delivery in deliveries {
            handle(&workload, delivery);
        }
    }
}

async fn first_due_task(workload: &Workload) -> Option<TaskInfo> {
    let id = workload.ledger.first_untouched(POLLED)?;
    let found = workload
        .cluster
        .must("get", tenant_of(POLLED), call!(|call| call.tasks().get(TaskRef::Id(id)).await))
        .await;
    (found.task.deliveries == 0).then_some(found.task)
}

fn handle(workload: &Rc<Workload>, delivery: Delivery) {
    let number = workload.ledger.check_delivery(POLLED, &delivery);
    let lease = delivery.pick;
    let settlement = Settlement {
        id: lease.id,
        token: lease.token,
        verdict: workload.ledger.handle(number),
        report: AttemptReport::default(),
    };

    let workload = Rc::clone(workload);
    tokio::task::spawn_local(async move {
        let results = workload
            .cluster
            .must(
                "settle",
                tenant_of(POLLED),
                call!(|call| call.tasks().settle(vec![settlement.clone()]).await),
            )
            .await;
        if results[0].is_ok() {
            workload.ledger.confirm(number, lease.deliveries, &settlement.verdict);
        }
    });
}
