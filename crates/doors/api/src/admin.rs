//! The service `z4.v1.Admin`: the hosts of the cluster, the state of its shards, and what this host knows about
//! itself. Each method has a file of its own; this one only calls them.
//!
//! # Not here
//! - Adding and removing hosts: the host behind this door does it, or asks the leader of the registry.

mod diagnostic;
mod info;
mod members;
mod shards;
mod transfer;
mod verify;

use tonic::{Request, Response, Status, async_trait};
use z4_grpc::Door;
use z4_proto::v1;
use z4_proto::v1::admin_server::Admin;

use crate::convert::timestamp;

pub(crate) struct AdminService {
    door: Door,
}

impl AdminService {
    pub(crate) fn new(door: Door) -> Self {
        Self { door }
    }
}

#[async_trait]
impl Admin for AdminService {
    async fn info(&self, request: Request<v1::InfoRequest>) -> Result<Response<v1::InfoResponse>, Status> {
        self.door.unary(request, info::info).await
    }

    async fn ping(&self, _: Request<v1::PingRequest>) -> Result<Response<v1::PingResponse>, Status> {
        let handle = self.door.handle();
        let server_id = handle.identity().host.to_string();
        let (time, warnings) = (Some(timestamp(self.door.wall())), handle.warnings());
        Ok(Response::new(v1::PingResponse { server_id, time, warnings }))
    }

    async fn diagnostic(
        &self,
        request: Request<v1::DiagnosticRequest>,
    ) -> Result<Response<v1::DiagnosticResponse>, Status> {
        self.door.unary(request, diagnostic::diagnostic).await
    }

    async fn add_peer(
        &self,
        request: Request<v1::AddPeerRequest>,
    ) -> Result<Response<v1::AddPeerResponse>, Status> {
        self.door.unary(request, members::add).await
    }

    async fn remove_peer(
        &self,
        request: Request<v1::RemovePeerRequest>,
    ) -> Result<Response<v1::RemovePeerResponse>, Status> {
        self.door.unary(request, members::remove).await
    }

    async fn drain_host(
        &self,
        request: Request<v1::DrainHostRequest>,
    ) -> Result<Response<v1::DrainHostResponse>, Status> {
        self.door.unary(request, members::drain).await
    }

    async fn undrain_host(
        &self,
        request: Request<v1::UndrainHostRequest>,
    ) -> Result<Response<v1::UndrainHostResponse>, Status> {
        self.door.unary(request, members::undrain).await
    }

    async fn list_shards(
        &self,
        request: Request<v1::ListShardsRequest>,
    ) -> Result<Response<v1::ListShardsResponse>, Status> {
        self.door.unary(request, shards::list).await
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        self.door.unary(request, transfer::transfer).await
    }

    async fn verify_shards(
        &self,
        request: Request<v1::VerifyShardsRequest>,
    ) -> Result<Response<v1::VerifyShardsResponse>, Status> {
        self.door.unary(request, verify::verify).await
    }
}
