//! An outgoing lane: a task that keeps a connection open and sends the frames of the lane's queue over it.
//!
//! ```text
//!         ┌──────────── pause (50 ms … 0.5 s) <─────────┐
//!         v                                             │ failed, refused, no answer, closed
//!   resolve, connect, handshake ──> send queued frames, ping when idle; receive beats
//! ```
//! The other host sends one beat a second in the opposite direction, however busy it is. So if our writes do not get
//! through, we can tell a slow host from a lost one. The name is resolved again for each attempt, because a restarted
//! container may have a new address.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use z4_env::{Rng as _, SeededRng};
use z4_net::{Backoff, StreamWriter, with_jitter};
use z4_types::HostId;

use crate::batch::Batch;
use crate::config::Config;
use crate::connect::connect;
use crate::error::Error;
use crate::frame::{BadFrame, Kind};
use crate::handshake;
use crate::hello::{ConnectionPurpose, HandshakeRefusal, HostIdentity, RefusalReason, TrafficLane};
use crate::queue::{Queue, Wire};
use crate::reader::FrameReader;
use crate::status::{LastContact, Link};
use crate::stream::Stream;
use crate::transport::{Shared, ShutdownGuard};

/// If writing to a connection fails, the other host may have sent us the reason. This is how long we wait for it.
const BYE_TIMEOUT: Duration = Duration::from_millis(100);

/// Tells a running lane (a connection on which we send to another host) where to connect, and whether to close.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Control {
    /// The address of the other host.
    pub address: String,
    /// Set to make the lane send its remaining frames, tell the other host that it closes, and end.
    pub closing: bool,
}

/// A lane to another host: one of the two connections on which we send to it.
pub(crate) struct Outgoing {
    pub host: HostId,
    pub lane: TrafficLane,
    pub queue: Queue,
    pub link: Link,
    /// When we last heard from the host. Shared by both lanes to this host.
    pub contact: Arc<LastContact>,
}

/// Keeps the lane connected, and sends its frames, until `control` says that it should close or the transport is
/// gone.
pub(crate) async fn run(
    shared: Arc<Shared>,
    outgoing: Arc<Outgoing>,
    mut control: watch::Receiver<Control>,
    _alive: ShutdownGuard,
) {
    let timing = shared.config.timing;
    let mut backoff = Backoff::new(timing.backoff_min, timing.backoff_max);
    let mut rng = jitter(&shared.config, &outgoing);
    loop {
        let Control { address, closing } = control.borrow_and_update().clone();
        if closing {
            return;
        }
        let opened = tokio::select! {
            biased;
            told = control.changed() => match told {
                Ok(()) => continue,
                Err(_) => return,
            },
            opened = open(&shared, &outgoing, &address) => opened,
        };
        let error = match opened {
            Ok((stream, who)) => {
                outgoing.link.up();
                tracing::info!(peer = %outgoing.host, lane = %outgoing.lane, %address, instance = who.instance, "connected");
                let connected = (outgoing.lane == TrafficLane::Urgent)
                    .then(|| shared.config.hints.note_connected(&outgoing.host, stream.remote.ip()));
                let since = shared.config.clock.monotonic_ns();
                let ended = tokio::select! {
                    ended = transfer(&shared.config, &outgoing, stream) => ended,
                    () = moved_or_closed(control.clone(), &address, timing.grace) => Err(Error::Moved),
                    refusal = wrong_instance(&shared, outgoing.lane, &who) => Err(Error::Rejected(refusal)),
                };
                drop(connected);
                outgoing.link.down();
                let lived = Duration::from_nanos(shared.config.clock.monotonic_ns().saturating_sub(since));
                if lived >= timing.backoff_max {
                    backoff.reset();
                }
                match ended {
                    Ok(()) => return,
                    Err(error) => error,
                }
            }
            Err(error) => error,
        };
        failed(&shared, &outgoing, &address, &error);
        tokio::select! {
            () = sleep(with_jitter(backoff.next_pause() / 2, |bound| rng.below(bound))) => {}
            told = control.changed() => match told {
                Ok(()) => backoff.reset(),
                Err(_) => return,
            },
        }
    }
}

/// Returns the random number generator for the pauses between attempts to connect. Each lane has its own sequence
/// of numbers, which does not depend on the order in which lanes are created.
fn jitter(config: &Config, outgoing: &Outgoing) -> SeededRng {
    let host = u64::from(crc32c::crc32c(outgoing.host.0.as_bytes()));
    SeededRng::new(config.seed).fork(host << 1 | u64::from(outgoing.lane == TrafficLane::Bulk))
}

fn failed(shared: &Shared, outgoing: &Outgoing, address: &str, error: &Error) {
    outgoing.queue.age();
    let news = outgoing.link.failed(error);
    if news && !matches!(error, Error::Moved) {
        tracing::warn!(peer = %outgoing.host, lane = %outgoing.lane, %address, "not connected: {error}");
    }
    if let Error::Refused(refusal) | Error::Ended(refusal) = error {
        shared.handler.refused(&outgoing.host, refusal);
    }
}

