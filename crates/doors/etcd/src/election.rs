//! The service `v3electionpb.Election`, for clients that do not have elections of their own.
//!
//! A candidate waits until all those before it have resigned or died. `concurrency.rs` explains how.

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, async_trait};
use z4_kv::Revision;
use z4_types::Failure;

use crate::concurrency::{Changes, WaitPosition, first, leave, line, only_pair, replace, wait_in_line};
use crate::proto::v3electionpb::election_server::Election;
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use crate::store::Store;
use crate::watch_hub::WatchHub;
use crate::{failures, responses};

pub(crate) struct ElectionService {
    pub(crate) store: Store,
    pub(crate) hub: Arc<WatchHub>,
}

type Observed = ReceiverStream<Result<LeaderResponse, Status>>;

#[async_trait]
impl Election for ElectionService {
    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        self.store
            .unary(request, async |store, request| campaign(store.patient(), &self.hub, request).await)
            .await
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        self.store.unary(request, proclaim).await
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        self.store.unary(request, leader).await
    }

    type ObserveStream = Observed;

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Observed>, Status> {
        Ok(Response::new(observe(self.store.of(&request), &self.hub, request.into_inner())))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        self.store.unary(request, resign).await
    }
}

fn not_leader() -> Failure {
    failures::unknown("election: not leader")
}

/// Converts the leader key that a client got when it was elected into its place in the line.
fn ticket_of(leader: Option<LeaderKey>) -> Result<WaitPosition, Failure> {
    let LeaderKey { key, rev, lease, .. } =
        leader.ok_or_else(|| failures::unknown("\"leader\" field must be provided"))?;
    Ok(WaitPosition { key, created: Revision(rev.cast_unsigned()), lease })
}

async fn campaign(
    store: Store,
    hub: &Arc<WatchHub>,
    request: CampaignRequest,
) -> Result<CampaignResponse, Failure> {
    let CampaignRequest { name, lease, value } = request;
    let (WaitPosition { key, created, lease }, revision) =
        wait_in_line(&store, hub, (&name, lease), value, not_leader).await?;
    let leader = LeaderKey { name, key, rev: created.0.cast_signed(), lease };
    Ok(CampaignResponse { header: store.headers().at(revision), leader: Some(leader) })
}

async fn proclaim(store: Store, request: ProclaimRequest) -> Result<ProclaimResponse, Failure> {
    let place = ticket_of(request.leader)?;
    let revision = replace(&store, &place, request.value).await?.ok_or_else(not_leader)?;
    Ok(ProclaimResponse { header: store.headers().at(revision) })
}

async fn leader(store: Store, request: LeaderRequest) -> Result<LeaderResponse, Failure> {
    let answer = store.ask(&first(&request.name)).await?;
    let header = store.headers().at(answer.revision);
    let pair = only_pair(answer)?.ok_or_else(|| failures::unknown("election: no leader"))?;
    Ok(LeaderResponse { header, kv: Some(responses::pair(pair)) })
}

async fn resign(store: Store, request: ResignRequest) -> Result<ResignResponse, Failure> {
    let revision = leave(&store, &ticket_of(request.leader)?).await?;
    Ok(ResignResponse { header: store.headers().at(revision) })
}

/// Sends the current leader of an election to the client, and again whenever there is another leader or it has
/// proclaimed another value. A client that reads slowly gets the newest value, and may miss some in between.
pub(crate) fn observe(store: Store, hub: &Arc<WatchHub>, request: LeaderRequest) -> Observed {
    let (responses, stream) = mpsc::channel(1);
    let hub = Arc::clone(hub);
    tokio::spawn(async move {
        let sent = tokio::select! {
            sent = send_leaders(&store, &hub, &request.name, &responses) => sent,
            () = responses.closed() => return,
        };
        if let Err(failure) = sent {
            // If the client is gone, nobody needs to know.
            drop(responses.send(Err(failures::status(failure))).await);
        }
    });
    ReceiverStream::new(stream)
}

/// Sends the leader of an election whenever it changes. Returns when the client has disconnected.
async fn send_leaders(
    store: &Store,
    hub: &Arc<WatchHub>,
    name: &[u8],
    responses: &mpsc::Sender<Result<LeaderResponse, Status>>,
) -> Result<(), Failure> {
    let mut changes = Changes::new(store, hub);
    changes.watch(line(name));
    let mut sent = Revision(0);
    loop {
        // Nothing is read until the port has taken the last response, so the stream holds at most one.
        let Ok(slot) = responses.reserve().await else { return Ok(()) };
        let answer = store.ask_with_retries(&first(name)).await?;
        let header = store.headers().at(answer.revision);
        if let Some(pair) = only_pair(answer)?.filter(|pair| pair.modified != sent) {
            sent = pair.modified;
            let _memory = store.memory.take(store.session.claim(), pair.key.len() + pair.value.len())?;
            slot.send(Ok(LeaderResponse { header, kv: Some(responses::pair(pair)) }));
            drop(store.memory.reserve(store.session.claim(), responses).await?);
        }
        changes.next().await?;
    }
}
