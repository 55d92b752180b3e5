//! The service `Lease`: keys that are deleted if their owner does not renew their lease.

use std::sync::Arc;

use futures_util::stream::{BoxStream, StreamExt as _, TryStreamExt as _};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait};
use z4_kv::{Command, ReadRequest, ResponseBody};
use z4_port::{MessageStream, RequestAborted};
use z4_types::Failure;

use crate::pb::lease_server::Lease;
use crate::store::{Store, unexpected};
use crate::{failures, pb, responses};

/// How many lease renewals of one stream can be in progress. Above that, the stream is not read until one of them
/// is done.
const RENEWALS_MAX: usize = 64;

pub(crate) struct LeaseService(pub(crate) Store);

type Renewed = Result<pb::LeaseKeepAliveResponse, Status>;

#[async_trait]
impl Lease for LeaseService {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        self.0.unary(request, grant).await
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        self.0.unary(request, revoke).await
    }

    type LeaseKeepAliveStream = ReceiverStream<Renewed>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (answers, stream) = mpsc::channel(RENEWALS_MAX);
        let requests = MessageStream::of(&request).map_err(failures::status)?;
        tokio::spawn(keep_alive(self.0.of(&request), requests, answers));
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        self.0.unary(request, time_to_live).await
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        self.0.unary(request, leases).await
    }
}

pub(crate) async fn grant(
    store: Store,
    request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, Failure> {
    let answer = store.run(&Command::Grant { id: request.id, seconds: request.ttl }).await?;
    let header = store.headers().at(answer.revision);
    match answer.body {
        ResponseBody::Lease { id, seconds } => {
            Ok(pb::LeaseGrantResponse { header, id: id.into(), ttl: seconds, error: String::new() })
        }
        body => Err(unexpected(&body)),
    }
}

pub(crate) async fn revoke(
    store: Store,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse, Failure> {
    let answer = store.run(&Command::Revoke { id: request.id }).await?;
    Ok(pb::LeaseRevokeResponse { header: store.headers().at(answer.revision) })
}

/// Renews leases until the client closes its side.
async fn keep_alive(
    store: Store,
    mut requests: MessageStream<pb::LeaseKeepAliveRequest>,
    answers: mpsc::Sender<Renewed>,
) {
    let places = Arc::new(Semaphore::new(RENEWALS_MAX));
    loop {
        let next = tokio::select! {
            next = requests.next() => next,
            () = answers.closed() => return,
            () = store.service().stopping() => Err(RequestAborted::Refused(z4_host::Error::Stopping.into())),
        };
        match next {
            Ok(Some((request, _))) => {
                let place = Arc::clone(&places).acquire_owned().await.expect("it is never closed");
                let (store, answers) = (store.clone(), answers.clone());
                tokio::spawn(async move {
                    let renewed = renew(store, request).await;
                    // If the client is gone, nobody needs the answer.
                    drop(answers.send(renewed.map_err(failures::status)).await);
                    drop(place);
                });
            }
            Ok(None) | Err(RequestAborted::Gone(_)) => return,
            Err(RequestAborted::Refused(failure)) => {
                drop(answers.send(Err(failures::status(failure))).await);
                return;
            }
        }
    }
}

/// Renews leases one after the other, for a client that does not speak gRPC.
pub(crate) fn renew_all(
    store: Store,
    requests: BoxStream<'static, pb::LeaseKeepAliveRequest>,
) -> BoxStream<'static, Renewed> {
    let service = store.service().clone();
    let requests = requests.take_until(async move { service.stopping().await });
    requests.then(move |request| renew(store.clone(), request)).map_err(failures::status).boxed()
}

async fn renew(
    store: Store,
    request: pb::LeaseKeepAliveRequest,
) -> Result<pb::LeaseKeepAliveResponse, Failure> {
    let answer = store.run(&Command::Renew { id: request.id }).await?;
    let header = store.headers().at(answer.revision);
    match answer.body {
        ResponseBody::Lease { id, seconds } => {
            Ok(pb::LeaseKeepAliveResponse { header, id: id.into(), ttl: seconds })
        }
        body => Err(unexpected(&body)),
    }
}

pub(crate) async fn time_to_live(
    store: Store,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, Failure> {
    let answer = store.ask(&ReadRequest::Lease { id: request.id, with_keys: request.keys }).await?;
    let header = store.headers().at(answer.revision);
    match answer.body {
        ResponseBody::LeaseState { id, left_seconds, seconds, keys } => Ok(pb::LeaseTimeToLiveResponse {
            header,
            id: id.into(),
            ttl: left_seconds,
            granted_ttl: seconds,
            keys,
        }),
        body => Err(unexpected(&body)),
    }
}

pub(crate) async fn leases(
    store: Store,
    _: pb::LeaseLeasesRequest,
) -> Result<pb::LeaseLeasesResponse, Failure> {
    let answer = store.ask(&ReadRequest::Leases).await?;
    let header = store.headers().at(answer.revision);
    match answer.body {
        ResponseBody::Leases(leases) => {
            Ok(pb::LeaseLeasesResponse { header, leases: responses::leases(leases) })
        }
        body => Err(unexpected(&body)),
    }
}
