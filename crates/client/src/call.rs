//! One call to the cluster: its deadline, its retries, and when to ask another host.
//!
//! Each attempt gets the time that is left. A failed attempt is repeated if that can help and there is enough time to
//! wait before it. Otherwise the caller gets the error at once, and not only at the deadline. If a host does not lead
//! and names the leader, the next attempt goes there without a wait.
//!
//! # Invariants
//! - An error says "nothing was done" only if no attempt can have done it. If the outcome of one attempt is unknown, so
//!   is that of the call.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Request, Response, Status};
use z4_proto::reason;
use z4_types::ErrorKind;

use crate::Error;
use crate::backoff::Backoff;
use crate::channel::{Channel, NOT_FROM_Z4, TIMER_GRACE};
use crate::endpoints::{CONNECT_TIMEOUT, Endpoints, RouteKey};
use crate::tls::{FailedAddresses, TLS_FAILED};

/// If less time than this is left, the call is not repeated. The answer would come after the deadline, and turn a
/// clear "nothing was done" into "it may have been done".
pub(crate) const ATTEMPT_MIN: Duration = Duration::from_millis(10);

/// How often in a row we follow a host's hint that another host is the leader. If we get more hints than this, the
/// hosts do not agree on a leader yet, so we wait.
pub(crate) const HOPS_MAX: u32 = 2;

/// The longest timeout or delay in this crate. Longer settings are reduced to this, because adding very long times
/// to a clock overflows.
pub(crate) const SPAN_MAX: Duration = Duration::from_secs(24 * 3_600);

/// How long a create is repeated after an attempt that may have succeeded. A server knows its request id for ten
/// minutes.
pub(crate) const REPEAT_MAX: Duration = Duration::from_secs(9 * 60);

/// How long a transaction of the key-value store may take. A busy store forgets a request id after 20 s, and would then
/// run the transaction again. Hosts also repeat it until its deadline, so the deadline itself has to be earlier.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the first attempt of a call may take if there are other hosts. A host that is cut off from them would wait
/// for a leader until the deadline. This is longer than an election, and than [`CONNECT_TIMEOUT`].
const FIRST_ATTEMPT_MAX: Duration = Duration::from_millis(2_500);

/// Returns how long the first attempt of a call with this `timeout` may take.
pub(crate) fn first_attempt(endpoints: &Endpoints, timeout: Duration) -> Duration {
    if endpoints.len() > 1 { timeout.min(FIRST_ATTEMPT_MAX) } else { timeout }
}

/// After which failures a call is repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Idempotency {
    /// The call is repeated after all temporary failures. This is for reads, and for writes that change nothing the
    /// second time.
    Always,
    /// Like `Always`, for a read whose answer the server holds back on purpose.
    LongPoll,
    /// The call is repeated after the same failures as with `Always`. This is for creates, whose request id makes
    /// sure that nothing is created twice.
    SameId,
    /// Like `SameId`, but the call ends after [`BRIEF_TIMEOUT`] at the latest.
    SameIdBriefly,
    /// The call is repeated only if the failure says that nothing was done. Otherwise the second answer could be
    /// wrong, such as "not found" after a cancel request whose first answer was lost.
    IfNotDone,
}

impl Idempotency {
    /// Returns whether it matters to the caller that an attempt may have been done.
    fn minds_doubt(self) -> bool {
        !matches!(self, Self::Always | Self::LongPoll)
    }

    /// Returns whether a slow first attempt is given up for another host.
    fn moves_on(self, route_key: RouteKey<'_>) -> bool {
        match self {
            Self::SameId | Self::SameIdBriefly => true,
            // Calls about the whole cluster, such as SQL, are often slow on every host.
            Self::Always => !matches!(route_key, RouteKey::Nothing),
            Self::LongPoll | Self::IfNotDone => false,
        }
    }

    fn allows(self, error: &Error) -> bool {
        match error.kind() {
            ErrorKind::Unavailable | ErrorKind::Overloaded => true,
            ErrorKind::OutcomeUnknown => self != Self::IfNotDone,
            _ => false,
        }
    }
}

