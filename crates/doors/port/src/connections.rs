//! Decides which connection to close when there is no room for another one.
//!
//! Anybody can open a thousand connections and send nothing. A client can also send a thousand requests and read
//! none of the answers, which the server then has to keep. Closing idle connections after a fixed time does not
//! solve this: a short time disconnects honest clients that are idle, and a long one is too late. So a connection
//! is closed only when its place or its memory is needed:
//!
//! - **Too many connections.** The new one replaces an idle one: first those that never made a call with a login, then
//!   the one that has been idle longest. Its client opens a new connection with its next call. If none is idle, some
//!   may have open calls that last: long polls, streams, calls for a shard without a leader. These can have three
//!   quarters of all places. If they have more, the newest of them is closed. So a thousand long polls cannot lock
//!   out other clients, and connections that have been there for longer stay.
//! - **Too much memory in answers that are not read.** A connection is closed if its client has read nothing for
//!   `STUCK_AFTER`, and it holds at least half as much as the one that holds most. So a client that pauses with one
//!   answer unread does not pay for one that has piled up a dozen.
//!
//! If no connection can be closed, the new one is accepted and closed at once. Its client then tries another host.
//! If it were left in the queue of the operating system, this host would look as if it hangs.
//!
//! # Invariants
//! - `Connections::unread` is the sum for all connections in the table. The answers of a closed connection no
//!   longer count, because they are freed within moments.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;
use z4_net::{Remote, Share};
use z4_proto::reason;
use z4_service::{CountedConnection, Session};
use z4_types::{Failure, Kind};

use crate::budget::RETRY_AFTER;

/// How many connections a port can have. Each can fill its HTTP/2 windows, so this limits memory; see `budget.rs`.
pub(crate) const CONNECTIONS_MAX: usize = 1_024;
/// How many bytes of answers can wait to be read by their clients, on all connections together. This is room for a
/// dozen of the largest usual answers. `budget.rs` adds up all limits of this kind.
pub(crate) const UNREAD_BYTES_MAX: usize = 24 << 20;
/// If a client has read nothing for this long, it counts as stuck. Even at 1 Mbit/s, a client can read a piece of
/// an answer (64 KiB) in about this time.
const STUCK_AFTER: Duration = Duration::from_millis(500);
/// If no call on a connection has begun or ended for this long, its open calls are taken for long polls or
/// streams. Other calls take milliseconds.
const LASTING_AFTER: Duration = Duration::from_secs(1);
/// How long a stream waits before it checks again whether there is memory for its next answer.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How many calls without a login can be open on one connection.
const STRANGER_CALLS_MAX: usize = 8;

/// The open connections of a port. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Connections {
    table: Arc<Mutex<Table>>,
    /// How many bytes of answers are unread on all connections. This is changed only while the table is locked.
    unread: Arc<AtomicUsize>,
    max: usize,
    began: Instant,
}

#[derive(Default)]
struct Table {
    open: BTreeMap<u64, Open>,
    /// The number that the next connection gets.
    next: u64,
    /// How many connections were closed because their clients did not read.
    disconnected: u64,
}

/// An open connection.
struct Open {
    calls: Arc<Calls>,
    /// How many bytes of answers the client of this connection has not read.
    unread: usize,
    /// When the client last read a piece of an answer, or had none to read.
    moved: Instant,
    /// Dropping this closes the connection, and sending resets it.
    end: oneshot::Sender<()>,
}

/// The open calls of a connection.
#[derive(Debug, Default)]
struct Calls {
    open: AtomicUsize,
    /// When a call last began or ended, in milliseconds since the port was opened. 0 if there was no call yet.
    changed: AtomicU64,
}

/// The connection that a call came over. Cheap to clone.
#[derive(Clone)]
pub struct Link(Arc<Linked>);

struct Linked {
    id: u64,
    calls: Arc<Calls>,
    connections: Connections,
    /// Set when the TLS handshake is over.
    remote: OnceLock<Remote>,
    /// The users against whose quotas the connection counts.
    counted: Mutex<Vec<CountedConnection>>,
    /// The places for calls without a login.
    strangers: Arc<Semaphore>,
    /// How often something was read from the client.
    reads: AtomicU64,
}

/// Counts an open call on a connection, until this value is dropped.
pub(crate) struct Busy(Link);

