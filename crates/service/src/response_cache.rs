//! Keeps expensive answers for some seconds, so that twenty open dashboards cost as much as one.
//!
//! Whoever computes an answer says how much work that was. We measure this in rows and not by a clock, because a busy
//! host would make every answer look expensive. A cheap answer is not kept, so small queues always show the present. An
//! expensive one is kept for a time in proportion to its work. Callers with the same question wait for each other, so
//! that only the first one computes.
//!
//! # Invariants
//! - At most [`QUESTIONS_MAX`] answers are kept. If all of them are still needed, others are computed each time.
//! # Not here
//! - Rights. An answer is the same for everybody who may ask the question, and callers check that first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout_at};
use z4_host::Error;
use z4_types::{Failure, QueueName};

use crate::deadline::Deadline;

/// How many answers of one kind are kept. The largest ones have about 50 KiB.
const QUESTIONS_MAX: usize = 256;
/// An answer is not kept if it has less work than this. That takes about a millisecond.
const CHEAP: u64 = 5_000;
/// How long an answer is kept for each unit of its work. This is some hundred times as long as the work takes.
const KEPT_PER_WORK: Duration = Duration::from_micros(40);
/// The shortest and the longest time for which an answer is kept.
const KEPT: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(15)];

/// An answer, and until when it may be used.
type Slot<A> = Arc<tokio::sync::Mutex<Option<(A, Instant)>>>;

/// The answers `A` to questions `Q` about queues. See the documentation of the module.
pub(crate) struct ResponseCache<Q, A>(Mutex<BTreeMap<(QueueName, Q), Slot<A>>>);

impl<Q, A> Default for ResponseCache<Q, A> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<Q: Ord, A: Clone> ResponseCache<Q, A> {
    /// Returns the kept answer, or else that of `compute`. This also returns its work, in rows that were read in order.
    pub(crate) async fn answer(
        &self,
        question: (QueueName, Q),
        deadline: Deadline,
        compute: impl Future<Output = Result<(A, u64), Failure>>,
    ) -> Result<A, Failure> {
        let slot = self.slot(question);
        let mut kept = timeout_at(deadline.at(), slot.lock()).await.map_err(|_| Error::Expired)?;
        if let Some(answer) = usable(&kept) {
            return Ok(answer.clone());
        }
        let (answer, work) = compute.await?;
        let span = KEPT_PER_WORK.saturating_mul(work.try_into().unwrap_or(u32::MAX)).clamp(KEPT[0], KEPT[1]);
        *kept = (work >= CHEAP).then(|| (answer.clone(), Instant::now() + span));
        Ok(answer)
    }

    /// Drops the answers about a queue.
    pub(crate) fn forget(&self, queue: &QueueName) {
        self.slots().retain(|(about, _), _| about != queue);
    }

    fn slot(&self, question: (QueueName, Q)) -> Slot<A> {
        let mut slots = self.slots();
        if slots.len() >= QUESTIONS_MAX && !slots.contains_key(&question) {
            slots.retain(|_, slot| slot.try_lock().map_or(true, |kept| usable(&kept).is_some()));
            if slots.len() >= QUESTIONS_MAX {
                return Slot::default();
            }
        }
        Arc::clone(slots.entry(question).or_default())
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<(QueueName, Q), Slot<A>>> {
        self.0.lock()
    }
}

fn usable<A>(kept: &Option<(A, Instant)>) -> Option<&A> {
    kept.as_ref().filter(|(_, until)| Instant::now() < *until).map(|(answer, _)| answer)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn mail() -> QueueName {
        QueueName::new("mail").expect("valid")
    }

    /// Asks a question whose present answer is `answer`.
    async fn ask(reuse: &ResponseCache<usize, u32>, question: usize, answer: u32, work: u64) -> u32 {
        let compute = async {
            tokio::task::yield_now().await;
            Ok((answer, work))
        };
        reuse.answer((mail(), question), Deadline::of(None, Duration::ZERO), compute).await.expect("answers")
    }

    #[tokio::test(start_paused = true)]
    async fn cheap_answers_are_fresh_and_expensive_ones_are_computed_once_for_a_while() {
        let reuse = ResponseCache::default();
        assert_eq!((ask(&reuse, 0, 1, CHEAP - 1).await, ask(&reuse, 0, 2, CHEAP - 1).await), (1, 2));
        let (first, second) = tokio::join!(ask(&reuse, 0, 3, 100_000), ask(&reuse, 0, 4, 100_000));
        assert_eq!(first, second, "one has waited for the other");
        advance(Duration::from_millis(3_999)).await;
        assert_eq!(ask(&reuse, 0, 5, u64::MAX).await, first);
        advance(Duration::from_millis(1)).await;
        assert_eq!(ask(&reuse, 0, 6, u64::MAX).await, 6);
        reuse.forget(&mail());
        assert_eq!(ask(&reuse, 0, 7, u64::MAX).await, 7);
    }

    #[tokio::test(start_paused = true)]
    async fn p10_only_some_answers_are_kept_and_old_ones_make_room() {
        let reuse = ResponseCache::default();
        for question in 0..=QUESTIONS_MAX {
            ask(&reuse, question, 1, u64::MAX).await;
        }
        assert_eq!((ask(&reuse, 0, 2, 0).await, ask(&reuse, QUESTIONS_MAX, 2, 0).await), (1, 2));
        advance(KEPT[1]).await;
        ask(&reuse, QUESTIONS_MAX, 3, u64::MAX).await;
        assert_eq!((ask(&reuse, QUESTIONS_MAX, 4, 0).await, reuse.slots().len()), (3, 1));
    }
}
