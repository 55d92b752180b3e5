//! Shares the slots of a queue among its receivers.
//!
//! A queue leases only so many tasks at a time. If they name their own URLs, a receiver that hangs would soon have all
//! of them. So each receiver has a *lane*, which may use only a part of the slots that are still free. Its other tasks
//! wait while it makes progress. When it does not, they are put off, and the queue leases others.
//!
//! Sources: Choudhury and Hahne, "Dynamic queue length thresholds" (1998).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

/// A lane uses one in so many free slots. Alone it gets 29 of 256, and 30 lanes that hang still leave some.
const FREE_PER_USED: usize = 8;
/// A lane in which no request has begun for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
const PUT_OFF_MAX: Duration = Duration::from_secs(30);

/// The tasks `T` that a worker has, by their receivers `R`.
pub(crate) struct ReceiverLanes<R, T> {
    /// Invariant: each has a task that runs or waits.
    lanes: BTreeMap<R, ReceiverLane<T>>,
    /// How many slots there are to share. `None` if the queue has a single receiver.
    pub(crate) slots: Option<usize>,
}

struct ReceiverLane<T> {
    running: usize,
    waiting: VecDeque<T>,
    moved_at: Instant,
}

/// What became of a task whose turn had come.
pub(crate) enum StartResult<T> {
    Started,
    /// It was given back, so the next one has its turn.
    Skipped,
    NoRoom(T),
}

impl<R: Ord, T> ReceiverLanes<R, T> {
    pub(crate) fn new() -> Self {
        Self { lanes: BTreeMap::new(), slots: None }
    }

    pub(crate) fn add(&mut self, receiver: R, task: T, now: Instant) {
        let lane = self.lanes.entry(receiver).or_insert(ReceiverLane {
            running: 0,
            waiting: VecDeque::new(),
            moved_at: now,
        });
        lane.waiting.push_back(task);
    }

    pub(crate) fn finished(&mut self, receiver: &R) {
        self.lanes.get_mut(receiver).expect("a lane stays while it has tasks").running -= 1;
    }

    /// Passes the tasks that may begin to `start`. Returns the tasks that should be put off, each with its delay.
    pub(crate) fn advance(
        &mut self,
        now: Instant,
        mut start: impl FnMut(T) -> StartResult<T>,
    ) -> Vec<(T, Duration)> {
        let running: usize = self.lanes.values().map(|lane| lane.running).sum();
        let mut free = self.slots.unwrap_or(usize::MAX).saturating_sub(running);
        let mut put_off = Vec::new();
        self.lanes.retain(|_, lane| {
            while lane.running * FREE_PER_USED <= free
                && let Some(task) = lane.waiting.pop_front()
            {
                match start(task) {
                    StartResult::Started => {}
                    StartResult::Skipped => continue,
                    StartResult::NoRoom(task) => {
                        lane.waiting.push_front(task);
                        break;
                    }
                }
                lane.running += 1;
                lane.moved_at = now;
                free = free.saturating_sub(1);
            }

            let still = now - lane.moved_at;
            if still >= STALLED_AFTER {
                put_off.extend(lane.waiting.drain(..).map(|task| (task, (2 * still).min(PUT_OFF_MAX))));
            }
            lane.running > 0 || !lane.waiting.is_empty()
        });
        put_off
    }

    pub(crate) fn has_waiting(&self) -> bool {
        self.lanes.values().any(|lane| !lane.waiting.is_empty())
    }

    /// Removes and returns the tasks that have not begun.
    pub(crate) fn take_waiting(&mut self) -> Vec<T> {
        self.lanes.values_mut().flat_map(|lane| lane.waiting.drain(..)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receivers_that_hang_leave_slots_for_others() {
        let mut lanes = ReceiverLanes { slots: Some(256), ..ReceiverLanes::new() };
        let now = Instant::now();
        let mut started = [0; 30];
        for receiver in 0..started.len() {
            for _ in 0..100 {
                lanes.add(receiver, receiver, now);
            }
            let put_off = lanes.advance(now, |receiver| {
                started[receiver] += 1;
                StartResult::Started
            });
            assert_eq!(put_off, [], "they may only be busy");
        }

        let running: usize = started.iter().sum();
        assert_eq!((started[0], running < 256), (29, true));
        assert_eq!(lanes.advance(now + STALLED_AFTER, |_| StartResult::Started).len(), 3_000 - running);
    }
}
