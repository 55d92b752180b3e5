//! The health checks of etcd, on the port for clients: `/version`, `/health`, `/livez` and `/readyz`.
//!
//! They need no login, as in etcd, and no TLS. They are about the key-value store.
//! The checks on the metrics port are about the whole host (`z4-ops`).
//!
//! Sources: "Monitoring etcd" in its manual, version 3.5.

use std::time::Duration;

use axum::Router;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde_json::json;
use z4_host::{HostImpairment, HostStatus};
use z4_kv::ReadRequest;
use z4_port::{PathRequirement, PortBuilder};

use crate::VERSION;
use crate::json::{not_allowed, text};
use crate::store::Store;

/// How long a check waits for the store.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The checks of each probe. A host whose data is damaged stops, so `data_corruption` passes as long as it answers.
const PROBES: [(&str, &[&str]); 2] = [
    ("/livez", &["serializable_read"]),
    ("/readyz", &["data_corruption", "serializable_read", "linearizable_read", "non_learner"]),
];

/// Adds the checks to `port`.
pub(crate) fn open(port: &mut PortBuilder, store: &Store) {
    // Clients parse both as numbers.
    let version = json!({"etcdserver": VERSION, "etcdcluster": "3.5.0"}).to_string();
    let alive = store.clone();
    let mut router = Router::new()
        .route("/version", get(async move || text(version)).fallback(not_allowed))
        .route("/health", get(async move |uri: Uri| health(&alive, &uri)).fallback(not_allowed));
    port.exempt(PathRequirement::Nothing, ["/version", "/health"]);
    for (path, checks) in PROBES {
        let single = checks.chunks(1).map(|check| (format!("{path}/{}", check[0]), check));
        for (path, checks) in single.chain([(path.to_owned(), checks)]) {
            let store = store.clone();
            router = router.route(&path, get(move |uri| probe(store, checks, uri)).fallback(not_allowed));
            port.exempt(PathRequirement::Nothing, [path]);
        }
    }
    port.add_routes(router);
}

/// Answers whether the key-value store has a leader, and this host is well. With `?serializable=true` it need only be
/// alive. Liveness probes ask that way, so that they do not restart hosts that only lack a majority.
fn health(store: &Store, uri: &Uri) -> Response {
    let handle = store.service().handle();
    let problem = if options(uri).any(|option| option == "serializable=true") {
        handle.reason_to_restart().map(describe)
    } else {
        handle.reason_to_avoid().map(describe).or_else(|| (!store.is_led()).then(|| "RAFT NO LEADER".into()))
    };
    let (status, health, reason) = match problem {
        None => (StatusCode::OK, "true", String::new()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, "false", reason),
    };
    (status, text(json!({"health": health, "reason": reason}).to_string())).into_response()
}

/// Runs `checks`, except those in `?exclude=NAME`. They are listed if one fails, or with `?verbose`.
async fn probe(store: Store, checks: &'static [&'static str], uri: Uri) -> Response {
    let mut lines = String::new();
    for name in
        checks.iter().filter(|name| options(&uri).all(|option| option.strip_prefix("exclude=") != Some(name)))
    {
        lines += &match check(&store, name, uri.path().starts_with("/livez")).await {
            Ok(()) => format!("[+]{name} ok\n"),
            Err(why) => format!("[-]{name} failed: {why}\n"),
        };
    }
    if lines.contains("[-]") {
        return (StatusCode::SERVICE_UNAVAILABLE, lines).into_response();
    }
    let is_verbose = options(&uri).any(|option| option.split('=').next() == Some("verbose"));
    (if is_verbose { lines } else { String::new() } + "ok\n").into_response()
}

async fn check(store: &Store, name: &str, is_liveness: bool) -> Result<(), String> {
    let (store, handle) = (store.clone().within(TIMEOUT), store.service().handle());

    // The reads themselves would succeed, because an impaired host passes them on.
    let problem = if is_liveness { handle.reason_to_restart() } else { handle.reason_to_avoid() };
    if let Some(impairment) = problem.filter(|_| name.ends_with("_read")) {
        return Err(describe(impairment));
    }

    let checked = match name {
        // A host that waits for its cluster, or has no copy of the store, must not be restarted for that.
        "serializable_read" if is_liveness => Ok(()),
        "serializable_read" => store.ask_here(&ReadRequest::Status).await.map(drop),
        "linearizable_read" if store.service().is_stopping() => Err(z4_host::Error::Stopping.into()),
        "linearizable_read" => store.status().await.map(drop),
        "non_learner"
            if handle
                .registry()
                .host(&handle.identity().host)
                .is_some_and(|own| own.status == HostStatus::Learner) =>
        {
            return Err("not supported for learner".to_owned());
        }
        _ => Ok(()),
    };
    checked.map_err(|failure| failure.message)
}

pub(crate) fn describe(impairment: HostImpairment) -> String {
    format!("this host is impaired: {impairment}")
}

fn options(uri: &Uri) -> impl Iterator<Item = &str> {
    uri.query().unwrap_or_default().split('&')
}
