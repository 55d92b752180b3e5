//! What all calls on a host share.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use z4_host::{Error, FOR_CLIENTS, HostHandle, LongPollSlots, PoolKind, ResourcePool};
use z4_task_shard::{TaskMetrics, TaskShardFactory};
use z4_types::{Failure, HostId, LeaderHint, ThreadSafe};

use crate::accounts::Accounts;
use crate::consumers::ConsumerTable;
use crate::denials::{DenialCounts, Denials};
use crate::forecast::{Forecast, ForecastHorizon};
use crate::kv::ObservedKvState;
use crate::passwords::Passwords;
use crate::response_cache::ResponseCache;
use crate::survey::Surveys;
use crate::task_queues::TaskQueues;

/// The name under which the registry stores the address of z4's own API on each host.
pub const API: &str = "api";

/// The service of one host. Clones are cheap.
#[derive(Clone)]
pub struct Service(pub(crate) ThreadSafe<Arc<Shared>>);

pub(crate) struct Shared {
    handle: HostHandle,
    pub(crate) accounts: Accounts,
    pub(crate) passwords: Passwords,
    pub(crate) keyring: crate::keyring::Keyring,
    pub(crate) webhooks: watch::Sender<Option<std::sync::Weak<dyn crate::webhooks::WebhookBackend>>>,
    pub(crate) denials: Denials,
    pub(crate) task_queues: TaskQueues,
    room: LongPollSlots,
    /// Empty if the program has no task shards.
    pub(crate) tasks: Arc<TaskShardFactory>,
    started: tokio::time::Instant,
    pub(crate) consumers: ConsumerTable,
    pub(crate) searches: crate::workers::search_table::QueueSearches,
    pub(crate) orphans: crate::workers::orphans::OrphanedSessions,
    pub(crate) lockouts: crate::workers::lockouts::LockedOutWorkers,
    pub(crate) keys: ObservedKvState,
    /// The locks of `CallContext::change_within_share`. Users are spread over them.
    pub(crate) share_checks: [Arc<tokio::sync::Mutex<()>>; 32],
    pub(crate) jobs: crate::recovery::Jobs,
    pub(crate) surveys: Surveys,
    pub(crate) signals: parking_lot::Mutex<crate::alerts::HostSignals>,
    pub(crate) forecasts: ResponseCache<ForecastHorizon, Forecast>,
    pub(crate) failures: ResponseCache<(), z4_tasks::FailureSummary>,
}

impl Service {
    /// Refuses a client while the cluster waits for its restore, or is being restored (ADR-0041).
    pub(crate) fn require_open(&self) -> Result<(), Failure> {
        if self.handle().is_forking() {
            return self.require_original();
        }
        if !self.handle().registry().is_closed() {
            return Ok(());
        }
        let what = "this cluster rejects requests until its restore has finished, so nothing was done; try again later, or see \
                    `z4t status`";
        let failure = Failure::new(z4_types::ErrorKind::Unavailable, z4_types::reason::RESTORING, what);
        Err(failure.with_retry_after(Duration::from_secs(1)))
    }

    /// Checks that this host may touch what a copy would share with its original (ADR-0076).
    ///
    /// # Errors
    /// `Unavailable` while its fork is unfinished. `Conflict` if it may be a copy, which only an operator can settle.
    pub fn require_original(&self) -> Result<(), Failure> {
        let Some(why) = self.handle().copy_hold() else { return Ok(()) };
        if !self.handle().is_forking() {
            return Err(Failure::new(z4_types::ErrorKind::Conflict, z4_types::reason::RECOVERY_REFUSED, why));
        }
        let failure = Failure::new(z4_types::ErrorKind::Unavailable, z4_types::reason::RESTORING, why);
        Err(failure.with_retry_after(Duration::from_secs(1)))
    }

