//! The addresses of the cluster, and which one to ask.
//!
//! A call about a queue or a shard goes to its leader, if we know it: answers that were forwarded name the leader, and
//! so do refusals. All other calls go to one address, so that one connection is enough, until it fails; then to the
//! next address. Any host serves any call, so a wrong guess takes a little longer and does no harm.
//!
//! We know the addresses that the caller gave us and those that the hosts announce. The latter may not work from here,
//! because the same host can have other names in other networks. If one of them fails, we leave it alone for a while.
//!
//! # Invariants
//! - `current < list.len()`. The list is never empty, because addresses of the caller stay in it.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::OnceCell;
use tokio::time::Instant;
use tonic::transport::Endpoint;
use z4_proto::reason;
use z4_types::{BucketId, ClusterIncarnation, ErrorKind, ShardId, TaskId};

use crate::Error;
use crate::channel::{Channel, Cluster, Login};

/// The port of an address that does not have one.
const DEFAULT_PORT: u16 = 6355;
/// How many addresses we remember. If there are more, they are ignored.
const ADDRESSES_MAX: usize = 64;
/// How many leaders we remember. If there are more, we forget all of them, and learn those again that we need.
const LEADERS_MAX: usize = 4_096;
/// How long we do not use an address after it has failed, if we know it only from the cluster and not from the user.
const LEFT_ALONE: Duration = Duration::from_secs(30);
/// How often we ask the cluster for its hosts.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);
/// How soon we ask the cluster for its hosts after a failure.
const DISCOVERY_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// If a host does not accept a connection within this time, it is considered down.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// If no message has arrived over a connection for this long, we ping the host. This is needed because a host that has
/// lost its power does not close its connections. The pings also keep the leases of managed consumers.
const PING_AFTER: Duration = Duration::from_millis(1_500);
/// If a ping is not answered within this time, we close the connection. A new leader waits for us much longer
/// (ADR-0032).
const PING_TIMEOUT: Duration = Duration::from_millis(2_500);
/// A worker's stream has its own signs of life, and is quiet on purpose for up to a quarter of a minute.
const WORKER_PING_AFTER: Duration = Duration::from_secs(60);
/// How many bytes a server can send ahead on a stream. There is room for several full frames, so that it rarely
/// has to wait.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

/// The runtime of the connections of managed consumers. If the system has no thread for it, they use the program's
/// runtime.
static STEADY: LazyLock<Option<Handle>> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread().enable_all().build().ok()?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("z4-connections".to_owned());
    thread.spawn(move || runtime.block_on(std::future::pending::<()>())).ok()?;
    Some(handle)
});

/// Returns the runtime for the consumers' connections and streams.
pub(crate) fn steady_runtime() -> Handle {
    let own = z4_net::simulation::current().is_none().then(|| STEADY.clone());
    own.flatten().unwrap_or_else(Handle::current)
}

#[derive(Debug)]
pub(crate) struct Endpoints {
    state: Mutex<State>,
    cluster: Cluster,
    /// None if the client speaks no TLS.
    login: Option<Login>,
    /// Set when the search of `first_host.rs` is over.
    pub(crate) searched: OnceCell<()>,
}

/// What a call is about. This tells us which host is the leader for it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RouteKey<'a> {
    /// The call does not need a certain leader, so any host can answer it.
    Nothing,
    /// The call is about the key-value store, whose leader we do not remember.
    Keys,
    /// The call is about this queue.
    Queue(&'a str),
    /// The call is about this task.
    Task(TaskId),
    /// The call is about something in this shard.
    Shard(ShardId),
}

/// A part of the data whose leader we remember. Queues are divided into buckets, and all queues and tasks of a
/// bucket have the same leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum LeaderKey {
    Bucket(BucketId),
    Shard(ShardId),
}

impl RouteKey<'_> {
    fn place(self) -> Option<LeaderKey> {
        match self {
            Self::Nothing | Self::Keys => None,
            Self::Queue(queue) => Some(LeaderKey::Bucket(BucketId::of_name(queue))),
            Self::Task(id) => Some(LeaderKey::Bucket(id.bucket())),
            Self::Shard(shard) => Some(LeaderKey::Shard(shard)),
        }
    }
}

/// Which of its connections to a host a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectionKind {
    Calls,
    /// For managed `Pull` streams, which need its pings.
    Steady,
    Worker,
}

