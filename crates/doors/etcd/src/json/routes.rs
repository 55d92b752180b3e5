//! The paths of all methods.

use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use futures_util::StreamExt as _;
use tonic::Request;
use z4_port::{PathRequirement, PortBuilder};

use super::{Gateway, converter};
use crate::auth::AuthService;
use crate::cluster::ClusterService;
use crate::election::{ElectionService, observe};
use crate::kv::KvService;
use crate::lease::{LeaseService, renew_all};
use crate::lock::LockService;
use crate::maintenance::MaintenanceService;
use crate::pb::auth_server::Auth;
use crate::pb::cluster_server::Cluster;
use crate::pb::kv_server::Kv;
use crate::pb::lease_server::Lease;
use crate::pb::maintenance_server::Maintenance;
use crate::proto::v3electionpb::LeaderRequest;
use crate::proto::v3electionpb::election_server::Election;
use crate::proto::v3lockpb::lock_server::Lock;
use crate::snapshot::snapshot;
use crate::store::Store;
use crate::watch::watch_decoded;
use crate::watch_hub::WatchHub;
use crate::{failures, pb};

/// What the paths begin with. Clients that were written for etcd 3.3 use the second.
const VERSIONS: [&str; 2] = ["/v3", "/v3beta"];
/// The paths of the methods that take a stream of requests.
const WATCH: &str = "/watch";
const KEEP_ALIVE: &str = "/lease/keepalive";
/// The path of the only method that needs no login.
const AUTHENTICATE: &str = "/auth/authenticate";

/// Adds the routes to `port`.
pub(crate) fn open(port: &mut PortBuilder, store: &Store, hub: &Arc<WatchHub>) {
    // The port has its own limit, which is higher.
    let routes = routes(store, hub).layer(DefaultBodyLimit::disable());
    for version in VERSIONS {
        port.add_routes(Router::new().nest(version, routes.clone()));
        port.stream_requests([format!("{version}{WATCH}")]);
        port.stream_renewals([format!("{version}{KEEP_ALIVE}")]);
        port.exempt(PathRequirement::Tls, [format!("{version}{AUTHENTICATE}")]);
        port.word_logins(version, failures::status);
    }
}

fn routes(store: &Store, hub: &Arc<WatchHub>) -> Router {
    let gateway = Gateway { json: converter(), store: store.clone() };
    let kv = Arc::new(KvService(store.clone()));
    let lease = Arc::new(LeaseService(store.clone()));
    let cluster = Arc::new(ClusterService(store.clone()));
    let maintenance = Arc::new(MaintenanceService(store.clone()));
    let auth = Arc::new(AuthService(store.clone()));
    let lock = Arc::new(LockService { store: store.clone(), hub: Arc::clone(hub) });
    let election = Arc::new(ElectionService { store: store.clone(), hub: Arc::clone(hub) });
    let mut router = Router::new();
    macro_rules! add {
        ($service:ident $method:ident $($path:tt)+) => {
            $(router = router.route($path, gateway.unary(&$service, |service, request| service.$method(request)));)+
        };
    }
    add!(kv put "/kv/put");
    add!(kv delete_range "/kv/deleterange");
    add!(kv txn "/kv/txn");
    add!(kv compact "/kv/compaction");
    add!(lease lease_grant "/lease/grant");
    add!(lease lease_revoke "/lease/revoke" "/kv/lease/revoke");
    add!(lease lease_time_to_live "/lease/timetolive" "/kv/lease/timetolive");
    add!(lease lease_leases "/lease/leases" "/kv/lease/leases");
    add!(cluster member_add "/cluster/member/add");
    add!(cluster member_remove "/cluster/member/remove");
    add!(cluster member_update "/cluster/member/update");
    add!(cluster member_list "/cluster/member/list");
    add!(cluster member_promote "/cluster/member/promote");
    add!(maintenance alarm "/maintenance/alarm");
    add!(maintenance status "/maintenance/status");
    add!(maintenance defragment "/maintenance/defragment");
    add!(maintenance hash "/maintenance/hash");
    add!(maintenance hash_kv "/maintenance/hashkv");
    add!(maintenance move_leader "/maintenance/transfer-leadership");
    add!(maintenance downgrade "/maintenance/downgrade");
    add!(auth auth_enable "/auth/enable");
    add!(auth auth_disable "/auth/disable");
    add!(auth auth_status "/auth/status");
    add!(auth authenticate AUTHENTICATE);
    add!(auth user_add "/auth/user/add");
    add!(auth user_get "/auth/user/get");
    add!(auth user_list "/auth/user/list");
    add!(auth user_delete "/auth/user/delete");
    add!(auth user_change_password "/auth/user/changepw");
    add!(auth user_grant_role "/auth/user/grant");
    add!(auth user_revoke_role "/auth/user/revoke");
    add!(auth role_add "/auth/role/add");
    add!(auth role_get "/auth/role/get");
    add!(auth role_list "/auth/role/list");
    add!(auth role_delete "/auth/role/delete");
    add!(auth role_grant_permission "/auth/role/grant");
    add!(auth role_revoke_permission "/auth/role/revoke");
    add!(lock lock "/lock/lock");
    add!(lock unlock "/lock/unlock");
    add!(election campaign "/election/campaign");
    add!(election proclaim "/election/proclaim");
    add!(election leader "/election/leader");
    add!(election resign "/election/resign");
    let shared = || (store.clone(), Arc::clone(hub));
    let ((observing, observed), (watching, watched)) = (shared(), shared());
    let (saving, renewing) = (store.clone(), store.clone());
    let observe = move |request: Request<LeaderRequest>| {
        observe(observing.of(&request), &observed, request.into_inner()).boxed()
    };
    let watch = move |requests: Request<_>, needs_leader| {
        watch_decoded(watching.of(&requests), &watched, requests.into_inner(), needs_leader)
    };
    router
        .route("/kv/range", gateway.range())
        .route(
            "/maintenance/snapshot",
            gateway.listening(move |request: Request<pb::SnapshotRequest>| {
                snapshot(saving.of(&request)).boxed()
            }),
        )
        .route("/election/observe", gateway.listening(observe))
        .route(
            KEEP_ALIVE,
            gateway.talking(move |requests, _| renew_all(renewing.of(&requests), requests.into_inner())),
        )
        .route(WATCH, gateway.talking(watch))
}
