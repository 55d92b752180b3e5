//! The memory that all SQL connections of a host share, outside of the engine.
//!
//! A limit for each connection is not enough: two thousand connections with one large statement each would need
//! gigabytes. So large packets, pages of rows and unsent results take a share of one budget. Small
//! packets take none, so a client can still log in and use KILL when the budget is spent.
//!
//! Prepared statements have another budget. An idle client can keep them for hours, and that must not stop all reads.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use z4_sql::Result;

use crate::errno;

/// Enough to merge the tasks of hundreds of queues, or to send a few of the largest rows.
pub(crate) const BUFFER_BYTES: usize = 128 << 20;
/// Enough for fifty thousand prepared statements of the usual size.
pub(crate) const PREPARED_BYTES: usize = 32 << 20;
/// A packet or a result of up to this size is not counted.
pub(crate) const FREE_BYTES: usize = 8 << 10;

#[derive(Clone)]
pub(crate) struct Memory {
    bytes_max: usize,
    free: Arc<Semaphore>,
}

/// A part of the budget. Dropping it gives it back.
#[derive(Default)]
pub(crate) struct Share {
    _permit: Option<OwnedSemaphorePermit>,
}

impl Memory {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, free: Arc::new(Semaphore::new(bytes_max)) }
    }

    pub(crate) fn take(&self, bytes: usize) -> Result<Share> {
        let bytes = bytes.min(self.bytes_max + 1) as u32;
        let permit = Arc::clone(&self.free).try_acquire_many_owned(bytes).map_err(|_| {
            errno::limit("the buffers for SQL are full: read fewer queues or smaller columns at once, close prepared statements, or try again later")
        })?;
        Ok(Share { _permit: Some(permit) })
    }

    /// Takes a share for something of which a connection has only a few at a time.
    pub(crate) fn take_if_large(&self, bytes: usize) -> Result<Share> {
        if bytes <= FREE_BYTES { Ok(Share::default()) } else { self.take(bytes) }
    }

    pub(crate) fn used(&self) -> usize {
        self.bytes_max - self.free.available_permits()
    }
}