#[derive(Debug)]
struct State {
    list: Vec<Address>,
    current: usize,
    /// The address of the leader for each place, as far as we know it.
    leaders: HashMap<LeaderKey, String>,
    /// When to ask the cluster for its hosts again.
    look_at: Instant,
}

#[derive(Debug)]
struct Address {
    text: String,
    endpoint: Endpoint,
    /// The connection to this address. It is created when it is first needed, because that requires a runtime. It
    /// reconnects by itself.
    channel: Option<Channel>,
    /// A second connection, for managed consumers; see [`Endpoints::steady_to`].
    steady: Option<Channel>,
    /// The connection for `Work` streams.
    worker: Option<Channel>,
    /// Whether the user of the library has given us this address. Such addresses are never removed.
    given: bool,
    /// If the address has failed, the time from which we use it again.
    alone_until: Option<Instant>,
}

impl Address {
    fn parse(text: &str) -> Result<Self, Error> {
        if text.contains('@') || z4_net::is_secret(text) {
            let what =
                "an address contains a token or secret; give host:port, or a URL that begins with z4://";
            return Err(Error::new(ErrorKind::Invalid, reason::FIELD_INVALID, what));
        }
        let bad = |why: String| {
            Error::new(
                ErrorKind::Invalid,
                reason::FIELD_INVALID,
                format!("address {text:?}: {why}; give host:port"),
            )
        };
        let bare = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
        if bare.is_empty() || bare.contains(['/', ' ']) {
            return Err(bad("not of the form host:port".to_owned()));
        }
        let parse = |address: &str| {
            Endpoint::from_shared(format!("http://{address}")).map_err(|e| bad(e.to_string()))
        };
        let mut endpoint = parse(bare)?;
        if endpoint.uri().port_u16().is_none() {
            // The parser treats "host:" and "host:99999" like a host without a port. Only "[::1]" really has none.
            if bare.rsplit(']').next().is_some_and(|tail| tail.contains(':')) {
                return Err(bad("the port is not a number from 1 to 65535".to_owned()));
            }
            endpoint = parse(&format!("{bare}:{DEFAULT_PORT}"))?;
        }
        let text = endpoint.uri().authority().map(ToString::to_string).unwrap_or_default();
        let endpoint = endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        Ok(Self { text, endpoint, channel: None, steady: None, worker: None, given: true, alone_until: None })
    }
}

/// Returns whether `text` is `host` or `host:port`.
pub(crate) fn is_address(text: &str) -> bool {
    !text.contains('/') && Address::parse(text).is_ok()
}

impl State {
    fn find(&self, text: &str) -> Option<usize> {
        self.list.iter().position(|known| known.text == text)
    }

    /// Returns whether calls may go to an address now. This is false for a while after the address has failed.
    fn usable(&self, at: usize, now: Instant) -> bool {
        self.list[at].alone_until.is_none_or(|until| until <= now)
    }

    /// Returns which address belongs to the leader for a call, if we know the leader and it has not just failed.
    fn leader(&self, route_key: RouteKey<'_>, now: Instant) -> Option<usize> {
        let text = self.leaders.get(&route_key.place()?)?;
        self.find(text).filter(|at| self.usable(*at, now))
    }

    /// Adds an address that the cluster has told us, if it is valid and there is room. Returns its position in the
    /// list.
    fn add(&mut self, text: &str) -> Option<usize> {
        if let Some(at) = self.find(text) {
            return Some(at);
        }
        if self.list.len() >= ADDRESSES_MAX {
            return None;
        }
        let learned = Address::parse(text).ok()?;
        // The address may be known already in its normal form, which has a port.
        if let Some(at) = self.find(&learned.text) {
            return Some(at);
        }
        self.list.push(Address { given: false, ..learned });
        Some(self.list.len() - 1)
    }
}

impl Endpoints {
    pub(crate) fn new(addresses: &[String]) -> Result<Self, Error> {
        let list = addresses.iter().map(|text| Address::parse(text)).collect::<Result<Vec<_>, _>>()?;
        if list.is_empty() {
            let what = "no address was given; give at least one host:port";
            return Err(Error::new(ErrorKind::Invalid, reason::FIELD_MISSING, what));
        }
        let (leaders, look_at) = (HashMap::new(), Instant::now());
        Ok(Self {
            state: Mutex::new(State { list, current: 0, leaders, look_at }),
            cluster: Cluster::default(),
            login: None,
            searched: OnceCell::new(),
        })
    }

    pub(crate) fn with_login(self, login: Option<Login>) -> Self {
        Self { login, ..self }
    }

