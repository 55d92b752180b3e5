//! Decides which connection to close when there is no room for another one.
//!
//! Anybody can open a thousand connections and send nothing. A client can also send a thousand requests and read
//! none of the answers, which the server then has to keep. Closing idle connections after a fixed time does not
//! solve this: a short time disconnects honest clients that are idle, and a long one is too late. So a connection
//! is closed only when its place or its memory is needed:
//!
//! - **Too many connections.** A new one is always accepted, and is an *unauthenticated client* until its first call
//!   with a login. Then it gets a place in the pool `connections`. If the port is full, the oldest unauthenticated
//!   client is closed for a new one.
//! - **No place in the pool.** An idle connection of the same user, or of one who has more, is closed. Its client opens
//!   another with its next call. If there is none, the call is refused with `HOST_FULL`, so the client learns why.
//!   Short calls can use the reserve, so a fleet of workers does not lock its producers out.
//! - **Too much memory in answers that are not read.** A connection is closed if its client has read nothing for
//!   `STUCK_AFTER`, and it holds at least half as much as the one that holds most. So a client that pauses with one
//!   answer unread does not pay for one that has piled up a dozen.
//!
//! # Invariants
//! - No decision looks at all connections, because there can be a hundred thousand.
//! - The answers of a closed connection no longer count, because they are freed within moments.
//! # Caveats
//! - If a proxy sends the calls of several users over one connection, it and its unread answers count for the first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;
use z4_host::{ClaimPurpose, PoolClaim, PoolKind, PoolPermit, ResourcePool, ResourcePools};
use z4_net::{ConnectionClass, RemotePeer};
use z4_service::{CountedConnection, Session};
use z4_types::Failure;

/// All callers without a login have one share together.
pub(crate) const UNAUTHENTICATED: PoolClaim =
    PoolClaim { user: u64::MAX, is_admin: false, purpose: ClaimPurpose::Other };
/// How many unauthenticated clients a port keeps at least, if it has descriptors for them. Each needs some milliseconds
/// to log in.
const UNAUTHENTICATED_MIN: usize = 256;
/// How many unauthenticated clients a port keeps at most. This bounds the memory that can be taken without a login.
const UNAUTHENTICATED_MAX: usize = 2_048;
/// How many connections are looked at to find an idle one. The next search goes on from there.
const SEARCHED_MAX: usize = 128;
/// If a client has read nothing for this long, it counts as stuck. Even at 1 Mbit/s, a client can read a piece of
/// an answer (64 KiB) in about this time.
const STUCK_AFTER: Duration = Duration::from_millis(500);
/// How long a stream waits before it checks again whether there is memory for its next answer.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How many calls without a login can be open on one connection.
const UNAUTHENTICATED_CALLS_MAX: usize = 8;

/// The open connections of a port. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Connections {
    table: Arc<Mutex<Table>>,
    places: ResourcePool,
    answers: ResourcePool,
    dismissals: Arc<Notify>,
    began: Instant,
}

#[derive(Default)]
struct Table {
    open: BTreeMap<u64, Open>,
    /// The open connections that have no place.
    unauthenticated: BTreeSet<u64>,
    /// The open connections whose clients have answers to read.
    unread: BTreeMap<u64, Backlog>,
    /// The number that the next connection gets.
    next: u64,
    /// Where the next search for an idle connection begins.
    searched: u64,
    /// How many connections were closed because their clients did not read.
    disconnected: u64,
}

/// An open connection.
struct Open {
    calls: Arc<Calls>,
    place: Option<PoolPermit>,
    /// Dropping this closes the connection, and sending resets it.
    end: oneshot::Sender<()>,
}

/// The answers that a client has not read.
struct Backlog {
    bytes: PoolPermit,
    /// When the client last read a piece of an answer, or had none to read.
    moved: Instant,
}

/// The open calls of a connection.
#[derive(Debug, Default)]
struct Calls {
    open: AtomicUsize,
    /// When a call last ended, in milliseconds since the port was opened. 0 if there was no call yet.
    changed: AtomicU64,
}

/// The connection that a call came over. Cheap to clone.
#[derive(Clone)]
pub struct ClientConnection(Arc<Linked>);

struct Linked {
    id: u64,
    calls: Arc<Calls>,
    connections: Connections,
    /// Set when the TLS handshake is over.
    remote: OnceLock<RemotePeer>,
    /// Who has made the first call. Set when the connection gets its place.
    owner: OnceLock<PoolClaim>,
    /// The users against whose quotas the connection counts.
    counted: Mutex<Vec<CountedConnection>>,
    /// The places for calls without a login.
    unauthenticated: Arc<Semaphore>,
    /// How often something was read from the client.
    reads: AtomicU64,
}

