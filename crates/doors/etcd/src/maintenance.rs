//! The service `Maintenance`: the state of a host, hashes, and moving the leader.
//!
//! Some of its methods exist because etcd needs them, and z4 does not. There is nothing to defragment, because free
//! space is used again. A full disk raises no alarm that somebody has to clear: new keys are refused as long as the
//! disk is full.

use std::sync::atomic::Ordering::Relaxed;

use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, async_trait};
use z4_host::{DiskFullness, HostHandle};
use z4_kv::{ReadRequest, ResponseBody};
use z4_types::{ErrorKind, Failure, HostId};

use crate::members::KnownMember;
use crate::pb::maintenance_server::Maintenance;
use crate::snapshot::snapshot;
use crate::store::{Store, unexpected};
use crate::{VERSION, failures, members, pb};

pub(crate) struct MaintenanceService(pub(crate) Store);

#[async_trait]
impl Maintenance for MaintenanceService {
    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Result<Response<pb::AlarmResponse>, Status> {
        self.0.unary(request, alarm).await
    }

    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        self.0.unary(request, status).await
    }

    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        // Not even a header, as in etcd.
        self.0
            .unary(request, async |store, _| store.operate().map(|_| pb::DefragmentResponse { header: None }))
            .await
    }

    async fn hash(&self, request: Request<pb::HashRequest>) -> Result<Response<pb::HashResponse>, Status> {
        self.0.unary(request, hash).await
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        self.0.unary(request, hash_kv).await
    }

    type SnapshotStream = ReceiverStream<Result<pb::SnapshotResponse, Status>>;

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        Ok(Response::new(snapshot(self.0.of(&request))))
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        self.0.unary(request, move_leader).await
    }

    async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<Response<pb::DowngradeResponse>, Status> {
        self.0.unary(request, downgrade).await
    }
}

pub(crate) async fn status(store: Store, _: pb::StatusRequest) -> Result<pb::StatusResponse, Failure> {
    let (handle, shard) = (store.inspect()?, store.service().key_store()?);
    let revision = store.ask_stale(&ReadRequest::Status).await?.revision;
    let replicas = store.call().read(handle.unless_driver_hangs(handle.replicas())).await?;
    let replica = replicas.into_iter().find(|status| status.shard == shard);
    // A host without a replica has just asked another one.
    let (_, seen) = store.service().key_store_seen();
    let (commit, applied) = replica.map_or((seen, seen), |own| (own.commit, own.applied));
    let leader = handle.leader(shard).map(|host| members::member_id(&host));
    let metrics = handle.runner_metrics();
    // Clients divide by it.
    let size = metrics.base_bytes.load(Relaxed).max(1);
    let no_leader = leader.is_none().then(|| "etcdserver: no leader".to_owned());
    let alarms = full_members(handle).map(|member| format!("memberID:{member} alarm:NOSPACE "));
    Ok(pb::StatusResponse {
        header: store.headers().at(revision),
        version: VERSION.to_owned(),
        db_size: size.cast_signed(),
        leader: leader.unwrap_or(0),
        raft_index: commit.0,
        raft_term: store.headers().term,
        raft_applied_index: applied.0,
        errors: no_leader
            .into_iter()
            .chain(alarms)
            .chain(handle.impairment().map(crate::health::describe))
            .collect(),
        db_size_in_use: metrics.base_live_bytes.load(Relaxed).clamp(1, size).cast_signed(),
        is_learner: members::all(handle)
            .iter()
            .any(|each| each.is_learner && each.id == store.headers().member),
        ..Default::default()
    })
}

pub(crate) async fn alarm(store: Store, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, Failure> {
    let is_asked = request.action == pb::alarm_request::AlarmAction::Get as i32;
    let handle = if is_asked { store.inspect() } else { store.operate() }?;
    if request.action == pb::alarm_request::AlarmAction::Activate as i32 {
        return Err(failures::failure(ErrorKind::Unsupported, "z4 cannot raise an alarm on request"));
    }
    let revision = store.status().await?.revision;
    let alarm = |member_id| pb::AlarmMember { member_id, alarm: pb::AlarmType::Nospace.into() };
    let alarms = full_members(handle).filter(|_| is_asked).map(alarm);
    Ok(pb::AlarmResponse { header: store.headers().at(revision), alarms: alarms.collect() })
}

/// Returns the members whose disks are full.
fn full_members(handle: &HostHandle) -> impl Iterator<Item = u64> {
    let full = handle.disks().into_iter().filter(|(_, disk)| disk.fullness >= DiskFullness::Full);
    full.map(|(host, _)| members::member_id(&host))
}

async fn read_hash(store: &Store, revision: i64) -> Result<pb::HashKvResponse, Failure> {
    let answer = store.ask_here(&ReadRequest::Hash { revision }).await?;
    let header = store.headers().at(answer.revision);
    match answer.body {
        ResponseBody::Hash { hash, compacted, .. } => Ok(pb::HashKvResponse {
            header,
            hash,
            // etcd says -1 if nothing was ever compacted.
            compact_revision: if compacted.0 == 0 { -1 } else { compacted.0.cast_signed() },
            // This field is newer than the version that we claim to be.
            hash_revision: 0,
        }),
        body => Err(unexpected(&body)),
    }
}

async fn hash(store: Store, _: pb::HashRequest) -> Result<pb::HashResponse, Failure> {
    let pb::HashKvResponse { header, hash, .. } = read_hash(&store, 0).await?;
    Ok(pb::HashResponse { header, hash })
}

async fn hash_kv(store: Store, request: pb::HashKvRequest) -> Result<pb::HashKvResponse, Failure> {
    read_hash(&store, request.revision).await
}

async fn move_leader(
    store: Store,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse, Failure> {
    let (handle, shard) = (store.operate()?, store.service().key_store()?);
    let is_replica = |host: &HostId| handle.registry().replica_on(shard, host).is_some();
    let to = match members::find(handle, request.target_id) {
        Some(KnownMember::Host(host)) => Some(host.id).filter(is_replica),
        _ => None,
    };
    let to = to.ok_or_else(|| failures::precondition("bad leader transferee"))?;
    // etcd refuses this on all members but the leader. We ask the leader.
    store.call().cluster().transfer_leader(shard, to).await?;
    Ok(pb::MoveLeaderResponse { header: store.headers().without_revision() })
}

async fn downgrade(store: Store, request: pb::DowngradeRequest) -> Result<pb::DowngradeResponse, Failure> {
    store.operate()?;
    match request.action {
        2 => Err(failures::precondition("no inflight downgrade job")),
        _ => Err(failures::failure(ErrorKind::Invalid, "invalid downgrade target version")),
    }
}
