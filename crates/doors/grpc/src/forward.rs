//! Sends calls to the host that leads their shard, or to one that has a replica.
//!
//! Any host accepts any call. If it does not lead the shard that a request is about, it forwards the request to
//! the same method on the host that does:
//!
//! ```text
//!   client ──call──► this host ──who leads?──► this host: answer it     nobody: wait, look again
//!                        └───────────────────► another one: ask it there
//! ```
//!
//! Nothing here knows what a method does. The type of the request tells its path and whether it may be repeated
//! (`schema.rs`), and the answer's field `forwarded_to`, if it has one, is set to the other host's address.
//!
//! A call is forwarded only once. Two hosts can disagree for a moment about who leads, and a call must not go in
//! circles. So the second host refuses the call if it is not the leader, and the first one looks again. The second
//! host gets as much time as the caller has left.
//!
//! # If the leader fails
//! A leader that has crashed or lost its network does not say anything, and it may or may not have done what it
//! was asked. Calls that can be repeated are sent to the next leader as soon as there is one. For them a failover
//! is a delay and not an error. For all others the caller gets `UNAVAILABLE` with reason `OUTCOME_UNKNOWN` as soon
//! as the connection is given up, after two seconds. While there is no leader, calls that were certainly not done
//! wait for one, and are refused shortly before the caller's own deadline.
//!
//! # Invariants
//! - A call with the metadata `z4-forwarded-by` is answered by this host or refused.
//! - A forwarded call uses no more memory than the budget allows: its request counts until the other host has
//!   answered, and exists only once, encoded. The answer counts until it is decoded.
//! # Not here
//! - Who leads a shard: the host knows that from its registry and its replicas ([`z4_host::Handle::route`]).
//!
//! Sources: ADR-0010.

mod destination;
mod doubt;
mod peers;
mod pipe;
mod replicas;
mod wire;

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{BoxStream, Stream, StreamExt as _};
use prost::{Message, Name};
use tokio::time::{sleep, timeout_at};
use z4_host::{Error, Route};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_types::{HostId, Kind, ShardId};

use crate::budget::Purpose;
use crate::call::Call;
use crate::failures;
use crate::messages::Messages;
use crate::meter::Meter;
use crate::schema::{Method, Repeat};

pub use destination::Destination;
use doubt::Doubt;
pub(crate) use peers::Peers;
pub use pipe::Served;
pub(crate) use pipe::stream;
pub(crate) use replicas::{may_differ_elsewhere, to_replicas};

/// How long to wait at first before looking for the leader of a shard again. A new leader usually announces itself
/// within this time.
const PAUSE_FIRST: Duration = Duration::from_millis(5);
/// Longest wait before looking for the leader again. The wait doubles each time, up to this maximum, which is
/// short compared with an election, and cheap even for thousands of waiting calls.
const PAUSE_MAX: Duration = Duration::from_millis(80);
/// If less time than this is left until the deadline, no further attempt begins. It might not be answered in time,
/// and then we would not know whether it was done.
const ATTEMPT_MIN: Duration = Duration::from_millis(50);
/// While a call waits for the leader's answer, it checks this often whether another host leads now.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What has happened to a request that this host wanted to forward.
pub(crate) enum Forwarded<R, Reply> {
    /// Another host has answered the request.
    Answered(Reply),
    /// The request was not sent, because this host leads the shard now.
    Here(R),
}

/// A request that is being sent to another host.
struct Outgoing<'a> {
    path: &'a str,
    method: Method,
    /// Whether sending the request twice does no harm.
    is_repeatable: bool,
    /// The encoded message, after its gRPC prefix.
    frame: Bytes,
}

impl<'a> Outgoing<'a> {
    fn new<R: Name>(call: Call<'a>, request: &R) -> Self {
        let (path, method) = call.door.schema().method_for::<R>();
        let is_repeatable = method.repeat != Repeat::Doubles || call.is_repeatable();
        Self { path, method, is_repeatable, frame: wire::frame(request) }
    }

    /// Returns whether the call only reads.
    fn reads(&self) -> bool {
        self.method.repeat == Repeat::Reads
    }

    /// Returns whether the call may be made again after `failure`: nothing was done, or doing it twice does no harm.
    fn may_repeat(&self, failure: &Failure) -> bool {
        match failure.kind {
            Kind::Unavailable => true,
            // This is not the case if the caller's own time is up.
            Kind::OutcomeUnknown => self.is_repeatable && failure.reason != reason::DEADLINE_EXCEEDED,
            _ => false,
        }
    }
}