/// Counts an open call on a connection, until this value is dropped.
pub(crate) struct OpenCallGuard(ClientConnection);

/// Bytes of an answer that the client has not read. They count until this value is dropped.
pub struct UnreadBytes {
    bytes: usize,
    link: ClientConnection,
}

impl Connections {
    /// Returns an empty table of connections.
    pub(crate) fn new(pools: &ResourcePools) -> Self {
        Self {
            table: Arc::default(),
            places: pools[PoolKind::Connections].clone(),
            answers: pools[PoolKind::Answers].clone(),
            dismissals: Arc::default(),
            began: Instant::now(),
        }
    }

    /// Adds a new connection. The receiver ends when it has to be closed.
    pub(crate) fn enter(&self) -> (ClientConnection, oneshot::Receiver<()>) {
        let mut table = self.table.lock();
        let is_full = table.unauthenticated.len() >= UNAUTHENTICATED_MAX
            || ConnectionClass::Service
                .must_shed(table.open.len(), self.places.total() + UNAUTHENTICATED_MIN);
        if is_full && let Some(&oldest) = table.unauthenticated.first() {
            table.close(oldest);
        }

        let (sender, end) = oneshot::channel();
        let id = table.next;
        let calls = Arc::<Calls>::default();
        table.next += 1;
        table.open.insert(id, Open { calls: Arc::clone(&calls), place: None, end: sender });
        table.unauthenticated.insert(id);

        let linked = Linked {
            id,
            calls,
            connections: self.clone(),
            remote: OnceLock::new(),
            owner: OnceLock::new(),
            counted: Mutex::default(),
            unauthenticated: Arc::new(Semaphore::new(UNAUTHENTICATED_CALLS_MAX)),
            reads: AtomicU64::new(0),
        };
        (ClientConnection(Arc::new(linked)), end)
    }

    /// Asks all clients to use a new connection for their next calls. Calls in progress continue.
    pub(crate) fn dismiss_all(&self) {
        self.dismissals.notify_waiters();
    }

    /// Resets all connections.
    pub(crate) fn reset_all(&self) {
        let mut table = self.table.lock();
        table.unauthenticated.clear();
        table.unread.clear();
        for open in std::mem::take(&mut table.open).into_values() {
            // It may have just ended by itself.
            let _ = open.end.send(());
        }
    }

    /// Makes sure that a connection has a place that is good for its next call.
    fn seat(&self, id: u64, claim: PoolClaim, lasts: bool) -> Result<(), Failure> {
        let mut table = self.table.lock();
        let Some(open) = table.open.get(&id) else { return Ok(()) };
        let is_good = |place: &PoolPermit| !lasts || !place.is_reserve();
        if open.place.as_ref().is_some_and(is_good) {
            return Ok(());
        }

        // An idle connection gives way before a reserve is touched.
        if !self.places.has_room(claim.to(ClaimPurpose::Load), 1)
            && let Some(idle) = table.idle(&self.places, claim.user)
        {
            table.close(idle);
        }

        let place = self.places.take(if lasts { claim } else { claim.to(ClaimPurpose::Ack) }, 1)?;
        table.unauthenticated.remove(&id);
        table.open.entry(id).and_modify(|open| open.place = Some(place));
        Ok(())
    }

    /// Returns whether there is memory for an answer of `bytes`. First closes connections whose clients do not read, to
    /// free some.
    fn make_room(&self, table: &mut Table, claim: PoolClaim, bytes: usize) -> bool {
        while !self.answers.has_room(claim, bytes) {
            let Some(id) = table.stuck() else { return false };
            table.close(id);
            table.disconnected += 1;
            if table.disconnected.is_power_of_two() {
                let so_far = table.disconnected;
                tracing::warn!(so_far, "disconnected a client that was not reading its responses");
            }
        }
        true
    }

    /// Returns the milliseconds since the port was opened, at least 1.
    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX).max(1)
    }
}

impl Table {
    fn close(&mut self, id: u64) {
        self.open.remove(&id);
        self.unauthenticated.remove(&id);
        self.unread.remove(&id);
    }

    /// Returns a connection that can give its place to `user`: among the next ones, that which has been idle longest.
    fn idle(&mut self, places: &ResourcePool, user: u64) -> Option<u64> {
        let own = places.held_by(user);
        let gives_way = |open: &Open| {
            let has_enough = |place: &PoolPermit| places.held_by(place.claim().user) >= own;
            open.calls.open.load(Relaxed) == 0 && open.place.as_ref().is_some_and(has_enough)
        };

        let next =
            self.open.range(self.searched..).chain(self.open.range(..self.searched)).take(SEARCHED_MAX);
        self.searched = *next.clone().last()?.0;
        let idle = next.filter(|(_, open)| gives_way(open));
        idle.min_by_key(|(id, open)| (open.calls.changed.load(Relaxed), **id)).map(|(id, _)| *id)
    }