/// Settings for all calls of a client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallOptions {
    /// How long a call may take.
    pub(crate) timeout: Duration,
    /// Whether to give up as soon as every address has refused the connection, instead of trying until the deadline.
    pub(crate) fail_fast: bool,
}

/// Sends `request`, and repeats it after temporary failures until the deadline. Returns the answer or the last
/// failure.
pub(crate) async fn call<Req, Rep, Answer>(
    endpoints: &Endpoints,
    rules: CallOptions,
    route_key: RouteKey<'_>,
    idempotency: Idempotency,
    request: Req,
    send: impl Fn(Channel, Request<Req>) -> Answer + Sync,
) -> Result<Rep, Error>
where
    Req: Clone + Sync,
    Rep: Send,
    Answer: Future<Output = Result<Response<Rep>, Status>> + Send,
{
    let response = Mutex::new(None);
    let attempt = |channel, timeout| -> AttemptFuture<'_> {
        let mut request = Request::new(request.clone());
        request.set_timeout(timeout);
        let sent = send(channel, request);
        Box::pin(async {
            let message = sent.await?.into_inner();
            *response.lock() = Some(message);
            Ok(())
        })
    };

    retry(endpoints, rules, route_key, idempotency, &attempt).await?;
    Ok(response.into_inner().expect("the successful attempt stored its response"))
}

type AttemptFuture<'a> = Pin<Box<dyn Future<Output = Result<(), Status>> + Send + 'a>>;

/// The part of [`call`] that does not depend on the message types, so that all methods share one copy of it.
async fn retry<'a>(
    endpoints: &Endpoints,
    rules: CallOptions,
    route_key: RouteKey<'_>,
    idempotency: Idempotency,
    attempt: &'a (dyn Fn(Channel, Duration) -> AttemptFuture<'a> + Sync),
) -> Result<(), Error> {
    let mut timeout = if idempotency == Idempotency::SameIdBriefly {
        rules.timeout.min(BRIEF_TIMEOUT)
    } else {
        rules.timeout
    };
    let began = Instant::now();
    let mut until = began + timeout;
    crate::first_host::find(endpoints, timeout, false).await;

    let (mut backoff, mut round) = (Backoff::default(), FailedAddresses::default());
    let (mut refused, mut hops) = (0, 0);
    let mut doubt = None;
    let mut told: Option<Error> = None;
    let mut first = idempotency.moves_on(route_key).then(|| first_attempt(endpoints, timeout));
    loop {
        let (address, channel) = endpoints.to(route_key);
        let limit = first.take().unwrap_or(timeout);
        let ends = until - (timeout - limit);
        let sent_at = Instant::now();
        let time_left = ends.saturating_duration_since(sent_at) + TIMER_GRACE;
        // If this process stalls for longer than the grace period, the timers of tonic and of a batch expire together
        // with ours. They are polled first, and cancel the attempt.
        let is_timeout = |status: &Status| status.code() == Code::Cancelled && Instant::now() >= ends;
        let error = match timeout_at(ends, attempt(channel, time_left)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(status)) if !is_timeout(&status) => round.failed(endpoints, &address, status.into()),
            Ok(Err(_)) | Err(_) => late(deadline(&address, limit, idempotency), told.as_ref()),
        };
        let led = learn(endpoints, route_key, &address, &error);
        if !idempotency.allows(&error) {
            let is_in_doubt = error.is_refusal() && doubt.is_some() && idempotency.minds_doubt();
            return Err(if is_in_doubt { error.after_doubt() } else { error });
        }

        let error = round.most_telling(error);
        let error = match &doubt {
            Some(earlier) => in_doubt(earlier, &error),
            None => error,
        };
        if error.kind() == ErrorKind::OutcomeUnknown && doubt.is_none() {
            doubt = Some(error.clone());
            if idempotency == Idempotency::SameId {
                until = until.min(sent_at + REPEAT_MAX);
                timeout = until - began;
            }
        }
        if led && hops < HOPS_MAX && (doubt.is_none() || Instant::now() < until) {
            hops += 1;
            continue;
        }
        if round.is_searching() && Instant::now() + ATTEMPT_MIN < until {
            continue;
        }

        // A host that is starting or busy has not refused, so it gets further attempts for as long as they fit.
        let wait = backoff.next(endpoints.asked_to_wait(&error));
        let may_yet_connect = error.is_slow_to_connect() && Instant::now() + wait + CONNECT_TIMEOUT < until;
        if error.reason() == reason::UNREACHABLE && !may_yet_connect {
            refused += 1;
            if rules.fail_fast && refused >= endpoints.len() {
                return Err(error);
            }
        }
        told = Some(error.clone());
        if Instant::now() + wait + ATTEMPT_MIN >= until {
            return Err(error);
        }
        sleep(wait).await;
        // The time is checked again, because a sleep can take longer than planned.
        if Instant::now() + ATTEMPT_MIN >= until {
            return Err(error);
        }
    }
}

