//! The table of all pools of a host, and how their sizes follow from its memory.
//!
//! The metrics, the page `docs/reference/limits.md` and the tests of shares are made from this table. So whatever
//! callers compete for belongs here, and not in a semaphore of its own.
//!
//! What clients *keep*, such as connections, grows in proportion to the memory. What only *passes through* grows much
//! later, because a longer queue in front of the same disk only makes calls slower.
//!
//! # Not here
//! - The memory for deliveries. The driver plans with it, and refuses nobody: `budget.rs`.
//!
//! Sources: ADR-0049.

use std::ops::Index;
use std::time::Duration;

use z4_net::ConnectionClass;
use z4_types::{ErrorKind, Failure, reason};

use crate::config::SizeLimits;
use crate::pool::ResourcePool;

/// How a pool is divided, and what a refused caller is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolRules {
    /// Of what the others leave, a user leaves one in this many free.
    pub leaves_one_in: usize,
    /// Each reserve is the size of the pool divided by this number.
    pub reserves_one_in: usize,
    /// The reason of a refusal. None if callers wait for their turn.
    pub reason: Option<&'static str>,
}

/// One user's fleet may take nearly all. Whoever is refused is better off at another host.
const FLEET: PoolRules =
    PoolRules { leaves_one_in: 16, reserves_one_in: 64, reason: Some(reason::HOST_FULL) };
/// The same for places on a leader, which no other host can offer.
const LEADER: PoolRules = PoolRules { reason: Some(reason::OVERLOADED), ..FLEET };
const MOST: PoolRules = PoolRules { leaves_one_in: 4, reserves_one_in: 8, ..LEADER };
/// What one user leaves must be enough for another one's largest batch.
const BATCHES: PoolRules = PoolRules { leaves_one_in: 3, ..MOST };
const HALF: PoolRules = PoolRules { leaves_one_in: 2, ..MOST };
const TURNS: PoolRules = PoolRules { reason: None, ..HALF };

/// When a refused caller should try again. Most calls end sooner.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The same for connections and streams, which last.
const FULL_RETRY_AFTER: Duration = Duration::from_secs(1);

macro_rules! pools {
    ($sizes:ident => $(#[doc = $doc:literal] $kind:ident($name:literal, $rules:ident, $size:expr),)*) => {
        /// One of the pools of a host.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum PoolKind {
            $(#[doc = $doc] $kind,)*
        }

        impl PoolKind {
            /// All pools.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Returns its name in metrics and errors. It ends with `_bytes` if the pool is memory.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            /// Returns what the pool counts.
            #[must_use]
            pub fn meaning(self) -> &'static str {
                match self { $(Self::$kind => $doc.trim(),)* }
            }

            /// Returns how the pool is divided.
            #[must_use]
            pub fn rules(self) -> PoolRules {
                match self { $(Self::$kind => $rules,)* }
            }

            /// Returns the size of its common part on a host with these sizes.
            #[must_use]
            pub fn size(self, $sizes: &SizeLimits) -> usize {
                match self { $(Self::$kind => $size,)* }
            }
        }
    };
}

