//! The HTTP front, in plain text. Every host serves every request: the shard finds the leader.

use axum::Router;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::routing::{get, put};
use z4_embed::{Bytes, CommandRequest, Error, ErrorKind, MachineResponse, RequestId, Shard};

/// The longest body of a request, bytes.
const BODY_BYTES_MAX: usize = 256;

type Reply = (StatusCode, String);

/// Returns the routes of the service.
pub(crate) fn routes(ledger: Shard) -> Router {
    Router::new()
        .route("/transfers/{number}", put(transfer))
        .route("/accounts/{name}", get(balance))
        .route("/accounts/{name}/stale", get(stale_balance))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(ledger)
}

/// The client chooses the number of a transfer. So it can repeat one whose answer was lost, and pays only once.
async fn transfer(State(ledger): State<Shard>, Path(number): Path<u64>, body: Bytes) -> Reply {
    reply(ledger.propose(CommandRequest::from(body).with_id(RequestId(number.into()))).await)
}

async fn balance(State(ledger): State<Shard>, Path(name): Path<String>) -> Reply {
    reply(ledger.query(name).await)
}

async fn stale_balance(State(ledger): State<Shard>, Path(name): Path<String>) -> Reply {
    reply(ledger.query_stale(name).await)
}

fn reply(answer: Result<MachineResponse, Error>) -> Reply {
    let status = match answer.as_ref().map_err(Error::kind) {
        Ok(answer) if answer.bytes.starts_with(b"invalid") => StatusCode::BAD_REQUEST,
        Ok(answer) if answer.bytes.starts_with(b"refused") => StatusCode::CONFLICT,
        Ok(_) => StatusCode::OK,
        // For example, the number belongs to another transfer.
        Err(ErrorKind::Invalid) => StatusCode::BAD_REQUEST,
        Err(ErrorKind::Unavailable | ErrorKind::Overloaded) => StatusCode::SERVICE_UNAVAILABLE,
        Err(ErrorKind::OutcomeUnknown) => StatusCode::GATEWAY_TIMEOUT,
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    match answer {
        Ok(answer) => (status, format!("{}\n", String::from_utf8_lossy(&answer.bytes))),
        Err(error) => (status, format!("{error}\n")),
    }
}
