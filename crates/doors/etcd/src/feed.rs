//! Reads the events of the store's replica on this host, and gives them to the hub.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use z4_grpc::Call;
use z4_host::{News, Watch};
use z4_kv::{Body, Events, Malformed, Question};
use z4_proto::status::Failure;

use crate::STORE;
use crate::hub::Hub;
use crate::store::{Store, unexpected};

/// How long to wait after an error, for example until this host has a replica of the store.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Passes the events of the key-value store to the watch streams of this host, until the host stops.
pub(crate) async fn run(store: Store, hub: Arc<Hub>) {
    while !store.door.is_stopping() {
        let ended = tokio::select! {
            ended = follow(&store, &hub) => ended,
            () = store.door.stopping() => return,
        };
        if let Err(failure) = ended {
            tracing::debug!(why = failure.message, "this host gets no events of the key-value store now");
        }
        create_shard(&store).await;
        sleep(RETRY_AFTER).await;
    }
}

/// Creates the shard for the key-value store if the cluster does not have it, because it was created by an older
/// version of z4.
async fn create_shard(store: &Store) {
    if store.door.is_joined()
        && store.shard().is_err()
        && let Err(error) = store.door.handle().add_shard(STORE, STORE, z4_host::Placement::new()).await
    {
        tracing::debug!(%error, "cannot create the shard of the key-value store yet");
    }
}

/// Passes the events of the key-value store to the watch streams of this host, until something fails.
async fn follow(store: &Store, hub: &Hub) -> Result<(), Failure> {
    let watch = store.door.handle().watch(store.shard()?, None).await;
    let mut watch: Watch = watch.map_err(|error| store.door.failure(&error))?;
    loop {
        match watch.next().await.map_err(|error| store.door.failure(&error))? {
            News::Events { events, .. } => {
                distribute(hub, &events).map_err(|error| z4_grpc::defect(&error.to_string()))?;
            }
            News::Missed(index) => {
                let question = Question::Status.encode();
                let asked = store.door.handle().query_stale(store.shard()?, question, index);
                let answer = Call::begin(&store.door, false).read(asked).await?;
                watch.skip_to(answer.index);
                match crate::store::decode(&answer.bytes)?.body {
                    Body::Status(status) => hub.miss(status.revision),
                    body => return Err(unexpected(&body)),
                }
            }
        }
    }
}

/// Gives the events of some revisions to the hub. They are decoded only if this host has watch streams.
fn distribute(hub: &Hub, revisions: &[Bytes]) -> Result<(), Malformed> {
    if let Some(last) = revisions.last()
        && !hub.skip_unwatched(Events::revision_of(last)?)
    {
        for events in revisions {
            hub.distribute(Events::decode(events)?);
        }
    }
    Ok(())
}
