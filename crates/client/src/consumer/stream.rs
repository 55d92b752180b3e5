//! A worker's connection: one `Workers.Work` stream after another, each at the next host.
//!
//! This runs on a thread of its own, so a handler that blocks the program's runtime costs no lease.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, sleep_until};
use z4_proto::v1::workers_client::WorkersClient;
use z4_proto::{MESSAGE_BYTES_MAX, reason};
use z4_types::ErrorKind;

use super::worker::Worker;
use crate::backoff::Backoff;
use crate::call::{Idempotency, deadline, learn};
use crate::channel::{Channel, ResponseActivity};
use crate::duplex::Duplex;
use crate::endpoints::{CONNECT_TIMEOUT, RouteKey};
use crate::pull::over;
use crate::tls::FailedAddresses;
use crate::{Client, Error, first_host, random};

/// How long a worker without consumers waits for its host to end the stream. The host may be frozen.
pub(super) const GOODBYE_MAX: Duration = Duration::from_secs(1);
/// The same if it still has outcomes that no host has confirmed. The goodbye may be queued behind them.
const UPLOAD_MAX: Duration = Duration::from_secs(15);
/// Half of the time for which a worker may be silent, and the unit of `WorkReply.quiet_seconds`.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// We leave a host that has sent nothing during this many heartbeats. We count these instead of reading a clock, so
/// that a pause of our own process is not blamed on the host.
const SILENT_HEARTBEATS_MAX: u32 = 4;
/// The longest pause between streams while we have runs. A queue's takeover delay can end their leases within seconds.
const BUSY_PAUSE_MAX: Duration = Duration::from_millis(500);
/// A stream that has lasted this long resets the back-off. Merely opening does not, because a host that ends each
/// stream over something that we send still accepts the next one.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// An idle worker whose attempts keep timing out waits for a random time: up to this long for each of them.
const SPREAD_STEP: Duration = Duration::from_secs(3);
const SPREAD_MAX: Duration = Duration::from_secs(10);

/// What a worker remembers from one stream to the next.
struct Connector {
    client: Client,
    worker: Arc<Worker>,
    backoff: Backoff,
    failed_addresses: FailedAddresses,
    /// The hosts that do not have `Work`, since we last met one that has.
    outdated_hosts: Vec<String>,
    /// How many attempts in a row have run out of time.
    timeouts: u32,
    /// Whether the host of the latest stream has replied.
    was_accepted: bool,
}

/// Keeps a worker connected until its last consumer has ended.
pub(super) async fn run(client: Client, worker: Arc<Worker>, mut is_leaving: watch::Receiver<bool>) {
    let mut connector = Connector {
        client,
        worker: Arc::clone(&worker),
        backoff: Backoff::default(),
        failed_addresses: FailedAddresses::default(),
        outdated_hosts: Vec::new(),
        timeouts: 0,
        was_accepted: false,
    };
    let leave = async {
        drop(is_leaving.wait_for(|is_leaving| *is_leaving).await);
        let (is_streaming, is_uploading) = {
            let state = worker.state();
            (state.is_streaming, state.has_only_outcomes_left())
        };
        if is_streaming {
            sleep(if is_uploading { UPLOAD_MAX } else { GOODBYE_MAX }).await;
        }
    };

    tokio::select! {
        biased;
        () = leave => {}
        () = connector.stay_connected() => {}
    }
}

impl Connector {
    async fn stay_connected(&mut self) {
        self.client.find_host(true).await;
        loop {
            let (address, channel) = self.client.endpoints().worker_channel();
            let opened_at = Instant::now();
            let error = self.converse(&address, channel).await;
            if self.worker.state().is_leaving() {
                return;
            }

            let (error, is_final) = self.leave_host(&address, error);
            tracing::debug!(address, %error, "the worker's stream has ended");
            self.worker.state().disconnected(&error, is_final);
            sleep(self.pause_after(&error, opened_at.elapsed())).await;
            self.find_next_host().await;
        }
    }

    /// Looks for a host that answers. Trying a silent address would waste seconds while our leases expire.
    async fn find_next_host(&self) {
        loop {
            let has_runs = self.worker.state().has_runs();
            let retry_pause = has_runs.then_some(BUSY_PAUSE_MAX);
            // An idle worker goes on to a stream in any case, whose failure tells it how long to back off.
            if first_host::find_next(self.client.endpoints(), retry_pause).await || !has_runs {
                return;
            }
        }
    }