/// Sends a request to the leader of its shard. If that fails, looks for the next leader, until one has answered.
///
/// # Errors
/// The error that the leader returned, or why no leader could be asked in time.
pub(crate) async fn to_leader<R, Reply>(
    call: Call<'_>,
    to: Destination,
    request: R,
) -> Result<Forwarded<R, Reply>, Failure>
where
    R: Name + Default,
    Reply: Message + Default,
{
    let outgoing = Outgoing::new(call, &request);
    // From here on, the request exists only in its encoded form.
    drop(request);
    let mut pauses = Pauses::default();
    let mut doubt = Doubt::default();
    loop {
        let shard = to.shard(call.handle());
        let failure = match leader(call, shard).map_err(|failure| doubt.of(failure))? {
            Leader::Here => return Ok(Forwarded::Here(wire::unframe(&outgoing.frame))),
            Leader::Nobody(failure) => failure,
            Leader::At(host, address) => match ask_leader(call, shard, (&host, &address), &outgoing).await {
                Err(failure)
                    if failure.reason == reason::BUCKET_MOVED && matches!(to, Destination::Buckets(_)) =>
                {
                    return Err(doubt.of(failure));
                }
                Err(failure) if outgoing.may_repeat(&failure) => doubt.remember(failure),
                answer => return answer.map(Forwarded::Answered).map_err(|failure| doubt.of(failure)),
            },
        };
        pauses.wait(call, failure).await.map_err(|failure| doubt.of(failure))?;
    }
}

/// Sends a request to one particular host, whatever it leads.
///
/// # Errors
/// The error that the host returned, or why it did not answer.
pub(crate) async fn to_host<R: Name, Reply: Message + Default>(
    call: Call<'_>,
    (host, address): (&HostId, &str),
    request: &R,
) -> Result<Reply, Failure> {
    ask(call, (host, address), &Outgoing::new(call, request), |failure| failure).await
}

/// Opens a stream at the leader of `shard`, for a client that does not speak gRPC, so that its answers cannot simply be
/// passed on. Returns them decoded. They end with an error if the leader is lost.
///
/// # Errors
/// `Unavailable` if no other host leads the shard, or it cannot be reached.
pub async fn open_at_leader<R: Name + 'static, Reply: Message + Default + 'static>(
    call: Call<'_>,
    shard: ShardId,
    requests: impl Stream<Item = R> + Send + 'static,
) -> Result<BoxStream<'static, Result<Reply, Failure>>, Failure> {
    let Leader::At(host, address) = leader(call, shard)? else {
        return Err(failures::not_leader(shard, &Route::Nowhere));
    };
    let channel = call.door.peers().stream(&host, &address)?;
    let frames = requests.map(|request| Ok::<_, std::convert::Infallible>(wire::frame(&request)));
    let body = tonic::body::Body::new(axum::body::Body::from_stream(frames));
    let request = wire::request(call, call.door.schema().method_for::<R>().0, body);
    let answer = timeout_at(call.deadline.at(), wire::send(&channel, request))
        .await
        .map_err(|_| failures::read_expired())?;
    let answer = answer.map_err(|status| named(true, Failure::from_status(&status), &host, &address))?;
    let answers = Messages::new(Meter::new(answer.into_body(), call.door.budget().clone(), Purpose::Other));
    let next = async |open: Option<(Messages<Reply>, _)>| {
        let (mut answers, channel) = open?;
        if let Ok(Some((reply, _))) = answers.next().await {
            return Some((Ok(reply), Some((answers, channel))));
        }
        let status = answers.trailers().and_then(|trailers| tonic::Status::from_header_map(&trailers));
        let lost = || silent(true, "the stream from the leader broke".to_owned());
        Some((Err(status.map_or_else(lost, |status| Failure::from_status(&status))), None))
    };
    Ok(futures_util::stream::unfold(Some((answers, channel)), next).boxed())
}

/// Asks the leader of `shard`. If another host takes over before the leader has answered, we stop waiting, unless this
/// answer is the only way to know whether the call was done.
async fn ask_leader<Reply: Message + Default>(
    call: Call<'_>,
    shard: ShardId,
    (host, address): (&HostId, &str),
    outgoing: &Outgoing<'_>,
) -> Result<Reply, Failure> {
    let reads = outgoing.reads();
    let asked = ask(call, (host, address), outgoing, |failure| named(reads, failure, host, address));
    if !outgoing.is_repeatable {
        return asked.await;
    }
    tokio::select! {
        biased;
        answer = asked => answer,
        () = replaced(call, shard, host) => {
            let what = format!("host {host} did not answer, and no longer leads shard {shard}");
            Err(silent(reads, what))
        }
    }
}

/// Waits until another host than `host` leads `shard`. A host that has just handed over leadership still answers
/// earlier calls, so the call waits a little longer for it.
async fn replaced(call: Call<'_>, shard: ShardId, host: &HostId) {
    let mut before = false;
    loop {
        sleep(LOOK_EVERY).await;
        let now = match call.door.route(shard) {
            Route::Here => true,
            Route::There { host: leader, .. } => leader != *host,
            Route::Nowhere => false,
        };
        if now && before {
            return;
        }
        before = now;
    }
}