/// Bytes of an answer that the client has not read. They count until this value is dropped.
pub struct Unread {
    bytes: usize,
    link: Link,
}

impl Connections {
    /// Returns an empty table of connections, for a port that accepts up to `max` of them.
    pub(crate) fn new(max: usize) -> Self {
        Self { table: Arc::default(), unread: Arc::default(), max, began: Instant::now() }
    }

    /// Adds a new connection. If there are too many, another one is closed for it; if none can be closed, returns
    /// None. The receiver ends when the new connection itself has to be closed.
    pub(crate) fn enter(&self) -> Option<(Link, oneshot::Receiver<()>)> {
        let mut table = self.table.lock();
        if Share::Service.must_shed(table.open.len(), self.max) {
            let places = self.max.min(Share::Service.places());
            let id = table.idle().or_else(|| table.lasting(self.now(), places / 4 * 3))?;
            self.close(&mut table, id);
        }
        let (sender, end) = oneshot::channel();
        let (id, calls) = (table.next, Arc::<Calls>::default());
        table.next += 1;
        let open = Open { calls: Arc::clone(&calls), unread: 0, moved: Instant::now(), end: sender };
        table.open.insert(id, open);
        let (remote, counted, strangers) =
            (OnceLock::new(), Mutex::default(), Arc::new(Semaphore::new(STRANGER_CALLS_MAX)));
        Some((
            Link(Arc::new(Linked {
                id,
                calls,
                connections: self.clone(),
                remote,
                counted,
                strangers,
                reads: AtomicU64::new(0),
            })),
            end,
        ))
    }

    /// Resets all connections.
    pub(crate) fn reset_all(&self) {
        let mut table = self.table.lock();
        for open in std::mem::take(&mut table.open).into_values() {
            self.unread.fetch_sub(open.unread, Relaxed);
            // It may have just ended by itself.
            let _ = open.end.send(());
        }
    }

    /// Returns whether there is no memory for an answer of `bytes`. First closes connections whose clients do not
    /// read, to free memory.
    fn is_full_for(&self, table: &mut Table, bytes: usize) -> bool {
        while self.unread.load(Relaxed) + bytes > UNREAD_BYTES_MAX {
            let Some(id) = table.stuck() else { return true };
            let held = self.close(table, id);
            table.disconnected += 1;
            if table.disconnected.is_power_of_two() {
                let so_far = table.disconnected;
                tracing::warn!(bytes = held, so_far, "disconnected a client that does not read its answers");
            }
        }
        false
    }

    /// Closes a connection, and returns the bytes that its client had not read.
    fn close(&self, table: &mut Table, id: u64) -> usize {
        let held = table.open.remove(&id).map_or(0, |open| open.unread);
        self.unread.fetch_sub(held, Relaxed);
        held
    }

    /// Returns the milliseconds since the port was opened, at least 1.
    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX).max(1)
    }
}

impl Table {
    /// Returns the connection that has been idle longest.
    fn idle(&self) -> Option<u64> {
        let idle = self.open.iter().filter(|(_, open)| open.calls.open.load(Relaxed) == 0);
        // If two connections are equal, the older one is closed. It has the smaller number.
        idle.min_by_key(|(id, open)| (open.calls.changed.load(Relaxed), **id)).map(|(id, _)| *id)
    }

    /// If more than `max` connections have only lasting calls (long polls and streams), returns the newest of these
    /// connections.
    fn lasting(&self, now: u64, max: usize) -> Option<u64> {
        let after = u64::try_from(LASTING_AFTER.as_millis()).unwrap_or(u64::MAX);
        let lasts = |open: &Open| open.calls.changed.load(Relaxed).saturating_add(after) <= now;
        let mut lasting = self.open.iter().filter(|(_, open)| lasts(open)).map(|(id, _)| *id).rev();
        let newest = lasting.next()?;
        (lasting.count() >= max).then_some(newest)
    }

    /// Returns the connection that has to go so that memory is freed; see the module's docs.
    fn stuck(&self) -> Option<u64> {
        let most = self.open.values().map(|open| open.unread).max()?;
        let large = self.open.iter().filter(|(_, open)| open.unread > 0 && open.unread >= most / 2);
        let stuck = large.filter(|(_, open)| open.moved.elapsed() >= STUCK_AFTER);
        stuck.max_by_key(|(_, open)| open.unread).map(|(id, _)| *id)
    }
}

