//! The etcd API, implemented on z4's key-value store.
//!
//! Programs that use etcd can use z4 instead, with the same clients: `etcdctl`, the libraries for Go, Java, Python and
//! Rust, and everything that is built on them. These clients call etcd's gRPC services. This crate converts their
//! requests for [`z4_kv`], which implements the semantics, and converts the responses back.
//!
//! ```text
//!   etcdctl ──gRPC──► KV, Lease, Watch, … ──► Store ──► z4-service ──► the leader's z4-kv
//! ```
//! Every host accepts every call. To etcd clients, each host appears as a *member*.
//!
//! # Not here
//! - Limits, deadlines, connections and the login of each call: `z4-port`.
//! - What requests mean: `z4-kv`. Who may make them, and how they reach the leader: `z4-service`.

mod auth;
mod cluster;
mod concurrency;
mod election;
mod failures;
mod feed;
mod health;
mod json;
mod kv;
mod lease;
mod lock;
mod long_range;
mod maintenance;
mod members;
mod responses;
mod watch_hub;
mod watch_index;

mod kv_maintenance;
mod requests;
mod snapshot;
mod store;
mod stream_memory;
#[cfg(test)]
mod tests;
mod watch;

use std::sync::Arc;

use z4_port::{ApiConfig, PathRequirement, PortBuilder, REQUEST_BYTES_MAX};

use crate::proto::v3electionpb::election_server::ElectionServer;
use crate::proto::v3lockpb::lock_server::LockServer;
use crate::store::Store;
use crate::watch_hub::WatchHub;

pub use kv_maintenance::KvMaintenance;

/// The name of the etcd API, under which the registry stores its address on each host.
pub const DOOR: &str = "etcd";
/// The version of etcd whose API this is. Clients parse it, and some use features only from 3.5.13 on.
const VERSION: &str = "3.5.30";

/// The messages and services, generated from the .proto files. Each package has a module of its own.
pub(crate) mod proto {
    #![allow(clippy::all, missing_docs, unreachable_pub)]
    pub(crate) use z4_proto::etcd as etcdserverpb;
    pub(crate) mod v3lockpb {
        tonic::include_proto!("v3lockpb");
    }
    pub(crate) mod v3electionpb {
        tonic::include_proto!("v3electionpb");
    }
}
pub(crate) use proto::etcdserverpb as pb;

/// The descriptions of all messages and services in [`proto`], in protobuf's own format.
const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/etcd.bin"));

/// Methods that create or change data. They are refused first if memory is short.
const CREATES: [&str; 3] = ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn", "/etcdserverpb.Lease/LeaseGrant"];
/// Methods that can wait for long, because they return only when the client has got the lock or was elected.
const WAITS: [&str; 2] = ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"];

/// Adds the API of etcd to `port`. Must be called in a tokio runtime.
pub fn open(port: &mut PortBuilder) -> KvMaintenance {
    let door = port.open(ApiConfig {
        descriptors: DESCRIPTORS,
        creates: &CREATES,
        waits: &WAITS,
        acks: &["/etcdserverpb.Lease/LeaseKeepAlive", "/etcdserverpb.Lease/LeaseRevoke"],
        long_polls: &[],
        status: failures::status,
    });
    let (store, hub) = (Store::new(door), Arc::new(WatchHub::default()));
    feed::start(store.service(), Arc::clone(&hub));
    json::open(port, &store, &hub);
    health::open(port, &store.own());
    port.exempt(PathRequirement::Tls, [auth::AUTHENTICATE]);
    let kv = pb::kv_server::KvServer::new(kv::KvService(store.clone()));
    // Lists can be long, and clients decide how much they accept.
    port.add(kv.max_decoding_message_size(REQUEST_BYTES_MAX).max_encoding_message_size(usize::MAX));
    port.add(LockServer::new(lock::LockService { store: store.clone(), hub: Arc::clone(&hub) }));
    port.add(ElectionServer::new(election::ElectionService { store: store.clone(), hub: Arc::clone(&hub) }));
    let watch = watch::WatchService { store: store.clone(), hub: Arc::clone(&hub) };
    port.add(pb::watch_server::WatchServer::new(watch).max_encoding_message_size(usize::MAX));
    port.add(pb::lease_server::LeaseServer::new(lease::LeaseService(store.clone())));
    port.add(pb::cluster_server::ClusterServer::new(cluster::ClusterService(store.clone())));
    port.add(pb::maintenance_server::MaintenanceServer::new(maintenance::MaintenanceService(store.clone())));
    port.add(pb::auth_server::AuthServer::new(auth::AuthService(store.clone())));
    KvMaintenance { store: store.own(), hub }
}