/// The host that leads a shard.
enum Leader {
    Here,
    /// Another host leads the shard. Its API has this address.
    At(HostId, String),
    /// No host leads the shard. If this does not change in time, the call fails with this failure.
    Nobody(Failure),
}

/// Returns who leads `shard`.
///
/// # Errors
/// `Unavailable` if the call was forwarded already and this host is not the leader, or if this host belongs to no
/// cluster.
fn leader(call: Call<'_>, shard: ShardId) -> Result<Leader, Failure> {
    match call.door.route(shard) {
        Route::Here => Ok(Leader::Here),
        // The registry of this host is no longer updated, so it does not know the leaders.
        _ if call.handle().is_removed() => Err(call.door.failure(&Error::Removed)),
        _ if !call.door.is_joined() => Err(call.door.failure(&Error::NotJoined)),
        route if call.forwarded => Err(call.door.not_leader(shard, route)),
        Route::There { host, address } => Ok(Leader::At(host, address)),
        Route::Nowhere => Ok(Leader::Nobody(failures::not_leader(shard, &Route::Nowhere))),
    }
}

/// The pauses of a call that cannot be answered yet. After each pause, the call is tried again.
#[derive(Debug, Default)]
pub struct Pauses {
    /// How long the last pause was.
    last: Duration,
    /// The place of this call among the calls that wait. Such calls are limited separately, so that a shard without
    /// a leader does not use up the places of all other calls.
    place: Option<crate::budget::Waiting>,
}

impl Pauses {
    /// Waits until it is time to try the call again.
    ///
    /// # Errors
    /// `failure` if the deadline is too close, or the host stops. `Overloaded` if too many calls wait.
    pub async fn wait(&mut self, call: Call<'_>, failure: Failure) -> Result<(), Failure> {
        let pause = (self.last * 2).clamp(PAUSE_FIRST, PAUSE_MAX);
        if call.deadline.left() <= pause + ATTEMPT_MIN {
            return Err(failure);
        }
        if self.place.is_none() {
            self.place = Some(call.wait()?);
        }
        tokio::select! {
            () = sleep(pause) => {}
            () = call.door.stopping() => return Err(failure),
        }
        self.last = pause;
        Ok(())
    }
}

/// Asks another host once, and sets its name in the answer. If the connection breaks, the error does not say which
/// host it was; `named` adds that.
async fn ask<Reply: Message + Default>(
    call: Call<'_>,
    (host, address): (&HostId, &str),
    outgoing: &Outgoing<'_>,
    named: impl Fn(Failure) -> Failure,
) -> Result<Reply, Failure> {
    let channel = call.door.peers().call(host, address)?;
    let Ok(answer) = timeout_at(call.deadline.at(), wire::unary(call, &channel, outgoing)).await else {
        let failure = if outgoing.reads() { failures::read_expired() } else { failures::write_expired() };
        let what = format!("host {host} at {address} did not answer: {}", failure.message);
        return Err(Failure { message: what, ..failure });
    };
    let mut reply: Reply = answer.map_err(named)?;
    if let Some(field) = outgoing.method.forwarded_to {
        wire::set_text(&mut reply, field, &call.door.for_clients(host, address));
    }
    Ok(reply)
}

/// Returns whether a connection to another host broke, or was never made.
fn broke(failure: &Failure) -> bool {
    [reason::UNREACHABLE, reason::OUTCOME_UNKNOWN].contains(&&*failure.reason)
}

/// Adds the name and address of the leader to a failure, if the leader could not be reached or did not answer.
/// `reads` says whether the call only reads.
fn named(reads: bool, failure: Failure, host: &HostId, address: &str) -> Failure {
    if !broke(&failure) {
        return failure;
    }
    let said = &failure.message;
    if failure.kind != Kind::Unavailable {
        return silent(reads, format!("the leader, host {host} at {address}, did not answer ({said})"));
    }
    let what = format!("cannot reach the leader, host {host} at {address} ({said}); nothing was done");
    // Not UNREACHABLE, because the client has reached this host.
    Failure::new(Kind::Unavailable, reason::NO_LEADER, what).with_retry_after(failures::ELECTION_WAIT)
}

/// Returns the failure of a call that was sent to a leader but not answered.
fn silent(reads: bool, what: String) -> Failure {
    let failure = if reads {
        Failure::new(Kind::Unavailable, reason::NO_LEADER, format!("{what}; try again"))
    } else {
        let what = format!(
            "{what}, so the outcome is unknown. Check whether it was done before you try again; with a request id it is safe \
             to try again"
        );
        Failure::new(Kind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, what)
    };
    failure.with_retry_after(failures::ELECTION_WAIT)
}
