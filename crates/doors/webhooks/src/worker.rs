//! The worker of one queue: takes its tasks, and starts an attempt for each.
//!
//! It is a managed consumer (ADR-0032). So the leader renews its leases, tells it of cancelled tasks, and counts no
//! failure if its host dies. When another host becomes the leader, it connects there to finish what it has begun.
//!
//! # Invariants
//! - The settings are read after a task has arrived. So one that is pushed after a change never goes to the old URL.
//! - Credit limits nothing. The queue's concurrency does, which a queue with a webhook always has.

mod attempt;
mod slots;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::Instrument as _;
use z4_service::{
    Consumer, ConsumerEvent, Delivery, DeliveryStream, JobMonitor, LeaseRecall, Session, SubscribeRequest,
};
use z4_tasks::command::{AttemptOutput, LeaseVerdict, Settlement};
use z4_types::{Failure, LeaseToken, QueueName};

use crate::http::Dialer;
use crate::outcome::Outcome;
use crate::receiver_lanes::{ReceiverLanes, StartResult};
use crate::target::Target;
use attempt::{Attempt, LEASE, Shared};
use slots::{RequestSlot, RequestSlots};

const CREDIT_TASKS: u32 = 1_000;
const CREDIT_BYTES: u64 = 16 << 20;
/// How often a worker looks at what waits: tasks or idle connections.
const TICK: Duration = Duration::from_millis(100);
const PUT_OFF: &str =
    "not posted: slow requests fill the share of its receiver, or of the pool webhook_bytes";

pub(crate) struct Worker {
    shared: Arc<Shared>,
    subscription: SubscribeRequest,
    consumer: Option<(Consumer, DeliveryStream)>,
    is_stopping: bool,
    target: Option<Arc<Target>>,
    lanes: ReceiverLanes<crate::url::Origin, Attempt>,
    slots: RequestSlots,
    running: JoinSet<(LeaseToken, RequestSlot)>,
    /// Dropping one of these cancels the attempt with that lease.
    leases: BTreeMap<LeaseToken, oneshot::Sender<()>>,
}

impl Worker {
    pub(crate) fn new(session: Session, dialer: Arc<Dialer>, queue: QueueName) -> Self {
        let subscription = SubscribeRequest {
            queue: queue.clone(),
            name: format!("webhook@{}", session.service().handle().identity().host),
            id: String::new(),
            lease: LEASE,
            epoch: 0,
            keep_leases: false,
            held: None,
            is_managed: true,
            origin: Default::default(),
        };
        Self {
            slots: RequestSlots::new(session.service(), &queue),
            shared: Arc::new(Shared { session, dialer, queue, is_shard_slow: false.into() }),
            subscription,
            consumer: None,
            is_stopping: false,
            target: None,
            lanes: ReceiverLanes::new(),
            running: JoinSet::new(),
            leases: BTreeMap::new(),
        }
    }

    pub(crate) async fn run(mut self, mut stop: watch::Receiver<()>, monitor: JobMonitor) {
        while !self.is_stopping || !self.running.is_empty() {
            let mut pause = TICK;
            if self.consumer.is_none() {
                match self.connect().await {
                    Ok(consumer) => {
                        self.consumer = Some(consumer);
                        monitor.succeeded();
                    }
                    Err(failure) => pause = monitor.record_failure(&failure),
                }
            }
            self.start_attempts();

            let must_look_again =
                self.consumer.is_none() || self.lanes.has_waiting() || self.slots.has_idle();
            tokio::select! {
                biased;
                _ = stop.changed(), if !self.is_stopping => self.stop(),
                Some(finished) = self.running.join_next() => {
                    let (token, slot) = finished.expect("an attempt does not panic");
                    self.leases.remove(&token);
                    self.lanes.finished(&slot.origin);
                    self.slots.give_back(slot);
                }
                arrival = next_arrival(&mut self.consumer) => self.handle(arrival).await,
                () = sleep(pause), if must_look_again => {}
            }
        }

        if let Some((consumer, _)) = self.consumer {
            consumer.leave();
        }
    }

    async fn connect(&mut self) -> Result<(Consumer, DeliveryStream), Failure> {
        self.subscription.epoch += 1;
        self.subscription.held =
            (!self.subscription.id.is_empty()).then(|| self.leases.keys().copied().collect());
        let (consumer, arrivals) =
            self.shared.session.call().tasks().consume(self.subscription.clone()).await?;
        self.subscription.id.clone_from(&consumer.id);
        if !self.is_stopping {
            consumer.credit(CREDIT_TASKS, CREDIT_BYTES)?;
        }
        Ok((consumer, arrivals))
    }

    fn stop(&mut self) {
        self.is_stopping = true;
        if let Some((consumer, _)) = &self.consumer {
            consumer.close();
        }
        self.give_back_waiting();
    }