    /// Returns how many addresses of hosts we know.
    pub(crate) fn len(&self) -> usize {
        self.state.lock().list.len()
    }

    /// Returns how long the server asks us to wait after `error`. If only that host has a problem, for example
    /// because it is stopping, and we know other hosts, we do not have to wait. Nor do we wait for an election: the
    /// next host does that for us, and knows when it is over.
    pub(crate) fn asked_to_wait(&self, error: &Error) -> Option<Duration> {
        let of_itself = error.blames_host() && error.kind() == ErrorKind::Unavailable;
        let may_find_room = error.reason() == reason::HOST_FULL && {
            let state = self.state.lock();
            state.usable(state.current, Instant::now())
        };
        let others_can_help = of_itself || may_find_room || error.is_failover();
        error.retry_after().filter(|_| !others_can_help || self.len() == 1)
    }

    /// Returns the address of the host to which a call should go, and a gRPC channel to it.
    pub(crate) fn to(&self, route_key: RouteKey<'_>) -> (String, Channel) {
        self.channel_to(route_key, ConnectionKind::Calls)
    }

    /// Does the same as [`Endpoints::to`], but the connection is served by a thread of its own. So it sends and answers
    /// pings even while the program blocks its runtime.
    pub(crate) fn steady_to(&self, route_key: RouteKey<'_>) -> (String, Channel) {
        self.channel_to(route_key, ConnectionKind::Steady)
    }

    /// Does the same as [`Endpoints::steady_to`] for a worker, whose connection hardly ever pings.
    pub(crate) fn worker_channel(&self) -> (String, Channel) {
        self.channel_to(RouteKey::Nothing, ConnectionKind::Worker)
    }

    /// Returns the address at a position in the list, and a channel to it.
    pub(crate) fn nth(&self, at: usize, is_worker: bool) -> Option<(String, Channel)> {
        let kind = if is_worker { ConnectionKind::Worker } else { ConnectionKind::Calls };
        Some(self.channel_of(self.state.lock().list.get_mut(at)?, kind))
    }

    /// Makes calls go to `address`, if there is one, and closes the connections that were tried beside it.
    pub(crate) fn begin_with(&self, address: Option<&str>) {
        let mut state = self.state.lock();
        let current = address.and_then(|address| state.find(address)).unwrap_or(state.current);
        state.current = current;
        for (_, other) in state.list.iter_mut().enumerate().filter(|(at, _)| *at != current) {
            other.channel = None;
            other.steady = None;
            other.worker = None;
        }
    }

    /// Returns the current address, and then the others that may be used, in the order of their turns.
    pub(crate) fn usable_in_turn(&self) -> Vec<String> {
        let (state, now) = (self.state.lock(), Instant::now());
        let in_turn = (state.current..state.list.len()).chain(0..state.current);
        let usable = in_turn.filter(|at| *at == state.current || state.usable(*at, now));
        usable.map(|at| state.list[at].text.clone()).collect()
    }

    /// Does the same as [`Endpoints::worker_channel`] for `address`, if that is still known.
    pub(crate) fn worker_channel_to(&self, address: &str) -> Option<(String, Channel)> {
        let mut state = self.state.lock();
        let at = state.find(address)?;
        Some(self.channel_of(&mut state.list[at], ConnectionKind::Worker))
    }

    /// Makes calls go to `address`, if there is one, and closes the workers' other connections that have no stream.
    pub(crate) fn move_worker_to(&self, address: Option<&str>) {
        let mut state = self.state.lock();
        state.current = address.and_then(|address| state.find(address)).unwrap_or(state.current);
        for other in state.list.iter_mut().filter(|other| Some(other.text.as_str()) != address) {
            other.worker = None;
        }
    }

    /// Lets the workers' connection to `address` close when its last stream ends.
    pub(crate) fn release_worker_channel(&self, address: &str) {
        let mut state = self.state.lock();
        if let Some(at) = state.find(address) {
            state.list[at].worker = None;
        }
    }

    pub(crate) fn life(&self) -> Option<ClusterIncarnation> {
        ClusterIncarnation::at_end_of(self.cluster.get()?.to_str().ok()?)
    }

    fn channel_to(&self, route_key: RouteKey<'_>, kind: ConnectionKind) -> (String, Channel) {
        let mut state = self.state.lock();
        let at = state.leader(route_key, Instant::now()).unwrap_or(state.current);
        self.channel_of(&mut state.list[at], kind)
    }

