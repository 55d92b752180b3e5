//! The worker that all consumers of a client share: its state behind a mutex, and its background task.
//!
//! # Invariants
//! - None of the program's code runs while the mutex is held.

use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use z4_worker::dispatch::{HandlerId, RunId};

use super::Attempt;
use super::handler_state::HandlerState;
use super::stream;
use super::worker_state::WorkerState;
use crate::Client;
use crate::endpoints::steady_runtime;
use crate::pull::MACHINE;

pub(super) struct Worker {
    state: Mutex<WorkerState>,
    /// Wakes the stream when there may be something to send.
    pub(super) has_news: Arc<Notify>,
    /// Set when the last consumer has ended. The stream holds the only receiver.
    leaving: watch::Sender<bool>,
}

/// A client's latest worker, if it has one.
#[derive(Default)]
pub(crate) struct SharedWorker(Mutex<Weak<Worker>>);

/// A consumer's place in its worker. Dropping it removes the consumer.
pub(super) struct Registration {
    pub(super) worker: Arc<Worker>,
    pub(super) id: HandlerId,
}

impl Worker {
    pub(super) fn state(&self) -> MutexGuard<'_, WorkerState> {
        self.state.lock()
    }

    /// Returns the value through which a run's handler talks to this worker.
    pub(super) fn attempt(self: &Arc<Self>, run: RunId) -> Attempt {
        let worker = Arc::downgrade(self);
        Attempt::new(move |text| {
            if let Some(worker) = worker.upgrade() {
                worker.state().set_progress(run, text);
            }
        })
    }
}

impl Registration {
    /// Adds a consumer to the client's worker, or starts a new worker for it.
    pub(super) fn new(client: &Client, handler: HandlerState) -> Self {
        let mut shared = client.shared_worker().0.lock();
        if let Some(worker) = shared.upgrade() {
            let mut state = worker.state();
            if state.has_room_for(&handler) {
                return Self { id: state.add_handler(handler), worker: Arc::clone(&worker) };
            }
        }

        let has_news = Arc::new(Notify::new());
        let mut state = WorkerState::new(MACHINE.clone(), Arc::clone(&has_news));
        let id = state.add_handler(handler);
        let (leaving, is_leaving) = watch::channel(false);
        let worker = Arc::new(Worker { state: Mutex::new(state), has_news, leaving });

        *shared = Arc::downgrade(&worker);
        steady_runtime().spawn(stream::run(client.clone(), Arc::clone(&worker), is_leaving));
        Self { worker, id }
    }

    /// Removes the consumer. If it was the last one, waits for the worker to say goodbye, or to give up.
    pub(super) async fn leave(&self) {
        if self.remove() {
            self.worker.leaving.closed().await;
        }
    }

    /// Returns whether the worker has no consumers left.
    fn remove(&self) -> bool {
        let mut state = self.worker.state();
        state.remove_handler(self.id);
        self.worker.leaving.send_if_modified(|is_leaving| {
            *is_leaving = state.is_leaving();
            *is_leaving
        })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.remove();
    }
}

impl fmt::Debug for SharedWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedWorker").finish_non_exhaustive()
    }
}
