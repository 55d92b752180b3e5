//! The HTTP front. Every host serves every request: the shard finds the leader.

use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde_json::{Value, json};
use z4_embed::{Bytes, Error, ErrorKind, Index, RequestId, TypedShard};

use crate::machine::{Claim, Locks};

/// The longest name of a lock or a holder, bytes.
const NAME_BYTES_MAX: usize = 64;
/// How long a request for changes waits for one.
const CHANGES_WAIT: Duration = Duration::from_secs(30);

type Shard = State<TypedShard<Locks>>;

/// A status and a JSON body.
struct Reply(StatusCode, Value);

/// Returns the routes of the service.
pub(crate) fn routes(locks: TypedShard<Locks>) -> Router {
    Router::new()
        .route("/locks/{name}", get(read).put(claim))
        .route("/changes/{after}", get(changes))
        .with_state(locks)
}

async fn read(State(locks): Shard, Path(name): Path<String>) -> Result<Reply, Reply> {
    Ok(Reply(StatusCode::OK, json!(locks.query(&name).await?.value)))
}

async fn claim(
    State(mut locks): Shard,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Reply, Reply> {
    let claim: Claim = serde_json::from_slice(&body)
        .map_err(|error| bad(&format!("send a JSON object with holder, version and ttl_ms: {error}")))?;
    if [&name, &claim.holder].iter().any(|name| !(1..=NAME_BYTES_MAX).contains(&name.len())) {
        return Err(bad(&format!("the names of locks and holders must have 1 to {NAME_BYTES_MAX} bytes")));
    }
    if let Some(key) = headers.get("idempotency-key") {
        let id = key.to_str().ok().and_then(|key| u128::from_str_radix(&key.replace('-', ""), 16).ok());
        locks = locks.with_id(RequestId(id.ok_or_else(|| bad("the Idempotency-Key must be a UUID"))?));
    }
    Ok(match locks.propose(&(name, claim)).await?.value {
        Ok(changed) => Reply(StatusCode::OK, json!(changed)),
        Err(current) => Reply(StatusCode::CONFLICT, json!(current)),
    })
}

async fn changes(State(locks): Shard, Path(after): Path<u64>) -> Result<Reply, Reply> {
    let (next, changed) = match tokio::time::timeout(CHANGES_WAIT, locks.watch(Index(after)).next()).await {
        Ok(events) => events.map(|events| (events.index.0, events.items))?,
        Err(_) => (after, Vec::new()),
    };
    Ok(Reply(StatusCode::OK, json!({ "next": next, "locks": changed })))
}

fn bad(text: &str) -> Reply {
    Reply(StatusCode::BAD_REQUEST, json!({ "error": text }))
}

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        let status = match error.kind() {
            ErrorKind::Invalid => StatusCode::BAD_REQUEST,
            ErrorKind::NotFound => StatusCode::GONE,
            ErrorKind::Unavailable | ErrorKind::Overloaded => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let mut body = json!({ "error": error.to_string() });
        if let Error::EventsGone { up_to, .. } = error {
            body["next"] = up_to.0.into();
        }
        Self(status, body)
    }
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        (self.0, [(header::CONTENT_TYPE, "application/json")], format!("{}\n", self.1)).into_response()
    }
}
