//! One attempt: posts a task, and reports what became of it.
//!
//! Only the receiver can make an attempt fail (P13). If we run out of DNS slots or sockets, the task goes back.
//! A time limit counts from the start of the request, however long the task has taken to get here.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Response;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use z4_service::{Delivery, Session};
use z4_tasks::command::{AttemptOutput, AttemptReport, LeaseVerdict, PauseQueue, Settlement};
use z4_tasks::outcome::{CommandRefusal, LeasedTask};
use z4_types::limits::INTERRUPTIONS_TO_ISOLATE;
use z4_types::{DurationMs, LeaseToken, QueueName};

use super::backpressure::{Backpressure, DEFAULT_PAUSE};
use super::refusals::HOST_PAUSE_MAX;
use super::slots::{RequestSlot, RequestSlots};
use crate::addresses::Unreachable;
use crate::http::Dialer;
use crate::outcome::Outcome;
use crate::target::{Target, own_url};
use crate::url::Url;

/// The leader renews it as long as a request runs. It is short, because the leases of a dead host fill the concurrency.
pub(super) const LEASE: DurationMs = DurationMs::from_secs(5);
const SETTLE_RETRY: Duration = Duration::from_millis(200);

/// What all attempts of a queue need.
pub(super) struct Shared {
    pub(super) session: Session,
    pub(super) dialer: Arc<Dialer>,
    pub(super) queue: QueueName,
    pub(super) slots: Mutex<RequestSlots>,
}

pub(super) struct Attempt {
    pub(super) shared: Arc<Shared>,
    pub(super) task: Delivery,
    pub(super) url: Url,
    pub(super) target: Arc<Target>,
    pub(super) backpressure: Backpressure,
}

impl Attempt {
    /// `cancelled` ends when the lease does, for example because the task was cancelled.
    pub(super) async fn run(mut self, mut slot: RequestSlot, cancelled: oneshot::Receiver<()>) -> LeaseToken {
        // From here on the slot counts the task. A receiver that hangs must not keep the memory for deliveries.
        self.task.held = None;
        let pick = self.task.pick;

        let began = Instant::now();
        let posted = tokio::select! {
            biased;
            _ = cancelled => None,
            posted = self.post(&mut slot) => Some(posted),
        };
        let took = began.elapsed();

        // The slot must be free before we report, because the report makes the shard send the receiver's next task.
        let answered_after = matches!(posted, Some(Ok(_))).then_some(took);
        self.shared.slots.lock().give_back(slot, answered_after);

        let settlements = match posted {
            None => return pick.token,
            Some(Ok(answer)) => {
                self.conclude(Outcome::of(&answer, own_url(&self.task).is_some()), took).await
            }
            Some(Err(Unreachable::Failed(why) | Unreachable::Forbidden(why))) => {
                self.conclude(Outcome::failed(why), took).await
            }
            Some(Err(Unreachable::Overloaded)) => {
                settlements(&pick, self.backpressure.not_sent(DEFAULT_PAUSE))
            }
        };

        // The report can take as long as an outage, and no slot counts the payload any more.
        drop(self.task);
        self.shared.settle(settlements).await;
        pick.token
    }

    async fn post(&self, slot: &mut RequestSlot) -> Result<Response<Bytes>, Unreachable> {
        let Shared { session, dialer, .. } = &*self.shared;
        let request = || self.target.request(&self.task, &self.url, session.service().handle().wall());
        let (origin, claim) = (&self.url.origin, self.target.claim);
        let time_limit = self.task.pick.time_limit.map(|limit| Duration::from_millis(limit.0));
        let posting =
            dialer.post(origin, claim, &mut slot.connection, request, self.target.timeout, time_limit);
        let announcing = async {
            self.announce().await;
            pending().await
        };
        tokio::select! {
            biased;
            posted = posting => posted,
            never = announcing => never,
        }
    }

    /// Tells the shard that the request has begun, and starts the task's time limit over.
    ///
    /// Until this arrives, reaching the time limit only interrupts the task. So the request does not wait for it, and
    /// a slow shard cannot take any of the receiver's time.
    async fn announce(&self) {
        let pick = self.task.pick;
        if !pick.has_time_limit && pick.interruptions < INTERRUPTIONS_TO_ISOLATE {
            return;
        }

        // After two interruptions, a time limit starts only if the task runs alone. We take that back at once, because
        // a task is never to blame if our host dies. The last verdict also makes the lease short again.
        let alone = |is_alone| LeaseVerdict::Alone { ttl: LEASE, is_alone };
        let full_time = pick.time_limit.map(|ttl| LeaseVerdict::Spare { ttl });
        let verdicts = [alone(true)].into_iter().chain(full_time).chain([alone(false)]);
        self.shared.settle(settlements(&pick, verdicts)).await;
    }