/// Remembers what an error says about the leader. Returns whether we have just learned that another host leads.
pub(crate) fn learn(endpoints: &Endpoints, route_key: RouteKey<'_>, address: &str, error: &Error) -> bool {
    if let Some(leader) = error.leader() {
        endpoints.forget(route_key);
        return leader != address && endpoints.leads(route_key, leader);
    }
    if error.is_failover() {
        // The host may be cut off, or it may be the next leader.
        endpoints.pass_over(address);
    } else if error.reason() == reason::HOST_FULL {
        // The next host may name this one as the leader, and we must not come back for that.
        endpoints.shun(address);
        endpoints.pass_over(address);
    } else if error.blames_host() {
        endpoints.failed(address);
    } else if error.kind() == ErrorKind::Unavailable {
        endpoints.forget(route_key);
    }
    false
}

/// Returns the error of a call that `address` did not answer in time.
pub(crate) fn deadline(address: &str, timeout: Duration, idempotency: Idempotency) -> Error {
    // For a read, this makes no difference.
    let doubt = if idempotency.minds_doubt() { "; the call may have taken effect" } else { "" };
    let what = format!("{address} did not respond within {timeout:?}{doubt}");
    Error::new(ErrorKind::OutcomeUnknown, reason::DEADLINE_EXCEEDED, what)
}

/// Returns the error of an attempt that was not answered in time. `told` is the error of the attempt before it, if
/// that was answered. It is added to the message, because it says more than a timeout.
fn late(error: Error, told: Option<&Error>) -> Error {
    match told {
        Some(told) if told.kind() != ErrorKind::OutcomeUnknown => {
            let what = format!("{}; the attempt before that failed: {}", error.message(), told.message());
            Error::new(error.kind(), reason::DEADLINE_EXCEEDED, what)
        }
        _ => error,
    }
}

/// Returns the error of a repeated attempt if the outcome of an earlier attempt is unknown. It must not say that
/// nothing was done.
pub(crate) fn in_doubt(earlier: &Error, error: &Error) -> Error {
    if error.kind() == ErrorKind::OutcomeUnknown {
        return error.clone();
    }
    let what =
        format!("an earlier attempt may have taken effect: {}; then: {}", earlier.message(), error.message());
    Error::new(ErrorKind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, what).after(error.retry_after())
}