    fn channel_of(&self, address: &mut Address, kind: ConnectionKind) -> (String, Channel) {
        // A channel and all its connections stay in the runtime in which it was created.
        let runtime = (kind != ConnectionKind::Calls).then(steady_runtime);
        let _inside = runtime.as_ref().map(Handle::enter);
        let (channel, ping_after) = match kind {
            ConnectionKind::Calls => (&mut address.channel, PING_AFTER),
            ConnectionKind::Steady => (&mut address.steady, PING_AFTER),
            ConnectionKind::Worker => (&mut address.worker, WORKER_PING_AFTER),
        };
        let connect = || {
            let endpoint = address.endpoint.clone().http2_keep_alive_interval(ping_after);
            Channel::new(&endpoint, self.cluster.clone(), self.login.as_ref())
        };
        let channel = channel.get_or_insert_with(connect).clone();
        (address.text.clone(), channel)
    }

    /// Stops using `address`, because it has failed. Does nothing if another call has already switched to another
    /// address.
    pub(crate) fn failed(&self, address: &str) {
        let mut state = self.state.lock();
        let now = Instant::now();

        if let Some(at) = state.find(address).filter(|at| !state.list[*at].given) {
            state.list[at].alone_until = Some(now + LEFT_ALONE);
        }
        drop(state);
        self.pass_over(address);
    }