    /// Works with one host, and returns why that has ended.
    async fn converse(&mut self, address: &str, channel: Channel) -> Error {
        let (worker, activity) = (&self.worker, ResponseActivity::default());
        let mut service = WorkersClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let mut stream = Duplex::new(1, None, |requests| {
            let mut call = tonic::Request::new(requests);
            call.extensions_mut().insert(activity.clone());
            async move { service.work(call).await }
        });
        let requests = stream.sender().expect("a new stream is not closed");
        stream.try_send(worker.state().first_request()).expect("the queue of a new stream is empty");

        let mut heartbeat = interval_at(Instant::now() + HEARTBEAT, HEARTBEAT);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut alarm = pin!(sleep_until(Instant::now()));
        let (mut must_send, mut has_said_goodbye, mut silent_heartbeats) = (false, false, 0);
        // How many heartbeats are left out, because the host has announced a quiet time.
        let mut quiet_heartbeats = 0;
        self.was_accepted = false;

        loop {
            // Deadlines only grow, and an alarm that rings early costs less than setting it in every round.
            let next_expiry = worker.state().expire(Instant::now());
            if let Some(at) = next_expiry.filter(|_| alarm.is_elapsed()) {
                alarm.as_mut().reset(at);
            }

            tokio::select! {
                biased;
                _ = heartbeat.tick() => {
                    if quiet_heartbeats > 0 {
                        quiet_heartbeats -= 1;
                        continue;
                    }
                    silent_heartbeats = if activity.take() { 0 } else { silent_heartbeats + 1 };
                    if silent_heartbeats == SILENT_HEARTBEATS_MAX {
                        return deadline(address, HEARTBEAT * SILENT_HEARTBEATS_MAX, Idempotency::Always);
                    }
                    must_send = true;
                    self.discover_hosts(&channel);
                }
                reply = stream.recv() => match reply {
                    Ok(Some(reply)) => {
                        quiet_heartbeats = reply.quiet_seconds;
                        if let Err(error) = worker.state().apply(reply, Instant::now()) {
                            return error;
                        }
                        if !std::mem::replace(&mut self.was_accepted, true) {
                            self.discover_hosts(&channel);
                        }
                    }
                    Ok(None) => return over(),
                    Err(status) => return status.into(),
                },
                Ok(permit) = requests.reserve(), if must_send && !has_said_goodbye => {
                    let request = worker.state().next_request();
                    (must_send, has_said_goodbye) = (false, request.goodbye);
                    permit.send(request);
                }
                () = worker.has_news.notified(), if !must_send => must_send = true,
                () = &mut alarm, if next_expiry.is_some() => {}
            }
        }
    }

    /// Hosts can join while a stream is open.
    fn discover_hosts(&self, channel: &Channel) {
        if self.was_accepted {
            self.client.look_around_over(Some(channel.clone()));
        }
    }

    /// Turns to the next host. Returns the error for the consumers, and whether no other attempt can do better.
    fn leave_host(&mut self, address: &str, error: Error) -> (Error, bool) {
        if self.was_accepted {
            self.failed_addresses = FailedAddresses::default();
            self.outdated_hosts.clear();
        }

        // Behind a load balancer, only a new connection can lead to another host.
        let endpoints = self.client.endpoints();
        endpoints.release_worker_channel(address);
        let error = self.failed_addresses.failed(endpoints, address, error);
        if error.is_refusal() || error.kind() == ErrorKind::Invalid {
            return (error, true);
        }

        if error.kind() == ErrorKind::Unsupported {
            self.outdated_hosts.retain(|host| host != address);
            self.outdated_hosts.push(address.to_owned());
            if !endpoints.turn_from(&self.outdated_hosts) {
                let message = "the hosts are too old for this worker; upgrade them to a version after 0.1.0";
                return (Error::new(ErrorKind::Unsupported, reason::UNSUPPORTED, message), true);
            }
        }
        learn(endpoints, RouteKey::Nothing, address, &error);
        endpoints.pass_over(address);
        (error, false)
    }

    /// Returns how long to wait after a stream that has `lasted` so long. Workers with tasks go first.
    fn pause_after(&mut self, error: &Error, lasted: Duration) -> Duration {
        if lasted >= STABLE_AFTER {
            self.backoff.reset();
        }
        self.timeouts =
            if self.was_accepted { 0 } else { self.timeouts + u32::from(lasted >= CONNECT_TIMEOUT) };

        let state = self.worker.state();
        if state.has_runs() {
            return self.backoff.next_within(BUSY_PAUSE_MAX, None);
        }

        // A crowd gets in only if it spreads out. If no host has told us of one, repeated timeouts are a sign of it.
        let spread = match self.timeouts {
            _ if self.was_accepted => state.spread,
            0 | 1 => Duration::ZERO,
            timeouts => SPREAD_STEP.saturating_mul(timeouts).min(SPREAD_MAX),
        };
        let pause = self.backoff.next(self.client.endpoints().asked_to_wait(error));
        pause + Duration::from_millis(random::below(spread.as_millis() as u64))
    }
}