impl Link {
    /// Notes who the client is. This must be done before its first call.
    pub(crate) fn meet(&self, remote: &Remote) {
        self.0.remote.get_or_init(|| remote.clone());
    }

    pub(crate) fn remote(&self) -> &Remote {
        self.0.remote.get().expect("calls come after the handshake")
    }

    /// Returns the address that the client calls from.
    #[must_use]
    pub fn address(&self) -> String {
        self.remote().address.to_string()
    }

    /// Notes that something was read from the client.
    pub(crate) fn heard(&self) {
        self.0.reads.fetch_add(1, Relaxed);
    }

    /// Waits until nothing has come from the client for `span`, not even a ping. A time during which this process
    /// stands still does not count.
    pub async fn silent_for(&self, span: std::time::Duration) {
        const LOOKS: u32 = 4;
        let (mut reads, mut in_vain) = (self.0.reads.load(Relaxed), 0);
        while in_vain < LOOKS {
            tokio::time::sleep(span / LOOKS).await;
            let now = self.0.reads.load(Relaxed);
            (reads, in_vain) = (now, if now == reads { in_vain + 1 } else { 0 });
        }
    }

    /// Counts the connection against the quota of a user, unless that was done before.
    pub(crate) fn count_for(&self, session: &Session) -> Result<(), Failure> {
        session.count_connection(&mut self.0.counted.lock())
    }

    /// Takes a place for a call without a login.
    pub(crate) fn stranger(&self) -> Result<OwnedSemaphorePermit, Failure> {
        Arc::clone(&self.0.strangers)
            .try_acquire_owned()
            .map_err(|_| z4_host::Error::Overloaded(z4_host::RETRY_AFTER).into())
    }

    /// Notes that a call has begun on this connection.
    pub(crate) fn call(&self) -> Busy {
        self.0.calls.open.fetch_add(1, Relaxed);
        self.0.calls.changed.store(self.0.connections.now(), Relaxed);
        Busy(self.clone())
    }

    /// Counts an answer of `bytes` that is about to be sent.
    ///
    /// # Errors
    /// `Overloaded` if there is no memory left for unread answers, and no client is stuck, so that no connection can
    /// be closed.
    pub(crate) fn answer(&self, bytes: usize) -> Result<Unread, Failure> {
        let connections = &self.0.connections;
        let mut table = connections.table.lock();
        if connections.is_full_for(&mut table, bytes) {
            let what = "this host has no memory left for answers, because clients are slow to read them; read the answers \
                        to your other calls, then try again";
            let failure = Failure::new(Kind::Overloaded, reason::OVERLOADED, what);
            return Err(failure.with_retry_after(RETRY_AFTER));
        }
        Ok(self.count(&mut table, bytes))
    }

    /// Counts `bytes` of a stream's answers. They cannot be refused, because the work that they report is already done.
    #[must_use]
    pub fn stream(&self, bytes: usize) -> Unread {
        self.count(&mut self.0.connections.table.lock(), bytes)
    }

