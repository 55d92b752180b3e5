//! A few threads for long work, which give way to the rest of the host.
//!
//! Threads are started when they are first needed, so a host that nobody asks in SQL has none. Work goes to the thread
//! that was used last, because its caches are warm. If all are busy, callers wait in the order of their arrival.

use std::sync::{Arc, Mutex, PoisonError, mpsc};

use tokio::sync::{Semaphore, oneshot};
use z4_sql::Result;

use crate::errno;

type Job<S> = Box<dyn FnOnce(&mut S) + Send>;

/// Threads that each keep a state `S` from one job to the next.
pub(crate) struct Threads<S> {
    name: &'static str,
    count: usize,
    turns: Arc<Semaphore>,
    idle: Arc<Mutex<Vec<mpsc::Sender<Job<S>>>>>,
}

impl<S: Default + 'static> Threads<S> {
    pub(crate) fn new(name: &'static str, count: usize) -> Self {
        Self { name, count, turns: Arc::new(Semaphore::new(count)), idle: Arc::default() }
    }

    /// Runs `work` on one of the threads. If the future is dropped, work that has begun goes on and keeps its thread.
    /// A panic ends the thread, and the next job gets a new one.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut S) -> T + Send + 'static,
    ) -> Result<T> {
        let turn = Arc::clone(&self.turns).acquire_owned().await.map_err(errno::internal)?;
        let thread = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let thread = thread.map_or_else(|| self.start(), Ok)?;
        let (idle, itself) = (Arc::clone(&self.idle), thread.clone());
        let (reply, answer) = oneshot::channel();
        let job = move |state: &mut S| {
            let done = work(state);
            idle.lock().unwrap_or_else(PoisonError::into_inner).push(itself);
            drop(turn);
            drop(reply.send(done));
        };
        thread.send(Box::new(job)).map_err(errno::internal)?;
        answer.await.map_err(|_| errno::internal("a SQL thread has panicked"))
    }

    pub(crate) fn busy(&self) -> usize {
        self.count - self.turns.available_permits()
    }

    fn start(&self) -> Result<mpsc::Sender<Job<S>>> {
        let (sender, jobs) = mpsc::channel::<Job<S>>();
        let builder = std::thread::Builder::new().name(self.name.into()).stack_size(z4_sql::STACK_BYTES);
        let started = builder.spawn(move || {
            give_way();
            let mut state = S::default();
            jobs.into_iter().for_each(|job| job(&mut state));
        });
        started.map_err(|error| errno::limit(format!("cannot start a thread ({error}); try again later")))?;
        Ok(sender)
    }
}

/// Lowers the priority of this thread, so that it gets a tenth of a core that others want too. With much less, it could
/// hold up the driver while it has a lock of the database's cache. Only Linux has this setting for single threads.
fn give_way() {
    if cfg!(target_os = "linux")
        && let Err(error) = rustix::process::nice(10)
    {
        tracing::debug!(%error, "cannot lower the priority of a SQL thread");
    }
}
