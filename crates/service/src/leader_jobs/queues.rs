//! Starts and stops the work that the queues of a bucket ask for: their webhooks, and their requeues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::sleep;
use z4_host::{Error, PoolClaim};
use z4_types::{Failure, QueueName};

use super::jobs::{Job, RETRY};
use crate::rpc::RpcContext;

/// Nothing wakes us when a queue is deleted or its bucket has left. Work that goes on for this long does no harm.
const RECHECK: Duration = Duration::from_secs(5);
/// Every follow-up of the bucket wakes us too.
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Webhook,
    Requeue(u64),
}

pub(super) async fn supervise(mut job: Job) {
    // Dropping a sender stops its work. So does the end of our leadership, which drops this future.
    let mut running = BTreeMap::<(QueueName, Work), oneshot::Sender<()>>::new();
    loop {
        let Ok(wanted) = wanted(&job).await else {
            sleep(RETRY).await;
            continue;
        };

        let mut before = std::mem::take(&mut running);
        for key in wanted {
            let alive = before.remove(&key).filter(|stop| !stop.is_closed());
            running.insert(key.clone(), alive.unwrap_or_else(|| start(&job, key)));
        }
        drop(before);

        sleep(PAUSE).await;
        job.wait((!running.is_empty()).then_some(RECHECK)).await;
    }
}

async fn wanted(job: &Job) -> Result<Vec<(QueueName, Work)>, Failure> {
    let bucket = job.bucket;
    let context = RpcContext {
        service: job.session.service(),
        shard: job.shard,
        is_sent: false,
        claim: PoolClaim::NO_USER,
    };
    let reading = context.read([bucket], move |tasks| {
        let mut wanted = Vec::new();
        for queue in tasks.shard.machine().queues_with_jobs(bucket) {
            let Some(config) = tasks.shard.machine().config(queue) else { continue };
            let webhook = config.settings.has_webhook().then_some(Work::Webhook);
            let requeue =
                config.requeues.last().filter(|last| last.is_running()).map(|last| Work::Requeue(last.id));
            wanted.extend(webhook.into_iter().chain(requeue).map(|work| (queue.clone(), work)));
        }
        Ok(wanted)
    });
    match reading.await {
        Err(Error::BucketMoved(_)) => Ok(Vec::new()),
        read => Ok(read?.1),
    }
}

fn start(job: &Job, (queue, work): (QueueName, Work)) -> oneshot::Sender<()> {
    let (stop, mut stopped) = oneshot::channel();
    let session = job.session.clone();
    let turns = Arc::clone(&job.turns);
    tokio::spawn(async move {
        // A host can lead before its doors are open.
        let mut webhooks = session.service().0.webhooks.subscribe();
        let ready = async { webhooks.wait_for(Option::is_some).await.ok()?.clone() };
        match work {
            Work::Webhook => tokio::select! {
                _ = &mut stopped => {}
                Some(webhooks) = ready => webhooks.start(queue, stopped),
            },
            Work::Requeue(id) => tokio::select! {
                _ = stopped => {}
                () = super::requeues::run(&session, &turns, queue, id) => {}
            },
        }
    });
    stop
}