    /// Waits until there is memory for more answers.
    pub async fn room(&self) {
        while self.must_wait() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether a stream has to wait for memory before it produces its next message.
    pub(crate) fn must_wait(&self) -> bool {
        let connections = &self.0.connections;
        // This is checked without the lock first, because there usually is room.
        connections.unread.load(Relaxed) >= UNREAD_BYTES_MAX
            && connections.is_full_for(&mut connections.table.lock(), 1)
    }

    fn count(&self, table: &mut Table, bytes: usize) -> Unread {
        // The connection may have been closed in the meantime.
        let bytes = table.open.get_mut(&self.0.id).map_or(0, |open| {
            if open.unread == 0 {
                open.moved = Instant::now();
            }
            open.unread += bytes;
            bytes
        });
        self.0.connections.unread.fetch_add(bytes, Relaxed);
        Unread { bytes, link: self.clone() }
    }

    /// Removes the connection from the table.
    pub(crate) fn closed(&self) {
        let connections = &self.0.connections;
        connections.close(&mut connections.table.lock(), self.0.id);
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let linked = &self.0.0;
        linked.calls.changed.store(linked.connections.now(), Relaxed);
        linked.calls.open.fetch_sub(1, Relaxed);
    }
}

impl Unread {
    /// Splits this value in two. The returned one counts the first `bytes`, and this one keeps the rest.
    pub(crate) fn split(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Self { bytes, link: self.link.clone() }
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return;
        }
        let linked = &self.link.0;
        let mut table = linked.connections.table.lock();
        if let Some(open) = table.open.get_mut(&linked.id) {
            open.unread -= self.bytes;
            open.moved = Instant::now();
            linked.connections.unread.fetch_sub(self.bytes, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_closed(end: &mut oneshot::Receiver<()>) -> bool {
        end.try_recv() == Err(oneshot::error::TryRecvError::Closed)
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_are_replaced_and_busy_ones_stay() {
        let connections = Connections::new(3);
        let (busy, mut busy_end) = connections.enter().expect("room");
        let _call = busy.call();
        let (rested, mut rested_end) = connections.enter().expect("room");
        drop(rested.call());
        let (_silent, mut silent_end) = connections.enter().expect("room");

        let (fourth, _end) = connections.enter().expect("replaces the one that never made a call");
        let _fourth_call = fourth.call();
        assert!(is_closed(&mut silent_end) && !is_closed(&mut rested_end));
        let (fifth, _end) = connections.enter().expect("replaces the idle one");
        let _fifth_call = fifth.call();
        assert!(is_closed(&mut rested_end) && !is_closed(&mut busy_end));
        assert!(connections.enter().is_none(), "all are busy");
    }

    #[tokio::test(start_paused = true)]
    async fn long_polls_on_all_connections_do_not_lock_out_other_clients() {
        let connections = Connections::new(CONNECTIONS_MAX);
        let poll = || {
            let (link, end) = connections.enter().expect("room");
            (link.call(), end)
        };
        let mut polls: Vec<_> = (0..CONNECTIONS_MAX).map(|_| poll()).collect();
        assert!(connections.enter().is_none(), "they may end at any moment");
        tokio::time::advance(LASTING_AFTER * 2).await;

        // These clients come at the same time, each with a short call.
        let clients: Vec<_> = (0..CONNECTIONS_MAX / 4).map(|_| poll()).collect();
        let closed = polls.iter_mut().map(|(_, end)| is_closed(end)).collect::<Vec<_>>();
        assert!(closed[..CONNECTIONS_MAX / 4 * 3].iter().all(|closed| !closed), "older connections stay");
        assert!(closed[CONNECTIONS_MAX / 4 * 3..].iter().all(|closed| *closed));
        assert!(connections.enter().is_none(), "the others are within their part");
        drop(clients);
        assert!(connections.enter().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_loses_its_connection_when_others_need_the_room() {
        let connections = Connections::new(3);
        let (deaf, mut deaf_end) = connections.enter().expect("room");
        let (slow, mut slow_end) = connections.enter().expect("room");
        let (well, _end) = connections.enter().expect("room");
        let _kept = deaf.answer(UNREAD_BYTES_MAX / 2).expect("room");
        let mut reading = slow.answer(UNREAD_BYTES_MAX / 2).expect("room");
        let refused = well.answer(1).err().expect("full, and all have had little time to read");
        assert_eq!((refused.kind, refused.retry_after), (Kind::Overloaded, Some(RETRY_AFTER)));

        tokio::time::advance(STUCK_AFTER).await;
        drop(reading.split(1));
        let answer = well
            .answer(UNREAD_BYTES_MAX / 2)
            .expect("the connection that does not read was closed for this one");
        assert!(is_closed(&mut deaf_end) && !is_closed(&mut slow_end));
        drop((answer, reading));
        assert_eq!(connections.unread.load(Relaxed), 0, "a closed connection is not subtracted twice");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_pauses_does_not_pay_for_one_that_holds_the_memory() {
        let connections = Connections::new(2);
        let (paused, mut paused_end) = connections.enter().expect("room");
        let (deaf, mut deaf_end) = connections.enter().expect("room");
        let _one = paused.answer(1 << 20).expect("room");
        tokio::time::advance(STUCK_AFTER).await;
        let _many = deaf.answer(UNREAD_BYTES_MAX - (1 << 20)).expect("room");
        assert!(deaf.answer(1).is_err() && !is_closed(&mut paused_end));

        tokio::time::advance(STUCK_AFTER).await;
        assert!(paused.answer(1).is_ok());
        assert!(is_closed(&mut deaf_end) && !is_closed(&mut paused_end));
    }
}
