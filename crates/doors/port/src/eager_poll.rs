//! Polls a task again at once when it wakes itself, without going through the scheduler.
//!
//! A connection that runs calls wakes itself all the time: a call gives an answer to HTTP/2, which wakes the connection
//! to send it. tokio takes that for a sign that there is more work than this thread can do, and wakes another thread.
//! That costs more than the call (ADR-0035).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// After this many rounds, other tasks get their turn. A round of a connection reads some dozen calls at most.
const ROUNDS_MAX: usize = 8;

/// Polls something again and again, as long as it wakes itself.
pub(crate) struct EagerPoller {
    shared: Arc<Shared>,
    waker: Waker,
}

#[derive(Default)]
struct Shared {
    task: AtomicWaker,
    is_polling: AtomicBool,
    is_woken: AtomicBool,
}

impl EagerPoller {
    pub(crate) fn new() -> Self {
        let shared = Arc::<Shared>::default();
        Self { waker: Waker::from(Arc::clone(&shared)), shared }
    }

    /// Calls `round`, and repeats that if it was woken meanwhile and has set its second argument in any round so far.
    /// Otherwise a wake-up goes to the scheduler, as usual.
    pub(crate) fn poll<T>(
        &self,
        cx: &Context<'_>,
        mut round: impl FnMut(&mut Context<'_>, &mut bool) -> Poll<T>,
    ) -> Poll<T> {
        let (shared, mut may_repeat) = (&*self.shared, false);
        shared.task.register(cx.waker());
        for _ in 0..ROUNDS_MAX {
            shared.is_polling.store(true, SeqCst);
            shared.is_woken.store(false, SeqCst);
            let poll = round(&mut Context::from_waker(&self.waker), &mut may_repeat);
            // In this order, a wake-up from another thread is either seen here, or goes to the scheduler.
            shared.is_polling.store(false, SeqCst);
            if poll.is_ready() || !shared.is_woken.load(SeqCst) {
                return poll;
            }
            if !may_repeat {
                break;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, SeqCst);
        if !self.is_polling.load(SeqCst) {
            self.task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs something that wakes itself `wakes` times. Returns the number of rounds, and whether the task was woken.
    fn run(wakes: usize, may_repeat: bool) -> (usize, bool) {
        let (task, rounds, mut count) = (EagerPoller::new(), EagerPoller::new(), 0);
        let poll = rounds.poll::<()>(&Context::from_waker(&task.waker), |cx, repeats| {
            (count, *repeats) = (count + 1, may_repeat);
            if count <= wakes {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        });
        assert!(poll.is_pending());
        let is_woken = task.shared.is_woken.load(SeqCst);
        rounds.waker.wake_by_ref();
        assert!(task.shared.is_woken.load(SeqCst), "a later wake-up reaches the task");
        (count, is_woken)
    }

    #[test]
    fn no_wake_up_is_lost_and_other_tasks_get_their_turn() {
        assert_eq!(run(0, true), (1, false));
        assert_eq!(run(2, true), (3, false));
        assert_eq!(run(2, false), (1, true));
        assert_eq!(run(usize::MAX, true), (ROUNDS_MAX, true));
    }
}