    /// Acts on the outcome of a request, and returns what the shard must be told.
    async fn conclude(&self, outcome: Outcome, took: Duration) -> Vec<Settlement> {
        let Outcome { mut verdict, mut log, pauses_queue, is_backpressure, retry_after } = outcome;
        let service = self.shared.session.service();
        if pauses_queue {
            self.shared.pause(&self.url).await;
        }

        if let LeaseVerdict::AckWith { result } = &verdict
            && let Some(Ok(payer)) = self.target.payer().map(|user| service.session_of(user))
            && let Err(failure) = payer.count_results(result.len())
        {
            verdict = LeaseVerdict::Ack;
            log = format!("the response was not stored: {}", failure.message);
        }

        let mut throttle = None;
        if is_backpressure {
            throttle = self.back_off(retry_after.unwrap_or(DEFAULT_PAUSE), &mut verdict);
        } else if matches!(verdict, LeaseVerdict::Ack | LeaseVerdict::AckWith { .. }) {
            self.shared.slots.lock().refusals.accepted(&self.url);
        }

        let pick = self.task.pick;
        let output = Some(Box::new(AttemptOutput { log, ..AttemptOutput::default() }));
        let report = AttemptReport { run_micros: took.as_micros() as u64, output };
        let mut all = settlements(&pick, throttle);
        all.push(Settlement { id: pick.id, token: pick.token, verdict, report });
        all
    }

    /// Handles a receiver's request for a pause. Replaces the failure in `verdict` while refusals are free, and returns
    /// the verdict that throttles the task's group.
    fn back_off(&self, pause: DurationMs, verdict: &mut LeaseVerdict) -> Option<LeaseVerdict> {
        let wall = self.shared.session.service().handle().wall();
        let now = Instant::now();
        let slots = &mut *self.shared.slots.lock();

        let group_pause = if self.backpressure.shares_host() { pause.min(HOST_PAUSE_MAX) } else { pause };
        if group_pause < pause {
            slots.refusals.pause(&self.url, pause, wall);
        }
        if !self.backpressure.is_enforced_by_shard() {
            // Nothing can end this pause early, so it must be short.
            let host_pause = Duration::from_millis(pause.min(HOST_PAUSE_MAX).0);
            slots.receivers.pause(&self.url.origin, now + host_pause);
        }

        let is_unavailable = slots.refusals.refused(&self.url.origin, pause, wall, now);
        if let Some(release) = self.backpressure.refused(pause, is_unavailable, wall) {
            *verdict = release;
        } else if let LeaseVerdict::Nack { slow_group: Some(span), .. } = verdict {
            *span = group_pause;
        }
        self.backpressure.throttle(group_pause)
    }
}

impl Shared {
    /// Tries until the shard has answered, however long an outage takes. The leader would renew a forgotten lease for
    /// ever, and a late ack saves the receiver a repeat.
    pub(super) async fn settle(&self, mut settlements: Vec<Settlement>) {
        let was_skipped = |answer: &Result<_, _>| {
            matches!(answer, Err(CommandRefusal::BucketMoved(_) | CommandRefusal::OverBudget))
        };
        while !self.session.service().handle().is_stopping() {
            match self.session.call().tasks().settle(settlements.clone()).await.as_deref() {
                Ok([Err(CommandRefusal::NoRoomForResult(_))]) => settlements[0].verdict = LeaseVerdict::Ack,
                Ok(answers) if !answers.iter().any(was_skipped) => return,
                _ => sleep(SETTLE_RETRY).await,
            }
        }
    }

    /// Pauses the queue, unless `gone` was replaced during the request. If this fails, the next attempt does it.
    async fn pause(&self, gone: &Url) {
        let config = self.session.call().queues().config_for_use(&self.queue).await.ok();
        let current = config.and_then(|config| Url::parse(config.settings.webhook.as_deref()?).ok());
        if current.as_ref() != Some(gone) {
            return;
        }

        let note = "its webhook receiver has answered 410 Gone".to_owned();
        let pause =
            PauseQueue { queue: self.queue.clone(), paused: true, note, author: "webhook".to_owned() };
        drop(self.session.call().queues().pause(pause).await);
    }
}

/// Returns a settlement of a lease for each verdict.
pub(super) fn settlements(
    lease: &LeasedTask,
    verdicts: impl IntoIterator<Item = LeaseVerdict>,
) -> Vec<Settlement> {
    verdicts.into_iter().map(|verdict| Settlement::new(lease.id, lease.token, verdict)).collect()
}
