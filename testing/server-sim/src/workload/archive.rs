//! Stores tasks before a disaster, in a queue without workers, so that a step can check afterwards that they survived.

use std::collections::BTreeSet;
use std::time::Duration;

use z4_service::LeaseRequest;
use z4_tasks::command::NewTask;
use z4_types::{DurationMs, TaskId};

use super::{noise, queue, request_id};
use crate::cluster::Cluster;
use crate::server::{ADMIN, call};

pub(crate) const ARCHIVE: &str = "archive";

pub(crate) async fn store_tasks(cluster: &Cluster, tasks: usize, task_bytes: usize) -> BTreeSet<TaskId> {
    let mut ids = BTreeSet::new();
    while ids.len() < tasks {
        let five = [(); 5].map(|()| NewTask { payload: noise(task_bytes).into(), ..NewTask::default() });
        let request = request_id();
        let created = cluster
            .must(
                "store tasks",
                ADMIN,
                call!(|call| call.tasks().push(queue(ARCHIVE), Some(request), &five).await),
            )
            .await;
        ids.extend(created.into_iter().map(|task| task.expect("is a valid task").id));
    }
    ids
}

pub(crate) async fn lease_stored(cluster: &Cluster) -> BTreeSet<TaskId> {
    let request = LeaseRequest {
        tasks: 100,
        wait: Duration::from_secs(1),
        duration: DurationMs(5_000),
        ..LeaseRequest::new(queue(ARCHIVE))
    };
    let leased = cluster
        .must("lease stored tasks", ADMIN, call!(|call| call.tasks().lease(request.clone()).await))
        .await;
    leased.iter().map(|delivery| delivery.pick.id).collect()
}
