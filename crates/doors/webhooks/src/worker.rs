//! The worker of one queue: takes its tasks, and starts an attempt for each.
//!
//! It is a managed consumer (ADR-0032). So the leader renews its leases, tells it of cancelled tasks, and counts no
//! failure if its host dies. When another host becomes the leader, it connects there to finish what it has begun.
//!
//! # Invariants
//! - The settings are read after a task has arrived. So one that is pushed after a change never goes to the old URL.
//! - No task waits here: it is posted at once, or given back. So a task is never signed with a secret that was revoked
//!   while it waited, and only the shard's scheduler decides whose task is next.
//! - The worker says goodbye to the shard's latest leader, so that no lease stays behind and uses up the concurrency.
//! - Credit limits nothing. The queue's concurrency does, which a queue with a webhook always has.

mod attempt;
mod backpressure;
mod receivers;
mod refusals;
mod slots;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::Instrument as _;
use z4_service::{
    Consumer, ConsumerEvent, Delivery, DeliveryStream, JobMonitor, LeaseRecall, Session, SubscribeRequest,
};
use z4_tasks::command::{LeaseVerdict, Settlement};
use z4_types::{ClusterVersion, DurationMs, Failure, LeaseToken, QueueName};

use crate::http::Dialer;
use crate::target::Target;
use attempt::{Attempt, LEASE, Shared, settlements};
use backpressure::{Backpressure, DEFAULT_PAUSE};
use slots::{RequestSlot, RequestSlots};

const CREDIT_TASKS: u32 = 1_000;
const CREDIT_BYTES: u64 = 16 << 20;
/// How long a worker waits if it has lost its consumer, or cannot read the settings.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long it waits if it cannot open the secrets. That takes a person to fix.
const SECRETS_PAUSE: Duration = Duration::from_secs(1);
/// How often it looks for idle connections.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Worker {
    shared: Arc<Shared>,
    monitor: JobMonitor,
    subscription: SubscribeRequest,
    consumer: Option<(Consumer, DeliveryStream)>,
    is_stopping: bool,
    target: Option<Arc<Target>>,
    attempts: JoinSet<LeaseToken>,
    /// The reports about tasks that were not posted.
    give_backs: JoinSet<()>,
    /// Dropping one of these cancels the attempt with that lease.
    leases: BTreeMap<LeaseToken, oneshot::Sender<()>>,
}

impl Worker {
    pub(crate) fn new(session: Session, dialer: Arc<Dialer>, queue: QueueName, monitor: JobMonitor) -> Self {
        let subscription = SubscribeRequest {
            credit_group: None,
            queue: queue.clone(),
            name: format!("webhook@{}", session.service().handle().identity().host),
            id: String::new(),
            lease: LEASE,
            epoch: 0,
            keep_leases: false,
            held: None,
            is_managed: true,
            types: z4_tasks::TaskTypes::default(),
            origin: Default::default(),
        };
        let slots = Mutex::new(RequestSlots::new(session.service()));
        Self {
            shared: Arc::new(Shared { session, dialer, queue, slots }),
            monitor,
            subscription,
            consumer: None,
            is_stopping: false,
            target: None,
            attempts: JoinSet::new(),
            give_backs: JoinSet::new(),
            leases: BTreeMap::new(),
        }
    }