    /// Asks another host from now on, but comes back to `address` if that one fails too.
    pub(crate) fn pass_over(&self, address: &str) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.leaders.retain(|_, leader| leader != address);
        state.look_at = state.look_at.min(now + DISCOVERY_RETRY_INTERVAL);
        if state.list[state.current].text == address {
            let count = state.list.len();
            let others = (1..count).map(|step| (state.current + step) % count);

            // If this address is left alone like all the others, they take turns.
            let last_resort = others.clone().next().filter(|_| !state.usable(state.current, now));
            if let Some(next) = others.into_iter().find(|at| state.usable(*at, now)).or(last_resort) {
                state.current = next;
            }
        }
    }

    /// Leaves `address` alone for a while, even if the user has given it, because TLS has failed there or it is full.
    pub(crate) fn shun(&self, address: &str) {
        let mut state = self.state.lock();
        if let Some(at) = state.find(address) {
            state.list[at].alone_until = Some(Instant::now() + LEFT_ALONE);
        }
    }

    /// Makes calls go to an address that is not among `tried`. Returns whether there is one.
    pub(crate) fn turn_from(&self, tried: &[String]) -> bool {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let others = (0..state.list.len()).filter(|at| !tried.contains(&state.list[*at].text));
        let next = others.min_by_key(|at| (!state.usable(*at, now), *at != state.current));
        state.current = next.unwrap_or(state.current);
        next.is_some()
    }

    /// Remembers that the host at `address` leads the queue, task or shard in `route_key`. `address` is empty if the
    /// server did not name a leader. Returns whether this is new, so that calls go to another host from now on.
    pub(crate) fn leads(&self, route_key: RouteKey<'_>, address: &str) -> bool {
        if address.is_empty() {
            return false;
        }
        let Some(place) = route_key.place() else { return false };
        let mut state = self.state.lock();
        let now = Instant::now();
        let Some(at) = state.add(address).filter(|at| state.usable(*at, now)) else { return false };
        if state.leader(route_key, now) == Some(at) {
            return false;
        }
        if state.leaders.len() >= LEADERS_MAX {
            state.leaders.clear();
        }
        let text = state.list[at].text.clone();
        state.leaders.insert(place, text);
        true
    }

    /// Forgets who leads the queue, task or shard in `route_key`, because that was wrong. The next call for it goes to
    /// any host.
    pub(crate) fn forget(&self, route_key: RouteKey<'_>) {
        if let Some(place) = route_key.place() {
            self.state.lock().leaders.remove(&place);
        }
    }

    /// Returns whether it is time to ask the cluster for its hosts. If so, the caller must do it, because this
    /// returns false for a while after that.
    pub(crate) fn look_around(&self) -> bool {
        let mut state = self.state.lock();
        let now = Instant::now();
        let due = state.look_at <= now;
        if due {
            state.look_at = now + DISCOVERY_INTERVAL;
        }
        due
    }

    /// Asks for the hosts again in a moment, because the last answer was missing or not complete.
    pub(crate) fn look_soon(&self) {
        let mut state = self.state.lock();
        state.look_at = state.look_at.min(Instant::now() + DISCOVERY_RETRY_INTERVAL);
    }

    /// Replaces the addresses that we have learned from the cluster by `addresses`. The addresses that the user
    /// has given stay, and so does the one in use.
    pub(crate) fn learn<'a>(&self, addresses: impl Iterator<Item = &'a str>) {
        let mut state = self.state.lock();
        let kept: Vec<usize> = addresses.filter_map(|address| state.add(address)).collect();
        let kept: Vec<String> = kept.into_iter().map(|at| state.list[at].text.clone()).collect();
        let current = state.list[state.current].text.clone();
        // The address that is in use stays, because it works.
        state.list.retain(|each| each.given || each.text == current || kept.contains(&each.text));
        state.current = state.find(&current).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_completed_or_refused() {
        let text = |address: &str| Address::parse(address).map(|a| a.text).map_err(|e| e.kind());
        assert_eq!(text("localhost"), Ok("localhost:6355".to_owned()));
        assert_eq!(text("http://10.0.0.1:7/"), Ok("10.0.0.1:7".to_owned()));
        assert_eq!(text("[::1]"), Ok("[::1]:6355".to_owned()));
        assert_eq!(text("[::1]:80"), Ok("[::1]:80".to_owned()));
        for bad in ["", "a b", "host:", "host:99999", "host:x", "ftp://x", "host:1/path", "::1:x"] {
            assert_eq!(text(bad), Err(ErrorKind::Invalid), "{bad:?}");
        }
    }

    fn endpoints(addresses: &[&str]) -> Endpoints {
        Endpoints::new(&addresses.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>())
            .expect("addresses")
    }

    #[tokio::test]
    async fn two_failures_of_one_address_skip_only_one_address() {
        let endpoints = endpoints(&["a:1", "b:2"]);
        let current = || endpoints.to(RouteKey::Nothing).0;
        assert_eq!(current(), "a:1");
        endpoints.failed("a:1");
        endpoints.failed("a:1");
        assert_eq!(current(), "b:2", "two failures of the same host skip only one address");
        endpoints.failed("b:2");
        assert_eq!(current(), "a:1", "configured addresses are always tried again");
    }

    #[tokio::test]
    async fn each_queue_and_shard_goes_to_its_leader_until_that_fails() {
        let endpoints = endpoints(&["a:1", "b:2"]);
        let to = |route_key| endpoints.to(route_key).0;
        let (mail, shard) = (RouteKey::Queue("mail"), RouteKey::Shard(ShardId(3)));
        assert!(endpoints.leads(mail, "c:3") && endpoints.leads(shard, "b:2"));
        assert!(!endpoints.leads(mail, "c:3"), "known already");
        assert!(!endpoints.leads(mail, ""), "nobody was named");
        assert_eq!([to(mail), to(shard), to(RouteKey::Queue("sms"))], ["c:3", "b:2", "a:1"]);
        endpoints.failed("c:3");
        assert_eq!([to(mail), to(shard)], ["a:1", "b:2"]);
        assert!(
            !endpoints.leads(mail, "c:3"),
            "this address was learned and cannot be reached, so it is not used again"
        );
        endpoints.forget(shard);
        assert_eq!(to(shard), "a:1");
    }

    #[tokio::test(start_paused = true)]
    async fn hosts_are_learned_used_after_failures_and_forgotten_when_they_are_removed() {
        let endpoints = endpoints(&["a:1"]);
        let current = || endpoints.to(RouteKey::Nothing).0;
        assert!(endpoints.look_around());
        assert!(!endpoints.look_around(), "once");
        endpoints.learn(["a:1", "b:2", "c:3", "not an address", ""].into_iter());
        assert_eq!(endpoints.len(), 3);
        endpoints.failed("a:1");
        assert_eq!(current(), "b:2");
        tokio::time::advance(DISCOVERY_RETRY_INTERVAL).await;
        assert!(endpoints.look_around(), "a failure may mean that hosts have changed");
        endpoints.learn(["c:3"].into_iter());
        assert_eq!((current().as_str(), endpoints.len()), ("b:2", 3), "the address in use is kept");
        endpoints.failed("b:2");
        assert_eq!(current(), "c:3");
        endpoints.learn(["c:3"].into_iter());
        assert_eq!(endpoints.len(), 2, "the configured address and the member are left");
        endpoints.failed("c:3");
        assert_eq!(current(), "a:1", "configured addresses are always tried again");
    }
}
