//! Counters and states of all connections, for metrics and diagnosis.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use z4_env::Clock;
use z4_types::HostId;

use crate::error::Error;
use crate::hello::TrafficLane;

/// A number of frames, and the length of their bodies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrafficCount {
    /// The number of frames.
    pub frames: u64,
    /// Total length of the bodies of these frames in bytes.
    pub bytes: u64,
}

/// The state of the transport at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// The hosts we send to and those that send to us.
    pub peers: BTreeMap<HostId, PeerStatus>,
    /// Counters for the connections that others have made to our port.
    pub listening: ListeningStatus,
}

/// The connections with one other host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The address at which we connect to the host, as host:port. Empty if we do not send to this host.
    pub address: String,
    /// Our connection for urgent messages to this host.
    pub urgent: OutgoingStatus,
    /// Our connection for bulk messages to this host.
    pub bulk: OutgoingStatus,
    /// The connection for urgent messages from this host.
    pub from_urgent: IncomingStatus,
    /// The connection for bulk messages from this host.
    pub from_bulk: IncomingStatus,
    /// How many milliseconds ago we last received anything from this host, on any connection. `None` if we never
    /// did.
    pub last_contact_ms: Option<u64>,
}

/// The state of a lane (urgent or bulk) on which we send to another host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OutgoingStatus {
    /// Whether the lane is connected.
    pub connected: bool,
    /// Whether the last attempt to connect has found the port closed. Then the host is down, and not merely silent.
    pub is_port_closed: bool,
    /// How many times the lane was connected.
    pub connects: u64,
    /// How many attempts to connect have failed, and how many connections have broken.
    pub failures: u64,
    /// Frames that were written to the socket.
    pub sent: TrafficCount,
    /// Frames that were not sent: the queue was full, the frame was too large or too old, or the connection broke.
    pub dropped: TrafficCount,
    /// Frames that are waiting to be sent.
    pub waiting: TrafficCount,
    /// Why the last attempt failed or the last connection ended. Kept after a new connection is made.
    pub last_error: Option<String>,
}

/// The state of a lane (urgent or bulk) on which another host sends to us.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IncomingStatus {
    /// Whether the lane is connected.
    pub connected: bool,
    /// Frames that were received and passed to the handler.
    pub received: TrafficCount,
    /// Connections that were closed because their data was damaged or broke the rules of the protocol.
    pub broken: u64,
    /// How many bytes of received frames the handler holds at the moment.
    pub held_bytes: u64,
}

/// Counters for the port to which other hosts connect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ListeningStatus {
    /// Number of connections that other hosts have opened to send messages.
    pub lanes: u64,
    /// Number of single requests from other hosts that were answered.
    pub asks: u64,
    /// How many times a host was refused. The log says why.
    pub refused: u64,
    /// Connections that spoke another protocol, such as gRPC or HTTP clients on the wrong port.
    pub foreign: u64,
    /// Handshakes and frames that were damaged, incomplete, too long, or broke the rules of the protocol.
    pub broken: u64,
    /// Connections that were closed because they did not send their data in time.
    pub silent: u64,
    /// Connections closed at once because too many others were in their handshake.
    pub crowded: u64,
    /// Connections that the operating system failed to accept.
    pub failed: u64,
}

impl TrafficCount {
    pub(crate) fn add(&mut self, frames: u64, bytes: usize) {
        self.frames += frames;
        self.bytes += bytes as u64;
    }
}

impl PeerStatus {
    /// Returns the state of the lane on which we send to this host.
    #[must_use]
    pub fn outgoing(&self, lane: TrafficLane) -> &OutgoingStatus {
        match lane {
            TrafficLane::Urgent => &self.urgent,
            TrafficLane::Bulk => &self.bulk,
        }
    }

    /// Returns the state of the lane on which this host sends to us.
    #[must_use]
    pub fn incoming(&self, lane: TrafficLane) -> &IncomingStatus {
        match lane {
            TrafficLane::Urgent => &self.from_urgent,
            TrafficLane::Bulk => &self.from_bulk,
        }
    }
}

/// When we last received something from a host.
pub(crate) struct LastContact {
    clock: Arc<dyn Clock>,
    /// When something was last received, in nanoseconds of the monotonic clock. 0 means never.
    last_ns: AtomicU64,
}

impl LastContact {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, last_ns: AtomicU64::new(0) }
    }

    /// Notes that something was received from the host just now.
    pub(crate) fn touch(&self) {
        self.last_ns.store(self.clock.monotonic_ns().max(1), Ordering::Relaxed);
    }

    /// Returns how many milliseconds ago something was received from the host. `None` if that never happened.
    pub(crate) fn age_ms(&self) -> Option<u64> {
        let last = self.last_ns.load(Ordering::Relaxed);
        (last > 0).then(|| self.clock.monotonic_ns().saturating_sub(last) / 1_000_000)
    }
}

/// Whether we are connected to another host, how often connecting has failed, and why.
#[derive(Default)]
pub(crate) struct Link(Mutex<LinkState>);

#[derive(Default, Clone)]
pub(crate) struct LinkState {
    pub connected: bool,
    pub is_port_closed: bool,
    pub connects: u64,
    pub failures: u64,
    pub last_error: Option<String>,
}

impl Link {
    fn change<T>(&self, change: impl FnOnce(&mut LinkState) -> T) -> T {
        change(&mut self.0.lock())
    }

    pub(crate) fn up(&self) {
        self.change(|state| {
            state.connected = true;
            state.is_port_closed = false;
            state.connects += 1;
        });
    }

    pub(crate) fn down(&self) {
        self.change(|state| state.connected = false);
    }

    /// Records a failed connection. Returns whether the error differs from the last one, so that the same error is
    /// logged only once.
    pub(crate) fn failed(&self, error: &Error) -> bool {
        self.change(|state| {
            state.connected = false;
            state.failures += 1;
            state.is_port_closed = error.is_port_closed();

            let error = error.to_string();
            let news = state.last_error.as_ref() != Some(&error);
            state.last_error = Some(error);
            news
        })
    }

    pub(crate) fn state(&self) -> LinkState {
        self.change(|state| state.clone())
    }
}

/// Counters for the port to which other hosts connect, while they are in use. [`ListeningStatus`] is a copy of
/// them.
#[derive(Default)]
pub(crate) struct ListenerCounters {
    pub lanes: AtomicU64,
    pub asks: AtomicU64,
    pub refused: AtomicU64,
    pub foreign: AtomicU64,
    pub broken: AtomicU64,
    pub silent: AtomicU64,
    pub crowded: AtomicU64,
    pub failed: AtomicU64,
}

impl ListenerCounters {
    pub(crate) fn status(&self) -> ListeningStatus {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ListeningStatus {
            lanes: read(&self.lanes),
            asks: read(&self.asks),
            refused: read(&self.refused),
            foreign: read(&self.foreign),
            broken: read(&self.broken),
            silent: read(&self.silent),
            crowded: read(&self.crowded),
            failed: read(&self.failed),
        }
    }
}

/// Adds one to a counter.
pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