    /// Posts tasks until `stop` ends, and then finishes the requests that are open.
    pub(crate) async fn run(&mut self, mut stop: BoxFuture<'_, ()>) {
        let mut idle_checks = interval(IDLE_CHECK_INTERVAL);
        idle_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while !self.is_stopping || !self.attempts.is_empty() || !self.give_backs.is_empty() {
            let mut pause = RETRY_PAUSE;
            if self.consumer.is_none() {
                match self.connect().await {
                    Ok(consumer) => {
                        self.consumer = Some(consumer);
                        self.monitor.succeeded();
                    }
                    Err(failure) => pause = self.monitor.record_failure(&failure),
                }
            }

            let is_connected = self.consumer.is_some();
            let may_have_idle = !self.shared.slots.lock().is_empty();
            tokio::select! {
                biased;
                () = &mut stop, if !self.is_stopping => self.stop(),
                _ = idle_checks.tick(), if may_have_idle => self.shared.slots.lock().expire_idle(),
                Some(finished) = self.attempts.join_next() => {
                    self.leases.remove(&finished.expect("an attempt does not panic"));
                }
                Some(finished) = self.give_backs.join_next() => finished.expect("a report does not panic"),
                arrival = next_arrival(&mut self.consumer) => self.handle(arrival).await,
                () = sleep(pause), if !is_connected => {}
            }
        }
    }

    /// Ends this worker's remaining leases, after [`Worker::run`].
    ///
    /// A lease that is committed during a change of leader never reaches us. Only the new leader can end it, and only
    /// if we tell it who we are. So we always connect again, because we may not have heard of the change yet.
    ///
    /// An outage can last for any time, and leases don't expire during it. So we keep trying until `give_up` ends.
    pub(crate) async fn leave(mut self, give_up: impl Future<Output = ()>) {
        let has_ever_connected = !self.subscription.id.is_empty();
        if has_ever_connected {
            tokio::select! {
                biased;
                () = self.reconnect() => {}
                () = give_up => {}
            }
        }
        if let Some((consumer, _)) = self.consumer {
            consumer.leave();
        }
    }

    /// Connects to the latest leader, and waits for one if there is none.
    async fn reconnect(&mut self) {
        while !self.shared.session.service().handle().is_stopping() {
            match self.connect().await {
                Ok(consumer) => {
                    self.consumer = Some(consumer);
                    return;
                }
                Err(failure) if failure.kind.is_temporary() => sleep(RETRY_PAUSE).await,
                Err(_) => return,
            }
        }
    }

    async fn connect(&mut self) -> Result<(Consumer, DeliveryStream), Failure> {
        self.subscription.epoch += 1;
        self.subscription.held =
            (!self.subscription.id.is_empty()).then(|| self.leases.keys().copied().collect());
        let (consumer, arrivals) =
            self.shared.session.call().tasks().consume(self.subscription.clone()).await?;
        self.subscription.id.clone_from(&consumer.id);
        if self.is_stopping {
            // Otherwise the leader would take us for a healthy consumer that can do the new worker's tasks.
            consumer.close();
        } else {
            consumer.credit(CREDIT_TASKS, CREDIT_BYTES)?;
        }
        Ok((consumer, arrivals))
    }

    fn stop(&mut self) {
        self.is_stopping = true;
        if let Some((consumer, _)) = &self.consumer {
            consumer.close();
        }
    }