/// Adds to the error of a connection which address failed and what the likely cause is. Most often it is a wrong port.
pub(crate) fn named(error: Error, address: &str) -> Error {
    /// How tonic's messages about a broken connection begin. If a host passes on an error of another host, the
    /// message begins differently.
    const OF_CONNECTION: [&str; 4] =
        ["transport error", "operation was canceled", "protocol error", "h2 protocol error"];
    /// Words in error messages of tonic (the gRPC library) which show that the server does not speak gRPC.
    const FOREIGN: [&str; 3] = ["invalid compression flag", "frame with invalid size", NOT_FROM_Z4];
    const CLIENT_PORT: &str = "the client port, 6355 by default";

    let said = error.message();
    if error.reason() == TLS_FAILED {
        return Error::new(error.kind(), TLS_FAILED, format!("cannot use TLS with {address}: {said}"));
    }
    if error.reason() == reason::UNREACHABLE {
        let what = format!("cannot reach {address}: {said}; is the server running there?");
        return error.reworded(what);
    }
    if error.reason() != reason::OUTCOME_UNKNOWN || !OF_CONNECTION.iter().any(|words| said.starts_with(words))
    {
        return error;
    }
    // A gateway may have passed the call on before it failed with a page of its own.
    if FOREIGN.iter().any(|words| said.contains(words)) && !said.contains("status: 5") {
        let what =
            format!("{address} does not speak z4's gRPC API: is it {CLIENT_PORT}? Its response: {said}");
        return Error::new(ErrorKind::Unavailable, reason::UNREACHABLE, what);
    }
    let what = format!("{address} closed the connection: it has stopped, or is not {CLIENT_PORT} ({said})");
    Error::new(error.kind(), reason::OUTCOME_UNKNOWN, what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_server::{FakeServer, dead_address};
    use crate::{Client, NewTask};
    use z4_proto::status::FailureExt as _;
    use z4_proto::v1;
    use z4_types::Failure;
    use z4_types::TaskId;

    #[tokio::test]
    async fn p6_a_retried_create_has_the_same_request_id() {
        let mut fake = FakeServer::start().await;
        let client = Client::connect([fake.address.as_str()]).expect("address");
        let create = tokio::spawn(async move { client.create("q", NewTask::new("x")).await });
        let first = fake.creates.recv().await.expect("the server runs");
        let id = |call: &crate::fake_server::Create| call.request.task.clone().unwrap_or_default().request_id;
        let request_id = id(&first);
        assert_eq!(request_id.len(), 32);
        let failure = Failure::new(ErrorKind::Unavailable, reason::NO_LEADER, "election");
        first.answer(Err(failure.with_retry_after(Duration::from_millis(1)).to_status()));
        let second = fake.creates.recv().await.expect("the server runs");
        assert_eq!(id(&second), request_id);
        second.answer(Ok(v1::CreateTaskResponse { id: TaskId(7).to_string(), ..Default::default() }));
        assert_eq!(create.await.expect("no panic"), Ok(TaskId(7)));
    }

    /// A host that does not lead the shard names the leader, and a host that has forwarded a call names the host
    /// that answered.
    #[tokio::test]
    async fn calls_follow_the_leader_at_once_and_stay_with_it() {
        let (mut follower, mut leader) = (FakeServer::start().await, FakeServer::start().await);
        let client = Client::connect([follower.address.as_str()]).expect("address");
        let create = |queue: &'static str| {
            let client = client.clone();
            tokio::spawn(async move { client.create(queue, NewTask::new("x")).await })
        };
        let done = || v1::CreateTaskResponse { id: TaskId(7).to_string(), ..Default::default() };

        let first = create("mail");
        let refusal = Failure::new(ErrorKind::Unavailable, reason::NOT_LEADER, "not me")
            .with_leader("b", leader.address.as_str())
            // Without the name of the leader, the client would wait for an hour.
            .with_retry_after(Duration::from_secs(3_600));
        let asked = follower.creates.recv().await.expect("the server runs");
        let id = asked.request.task.clone().unwrap_or_default().request_id;
        asked.answer(Err(refusal.to_status()));
        let asked = leader.creates.recv().await.expect("the server runs");
        assert_eq!(asked.request.task.clone().unwrap_or_default().request_id, id, "the same call");
        asked.answer(Ok(done()));
        assert_eq!(first.await.expect("no panic"), Ok(TaskId(7)));
        let second = create("mail");
        leader.creates.recv().await.expect("remembered").answer(Ok(done()));
        assert_eq!(second.await.expect("no panic"), Ok(TaskId(7)));

        let other = create("sms");
        let forwarded = v1::CreateTaskResponse { forwarded_to: leader.address.clone(), ..done() };
        follower.creates.recv().await.expect("its leader is not known").answer(Ok(forwarded));
        assert_eq!(other.await.expect("no panic"), Ok(TaskId(7)));
        let again = create("sms");
        leader.creates.recv().await.expect("the reply has named this leader").answer(Ok(done()));
        assert_eq!(again.await.expect("no panic"), Ok(TaskId(7)));
    }

    /// A refusal says that nothing was done. If the deadline passes while the client waits to try again, that is
    /// still true. So the error must not say "it may have been done".
    #[tokio::test(start_paused = true)]
    async fn if_the_deadline_ends_between_attempts_the_refusal_is_returned() {
        let endpoints = Endpoints::new(&["h:1".to_owned()]).expect("address");
        for round in 0..2_000u64 {
            let rules = CallOptions { timeout: Duration::from_micros(50_000 + round * 37), fail_fast: false };
            let refuse = |_: Channel, _: Request<()>| async {
                // This takes no time, but the answer is not there at once, like every answer that comes over a socket.
                tokio::task::yield_now().await;
                Err::<Response<()>, _>(
                    Failure::new(ErrorKind::Unavailable, reason::NO_LEADER, "election").to_status(),
                )
            };
            let error = call(&endpoints, rules, RouteKey::Nothing, Idempotency::Always, (), refuse)
                .await
                .expect_err("refused");
            assert_eq!(
                (error.kind(), error.reason()),
                (ErrorKind::Unavailable, reason::NO_LEADER),
                "round {round}"
            );
        }
    }

    /// If the first attempt may have succeeded, a second attempt that is refused does not change that.
    #[tokio::test(start_paused = true)]
    async fn if_one_attempt_may_have_succeeded_a_later_refusal_does_not_hide_it() {
        let endpoints = Endpoints::new(&["h:1".to_owned()]).expect("address");
        let rules = CallOptions { timeout: Duration::from_secs(3), fail_fast: false };
        let attempts = std::sync::atomic::AtomicU32::new(0);
        let answer = |_: Channel, _: Request<()>| {
            let first = attempts.fetch_add(1, std::sync::atomic::Ordering::Relaxed) == 0;
            async move {
                tokio::task::yield_now().await;
                let failure = if first {
                    Failure::new(ErrorKind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, "the leader has changed")
                } else {
                    Failure::new(ErrorKind::Unavailable, reason::NO_LEADER, "election")
                };
                Err::<Response<()>, _>(failure.to_status())
            }
        };
        let error = call(&endpoints, rules, RouteKey::Nothing, Idempotency::Always, (), answer)
            .await
            .expect_err("refused");
        assert_eq!((error.kind(), error.reason()), (ErrorKind::OutcomeUnknown, reason::OUTCOME_UNKNOWN));
        assert!(error.message().contains("the leader has changed") && error.message().contains("election"));
        assert!(attempts.into_inner() > 1);
    }

    #[tokio::test(start_paused = true)]
    async fn p6_a_create_in_doubt_is_not_repeated_after_its_request_id_may_be_forgotten() {
        let endpoints = Endpoints::new(&["h:1".to_owned()]).expect("address");
        let rules = CallOptions { timeout: Duration::from_secs(3_600), fail_fast: false };
        for (kind, seconds) in [(ErrorKind::OutcomeUnknown, 500..600), (ErrorKind::Unavailable, 3_500..3_601)]
        {
            let answer = |_: Channel, _: Request<()>| async move {
                Err::<Response<()>, _>(Failure::new(kind, reason::NO_LEADER, "election").to_status())
            };
            let began = Instant::now();
            let error = call(&endpoints, rules, RouteKey::Nothing, Idempotency::SameId, (), answer).await;
            assert_eq!(error.expect_err("no leader").kind(), kind);
            assert!(seconds.contains(&began.elapsed().as_secs()), "{kind:?} after {:?}", began.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_error_contains_the_error_of_the_attempt_before() {
        let endpoints = Endpoints::new(&["h:1".to_owned()]).expect("address");
        let rules = CallOptions { timeout: Duration::from_secs(2), fail_fast: false };
        let attempts = std::sync::atomic::AtomicU32::new(0);
        let answer = |_: Channel, _: Request<()>| {
            let first = attempts.fetch_add(1, std::sync::atomic::Ordering::Relaxed) == 0;
            async move {
                if !first {
                    std::future::pending::<()>().await;
                }
                let failure =
                    Failure::new(ErrorKind::Unavailable, reason::PEER_FAILED, "nobody speaks there");
                Err::<Response<()>, _>(failure.to_status())
            }
        };
        let error = call(&endpoints, rules, RouteKey::Nothing, Idempotency::Always, (), answer)
            .await
            .expect_err("no answer");
        assert_eq!((error.kind(), error.reason()), (ErrorKind::OutcomeUnknown, reason::DEADLINE_EXCEEDED));
        assert!(error.message().contains("the attempt before that failed: nobody speaks there"), "{error}");
    }

    /// If there is no leader, a server answers shortly before the deadline that it was told. Its answer says more
    /// than our own timer could.
    #[tokio::test(start_paused = true)]
    async fn the_answer_that_there_is_no_leader_arrives_before_the_deadline() {
        for timeout in [200, 1_000, 5_000, 60_000].map(Duration::from_millis) {
            let endpoints = Endpoints::new(&["h:1".to_owned()]).expect("address");
            let answer = |_: Channel, request: Request<()>| async move {
                let told = request.metadata().get("grpc-timeout").expect("is told").to_str().expect("text");
                let (number, unit) = told.split_at(told.len() - 1);
                let number: u64 = number.parse().expect("a number");
                let told = match unit {
                    "n" => Duration::from_nanos(number),
                    "u" => Duration::from_micros(number),
                    "m" => Duration::from_millis(number),
                    _ => panic!("{told}"),
                };
                // The server does the same: see `deadline.rs` of its gRPC door.
                sleep(told - (told / 10).min(Duration::from_millis(100))).await;
                let failure = Failure::new(ErrorKind::Unavailable, reason::NO_LEADER, "no leader");
                Err::<Response<()>, _>(failure.with_retry_after(Duration::from_millis(200)).to_status())
            };
            let rules = CallOptions { timeout, fail_fast: false };
            let error = call(&endpoints, rules, RouteKey::Nothing, Idempotency::SameId, (), answer).await;
            assert_eq!(error.expect_err("no leader").reason(), reason::NO_LEADER, "{timeout:?}");
        }
    }

    #[tokio::test]
    async fn a_push_leaves_a_host_that_finds_no_leader_or_takes_too_long() {
        for is_silent in [false, true] {
            let (mut cut_off, mut other) = (FakeServer::start().await, FakeServer::start().await);
            let client = Client::builder([cut_off.address.as_str(), other.address.as_str()])
                .timeout(SPAN_MAX)
                .build()
                .expect("address");
            let _create = tokio::spawn(async move { client.create("q", NewTask::new("x")).await });
            let asked = cut_off.creates.recv().await.expect("the server runs");
            if !is_silent {
                asked.answer(Err(
                    Failure::new(ErrorKind::Unavailable, reason::NO_LEADER, "no leader").to_status()
                ));
            }
            other.creates.recv().await.expect("the push goes on");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_call_that_can_be_repeated_and_should_be_quick_leaves_a_slow_host() {
        use Idempotency::*;
        for (idempotency, expected) in [(Always, 2), (SameIdBriefly, 2), (LongPoll, 1), (IfNotDone, 1)] {
            let endpoints = Endpoints::new(&["h:1".to_owned(), "h:2".to_owned()]).expect("address");
            endpoints.searched.set(()).expect("these hosts need no ping");
            let attempts = Mutex::new(0);
            let answer = |_: Channel, _: Request<()>| {
                *attempts.lock() += 1;
                async {
                    sleep(Duration::from_secs(4)).await;
                    Ok(Response::new(()))
                }
            };

            let rules = CallOptions { timeout: Duration::from_secs(10), fail_fast: false };
            call(&endpoints, rules, RouteKey::Queue("q"), idempotency, (), answer).await.expect("in time");
            assert_eq!(*attempts.lock(), expected, "{idempotency:?}");
        }
    }

    /// A host that is stopping asks clients to wait for a second. But if there are other hosts, the client can use
    /// them at once.
    #[tokio::test(start_paused = true)]
    async fn if_a_host_is_stopping_another_one_is_asked_at_once() {
        let endpoints = Endpoints::new(&["h:1".to_owned(), "h:2".to_owned()]).expect("address");
        endpoints.searched.set(()).expect("these hosts need no ping");
        let rules = CallOptions { timeout: Duration::from_secs(5), fail_fast: false };
        let attempts = std::sync::atomic::AtomicU32::new(0);
        let answer = |_: Channel, _: Request<()>| {
            let first = attempts.fetch_add(1, std::sync::atomic::Ordering::Relaxed) == 0;
            async move {
                let draining = Failure::new(ErrorKind::Unavailable, reason::DRAINING, "stopping");
                match first {
                    true => Err(draining.with_retry_after(Duration::from_secs(1)).to_status()),
                    false => Ok(Response::new(())),
                }
            }
        };
        let begin = Instant::now();
        call(&endpoints, rules, RouteKey::Nothing, Idempotency::Always, (), answer)
            .await
            .expect("the other serves");
        assert!(begin.elapsed() < Duration::from_millis(100), "{:?}", begin.elapsed());
    }

    #[tokio::test]
    async fn p9_a_dead_port_fails_within_the_deadline_or_at_once_with_fail_fast() {
        z4_testkit::begin_test();
        let address = dead_address();
        let brief = Duration::from_millis(300);
        for (fail_fast, timeout) in [(true, SPAN_MAX), (false, brief)] {
            let client = Client::builder([address.as_str()]).timeout(timeout).fail_fast(fail_fast).build();
            let start = Instant::now();
            let error =
                client.expect("address").create("q", NewTask::new("x")).await.expect_err("nobody is there");
            z4_testkit::assert_latency("the call", start.elapsed(), brief + Duration::from_secs(3));
            assert!(error.message().contains(&address), "{error}");

            // On a busy machine, the deadline can pass in the middle of an attempt.
            let was_cut_short = !fail_fast && error.reason() == reason::DEADLINE_EXCEEDED;
            if z4_testkit::checks_latency() || !was_cut_short {
                assert_eq!(
                    (error.kind(), error.reason()),
                    (ErrorKind::Unavailable, reason::UNREACHABLE),
                    "{error}"
                );
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_host_of_three_says_more_than_the_two_that_are_down() {
        for (fail_fast, ms) in [true, false].into_iter().cycle().zip((2_000..5_000).step_by(100)) {
            let endpoints = Endpoints::new(&["a:1", "b:1", "c:1"].map(String::from)).expect("address");
            endpoints.searched.set(()).expect("these hosts need no ping");
            let answer = |_: Channel, _: Request<()>| {
                let is_up = endpoints.to(RouteKey::Nothing).0 == "b:1";
                let reason = if is_up { reason::NO_LEADER } else { reason::UNREACHABLE };
                async move { Err::<Response<()>, _>(Failure::new(ErrorKind::Unavailable, reason, "").to_status()) }
            };

            let rules = CallOptions { timeout: Duration::from_millis(ms), fail_fast };
            let error = call(&endpoints, rules, RouteKey::Nothing, Idempotency::Always, (), answer).await;
            assert_eq!(error.expect_err("no majority").reason(), reason::NO_LEADER, "{rules:?}");
        }
    }

    /// While a host is starting, its port is open, but it does not answer the TLS handshake yet.
    #[tokio::test]
    async fn a_slow_handshake_is_tried_again_even_with_fail_fast() {
        let starting = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback");
        let address = starting.local_addr().expect("bound").to_string();
        let hashes = vec![z4_net::ClusterSecret::generate().ca_hash()];
        let builder = Client::builder([address]).tls(z4_net::ClientTls { hashes, ..Default::default() });
        let client = builder.timeout(Duration::from_secs(600)).fail_fast(true).build().expect("address");

        #[allow(clippy::disallowed_methods, reason = "our own listener would answer the handshake")]
        let attempts = async { [starting.accept().await, starting.accept().await, starting.accept().await] };
        tokio::select! {
            answer = client.ping() => panic!("it has given up: {answer:?}"),
            _ = attempts => {}
        }
    }

    /// z4t's default timeout is five seconds.
    #[tokio::test(start_paused = true)]
    async fn two_slow_connections_fit_into_five_seconds() {
        let endpoints = Endpoints::new(&["h:1".to_owned()]).expect("address");
        let attempts = Mutex::new(0);
        let connect = |_: Channel, _: Request<()>| {
            *attempts.lock() += 1;
            async {
                sleep(CONNECT_TIMEOUT).await;
                let timeout = z4_net::Error::Unreachable(std::io::ErrorKind::TimedOut.into());
                Err::<Response<()>, _>(Status::from_error(Box::new(timeout)))
            }
        };

        let rules = CallOptions { timeout: Duration::from_secs(5), fail_fast: true };
        let answer = call(&endpoints, rules, RouteKey::Nothing, Idempotency::IfNotDone, (), connect).await;
        assert_eq!(
            (answer.expect_err("it never connects").reason(), *attempts.lock()),
            (reason::UNREACHABLE, 2)
        );
    }

    #[tokio::test]
    async fn p9_a_host_that_never_answers_fails_within_the_deadline() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback");
        let address = silent.local_addr().expect("bound").to_string();
        let client = Client::builder([address]).timeout(Duration::from_millis(200)).build().expect("address");
        let error = client.ping().await.expect_err("nobody answers");
        assert_eq!(
            (error.kind(), error.reason()),
            (ErrorKind::OutcomeUnknown, reason::DEADLINE_EXCEEDED),
            "{error}"
        );
        assert!(
            error.message().ends_with("did not respond within 200ms"),
            "the outcome of a read is never unknown: {error}"
        );
        let task = NewTask::new("x").request_id("order-7");
        let error = client.create("q", task).await.expect_err("nobody answers");
        assert!(error.message().ends_with("try again with request id order-7"), "{error}");
    }

    /// The jump of the clock stands for a process that gets no CPU time, so that all of its timers expire at once.
    #[tokio::test]
    async fn a_timeout_names_the_host_even_if_the_client_has_stalled() {
        let mut fake = FakeServer::start().await;
        let timeout = Duration::from_secs(60);
        let client = Client::builder([fake.address.as_str()]).timeout(timeout).build().expect("address");
        let create = tokio::spawn(async move { client.create("q", NewTask::new("x")).await });
        let _unanswered = fake.creates.recv().await.expect("the server runs");

        tokio::time::pause();
        tokio::time::advance(2 * timeout).await;

        let error = create.await.expect("no panic").expect_err("nobody answers");
        assert!(
            error.message().starts_with(&format!("{} did not respond within 60s", fake.address)),
            "{error}"
        );
    }

    /// If a port uses another protocol, the address is wrong. If a connection breaks, the address may be wrong.
    #[test]
    fn the_error_for_a_wrong_port_gives_the_likely_cause() {
        let error = |kind, reason, said: &str| named(Error::new(kind, reason, said), "h:2112");
        let unknown = |said| error(ErrorKind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, said);
        let http = unknown("protocol error: invalid compression flag: 104, status: 404 Not Found");
        assert_eq!((http.kind(), http.reason()), (ErrorKind::Unavailable, reason::UNREACHABLE));
        assert!(http.message().starts_with("h:2112 does not speak z4's gRPC API"), "{http}");
        let gateway = unknown("protocol error: invalid compression flag: 60, status: 504");
        assert_eq!(gateway.kind(), ErrorKind::OutcomeUnknown, "it may have passed the call on");
        let broken = unknown("transport error: connection closed");
        assert_eq!(broken.kind(), ErrorKind::OutcomeUnknown);
        assert!(broken.message().contains("h:2112 closed the connection"), "{broken}");
        let passed_on = "the call was passed on to the leader, host b at h:1: transport error";
        assert_eq!(unknown(passed_on).message(), passed_on);
    }
}
