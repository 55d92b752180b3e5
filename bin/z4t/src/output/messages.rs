//! Writes to stderr. A worker that runs commands does so in a separate thread.
//!
//! A write blocks while nobody reads. That would stop a worker's only thread, and with it its leases, time limits and
//! signals. So a [`WriterThread`] queues the messages. Commands wait for [`room`], and what still does not fit is
//! dropped.

use std::io::{Write as _, stderr};
use std::sync::{LazyLock, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::failure::Failure;

/// While this many bytes are queued, the output of commands is not read.
const BUSY_BYTES: usize = 1 << 20;
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// When the worker is told to stop, it gives up on a reader that has taken nothing for this long.
const READER_TIMEOUT: Duration = Duration::from_secs(5);

static QUEUE: Mutex<Option<mpsc::Sender<Vec<u8>>>> = Mutex::new(None);
static QUEUED_BYTES: LazyLock<watch::Sender<usize>> = LazyLock::new(watch::Sender::default);

/// Makes writes go through a thread for as long as it exists, or for good if the reader is stuck.
pub(crate) struct WriterThread(());

impl WriterThread {
    pub(crate) fn start() -> Result<Self, Failure> {
        let (queue, queued) = mpsc::channel::<Vec<u8>>();
        let write_all = move || {
            for bytes in queued {
                let _ = stderr().write_all(&bytes);
                QUEUED_BYTES.send_modify(|queued| *queued -= bytes.len());
            }
        };
        let started = std::thread::Builder::new().spawn(write_all);
        started.map_err(|error| Failure::Failed(format!("cannot start a thread: {error}")))?;
        *QUEUE.lock() = Some(queue);
        Ok(Self(()))
    }

    /// Waits until the queue is written. After `stop`, it waits only for as long as the reader makes progress.
    pub(crate) async fn finish(self, stop: impl Future<Output = ()>) {
        let mut queued = QUEUED_BYTES.subscribe();
        tokio::select! {
            _ = queued.wait_for(|queued| *queued == 0) => return,
            () = stop => {}
        }
        while *queued.borrow_and_update() > 0 {
            if tokio::time::timeout(READER_TIMEOUT, queued.changed()).await.is_err() {
                return;
            }
        }
    }
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        if *QUEUED_BYTES.borrow() == 0 {
            *QUEUE.lock() = None;
        }
    }
}

/// Writes or queues some bytes. Errors are ignored: there is no other place to report them.
pub(crate) fn write(bytes: Vec<u8>) {
    let Some(queue) = QUEUE.lock().clone() else { return drop(stderr().write_all(&bytes)) };
    if !bytes.is_empty() && *QUEUED_BYTES.borrow() < QUEUED_BYTES_MAX {
        QUEUED_BYTES.send_modify(|queued| *queued += bytes.len());
        drop(queue.send(bytes));
    }
}

/// Waits until the reader has caught up with most of the queue.
pub(crate) async fn room() {
    drop(QUEUED_BYTES.subscribe().wait_for(|queued| *queued < BUSY_BYTES).await);
}
