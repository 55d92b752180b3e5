//! The service `z4.v1.Admin`: the hosts of the cluster, the state of its shards, and what this host knows about itself.

mod diagnostic;
mod info;
mod members;

use std::time::Duration;

use tonic::{Request, Response, Status};
use z4_port::ApiContext;
use z4_proto::v1;
use z4_proto::v1::admin_server::Admin;
use z4_proto::v1::shard_verdict::Result as Verdict;
use z4_service::{CallContext, ReplicaAgreement, ReplicaDigest, ShardVerification, TargetKind, Verb};
use z4_types::{Failure, HostId, ShardId, reason};

use crate::cluster::pb_shard;
use crate::convert::timestamp;

pub(crate) struct AdminService(pub(crate) ApiContext);

z4_port::methods! {
    impl Admin for AdminService, in v1 {
        info(InfoRequest) -> InfoResponse = info::info;
        ping(PingRequest) -> PingResponse = ping;
        add_peer(AddPeerRequest) -> AddPeerResponse = members::add;
        remove_peer(RemovePeerRequest) -> RemovePeerResponse = members::remove;
        drain_host(DrainHostRequest) -> DrainHostResponse => members::drain;
        undrain_host(UndrainHostRequest) -> UndrainHostResponse = members::undrain;
        list_shards(ListShardsRequest) -> ListShardsResponse = list_shards;
        transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse => transfer;
        verify_shards(VerifyShardsRequest) -> VerifyShardsResponse = verify;
        advance_clock(AdvanceClockRequest) -> AdvanceClockResponse = advance_clock;
    }

    async fn diagnostic(&self, request: Request<v1::DiagnosticRequest>) -> Result<Response<v1::DiagnosticResponse>, Status> {
        let unary = self.0.begin(&request, Duration::ZERO);
        unary.end(diagnostic::diagnostic(&self.0, unary.call()).await)
    }
}

async fn ping(call: CallContext<'_>, _: v1::PingRequest) -> Result<v1::PingResponse, Failure> {
    call.session.require_login()?;
    let handle = call.service().handle();
    let (server_id, time) = (handle.identity().host.to_string(), Some(timestamp(handle.wall())));
    Ok(v1::PingResponse { server_id, time, warnings: call.session.warnings() })
}

async fn advance_clock(
    call: CallContext<'_>,
    request: v1::AdvanceClockRequest,
) -> Result<v1::AdvanceClockResponse, Failure> {
    let by = z4_proto::convert::duration(request.by.unwrap_or_default(), "by")?;
    let time = call.cluster().advance_clock(Duration::from_millis(by.0)).await?;
    Ok(v1::AdvanceClockResponse { time: Some(timestamp(time)) })
}

async fn list_shards(
    call: CallContext<'_>,
    _: v1::ListShardsRequest,
) -> Result<v1::ListShardsResponse, Failure> {
    let (names, overview) =
        (call.session.allowed_names(Verb::Monitor, TargetKind::Shards)?, call.service().handle().overview());
    let shown = overview.registry.shards.iter().filter(|shard| names.contains(shard.name.as_bytes()));
    Ok(v1::ListShardsResponse { shards: shown.map(|shard| pb_shard(&overview, shard)).collect() })
}

async fn transfer(
    call: CallContext<'_>,
    request: v1::TransferLeaderRequest,
) -> Result<v1::TransferLeaderResponse, Failure> {
    if request.host.is_empty() {
        return Err(Failure::invalid(
            "host",
            reason::FIELD_MISSING,
            "is empty; give the name of the host that should lead",
        ));
    }
    call.cluster().transfer_leader(ShardId(request.shard), HostId(request.host)).await?;
    Ok(v1::TransferLeaderResponse::default())
}

async fn verify(
    call: CallContext<'_>,
    request: v1::VerifyShardsRequest,
) -> Result<v1::VerifyShardsResponse, Failure> {
    let replica = |ReplicaDigest { replica, host, state }| match state {
        Ok((applied, digest)) => v1::ReplicaDigest {
            replica,
            host: host.0,
            applied: applied.0,
            digest: format!("{digest:016x}"),
            ..Default::default()
        },
        Err(error) => v1::ReplicaDigest { replica, host: host.0, error, ..Default::default() },
    };
    let verdict = |ShardVerification { shard, agreement, index, replicas }| {
        let result = match agreement {
            ReplicaAgreement::Match => Verdict::Match,
            ReplicaAgreement::Mismatch => Verdict::Mismatch,
            ReplicaAgreement::Unknown => Verdict::Unknown,
        };
        v1::ShardVerdict {
            shard: shard.0,
            result: result.into(),
            index: index.0,
            replicas: replicas.into_iter().map(replica).collect(),
        }
    };
    let shards: Vec<_> = request.shards.into_iter().map(ShardId).collect();
    Ok(v1::VerifyShardsResponse {
        shards: call.cluster().verify(&shards).await?.into_iter().map(verdict).collect(),
    })
}
