//! One attempt: posts a task, and reports what became of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use z4_service::{Delivery, Session};
use z4_tasks::command::{AttemptOutput, AttemptReport, LeaseVerdict, PauseQueue, Settlement};
use z4_tasks::outcome::CommandRefusal;
use z4_types::limits::INTERRUPTIONS_TO_ISOLATE;
use z4_types::{LeaseToken, QueueName};

use super::slots::RequestSlot;
use crate::http::Dialer;
use crate::outcome::Outcome;
use crate::target::{Target, own_url};
use crate::url::Url;

/// The leader renews it as long as a request runs. It is short, because the leases of a dead host fill the concurrency.
pub(super) const LEASE: z4_types::DurationMs = z4_types::DurationMs::from_secs(5);
const SETTLE_RETRY: Duration = Duration::from_millis(200);
// Webhooks use the same wait limits as other workers.
const READY_WAIT_MAX: Duration = Duration::from_millis(z4_worker::READY_WAIT_MAX.0);
const START_DELAY_MAX: Duration = Duration::from_millis(z4_worker::START_DELAY_MAX.0);

/// What all attempts of a queue need.
pub(super) struct Shared {
    pub(super) session: Session,
    pub(super) dialer: Arc<Dialer>,
    pub(super) queue: QueueName,
    /// Whether the last task that was announced has waited for more than [`START_DELAY_MAX`].
    pub(super) is_shard_slow: AtomicBool,
}

pub(super) struct Attempt {
    pub(super) task: Delivery,
    pub(super) url: Url,
    pub(super) target: Arc<Target>,
    /// Ends when the lease does, for example because the task was cancelled.
    pub(super) cancelled: oneshot::Receiver<()>,
    pub(super) arrived_at: Instant,
    /// Since when it waits only for a slot.
    pub(super) ready_at: Instant,
}

impl Attempt {
    /// Returns whether the task has waited too long to start. If it is given back, its time limit starts over.
    pub(super) fn has_waited_too_long(&self) -> bool {
        self.task.pick.has_time_limit && self.ready_at.elapsed() > READY_WAIT_MAX
    }

    pub(super) async fn run(
        mut self,
        shared: Arc<Shared>,
        mut slot: RequestSlot,
    ) -> (LeaseToken, RequestSlot) {
        // From here on the slot counts the task. A receiver that hangs must not keep the memory for deliveries.
        self.task.held = None;
        let pick = self.task.pick;

        let must_announce = pick.has_time_limit || pick.interruptions >= INTERRUPTIONS_TO_ISOLATE;
        if must_announce && !self.announce(&shared).await {
            shared.settle(vec![Settlement::new(pick.id, pick.token, LeaseVerdict::Unsent)]).await;
            return (pick.token, slot);
        }

        let began = Instant::now();
        let request = || self.target.request(&self.task, &self.url, shared.session.service().handle().wall());
        let answer = tokio::select! {
            biased;
            _ = self.cancelled => return (pick.token, slot),
            answer = shared.dialer.post(&self.url.origin, &mut slot.connection, request, self.target.timeout) => answer,
        };
        let run_micros = began.elapsed().as_micros() as u64;

        let Outcome { mut verdict, mut log, pauses_queue } =
            answer.map_or_else(Outcome::failed, |answer| Outcome::of(&answer, own_url(&self.task).is_some()));
        if pauses_queue {
            shared.pause().await;
        }
        if let LeaseVerdict::AckWith { result } = &verdict
            && let Some(Ok(payer)) = self.target.payer().map(|user| shared.session.service().session_of(user))
            && let Err(failure) = payer.count_results(result.len())
        {
            verdict = LeaseVerdict::Ack;
            log = format!("the answer was not kept: {}", failure.message);
        }

        let report = AttemptReport {
            run_micros,
            output: Some(Box::new(AttemptOutput { log, ..AttemptOutput::default() })),
        };
        shared.settle(vec![Settlement { id: pick.id, token: pick.token, verdict, report }]).await;
        (pick.token, slot)
    }

    /// Tells the shard that the task is starting. Returns false if an outage has cost it too much of its time limit.
    async fn announce(&self, shared: &Shared) -> bool {
        let pick = self.task.pick;
        let was_slow = shared.is_shard_slow.load(Ordering::Relaxed);

        // A time limit counts only once we have said that the task has begun, and after two interruptions only if it
        // runs alone. We take that back at once, because a task is never to blame if our host dies.
        let say =
            |is_alone| Settlement::new(pick.id, pick.token, LeaseVerdict::Alone { ttl: LEASE, is_alone });
        shared.settle(vec![say(true), say(false)]).await;

        // A shard that is always slow has no outage. Its tasks would never run.
        let is_slow = self.arrived_at.elapsed() > START_DELAY_MAX;
        shared.is_shard_slow.store(is_slow, Ordering::Relaxed);
        let had_outage = is_slow && !was_slow;
        !(pick.has_time_limit && had_outage)
    }
}

impl Shared {
    /// Tries until the shard has answered, however long an outage takes. The leader would renew a forgotten lease for
    /// ever, and a late ack saves the receiver a repeat.
    pub(super) async fn settle(&self, mut settlements: Vec<Settlement>) {
        while !self.session.service().handle().is_stopping() {
            match self.session.call().tasks().settle(settlements.clone()).await.as_deref() {
                Ok([Err(CommandRefusal::NoRoomForResult(_))]) => settlements[0].verdict = LeaseVerdict::Ack,
                Ok(answers)
                    if !answers
                        .iter()
                        .any(|answer| matches!(answer, Err(CommandRefusal::BucketMoved(_)))) =>
                {
                    return;
                }
                _ => sleep(SETTLE_RETRY).await,
            }
        }
    }

    /// If this fails, the next attempt does it.
    async fn pause(&self) {
        let note = "its receiver has answered 410 Gone".to_owned();
        let pause =
            PauseQueue { queue: self.queue.clone(), paused: true, note, author: "webhook".to_owned() };
        drop(self.session.call().queues().pause(pause).await);
    }
}
