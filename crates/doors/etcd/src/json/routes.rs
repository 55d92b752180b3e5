//! The paths of all methods.

use std::sync::Arc;

use axum::Router;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use z4_grpc::Call;
use z4_host::Route;

use super::transcode::Schema;
use super::{streamed, text, unary};
use crate::auth::AuthService;
use crate::cluster::ClusterService;
use crate::election::{ElectionService, observe};
use crate::hub::Hub;
use crate::kv::KvService;
use crate::lease::{LeaseService, renew};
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
use crate::watch::watch_once;
use crate::{DESCRIPTORS, VERSION, pb};

/// Returns the routes for plain HTTP.
pub(crate) fn routes(store: &Store, hub: &Arc<Hub>) -> Router {
    let schema = Arc::new(Schema::new(DESCRIPTORS));
    let kv = Arc::new(KvService(store.clone()));
    let lease = Arc::new(LeaseService(store.clone()));
    let cluster = Arc::new(ClusterService(store.clone()));
    let maintenance = Arc::new(MaintenanceService(store.clone()));
    let auth = Arc::new(AuthService(store.clone()));
    let lock = Arc::new(LockService { store: store.clone(), hub: Arc::clone(hub) });
    let election = Arc::new(ElectionService { store: store.clone(), hub: Arc::clone(hub) });
    let mut router = Router::new();
    macro_rules! add {
        ($service:ident $method:ident $($path:literal)+) => {
            $(router = router.route(
                $path,
                unary(Arc::clone(&schema), Arc::clone(&$service), |service, request| service.$method(request)),
            );)+
        };
    }
    add!(kv range "/v3/kv/range");
    add!(kv put "/v3/kv/put");
    add!(kv delete_range "/v3/kv/deleterange");
    add!(kv txn "/v3/kv/txn");
    add!(kv compact "/v3/kv/compaction");
    add!(lease lease_grant "/v3/lease/grant");
    add!(lease lease_revoke "/v3/lease/revoke" "/v3/kv/lease/revoke");
    add!(lease lease_time_to_live "/v3/lease/timetolive" "/v3/kv/lease/timetolive");
    add!(lease lease_leases "/v3/lease/leases" "/v3/kv/lease/leases");
    add!(cluster member_add "/v3/cluster/member/add");
    add!(cluster member_remove "/v3/cluster/member/remove");
    add!(cluster member_update "/v3/cluster/member/update");
    add!(cluster member_list "/v3/cluster/member/list");
    add!(cluster member_promote "/v3/cluster/member/promote");
    add!(maintenance alarm "/v3/maintenance/alarm");
    add!(maintenance status "/v3/maintenance/status");
    add!(maintenance defragment "/v3/maintenance/defragment");
    add!(maintenance hash "/v3/maintenance/hash");
    add!(maintenance hash_kv "/v3/maintenance/hashkv");
    add!(maintenance move_leader "/v3/maintenance/transfer-leadership");
    add!(maintenance downgrade "/v3/maintenance/downgrade");
    add!(auth auth_enable "/v3/auth/enable");
    add!(auth auth_disable "/v3/auth/disable");
    add!(auth auth_status "/v3/auth/status");
    add!(auth authenticate "/v3/auth/authenticate");
    add!(auth user_add "/v3/auth/user/add");
    add!(auth user_get "/v3/auth/user/get");
    add!(auth user_list "/v3/auth/user/list");
    add!(auth user_delete "/v3/auth/user/delete");
    add!(auth user_change_password "/v3/auth/user/changepw");
    add!(auth user_grant_role "/v3/auth/user/grant");
    add!(auth user_revoke_role "/v3/auth/user/revoke");
    add!(auth role_add "/v3/auth/role/add");
    add!(auth role_get "/v3/auth/role/get");
    add!(auth role_list "/v3/auth/role/list");
    add!(auth role_delete "/v3/auth/role/delete");
    add!(auth role_grant_permission "/v3/auth/role/grant");
    add!(auth role_revoke_permission "/v3/auth/role/revoke");
    add!(lock lock "/v3/lock/lock");
    add!(lock unlock "/v3/lock/unlock");
    add!(election campaign "/v3/election/campaign");
    add!(election proclaim "/v3/election/proclaim");
    add!(election leader "/v3/election/leader");
    add!(election resign "/v3/election/resign");
    let (observing, observed) = (store.clone(), Arc::clone(hub));
    let observe = move |request: LeaderRequest| Ok(observe(&observing, &observed, request, false));
    let (renewing, watching, watched, alive) = (store.clone(), store.clone(), Arc::clone(hub), store.clone());
    let keep_alive = move |request: pb::LeaseKeepAliveRequest| {
        let (answer, answers) = mpsc::channel(1);
        let store = renewing.clone();
        tokio::spawn(async move {
            let renewed = renew(store.clone(), Call::begin(&store.door, false), request).await;
            // If the client is gone, nobody needs the answer.
            drop(answer.send(renewed.map_err(|failure| store.door.status(failure, false))).await);
        });
        Ok(ReceiverStream::new(answers))
    };
    let watch = move |request: pb::WatchRequest| Ok(watch_once(&watching, &watched, request));
    let saving = store.clone();
    let snapshot = move |_: pb::SnapshotRequest| Ok(snapshot(&saving, false));
    router
        .route("/v3/maintenance/snapshot", streamed(Arc::clone(&schema), snapshot))
        .route("/v3/lease/keepalive", streamed(Arc::clone(&schema), keep_alive))
        .route("/v3/election/observe", streamed(Arc::clone(&schema), observe))
        .route("/v3/watch", streamed(schema, watch))
        .route("/version", get(async || text(version())))
        .route("/health", get(async move |uri: Uri| health(&alive, &uri)))
}

/// Returns the JSON for `/version`: the version of the server and that of the cluster. Clients parse both as numbers.
fn version() -> String {
    json!({"etcdserver": VERSION, "etcdcluster": "3.5.0"}).to_string()
}

/// Returns the answer of the health check: whether the key-value store has a leader. With `?serializable=true` it is
/// enough that this host answers. Liveness probes ask that way, so that they do not restart hosts that only lack a majority.
fn health(store: &Store, uri: &Uri) -> Response {
    let is_local = uri.query().is_some_and(|query| query.split('&').any(|part| part == "serializable=true"));
    let is_led = store.shard().is_ok_and(|shard| store.door.route(shard) != Route::Nowhere);
    let (status, health, reason) = if is_led || is_local {
        (StatusCode::OK, "true", "")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "false", "RAFT NO LEADER")
    };
    (status, text(json!({"health": health, "reason": reason}).to_string())).into_response()
}
