//! The circuit breaker of a queue: if nearly all deliveries fail, it pauses the queue for a while.
//!
//! When a service that the consumers need is down, every task fails. Retries would use up their attempts, and put
//! more load on the service. So the queue pauses, waits for a cool-down, and then tries with a single task, the
//! *probe*:
//!
//! ```text
//!            most deliveries fail           cool-down is over            the probe succeeds
//!   closed ───────────────────────▶ open ─────────────────────▶ half-open ─────────────────────▶ closed
//!                                     ▲                              │ it fails
//!                                     └──────────────────────────────┘
//! ```
//! The breaker counts successes and failures in a time window, and then starts a new window. It ignores tasks that
//! were given back, and failures that only ask for a pause of the task's group. An open breaker is a normal pause
//! with an end time, and its note says what was seen. If the probe is given back, another task becomes the probe.
//!
//! # Invariants
//! - The decision depends only on log entries and elapsed time, so every replica pauses the queue at the same
//!   entry.
//! - It never replaces a pause that somebody asked for. After a resume it starts counting from zero.
//! - If the settings change while it is open, the new cool-down applies at once. Without a breaker in the
//!   settings, it closes.
//! # Caveats
//! - Windows do not overlap. If failures are spread over the end of one and the start of the next, the breaker may
//!   miss them.

use z4_types::limits::NOTE_BYTES_MAX;
use z4_types::{LeaseToken, Millis};

use crate::bucket::Bucket;
use crate::clock::Elapsed;
use crate::codec::cut;
use crate::queue::paused::PauseInfo;
use crate::rows::stored_texts::StoredText;
use crate::rows::{DeliveryState, State};
use crate::settings::BreakerSettings;
use crate::{ReplicaFault, RowStore};

impl Bucket {
    /// Counts the end of a delivery. `failure` contains the reason if it failed. May pause the queue, or resume it
    /// after a successful probe.
    pub(crate) fn delivery_ended(
        &mut self,
        store: &mut dyn RowStore,
        state: &State,
        failure: Option<&str>,
    ) -> Result<(), ReplicaFault> {
        let queue = self.queue(state.queue)?;
        let breaker = queue.effective.breaker;
        let is_probe = queue.served.probe == state.token;
        if breaker.is_none() && !is_probe {
            return Ok(());
        }
        let now = self.time().elapsed;
        if is_probe {
            self.forget_seen(state.queue)?;
            return match (failure, breaker) {
                (Some(reason), Some(breaker)) => {
                    self.trip(store, state.queue, &breaker, StoredText::ProbeFailed { reason })
                }
                _ => {
                    self.configure(store, state.queue, |config| config.paused = None)?;
                    self.touch(state.queue)
                }
            };
        }
        let Some(breaker) = breaker else { return Ok(()) };
        if queue.config.as_ref().is_some_and(|config| config.paused.is_some()) {
            return Ok(());
        }
        let served = &mut self.queue_mut(state.queue)?.served;
        if now >= served.window + breaker.window {
            *served = DeliveryState { bucket: served.bucket, window: now, ..DeliveryState::default() };
        }
        served.ended = served.ended.saturating_add(1);
        let Some(reason) = failure else { return Ok(()) };
        served.failed = served.failed.saturating_add(1);
        let (ended, failed) = (served.ended, served.failed);
        let percent = u64::from(breaker.failure_percent.clamp(1, 100));
        if ended < breaker.deliveries.max(1) || u64::from(failed) * 100 < u64::from(ended) * percent {
            return Ok(());
        }
        let span = now.since(served.window);
        self.forget_seen(state.queue)?;
        let seen = StoredText::BreakerTripped { failed, ended, span, reason };
        self.trip(store, state.queue, &breaker, seen)
    }

    /// Pauses a queue because too many deliveries have failed, until the end of the cool-down.
    fn trip(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        breaker: &BreakerSettings,
        seen: StoredText<'_>,
    ) -> Result<(), ReplicaFault> {
        let since = self.time().wall;
        let note = cut(&seen.to_string(), NOTE_BYTES_MAX).to_owned();
        let until = Some(Millis(ends(self.time().elapsed, breaker).0));
        let paused = PauseInfo { since, note, author: StoredText::BreakerAuthor.to_string(), until };
        self.configure(store, queue, |config| config.paused = Some(paused))?;
        // Consumers that wait for this queue learn when it may continue.
        self.touch(queue)
    }

    /// Clears the note of an open circuit breaker, which quotes the error of a task.
    pub(crate) fn clear_breaker_note(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
    ) -> Result<(), ReplicaFault> {
        let paused = self.queue(number)?.config.as_ref().and_then(|config| config.paused.clone());
        let Some(paused) = paused.filter(|paused| paused.until.is_some()) else { return Ok(()) };
        self.configure(store, number, |config| {
            config.paused = Some(PauseInfo { note: String::new(), ..paused })
        })
    }

    /// Applies changed settings to a circuit breaker that is open now.
    pub(crate) fn tune_breaker(&mut self, store: &mut dyn RowStore, number: u32) -> Result<(), ReplicaFault> {
        let queue = self.queue(number)?;
        let paused = queue.config.as_ref().and_then(|config| config.paused.as_ref());
        let Some((since, until)) = paused.and_then(|paused| Some((paused.since, paused.stored_until()?)))
        else {
            return Ok(());
        };
        let Some(breaker) = queue.effective.breaker else {
            self.forget_seen(number)?;
            self.configure(store, number, |config| config.paused = None)?;
            return self.touch(number);
        };
        let open_for = self.time().wall.since(since);
        let now_until = ends(self.time().elapsed - open_for, &breaker);
        if now_until == until {
            return Ok(());
        }
        self.configure(store, number, |config| {
            config.paused.iter_mut().for_each(|paused| paused.until = Some(Millis(now_until.0)));
        })?;
        self.touch(number)
    }

    fn forget_seen(&mut self, queue: u32) -> Result<(), ReplicaFault> {
        let served = &mut self.queue_mut(queue)?.served;
        *served = DeliveryState { bucket: served.bucket, probe: LeaseToken(0), ..DeliveryState::default() };
        Ok(())
    }
}

/// Returns when the cool-down ends, in elapsed time, if the circuit breaker opened at `since`.
fn ends(since: Elapsed, breaker: &BreakerSettings) -> Elapsed {
    (since + breaker.cool_down).min(Elapsed::MAX_NAMEABLE)
}
