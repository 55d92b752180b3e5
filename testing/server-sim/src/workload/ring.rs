//! Tokens that travel around a ring of queues, each as the follow-up of its previous task.
//!
//! At any moment, each token exists exactly once. So that must also be true of a backup, although its shards are read
//! at different times (P14, P20). This is Jepsen's bank test, with tasks instead of money.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use z4_service::{Delivery, LeaseRequest};
use z4_tasks::command::{FollowUp, LeaseVerdict, NewTask, Settlement};
use z4_types::{DurationMs, QueueName};

use super::{queue, request_id};
use crate::cluster::{Cluster, eventually};
use crate::server::{ADMIN, call};

/// The number of queues, and of tokens.
const SIZE: u8 = 6;

pub(crate) async fn create(cluster: &Cluster) {
    for token in 0..SIZE {
        let tasks = [NewTask { payload: vec![token].into(), ..NewTask::default() }];
        let request = request_id();
        cluster
            .must(
                "push a token",
                ADMIN,
                call!(|call| call.tasks().push(station(token), Some(request), &tasks).await),
            )
            .await;
    }
}

/// Passes the tokens on, until the future is dropped.
pub(crate) async fn turn(cluster: &Cluster) {
    let serve = async |position| loop {
        let pass_on = |token: &Delivery| {
            let task = NewTask { payload: token.body.payload.clone(), ..NewTask::default() };
            LeaseVerdict::AckThen {
                result: "".into(),
                follow_ups: vec![FollowUp { queue: station(position + 1), task }],
            }
        };
        consume(cluster, position, pass_on).await;
    };
    join_all((0..SIZE).map(&serve)).await;
}

/// Empties the ring, and checks that each token was in it once.
pub(crate) async fn check(cluster: &Cluster) {
    let mut found = BTreeMap::new();
    eventually("all tokens are found", async || {
        let mut open = 0;
        for position in 0..SIZE {
            consume(cluster, position, |token| {
                let first = *found.entry(token.body.payload[0]).or_insert(token.pick.id);
                assert_eq!(first, token.pick.id, "P20: a token exists twice");
                LeaseVerdict::Ack
            })
            .await;
            let counts = cluster
                .must("count", ADMIN, call!(|call| call.queues().counts(&station(position)).await))
                .await;
            open += counts.stats.waiting + counts.stats.leased + counts.stats.outgoing;
        }
        if found.len() == usize::from(SIZE) && open == 0 {
            Ok(())
        } else {
            Err(format!("P20: {open} are open, besides {found:?}"))
        }
    })
    .await;
}

async fn consume(cluster: &Cluster, position: u8, mut handle: impl FnMut(&Delivery) -> LeaseVerdict) {
    let request = LeaseRequest {
        tasks: SIZE.into(),
        wait: Duration::from_millis(300),
        duration: DurationMs(3_000),
        ..LeaseRequest::new(station(position))
    };
    for token in
        cluster.must("lease tokens", ADMIN, call!(|call| call.tasks().lease(request.clone()).await)).await
    {
        let settlement = Settlement::new(token.pick.id, token.pick.token, handle(&token));
        cluster
            .must("settle", ADMIN, call!(|call| call.tasks().settle(vec![settlement.clone()]).await))
            .await;
    }
}

fn station(position: u8) -> QueueName {
    queue(&format!("ring-{}", position % SIZE))
}