    /// Returns the connection that has to go so that memory is freed; see the module's docs.
    fn stuck(&self) -> Option<u64> {
        let most = self.unread.values().map(|backlog| backlog.bytes.amount()).max()?;
        let large = self.unread.iter().filter(|(_, backlog)| backlog.bytes.amount() >= most / 2);
        let stuck = large.filter(|(_, backlog)| backlog.moved.elapsed() >= STUCK_AFTER);
        stuck.max_by_key(|(_, backlog)| backlog.bytes.amount()).map(|(id, _)| *id)
    }
}

impl ClientConnection {
    /// Notes who the client is. This must be done before its first call.
    pub(crate) fn meet(&self, remote: &RemotePeer) {
        self.0.remote.get_or_init(|| remote.clone());
    }

    pub(crate) fn remote(&self) -> &RemotePeer {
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
    pub(crate) fn unauthenticated_permit(&self) -> Result<OwnedSemaphorePermit, Failure> {
        Arc::clone(&self.0.unauthenticated)
            .try_acquire_owned()
            .map_err(|_| z4_host::Error::Overloaded(z4_host::RETRY_AFTER).into())
    }

    /// Notes that a call has begun on this connection.
    ///
    /// # Errors
    /// `Overloaded` if there is no place for the connection.
    pub(crate) fn call(&self, claim: PoolClaim, lasts: bool) -> Result<OpenCallGuard, Failure> {
        // This comes first, so that the connection is not closed as an idle one.
        self.0.calls.open.fetch_add(1, Relaxed);
        let busy = OpenCallGuard(self.clone());

        // Most calls need no look at the table.
        if lasts || self.0.owner.get().is_none() {
            self.0.connections.seat(self.0.id, claim, lasts)?;
            self.0.owner.get_or_init(|| claim.to(ClaimPurpose::Other));
        }
        Ok(busy)
    }

    fn owner(&self) -> PoolClaim {
        self.0.owner.get().copied().unwrap_or(UNAUTHENTICATED)
    }

    /// Counts an answer of `bytes` that is about to be sent.
    ///
    /// # Errors
    /// `Overloaded` if there is no memory left for unread answers, and no client is stuck, so that no connection can
    /// be closed.
    pub(crate) fn answer(&self, bytes: usize) -> Result<UnreadBytes, Failure> {
        let connections = &self.0.connections;
        let mut table = connections.table.lock();
        connections.make_room(&mut table, self.owner(), bytes);
        Ok(self.count(&mut table, connections.answers.take(self.owner(), bytes)?))
    }

    /// Counts `bytes` of a stream's answers. They cannot be refused, because the work that they report is already done.
    #[must_use]
    pub fn stream(&self, bytes: usize) -> UnreadBytes {
        self.stream_for(ClaimPurpose::Other, bytes)
    }

    pub(crate) fn stream_for(&self, purpose: ClaimPurpose, bytes: usize) -> UnreadBytes {
        let mut held = self.0.connections.answers.nothing(self.owner().to(purpose));
        held.force(bytes);
        self.count(&mut self.0.connections.table.lock(), held)
    }

    /// Waits for the next [`Connections::dismiss_all`].
    pub(crate) async fn dismissed(&self) {
        self.0.connections.dismissals.notified().await;
    }

    /// Waits until there is memory for more answers.
    pub async fn room(&self) {
        while self.must_wait(ClaimPurpose::Other) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether a stream has to wait for memory before it produces its next message.
    pub(crate) fn must_wait(&self, purpose: ClaimPurpose) -> bool {
        let (connections, claim) = (&self.0.connections, self.owner().to(purpose));
        // This is checked without the table first, because there usually is room.
        !connections.answers.has_room(claim, 1)
            && !connections.make_room(&mut connections.table.lock(), claim, 1)
    }

    fn count(&self, table: &mut Table, held: PoolPermit) -> UnreadBytes {
        let bytes = held.amount();

        // The connection may have been closed in the meantime.
        if bytes > 0 && table.open.contains_key(&self.0.id) {
            let new =
                || Backlog { bytes: self.0.connections.answers.nothing(held.claim()), moved: Instant::now() };
            table.unread.entry(self.0.id).or_insert_with(new).bytes.merge(held);
        }
        UnreadBytes { bytes, link: self.clone() }
    }

    /// Removes the connection from the table.
    pub(crate) fn closed(&self) {
        self.0.connections.table.lock().close(self.0.id);
    }
}

impl Drop for OpenCallGuard {
    fn drop(&mut self) {
        let linked = &self.0.0;
        linked.calls.changed.store(linked.connections.now(), Relaxed);
        linked.calls.open.fetch_sub(1, Relaxed);
    }
}

impl UnreadBytes {
    /// Splits this value in two. The returned one counts the first `bytes`, and this one keeps the rest.
    pub(crate) fn split(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Self { bytes, link: self.link.clone() }
    }
}

impl Drop for UnreadBytes {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return;
        }
        let linked = &self.link.0;
        let mut table = linked.connections.table.lock();
        let Some(backlog) = table.unread.get_mut(&linked.id) else { return };
        backlog.bytes.shrink(self.bytes);
        backlog.moved = Instant::now();
        if backlog.bytes.amount() == 0 {
            table.unread.remove(&linked.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The share of one user.
    const UNREAD_BYTES_MAX: usize = 18 << 20;

    fn with_places(count: usize) -> Connections {
        let pools = ResourcePools::new(&z4_host::SizeLimits::default());
        pools[PoolKind::Connections].resize(count);
        Connections::new(&pools)
    }

    fn is_closed(end: &mut oneshot::Receiver<()>) -> bool {
        end.try_recv() == Err(oneshot::error::TryRecvError::Closed)
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_at_its_share_loses_its_own_idle_connections_and_then_is_told_why() {
        let connections = with_places(17);
        let connect = |user, lasts| {
            let (link, end) = connections.enter();
            link.call(PoolClaim { user, ..UNAUTHENTICATED }, lasts).map(|busy| (busy, end))
        };
        let (_, mut neighbour) = connect(1, false).expect("room");
        let (_, mut own) = connect(2, false).expect("room");

        let mut fleet: Vec<_> = std::iter::from_fn(|| connect(2, true).ok()).collect();
        assert_eq!(fleet.len(), 15);
        assert!(is_closed(&mut own));
        assert_eq!(connect(2, true).err().expect("is refused").reason, z4_types::reason::HOST_FULL);
        assert!(connect(2, false).is_ok(), "short calls have a reserve");
        assert!(connect(3, true).is_ok());

        let mut silent: Vec<_> = (0..2 * UNAUTHENTICATED_MIN).map(|_| connections.enter().1).collect();
        assert!(is_closed(&mut silent[0]) && !is_closed(&mut neighbour));
        assert!(!fleet.iter_mut().any(|(_, end)| is_closed(end)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_loses_its_connection_when_others_need_the_room() {
        let connections = with_places(3);
        let (deaf, mut deaf_end) = connections.enter();
        let (slow, mut slow_end) = connections.enter();
        let (well, _end) = connections.enter();
        let _kept = deaf.answer(UNREAD_BYTES_MAX / 2).expect("room");
        let mut reading = slow.answer(UNREAD_BYTES_MAX / 2).expect("room");
        let refused = well.answer(1).err().expect("full, and all have had little time to read");
        assert_eq!(refused.reason, z4_types::reason::OVERLOADED);

        tokio::time::advance(STUCK_AFTER).await;
        drop(reading.split(1));
        let answer = well
            .answer(UNREAD_BYTES_MAX / 2)
            .expect("the connection that does not read was closed for this one");
        assert!(is_closed(&mut deaf_end) && !is_closed(&mut slow_end));
        drop((answer, reading));
        assert_eq!(connections.answers.used(), 0, "a closed connection is not subtracted twice");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_pauses_does_not_pay_for_one_that_holds_the_memory() {
        let connections = with_places(2);
        let (paused, mut paused_end) = connections.enter();
        let (deaf, mut deaf_end) = connections.enter();
        let _one = paused.answer(1 << 20).expect("room");
        tokio::time::advance(STUCK_AFTER).await;
        let _many = deaf.answer(UNREAD_BYTES_MAX - (1 << 20)).expect("room");
        assert!(deaf.answer(1).is_err() && !is_closed(&mut paused_end));

        tokio::time::advance(STUCK_AFTER).await;
        assert!(paused.answer(1).is_ok());
        assert!(is_closed(&mut deaf_end) && !is_closed(&mut paused_end));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_of_a_huge_message_holds_up_no_worker_and_no_other_user() {
        let connections = with_places(17);
        let connect = |user| {
            let (link, end) = connections.enter();
            link.call(PoolClaim { user, ..UNAUTHENTICATED }, true).expect("has a place");
            (link, end)
        };
        let [(slow, _), (same_user, _), (other_user, _)] = &[1, 1, 2].map(connect);
        let _unread = slow.stream(3 * UNREAD_BYTES_MAX);

        assert!(same_user.must_wait(ClaimPurpose::Other));
        assert!(!same_user.must_wait(ClaimPurpose::Ack));
        assert!(!other_user.must_wait(ClaimPurpose::Other) && other_user.answer(1 << 20).is_ok());
    }
}