    async fn handle(&mut self, arrival: Option<ConsumerEvent>) {
        match arrival {
            Some(ConsumerEvent::Tasks(tasks)) => self.accept(tasks).await,
            Some(ConsumerEvent::Recall(LeaseRecall::Paused)) => self.give_back_waiting(),
            Some(ConsumerEvent::Recall(LeaseRecall::Revoked(leases))) => {
                for (token, _) in leases {
                    self.leases.remove(&token);
                }
            }
            None => {
                self.consumer = None;
                self.give_back_waiting();
                sleep(TICK).await;
            }
        }
    }

    async fn accept(&mut self, tasks: Vec<Delivery>) {
        if let Some((consumer, _)) = &self.consumer {
            let bytes = tasks.iter().map(|task| task.body.payload.len() as u64).sum();
            drop(consumer.credit(tasks.len() as u32, bytes));
        }

        let arrived_at = Instant::now();
        let target = match self.present_target().await {
            Ok(target) => target,
            Err(verdict) => {
                // They may come straight back.
                sleep(TICK).await;
                return self.settle(tasks.iter().map(|task| (task, verdict.clone())));
            }
        };
        for task in tasks {
            match target.url_of(&task) {
                Err(reason) => self.settle([(&task, LeaseVerdict::NackDead { reason })]),
                Ok(url) => {
                    let (cancel, cancelled) = oneshot::channel();
                    self.leases.insert(task.pick.token, cancel);
                    let (target, ready_at) = (Arc::clone(&target), Instant::now());
                    let attempt = Attempt { task, url, target, cancelled, arrived_at, ready_at };
                    self.lanes.add(attempt.url.origin.clone(), attempt, ready_at);
                }
            }
        }
    }

    /// Returns the queue's webhook as it is now, or what to do with tasks instead of posting them.
    async fn present_target(&mut self) -> Result<Arc<Target>, LeaseVerdict> {
        let Shared { session, queue, .. } = &*self.shared;
        let config = session.call().queues().config_for_use(queue).await.ok();
        let config = config
            .filter(|config| config.settings.has_webhook() && !self.is_stopping)
            .ok_or(LeaseVerdict::Unsent)?;

        let shared_slots = config.settings.webhook_hosts.as_ref().and(config.effective.concurrency);
        self.lanes.slots = shared_slots.map(|slots| slots as usize);
        if let Some(target) = self.target.clone().filter(|target| target.etag == config.etag) {
            return Ok(target);
        }
        let target =
            Target::open(session.service(), queue, &config).map_err(|why| Outcome::failed(why).verdict)?;
        Ok(Arc::clone(self.target.insert(Arc::new(target))))
    }

    fn start_attempts(&mut self) {
        self.slots.close_old();
        let mut skipped = Vec::new();
        let put_off = self.lanes.advance(Instant::now(), |attempt| {
            let Some(slot) =
                self.slots.take(&attempt.url.origin, attempt.target.payer(), attempt.task.size())
            else {
                return StartResult::NoRoom(attempt);
            };
            if attempt.has_waited_too_long() {
                self.slots.give_back(slot);
                skipped.push(attempt.task);
                return StartResult::Skipped;
            }
            self.running.spawn(attempt.run(Arc::clone(&self.shared), slot).in_current_span());
            StartResult::Started
        });

        self.settle(skipped.iter().map(|task| (task, LeaseVerdict::Unsent)));
        self.settle(
            put_off
                .iter()
                .map(|(attempt, delay)| (&attempt.task, LeaseVerdict::Release { delay: (*delay).into() })),
        );
    }

    fn give_back_waiting(&mut self) {
        let waiting = self.lanes.take_waiting();
        self.settle(waiting.iter().map(|attempt| (&attempt.task, LeaseVerdict::Unsent)));
    }

    /// Ends the leases of tasks that were not posted.
    fn settle<'a>(&mut self, tasks: impl IntoIterator<Item = (&'a Delivery, LeaseVerdict)>) {
        let mut settlements = Vec::new();
        for (task, verdict) in tasks {
            self.leases.remove(&task.pick.token);
            let mut settlement = Settlement::new(task.pick.id, task.pick.token, verdict);
            if matches!(settlement.verdict, LeaseVerdict::Release { .. }) {
                settlement.report.output =
                    Some(Box::new(AttemptOutput { log: PUT_OFF.to_owned(), ..AttemptOutput::default() }));
            }
            settlements.push(settlement);
        }
        if !settlements.is_empty() {
            let shared = Arc::clone(&self.shared);
            tokio::spawn(async move { shared.settle(settlements).await });
        }
    }
}

/// Returns `None` when the consumer was closed. Without one, it waits for ever.
async fn next_arrival(consumer: &mut Option<(Consumer, DeliveryStream)>) -> Option<ConsumerEvent> {
    let Some((_, arrivals)) = consumer else { return std::future::pending().await };
    poll_fn(|cx| arrivals.poll_next(cx)).await?.ok()
}
