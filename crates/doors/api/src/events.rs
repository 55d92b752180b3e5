//! The service `z4.v1.Events`. Each method has a file of its own; this one only calls them.

mod list;
mod watch;

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, async_trait};
use z4_grpc::{Door, is_forwarded};
use z4_proto::v1;
use z4_proto::v1::events_server::Events;

pub(crate) struct EventsService {
    door: Door,
    /// Limits how many watch streams can be open.
    places: Arc<Semaphore>,
}

impl EventsService {
    pub(crate) fn new(door: Door) -> Self {
        Self { door, places: Arc::new(Semaphore::new(watch::WATCHES_MAX)) }
    }
}

#[async_trait]
impl Events for EventsService {
    type WatchStream = ReceiverStream<Result<v1::WatchResponse, Status>>;

    async fn list_events(
        &self,
        request: Request<v1::ListEventsRequest>,
    ) -> Result<Response<v1::ListEventsResponse>, Status> {
        self.door.long_poll(request, list::WAIT_MAX, list::once).await
    }

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let forwarded = is_forwarded(request.metadata());
        let watching = watch::watch(&self.door, &self.places, request.into_inner(), forwarded);
        watching.map(Response::new).map_err(Status::from)
    }
}