/// Waits until the host's address has changed. If the connection is being closed, waits until the time for that
/// (`grace`) is over.
async fn moved_or_closed(mut control: watch::Receiver<Control>, address: &str, grace: Duration) {
    let told = control.wait_for(|control| control.closing || control.address != address).await;
    // If the transport is gone, the lane closes too.
    let closing = told.map_or(true, |now| now.closing);
    if closing {
        sleep(grace).await;
    }
}

/// Waits until the handler learns that `peer` has another data directory than the member of its name.
///
/// A host that has just started dials before it has replayed its log, and may admit a peer that has lost its disk. If
/// that lane stayed, the lost member would seem to be running. Lanes to removed hosts are not ended here, because they
/// must first send what is waiting.
async fn wrong_instance(shared: &Shared, lane: TrafficLane, peer: &HostIdentity) -> HandshakeRefusal {
    loop {
        sleep(shared.config.timing.beat).await;
        if let Err(refusal) = shared.handler.admit(peer, ConnectionPurpose::Lane(lane))
            && refusal.reason == RefusalReason::WrongInstance
            && !z4_types::PlantedBug::EmptiedPeerStaysConnected.is_on()
        {
            return refusal;
        }
    }
}

async fn open(shared: &Shared, outgoing: &Outgoing, address: &str) -> Result<(Stream, HostIdentity), Error> {
    let own = &shared.config.own();
    let purpose = ConnectionPurpose::Lane(outgoing.lane);
    let vet = |peer: &HostIdentity| {
        handshake::same_cluster(own, peer).and_then(|()| shared.handler.admit(peer, purpose))
    };
    let opened = connect(&shared.config, address, Some(&outgoing.host), purpose, vet).await?;
    outgoing.contact.touch();
    Ok(opened)
}

/// Sends the waiting frames until the lane should close (`Ok`) or the connection breaks.
async fn transfer(config: &Config, outgoing: &Outgoing, mut stream: Stream) -> Result<(), Error> {
    let mut frames =
        FrameReader::new(&mut *stream.reader, config.timing.silence, Some(Arc::clone(&outgoing.contact)));
    let ended = tokio::select! {
        written = write(stream.writer, &outgoing.queue, config.timing.beat) => written,
        heard = read_beats(&mut frames) => return Err(heard),
    };
    match ended {
        // The other side may have sent the reason just before it closed the connection.
        Err(broken) => Err(timeout(BYE_TIMEOUT, read_beats(&mut frames))
            .await
            .ok()
            .filter(gives_reason)
            .unwrap_or(broken)),
        Ok(()) => Ok(()),
    }
}

fn gives_reason(error: &Error) -> bool {
    matches!(error, Error::Ended(_))
}

async fn write(writer: StreamWriter, queue: &Queue, beat: Duration) -> Result<(), Error> {
    let mut wire = Wire { writer, batch: Batch::default() };
    loop {
        // Check this before emptying the queue, so that frames queued before the closing are still sent.
        let closed = queue.is_closed();
        let taken = queue.take(&mut wire.batch);
        if taken.frames == 0 {
            if closed {
                let why =
                    HandshakeRefusal::new(RefusalReason::Closing, "the other host has closed this lane");
                handshake::bye(&mut *wire.writer, &why).await;
                return Ok(());
            }
            wire = queue.wait(wire, beat).await;
            wire.write().await?;
            continue;
        }
        let counted = InWrite { queue, frames: taken, written: false };
        wire.write().await?;
        counted.written();
        // If the socket accepts everything at once, other lanes on this thread need a chance as well.
        tokio::task::yield_now().await;
    }
}

/// Counts the frames that are being written to the socket. They count as lost if the write fails or is cancelled.
struct InWrite<'a> {
    queue: &'a Queue,
    frames: crate::status::TrafficCount,
    written: bool,
}

impl InWrite<'_> {
    fn written(mut self) {
        self.written = true;
        self.queue.written(self.frames);
    }
}

impl Drop for InWrite<'_> {
    fn drop(&mut self) {
        if !self.written {
            self.queue.lost(self.frames);
        }
    }
}

/// Reads signs of life from the other host until something else arrives or the connection fails.
async fn read_beats(frames: &mut FrameReader<'_>) -> Error {
    loop {
        let frame = async {
            let head = frames.head(0).await?;
            Ok((head.kind, frames.body(&head).await?))
        };
        match frame.await {
            Ok((Kind::Beat, _)) => {}
            Ok((Kind::Bye, body)) => return Error::Ended(HandshakeRefusal::decode(&body)),
            Ok((Kind::Data | Kind::Ping, _)) => return BadFrame::Unexpected.into(),
            Err(error) => return error,
        }
    }
}