    pub(crate) fn new(handle: HostHandle, stopping: watch::Receiver<bool>) -> Self {
        Self(ThreadSafe::new(Arc::new(Shared {
            accounts: Accounts::new(&handle),
            passwords: Passwords::default(),
            keyring: Default::default(),
            webhooks: watch::Sender::new(None),
            denials: Denials::default(),
            task_queues: TaskQueues::default(),
            room: LongPollSlots::new(handle.pools()[PoolKind::Waiting].clone(), stopping),
            tasks: handle.native().unwrap_or_else(|| TaskShardFactory::new(0)),
            started: tokio::time::Instant::now(),
            consumers: ConsumerTable::new(&handle),
            searches: Default::default(),
            orphans: Default::default(),
            lockouts: Default::default(),
            keys: ObservedKvState::default(),
            share_checks: Default::default(),
            jobs: Default::default(),
            surveys: Surveys::default(),
            signals: Default::default(),
            forecasts: ResponseCache::default(),
            failures: ResponseCache::default(),
            handle,
        })))
    }

    /// Returns the host, for what a door needs to know itself, such as the name of the cluster. Whatever a caller asks
    /// for must go through a [`CallContext`](crate::CallContext).
    #[must_use]
    pub fn handle(&self) -> &HostHandle {
        &self.0.handle
    }

    /// Returns one of the pools that the users of this host share.
    #[must_use]
    pub fn pool(&self, kind: PoolKind) -> &ResourcePool {
        &self.handle().pools()[kind]
    }

    /// Returns the name of the user who holds most of a pool, if that is one of the cluster's own users.
    #[must_use]
    pub fn largest_user(&self, kind: PoolKind) -> Option<String> {
        let user = self.pool(kind).largest_user().filter(|user| *user != 0)?;
        let table = self.0.accounts.table();
        table
            .by_name
            .values()
            .find(|account| account.claim.user == user)
            .map(|account| account.name.to_string())
    }

    /// Returns the places for calls that wait.
    #[must_use]
    pub fn room(&self) -> &LongPollSlots {
        &self.0.room
    }

    /// Returns the counters of the task shards of this host.
    #[must_use]
    pub fn task_metrics(&self) -> &TaskMetrics {
        &self.0.tasks.metrics
    }

    /// Clears the cached answers about a queue, so that the effect of a purge or a bulk change shows at once.
    pub(crate) fn forget_answers(&self, queue: &z4_types::QueueName) {
        self.0.forecasts.forget(queue);
        self.0.failures.forget(queue);
    }

    /// Returns how many callers this host has refused.
    #[must_use]
    pub fn denials(&self) -> DenialCounts {
        self.0.denials.counts().clone()
    }

    /// Returns whether the host is stopping. Then streams end and long polls return.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.room().is_closed() || self.handle().is_stopping()
    }

    /// Waits until the host is stopping.
    pub async fn stopping(&self) {
        self.room().closed().await;
    }

    /// Returns for how long the service has been running.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.0.started.elapsed()
    }

    /// Returns the address at which clients reach `host`. Empty if it is not known.
    #[must_use]
    pub fn address_of(&self, host: &HostId) -> String {
        let registry = self.handle().registry();
        let address = registry.host(host).and_then(|host| host.door(FOR_CLIENTS).or(host.door(API)));
        address.unwrap_or_default().to_owned()
    }

    /// Returns the failure for an error of the host. If another host leads the shard, the failure names it.
    #[must_use]
    pub fn failure(&self, error: Error) -> Failure {
        let mut failure = self.with_leader(error);

        // "No answer" alone would leave the caller guessing.
        let is_unanswered = failure.kind == z4_types::ErrorKind::OutcomeUnknown
            || failure.reason == z4_types::reason::NO_LEADER;
        if is_unanswered && let Some((host, impairment)) = self.handle().impaired_hosts().pop_first() {
            failure.message += &format!(" (host {host} is impaired: {impairment})");
        }
        failure
    }

    fn with_leader(&self, error: Error) -> Failure {
        let Error::NotLeader(shard) = error else { return error.into() };
        let Some(host) = self.handle().leader(shard).filter(|_| !self.handle().leads(shard)) else {
            return error.into();
        };
        z4_host::not_leader(shard, Some(LeaderHint { address: self.address_of(&host), host: host.0 }))
    }
}
