//! Errors that any door can have, whatever it serves: there is no leader, time is up, the host is stopping.
//!
//! Every `UNAVAILABLE` and `RESOURCE_EXHAUSTED` says how long to wait. A client that is only told "no" tries again
//! at once.

use std::time::Duration;

use z4_host::{Error, Route};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_types::{Kind, ShardId};

/// When a caller should try again if a shard has no leader. An election in a healthy cluster takes about this long.
pub const ELECTION_WAIT: Duration = Duration::from_millis(200);
/// When a caller should try again if a bucket is moving. Its pause lasts for five commits.
const MOVE_WAIT: Duration = Duration::from_millis(20);
/// When a caller should try again if this host is stopping. A restart takes at least this long, and there may be
/// other hosts.
const RESTART_WAIT: Duration = Duration::from_secs(1);
/// When a caller should try again if replicas are being moved. That takes seconds, unless they are large.
const MEMBERS_WAIT: Duration = Duration::from_secs(1);
/// When a caller should try again if the disk is full. The next checkpoint or an administrator frees space, and
/// both take a while.
const DISK_WAIT: Duration = Duration::from_secs(5);

/// Converts an error of the host into what the caller is told. This covers the errors that every API can have, such
/// as a full disk. It does not cover errors about tasks or keys.
#[must_use]
pub fn failure(error: &Error) -> Failure {
    let named = |reason| Failure::new(error.kind(), reason, error.to_string());
    match error {
        // A door that knows the leader names it: see `Door::failure`.
        Error::NotLeader(shard) => not_leader(*shard, &Route::Nowhere),
        Error::NoReplica(_) | Error::Behind { .. } => {
            named(reason::NO_REPLICA).with_retry_after(ELECTION_WAIT)
        }
        Error::BucketMoved(_) => named(reason::BUCKET_MOVED).with_retry_after(MOVE_WAIT),
        Error::NoSuchShard(_) => named(reason::SHARD_NOT_FOUND),
        Error::Overloaded(wait) => named(reason::OVERLOADED).with_retry_after(Duration::from_millis(wait.0)),
        Error::DiskFull => named(reason::DISK_FULL).with_retry_after(DISK_WAIT),
        Error::Stopping => draining(),
        Error::Unknown => named(reason::OUTCOME_UNKNOWN),
        Error::NotJoined | Error::Removed => named(reason::NOT_JOINED).with_retry_after(RESTART_WAIT),
        Error::BadCall(_) => named(reason::FIELD_INVALID),
        Error::NoPeerPort => named(reason::UNSUPPORTED),
        Error::Registry(refusal) => {
            let why = match refusal.reason() {
                "INVALID" => reason::FIELD_INVALID,
                name => name,
            };
            let failure = named(why);
            if error.kind() == Kind::Unavailable { failure.with_retry_after(MEMBERS_WAIT) } else { failure }
        }
        Error::Peer(Kind::Unavailable, _) => named(reason::PEER_FAILED).with_retry_after(MEMBERS_WAIT),
        Error::Peer(..) => named(reason::PEER_FAILED),
        // The base was opened again during the read, and this happened twice.
        Error::Storage(Kind::Unavailable, _) => named(reason::INTERNAL).with_retry_after(ELECTION_WAIT),
        // The host may get new kinds of errors. They are answered correctly even if this table does not list them.
        _ => named(reason::INTERNAL),
    }
}

/// Returns the failure of a call for `shard` if this host does not lead it. `route` says which host does.
#[must_use]
pub fn not_leader(shard: ShardId, route: &Route) -> Failure {
    let unavailable =
        |reason, what| Failure::new(Kind::Unavailable, reason, what).with_retry_after(ELECTION_WAIT);
    match route {
        Route::There { host, address } => {
            let what = format!("host {host} leads shard {shard}; call it at {address}");
            unavailable(reason::NOT_LEADER, what).with_leader(host.0.clone(), address.clone())
        }
        Route::Nowhere => {
            let what = format!(
                "shard {shard} has no leader, so nothing was done. An election takes a second or two. If this does not end, most \
                 of the hosts that hold the shard are down or cannot reach each other"
            );
            unavailable(reason::NO_LEADER, what)
        }
        Route::Here => {
            let what = format!("the leader of shard {shard} is changing; try again");
            unavailable(reason::NOT_LEADER, what)
        }
    }
}

/// Returns the failure of a call that was refused because the host is stopping. Nothing was done.
#[must_use]
pub fn draining() -> Failure {
    Failure::new(Kind::Unavailable, reason::DRAINING, Error::Stopping.to_string())
        .with_retry_after(RESTART_WAIT)
}

/// Returns the failure of a write that was not answered before its deadline.
#[must_use]
pub fn write_expired() -> Failure {
    let what = "the deadline passed before the call was answered, so the outcome is unknown; with the same request id it is \
                safe to try again";
    Failure::new(Kind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, what)
}

/// Returns the failure of a read that was not answered before its deadline.
#[must_use]
pub fn read_expired() -> Failure {
    let what = "the deadline passed before the shard answered; try again, with a longer deadline if it happens again";
    Failure::new(Kind::OutcomeUnknown, reason::DEADLINE_EXCEEDED, what)
}

/// Returns the failure for a client that broke the protocol of a stream or sent an invalid message. `what` says how.
#[must_use]
pub fn protocol(what: &str) -> Failure {
    Failure::new(Kind::Invalid, reason::STREAM_PROTOCOL, what)
}

/// Returns the failure for something that only a bug in z4 can cause.
#[must_use]
pub fn defect(what: &str) -> Failure {
    Failure::new(Kind::Internal, reason::INTERNAL, format!("this is a bug in z4, please report it: {what}"))
}