    async fn handle(&mut self, arrival: Option<ConsumerEvent>) {
        match arrival {
            Some(ConsumerEvent::Tasks(tasks)) => self.accept(tasks).await,
            // A pause lets open requests finish.
            Some(ConsumerEvent::Recall(LeaseRecall::Paused | LeaseRecall::CreditReset)) => {}
            Some(ConsumerEvent::Recall(LeaseRecall::Revoked(leases))) => {
                for (token, _) in leases {
                    self.leases.remove(&token);
                }
            }
            None => {
                self.consumer = None;
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn accept(&mut self, tasks: Vec<Delivery>) {
        if let Some((consumer, _)) = &self.consumer {
            let bytes = tasks.iter().map(|task| task.body.payload.len() as u64).sum();
            drop(consumer.credit(tasks.len() as u32, bytes));
        }

        let not_posted: Vec<Settlement> = match self.present_target().await {
            Ok(target) => tasks.into_iter().flat_map(|task| self.start(task, &target)).collect(),
            Err(pause) => {
                // They may come straight back.
                sleep(pause).await;
                tasks.iter().flat_map(|task| settlements(&task.pick, [LeaseVerdict::Unsent])).collect()
            }
        };
        if !not_posted.is_empty() {
            let shared = Arc::clone(&self.shared);
            self.give_backs.spawn(async move { shared.settle(not_posted).await });
        }
    }

    /// Returns the queue's webhook as it is now, or how long to wait before the tasks are given back.
    async fn present_target(&mut self) -> Result<Arc<Target>, Duration> {
        let Shared { session, queue, slots, .. } = &*self.shared;
        let config = session.call().queues().config_for_use(queue).await.ok();
        let config = config.filter(|config| config.settings.has_webhook() && !self.is_stopping);
        let config = config.ok_or(RETRY_PAUSE)?;

        let shared_concurrency = config.settings.webhook_hosts.as_ref().and(config.effective.concurrency);
        slots.lock().shared_concurrency = shared_concurrency.map(|limit| limit as usize);
        if let Some(target) = self.target.clone().filter(|target| target.etag == config.etag) {
            return Ok(target);
        }

        // A secret that this host cannot open is no failure of the tasks. They wait, and `status` says why.
        let target = Target::open(session.service(), queue, &config).map_err(|why| {
            self.monitor.record_failure(&why);
            SECRETS_PAUSE
        })?;
        self.monitor.succeeded();
        Ok(Arc::clone(self.target.insert(Arc::new(target))))
    }

    /// Starts the attempt for a task. If that is not possible, returns what the shard must be told instead.
    fn start(&mut self, task: Delivery, target: &Arc<Target>) -> Vec<Settlement> {
        let url = match target.url_of(&task) {
            Ok(url) => url,
            Err(reason) => return settlements(&task.pick, [LeaseVerdict::NackDead { reason }]),
        };
        let host = self.shared.session.service().handle();
        let backpressure = Backpressure::of(&task, host.registry().has_version(ClusterVersion::THIRD));

        let wall = host.wall();
        let url_pause = self.shared.slots.lock().refusals.pause_of(&url, wall);
        if let Some(release) = url_pause.and_then(|pause| backpressure.put_off(pause, wall)) {
            return settlements(&task.pick, [release]);
        }

        let attempt =
            Attempt { shared: Arc::clone(&self.shared), task, url, target: Arc::clone(target), backpressure };

        match self.take_slot(&attempt) {
            Ok(slot) => {
                let (cancel, cancelled) = oneshot::channel();
                self.leases.insert(attempt.task.pick.token, cancel);
                self.attempts.spawn(attempt.run(slot, cancelled).in_current_span());
                Vec::new()
            }
            Err(pause) => settlements(&attempt.task.pick, backpressure.not_sent(pause)),
        }
    }

    /// Returns a slot for an attempt, or for how long to pause the task's group.
    fn take_slot(&self, attempt: &Attempt) -> Result<RequestSlot, DurationMs> {
        let Attempt { task, url, target, backpressure, .. } = attempt;
        let mut slots = self.shared.slots.lock();
        if !backpressure.is_enforced_by_shard()
            && let Some(left) = slots.receivers.pause_left(&url.origin, Instant::now())
        {
            return Err(left.into());
        }

        // A throttled group gets its next task when one of its requests ends. If it has none, it needs a pause.
        let slot = slots.take(&url.origin, target, task);
        slot.ok_or_else(|| match slots.is_group_busy(task) {
            true => DurationMs(0),
            false => DEFAULT_PAUSE.max(slots.receivers.reserve_return(&url.origin, Instant::now()).into()),
        })
    }
}

/// Returns `None` when the consumer was closed. Without one, it waits for ever.
async fn next_arrival(consumer: &mut Option<(Consumer, DeliveryStream)>) -> Option<ConsumerEvent> {
    let Some((_, arrivals)) = consumer else { return std::future::pending().await };
    poll_fn(|cx| arrivals.poll_next(cx)).await?.ok()
}
