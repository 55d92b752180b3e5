//! The clients that measure an interruption: single pushes, a producer's stream, puts, and a worker with timers.
//!
//! Each has a client of its own, so that none learns the new leader from another. All of them begin at the host that
//! gets the fault. The timers are stored beforehand, so a slow push does not make them late.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;
use z4_client::{Client, Consumer, Error, HandlerError, Millis, NewTask, Task};
use z4_env::{Clock as _, RealClock};
use z4_proto::etcd::{PutRequest, RequestOp, TxnRequest, request_op};
use z4_testkit::{Poller, Servers, TIMEOUT};

use crate::report::PROBE;

/// For how long the clients measure.
pub(super) const WINDOW: Duration = Duration::from_secs(4);

/// The time between two timers, and between two calls of a client.
pub(super) const INTERVAL: Duration = Duration::from_millis(25);

/// The first timer is due after this time, in which all are stored.
const LEAD: Duration = Duration::from_millis(400);

/// A payload that needs several packets.
pub(super) static PAYLOAD: [u8; 6_000] = [b'x'; 6_000];

/// The worst that each kind of client has seen.
#[derive(Default)]
pub(super) struct Pauses {
    pub(super) push: Duration,
    pub(super) put: Duration,
    pub(super) timer: Duration,
}

/// The running clients.
pub(super) struct Probes {
    /// Single pushes, the stream, and puts.
    calls: [Arc<Mutex<Calls>>; 3],
    timers: Arc<Mutex<Timers>>,
    _callers: JoinSet<()>,
    _worker: Consumer,
}

#[derive(Default)]
struct Calls {
    longest: Duration,
    /// When the call in flight began.
    pending_since: Option<Instant>,
    /// Set when the window is over, or a call has failed.
    outcome: Option<Result<(), Error>>,
}

struct Timers {
    /// When those are due that have not arrived.
    pending: BTreeSet<Millis>,
    latest: Duration,
}

impl Probes {
    /// Starts the clients, and returns when the first timer has arrived.
    pub(super) async fn start(servers: &Servers, victim: usize) -> Result<Self> {
        let mut addresses = servers.addresses();
        addresses.rotate_left(victim);
        let client = || Client::builder(addresses.clone()).timeout(TIMEOUT).build();
        let pusher = client()?;
        let putter = client()?;
        let producer = Arc::new(client()?.producer(PROBE).build()?);

        let first = RealClock::new().wall().0 + LEAD.as_millis() as u64;
        let times =
            (first..first + WINDOW.as_millis() as u64).step_by(INTERVAL.as_millis() as usize).map(Millis);
        let timer = |at| NewTask::new("timer").deliver_at(at);
        pusher.create_batch(PROBE, Vec::from_iter(times.clone().map(timer))).await?;
        let timers = Arc::new(Mutex::new(Timers { pending: times.collect(), latest: Duration::ZERO }));
        let seen = Arc::clone(&timers);
        let worker = client()?.consumer(PROBE).run(move |task: Task| {
            let mut seen = seen.lock();
            if task.payload == "timer" && seen.pending.remove(&task.deliver_at) {
                seen.latest = seen.latest.max(lateness(task.deliver_at));
            }
            std::future::ready(Ok::<_, HandlerError>(()))
        })?;

        let mut callers = JoinSet::new();
        let single = repeat(&mut callers, pusher, |client| async move {
            client.create(PROBE, NewTask::new(&PAYLOAD[..])).await.map(drop)
        });
        let stream = repeat(&mut callers, producer, |producer| async move {
            producer.push(NewTask::new(&PAYLOAD[..])).await.map(drop)
        });
        let puts = repeat(&mut callers, putter, put);

        let has_begun = async || !timers.lock().pending.contains(&Millis(first));
        Poller::at_most(TIMEOUT).until("the first timer fires", has_begun).await?;
        Ok(Self { calls: [single, stream, puts], timers, _callers: callers, _worker: worker })
    }

    /// Returns whether all calls have succeeded and all timers have arrived. An error says what is missing.
    pub(super) fn are_done(&self) -> Result<bool> {
        for (name, calls) in ["single push", "push on a stream", "put"].iter().zip(&self.calls) {
            let outcome = calls.lock().outcome.clone();
            ensure!(outcome.transpose()?.is_some(), "a {name} has no answer");
        }
        ensure!(self.timers.lock().pending.is_empty(), "a timer has not arrived");
        Ok(true)
    }

    /// Stops the clients. What is still pending counts with the time that it has taken so far.
    pub(super) fn end(self) -> Pauses {
        let [single, stream, put] = self.calls.each_ref().map(|calls| {
            let calls = calls.lock();
            calls.longest.max(calls.pending_since.map(|since| since.elapsed()).unwrap_or_default())
        });
        let timers = self.timers.lock();
        let overdue = timers.pending.first().copied().map(lateness).unwrap_or_default();
        Pauses { push: single.max(stream), put, timer: timers.latest.max(overdue) }
    }
}

/// Makes one call after the other in the background, until the window is over.
fn repeat<C: Clone + Send + 'static, Called: Future<Output = Result<(), Error>> + Send>(
    callers: &mut JoinSet<()>,
    client: C,
    call: impl Fn(C) -> Called + Send + 'static,
) -> Arc<Mutex<Calls>> {
    let calls = Arc::<Mutex<Calls>>::default();
    let shared = Arc::clone(&calls);
    let end = Instant::now() + LEAD + WINDOW;
    callers.spawn(async move {
        loop {
            sleep(INTERVAL).await;
            let began = Instant::now();
            shared.lock().pending_since = Some(began);
            let outcome = call(client.clone()).await;

            let mut calls = shared.lock();
            calls.pending_since = None;
            calls.longest = calls.longest.max(began.elapsed());
            if outcome.is_err() || began >= end {
                calls.outcome = Some(outcome);
                return;
            }
        }
    });
    calls
}

async fn put(client: Client) -> Result<(), Error> {
    let put = PutRequest { key: PROBE.into(), value: PAYLOAD[..].into(), ..Default::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    client.kv_txn(TxnRequest { success, ..Default::default() }).await.map(drop)
}

fn lateness(due: Millis) -> Duration {
    Duration::from_millis(RealClock::new().wall().0.saturating_sub(due.0))
}
