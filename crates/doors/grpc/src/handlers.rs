//! Runs the handlers of one connection, and counts those that wait for a thread.
//!
//! A connection must not read far ahead of its handlers (`turns.rs` says why). It is not enough to let other tasks go
//! first: the handlers may be in the queue of a thread that the operating system is not running at the moment. So each
//! handler is counted from the moment when it is woken until it runs.

use std::future::{Future, poll_fn};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicIsize};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};

use tokio::sync::Notify;

/// A connection reads on when at most this many of its handlers wait for a thread. Together with the requests of one
/// turn, that is fewer than the HTTP/2 library accepts.
const RUNNABLE_MAX: isize = 64;

/// The handlers of one connection. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Handlers(Arc<Counter>);

#[derive(Default)]
struct Counter {
    /// How many handlers wait for a thread. It can be negative for a moment, if one runs before it is counted.
    runnable: AtomicIsize,
    /// Notified when the number falls to [`RUNNABLE_MAX`].
    fallen: Notify,
}

/// The waker of one handler.
struct Handler {
    counter: Arc<Counter>,
    /// Whether the next wake-up has to be counted. It is false while the handler is counted, and after its end.
    is_asleep: AtomicBool,
    /// The waker of the handler's tokio task, which never changes.
    task: OnceLock<Waker>,
}

/// Keeps a handler from being counted after it has ended, also by a panic.
struct Running(Arc<Handler>);

impl Handlers {
    /// Waits until only a few handlers wait for a thread.
    pub(crate) async fn caught_up(&self) {
        while self.0.runnable.load(SeqCst) > RUNNABLE_MAX {
            self.0.fallen.notified().await;
        }
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Handlers {
    fn execute(&self, work: F) {
        let counter = Arc::clone(&self.0);
        counter.runnable.fetch_add(1, SeqCst);
        let handler = Arc::new(Handler { counter, is_asleep: AtomicBool::new(false), task: OnceLock::new() });
        let (waker, running, mut work) =
            (Waker::from(Arc::clone(&handler)), Running(handler), Box::pin(work));
        tokio::spawn(poll_fn(move |cx| {
            running.begin(cx.waker());
            work.as_mut().poll(&mut Context::from_waker(&waker))
        }));
    }
}

impl Running {
    /// Notes that the handler has got a thread.
    fn begin(&self, task: &Waker) {
        self.0.task.get_or_init(|| task.clone());
        self.uncount(true);
    }

    fn uncount(&self, counts_again: bool) {
        let Handler { counter, is_asleep, .. } = &*self.0;
        if !is_asleep.swap(counts_again, SeqCst) && counter.runnable.fetch_sub(1, SeqCst) == RUNNABLE_MAX + 1
        {
            counter.fallen.notify_one();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.uncount(false);
    }
}

impl Wake for Handler {
    fn wake(self: Arc<Self>) {
        if self.is_asleep.swap(false, SeqCst) {
            self.counter.runnable.fetch_add(1, SeqCst);
        }
        if let Some(task) = self.task.get() {
            task.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::rt::Executor as _;
    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn a_connection_waits_for_handlers_that_can_run_but_not_for_those_that_sleep() {
        const ALL: isize = 1_000;
        let (handlers, steps) = (Handlers::default(), Arc::new(AtomicIsize::new(0)));
        let (send, request) = watch::channel(());
        for _ in 0..ALL {
            let (steps, mut request) = (Arc::clone(&steps), request.clone());
            handlers.execute(async move {
                steps.fetch_add(1, SeqCst);
                request.changed().await.expect("is sent");
                steps.fetch_add(1, SeqCst);
            });
        }
        handlers.caught_up().await;
        assert!(steps.load(SeqCst) >= ALL - RUNNABLE_MAX);
        send.send_replace(());
        handlers.caught_up().await;
        assert!(steps.load(SeqCst) >= 2 * (ALL - RUNNABLE_MAX));
    }
}
