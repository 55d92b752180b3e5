//! A few threads for long work, which give way to the rest of the host.
//!
//! Threads are started when they are first needed, so a host that nobody asks in SQL has none. Work goes to the thread
//! that was used last, because its caches are warm. If all are busy, callers wait for their turn in a pool.
//!
//! A low priority is not enough to give way. It limits a thread's share of a core, but Linux still lets the thread
//! finish a time slice of some milliseconds while a push waits. So long work also offers its core to others, in
//! [`offer_core`].

use std::cell::Cell;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use z4_service::{PoolClaim, ResourcePool};
use z4_sql::Result;

use crate::errno;

/// How long a job works before it offers its core.
const SLICE: Duration = Duration::from_micros(100);
/// The first slice is this long, so short statements never offer their core. No slice is longer.
const SLICE_MAX: Duration = Duration::from_millis(3);
/// After waiting for its core, a job works for at least that time divided by this number. So it makes progress on a
/// machine that is always busy.
const WAIT_PER_WORK: u32 = 8;

thread_local! {
    /// When the job on this thread offers its core next.
    static NEXT_OFFER: Cell<Option<Instant>> = const { Cell::new(None) };
}

type Job<S> = Box<dyn FnOnce(&mut S) + Send>;

/// Threads that each keep a state `S` from one job to the next.
pub(crate) struct Threads<S> {
    name: &'static str,
    turns: ResourcePool,
    idle: Arc<Mutex<Vec<mpsc::Sender<Job<S>>>>>,
}

impl<S: Default + 'static> Threads<S> {
    pub(crate) fn new(name: &'static str, turns: ResourcePool) -> Self {
        Self { name, turns, idle: Arc::default() }
    }

    /// Runs `work` on one of the threads. If the future is dropped, work that has begun goes on and keeps its thread.
    /// A panic ends the thread, and the next job gets a new one.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        claim: PoolClaim,
        work: impl FnOnce(&mut S) -> T + Send + 'static,
    ) -> Result<T> {
        let turn = self.turns.turn(claim).await;
        let thread = self.idle.lock().pop();
        let thread = thread.map_or_else(|| self.start(), Ok)?;
        let (idle, itself) = (Arc::clone(&self.idle), thread.clone());
        let (reply, answer) = oneshot::channel();
        let job = move |state: &mut S| {
            NEXT_OFFER.set(Some(Instant::now() + SLICE_MAX));
            let done = work(state);
            idle.lock().push(itself);
            drop(turn);
            drop(reply.send(done));
        };
        thread.send(Box::new(job)).map_err(errno::internal)?;
        answer.await.map_err(|_| errno::internal("a SQL thread has panicked"))
    }

    pub(crate) fn busy(&self) -> usize {
        self.turns.used()
    }

    fn start(&self) -> Result<mpsc::Sender<Job<S>>> {
        let (sender, jobs) = mpsc::channel::<Job<S>>();
        let builder = std::thread::Builder::new().name(self.name.into()).stack_size(z4_sql::STACK_BYTES);
        let started = builder.spawn(move || {
            give_way();
            let mut state = S::default();
            jobs.into_iter().for_each(|job| job(&mut state));
        });
        started.map_err(|error| errno::busy(&format!("cannot start a thread ({error})")))?;
        Ok(sender)
    }
}

/// Lets other threads run first if the job has worked for a while. It usually only reads the clock. Unlike
/// [`z4_env::share_cpu`], it needs no low disk priority, with which a statement could wait seconds for one read.
pub(crate) fn offer_core() {
    let before = Instant::now();
    if NEXT_OFFER.get().is_some_and(|next| before >= next) {
        std::thread::yield_now();
        let after = Instant::now();
        NEXT_OFFER.set(Some(after + ((after - before) / WAIT_PER_WORK).clamp(SLICE, SLICE_MAX)));
    }
}

/// Lowers the priority of this thread, so that it gets a tenth of a core that others want too. With much less, it could
/// hold up the driver while it has a lock of the database's cache. Only Linux has this setting for single threads.
fn give_way() {
    z4_env::platform::lower_thread_priority();
}