pools! { sizes =>
    /// Connections to the service port that have made a call
    Connections("connections", FLEET, sizes.per_gib(2_560).min(places(ConnectionClass::Service, 20))),
    /// Open streams and long polls
    Streams("streams", FLEET, sizes.per_gib(6_144)),
    /// Memory for streams: workers' leased tasks and queues, and unsent responses
    StreamMemory("stream_bytes", FLEET, sizes.per_gib(256 << 20)),
    /// Other open calls
    Calls("calls", HALF, 8_192),
    /// Calls waiting for a leader, or for a queue that is moving
    Waiting("waiting_calls", HALF, 6_144),
    /// Requests that are being read or handled
    Requests("request_bytes", BATCHES, sizes.buffer(40 << 20)),
    /// Responses that clients have not read yet
    Answers("answer_bytes", MOST, sizes.buffer(24 << 20)),
    /// Commands and reads on their way to a shard, from any host
    Inbox("inbox_bytes", BATCHES, sizes.inbox_bytes / 5 * 4),
    // With its reserves, this must stay below what `z4-transport` accepts from one host.
    /// Calls and worker streams that this host forwards to other hosts
    Forwarded("forwarded_bytes", BATCHES, 48 << 20),
    /// Workers and lease calls on the shards that this host leads
    Consumers("consumers", LEADER, sizes.per_gib(20_000)),
    /// Calls waiting for a task to finish, on the shards that this host leads
    TaskWaits("task_waits", LEADER, sizes.per_gib(20_000)),
    // Every log entry with events wakes those of its queue, so their limit is CPU time.
    /// Calls waiting for task events, on the shards that this host leads
    EventWaits("event_waits", MOST, 4_096),
    /// Streams that watch a queue's events
    EventWatches("event_watches", MOST, sizes.per_gib(256).min(4_096)),
    /// Streams that watch cluster changes
    ClusterWatches("cluster_watches", MOST, 64),
    /// etcd API watchers, including their keys
    KeyWatchers("key_watcher_bytes", MOST, sizes.buffer(64 << 20)),
    // A scan over keys of a megabyte takes more than 20 MiB.
    /// Long reads, such as lists, and key-value reads with large responses
    Views("views", TURNS, sizes.per_gib(16).clamp(4, 16)),
    /// Large messages that are being converted from or to JSON
    Conversions("json_conversions", TURNS, 2),
    /// Webhook requests and connections. A low open file limit shrinks this pool
    Webhooks("webhook_bytes", MOST, sizes.buffer(128 << 20).min(webhook_bytes_max())),
    /// Connections to the HTTP port that have logged in
    HttpConnections("http_connections", MOST, 64.min(places(ConnectionClass::Http, 2))),
    /// Dashboard pages that are being rendered
    Pages("dashboard_pages", TURNS, 8),
    /// SQL connections that have logged in
    SqlConnections("sql_connections", FLEET, 2_000.min(places(ConnectionClass::Sql, 64))),
    /// Running SQL statements (`Z4_SQL_THREADS`)
    SqlThreads("sql_threads", TURNS, 4),
    /// Short statements such as `KILL` and `SET`
    SqlControl("sql_control_threads", TURNS, 2),
    /// Row pages being read for SQL statements on other hosts
    SqlPages("sql_page_threads", TURNS, 4),
    /// Frozen views held for SQL statements on other hosts
    SqlViews("sql_lent_views", MOST, 4_096),
    /// Packets, pages and results of SQL
    SqlBuffers("sql_buffer_bytes", MOST, sizes.buffer(128 << 20)),
    /// Prepared statements
    SqlPrepared("sql_prepared_bytes", MOST, sizes.buffer(32 << 20)),
}

/// What a connection takes of the pool `webhook_bytes`. So that pool also limits their descriptors.
pub const WEBHOOK_CONNECTION_BYTES: usize = 64 << 10;

fn webhook_bytes_max() -> usize {
    ConnectionClass::Webhooks.places().saturating_mul(WEBHOOK_CONNECTION_BYTES)
}

/// Returns how many connections there are descriptors for, if one in `parts` is left for reserves and new ones.
fn places(share: ConnectionClass, parts: usize) -> usize {
    share.places() - share.places() / parts
}

impl PoolKind {
    /// Returns the failure for a caller whose user holds `own`, in a pool of this `size`.
    pub(crate) fn refusal(self, own: Option<usize>, size: usize) -> Failure {
        let name = self.name();
        let state = match own {
            Some(own @ 1..) => {
                format!("your user has used up its share of this host's pool `{name}` ({own} of {size})")
            }
            _ => format!("this host's pool `{name}` is full (its size is {size})"),
        };
        let reason = self.rules().reason.unwrap_or(reason::OVERLOADED);
        let (advice, wait) = match reason {
            reason::HOST_FULL => {
                ("use another host, or raise Z4_MEMORY and `ulimit -n` on this host", FULL_RETRY_AFTER)
            }
            _ => ("try again later, or make fewer calls at a time", RETRY_AFTER),
        };
        Failure::new(ErrorKind::Overloaded, reason, format!("{state}; {advice}")).with_retry_after(wait)
    }
}

/// All pools of a host, by their [`PoolKind`].
#[derive(Debug)]
pub struct ResourcePools(Vec<ResourcePool>);

impl ResourcePools {
    /// Creates the pools of a host with these sizes.
    #[must_use]
    pub fn new(sizes: &SizeLimits) -> Self {
        Self(PoolKind::ALL.iter().map(|kind| ResourcePool::new(*kind, kind.size(sizes))).collect())
    }

    /// Returns a pool because of which no more clients should be sent here. That begins before a single fleet is
    /// refused.
    #[must_use]
    pub fn nearly_full(&self) -> Option<PoolKind> {
        [PoolKind::Connections, PoolKind::Streams]
            .into_iter()
            .find(|&kind| self[kind].used() * 8 >= self[kind].size() * 7)
    }
}

impl Index<PoolKind> for ResourcePools {
    type Output = ResourcePool;

    fn index(&self, kind: PoolKind) -> &ResourcePool {
        &self.0[kind as usize]
    }
}
