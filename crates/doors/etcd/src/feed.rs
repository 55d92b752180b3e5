//! Reads the changes of the store, and gives them to the hub.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use z4_kv::{MalformedBytes, RevisionEvents};
use z4_service::{JobMonitor, JobSpec, KvChangeFeed, KvFeedUpdate, Service, defect};
use z4_types::Failure;

use crate::watch_hub::WatchHub;

/// How often we check whether this host belongs to a cluster.
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Passes the events of the key-value store to the watch streams of this host, until the host stops.
pub(crate) fn start(service: &Service, hub: Arc<WatchHub>) {
    service.handle().spawn_job(JobSpec::new("kv-events"), service, move |service, monitor| {
        run(service, Arc::clone(&hub), monitor)
    });
}

async fn run(service: Service, hub: Arc<WatchHub>, monitor: JobMonitor) -> Result<(), Failure> {
    while !service.is_stopping() {
        if !service.handle().is_joined() || service.key_store().is_err() {
            monitor.succeeded();
            sleep(JOIN_POLL_INTERVAL).await;
            continue;
        }

        tokio::select! {
            ended = follow(&service, &hub, &monitor) => ended?,
            () = service.stopping() => {}
        }
    }
    Ok(())
}

/// Passes the events on until something fails. Events from other hosts are fetched only while there are streams.
async fn follow(service: &Service, hub: &WatchHub, monitor: &JobMonitor) -> Result<(), Failure> {
    let mut feed = KvChangeFeed::open(service).await?;
    while feed.is_here() || !hub.rest() {
        match feed.next().await? {
            KvFeedUpdate::Revisions(revisions) => {
                distribute(hub, &revisions).await.map_err(|error| defect(&error.to_string()))?
            }
            KvFeedUpdate::Missed(revision) => hub.miss(revision),
        }
        monitor.succeeded();
    }

    monitor.succeeded();
    hub.subscribed().await;
    Ok(())
}

/// Gives the events of some revisions to the hub. They are decoded only if this host has watch streams.
async fn distribute(hub: &WatchHub, revisions: &[Bytes]) -> Result<(), MalformedBytes> {
    if let Some(last) = revisions.last()
        && !hub.skip_unwatched(RevisionEvents::revision_of(last)?)
    {
        for events in revisions {
            hub.distribute(RevisionEvents::decode(events)?);
            // While there is a backlog, nothing else here would let the host's other tasks run.
            tokio::task::coop::consume_budget().await;
        }
    }
    Ok(())
}
