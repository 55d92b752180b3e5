//! Starts and stops the work that the queues of a bucket ask for: their webhooks, and their requeues.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use z4_host::{Error, JobMonitor, JobSpec, PoolClaim};
use z4_types::{Failure, QueueName};

use super::jobs::Job;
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

pub(super) async fn run(mut job: Job, monitor: JobMonitor) {
    // Dropping a sender stops its work. So does the end of our leadership, which drops this future.
    let mut running = BTreeMap::<(QueueName, Work), watch::Sender<()>>::new();
    loop {
        let wanted = match wanted(&job).await {
            Ok(wanted) => wanted,
            // Returning the error would stop the work that is running.
            Err(failure) => {
                monitor.failed(&failure).await;
                continue;
            }
        };
        monitor.succeeded();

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

fn start(job: &Job, (queue, work): (QueueName, Work)) -> watch::Sender<()> {
    let (stop, stopped) = watch::channel(());
    let name = match work {
        Work::Webhook => "webhook",
        Work::Requeue(_) => "requeue",
    };
    let spec = JobSpec::new(name).shard(job.shard).queue(queue.clone());

    let supervisor = job.session.service().handle().supervisor();
    let job = job.clone();
    tokio::spawn(
        supervisor
            .run(spec, move |monitor| carry_out(job.clone(), queue.clone(), work, stopped.clone(), monitor)),
    );
    stop
}

async fn carry_out(
    job: Job,
    queue: QueueName,
    work: Work,
    mut stopped: watch::Receiver<()>,
    monitor: JobMonitor,
) -> Result<(), Failure> {
    if let Work::Requeue(id) = work {
        return tokio::select! {
            biased;
            _ = stopped.changed() => Ok(()),
            result = super::requeues::run(&job, &monitor, &queue, id) => result,
        };
    }

    // A host can lead before its doors are open.
    let mut webhooks = job.session.service().0.webhooks.subscribe();
    let ready = async {
        while job.session.service().handle().copy_hold().is_some() {
            sleep(RECHECK).await;
        }
        webhooks.wait_for(Option::is_some).await.ok()?.as_ref()?.upgrade()
    };
    tokio::select! {
        biased;
        _ = stopped.changed() => {}
        Some(webhooks) = ready => webhooks.run(queue, stopped, monitor).await,
    }
    Ok(())
}
