//! Reads the changes of the store, and gives them to the hub.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use z4_kv::{MalformedBytes, RevisionEvents};
use z4_service::{KvChangeFeed, KvFeedUpdate, Service, defect};
use z4_types::Failure;

use crate::watch_hub::WatchHub;

/// How long to wait after an error, for example until this host belongs to a cluster.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Passes the events of the key-value store to the watch streams of this host, until the host stops.
pub(crate) async fn run(service: Service, hub: Arc<WatchHub>) {
    while !service.is_stopping() {
        let ended = tokio::select! {
            ended = follow(&service, &hub) => ended,
            () = service.stopping() => return,
        };
        if let Err(failure) = ended {
            tracing::debug!(why = failure.message, "this host gets no events of the key-value store now");
            sleep(RETRY_AFTER).await;
        }
    }
}

/// Passes the events on until something fails. Events from other hosts are fetched only while there are streams.
async fn follow(service: &Service, hub: &WatchHub) -> Result<(), Failure> {
    let mut feed = KvChangeFeed::open(service).await?;
    while feed.is_here() || !hub.rest() {
        match feed.next().await? {
            KvFeedUpdate::Revisions(revisions) => {
                distribute(hub, &revisions).map_err(|error| defect(&error.to_string()))?
            }
            KvFeedUpdate::Missed(revision) => hub.miss(revision),
        }
    }
    hub.subscribed().await;
    Ok(())
}

/// Gives the events of some revisions to the hub. They are decoded only if this host has watch streams.
fn distribute(hub: &WatchHub, revisions: &[Bytes]) -> Result<(), MalformedBytes> {
    if let Some(last) = revisions.last()
        && !hub.skip_unwatched(RevisionEvents::revision_of(last)?)
    {
        for events in revisions {
            hub.distribute(RevisionEvents::decode(events)?);
        }
    }
    Ok(())
}
