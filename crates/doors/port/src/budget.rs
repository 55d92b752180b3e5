//! Limits for the memory and the number of calls (P10).
//!
//! Every byte of a request is counted when it arrives, against one budget for the whole port, and is given back
//! when the request has been handled. Only bytes that have arrived count. The length that a message announces
//! costs nothing, because it takes five bytes to announce 16 MiB.
//!
//! If the budget is used up, the call whose bytes come next is refused, and told when to try again. Suppose all
//! messages were treated alike, and a hundred large ones arrived at the same time: each would get half of the
//! memory that it needs, and all of them would be refused. So a message may use more of the budget the more of it
//! has arrived. New messages are refused first, and those that are almost complete get through. A message that
//! arrives in one piece, as most do, may use the whole budget.
//!
//! Calls are counted, too. Most end within milliseconds, but some wait until something happens: long polls,
//! streams, and calls for a shard that has no leader. These may use only a part of the places, so that there is
//! always room for short calls (`z4_host::WaitingRoom`).
//!
//! # Invariants
//! - All messages together never hold more than `BUDGET_BYTES_MAX`.
//! - Nobody waits for memory, so half-read messages cannot wait for each other.
//!
//! # The most memory that clients can use
//! This is the worst case, with every limit reached at once:
//!
//! | what | limit | MiB |
//! |---|---|---|
//! | messages, from their first bytes until the command or the answer is encoded | `BUDGET_BYTES_MAX` | 48 |
//! | answers that clients have not read | `UNREAD_BYTES_MAX` | 24 |
//! | bytes that no handler has read, in the windows of HTTP/2 or the buffers of HTTP/1 | `CONNECTIONS_MAX` × `CONNECTION_WINDOW_BYTES` = 1,024 × 128 KiB | 128 |
//! | open calls, about 8 KiB each | `CALLS_MAX` = 8,192 | 64 |
//! | pages of watched events, one waiting and one being sent | 2 × `WATCHES_MAX` = 512 × 16 KiB | 8 |
//!
//! TLS adds up to 32 KiB of read buffer and 80 KiB inside rustls for each connection, which is 112 MiB more on a
//! secured host.
//!
//! Without it, that is 272 MiB. Together with the host's working sets (144), inbox (48), outbox (48) and page cache
//! (48), the process uses up to 560 MiB. The windows only fill up if every client sends data and reads no answers.
//!
//! Large requests in JSON add up to 96 MiB while they are parsed (`connect/convert.rs`). Tasks that come due soon out
//! of a large backlog add up to 64 MiB (`service/src/leading/read_ahead.rs`), and the filters for tens of millions of
//! unique keys up to 96 MiB (`store/src/base/files.rs`).
//!
//! A call that another host has to answer also counts in the host's inbox until it is answered. Tasks that come from
//! another host count in its outbox.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use z4_proto::reason;
use z4_types::{Failure, Kind};

/// The largest request message that is accepted, in bytes. A full batch has up to 8 MiB, and its encoding adds to
/// that.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;
/// How much memory all messages together can use while they are read or decoded, in bytes. This is enough for
/// three of the largest messages, or for hundreds of normal batches.
pub(crate) const BUDGET_BYTES_MAX: usize = 48 << 20;
/// How much of the message memory is kept free for calls that do not create tasks, in bytes. Otherwise, a flood of
/// new tasks would keep consumers from acknowledging the tasks that they have.
const RESERVED_BYTES: usize = 8 << 20;
/// How many calls and streams can be open on all connections together. More are refused.
pub(crate) const CALLS_MAX: usize = 8_192;
/// When a caller may try again after its message was refused for lack of memory. Most messages are read sooner than
/// that.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(100);

/// What a message is for. If memory is short, messages that create something are refused first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The message creates something, such as a task.
    Create,
    /// Anything else, such as reading, leasing and settling.
    Other,
}

/// Limits how many calls a port serves at a time, and how much memory their messages use. Clones share the same
/// limits.
#[derive(Clone)]
pub struct Budget {
    /// How many bytes of memory all messages use now.
    used: Arc<AtomicUsize>,
    calls: Arc<Semaphore>,
}

/// The memory that is counted for one message. Dropping it gives the memory back.
#[derive(Debug)]
pub struct Share {
    used: Arc<AtomicUsize>,
    purpose: Purpose,
    /// The announced length of the message, in bytes.
    length: usize,
    /// How many bytes of the message are counted so far.
    bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new()
    }
}

impl Budget {
    /// Returns the budget of a new port.
    #[must_use]
    pub fn new() -> Self {
        Self { used: Arc::default(), calls: Arc::new(Semaphore::new(CALLS_MAX)) }
    }

    /// Takes one of the `CALLS_MAX` places for open calls.
    ///
    /// # Errors
    /// `Overloaded` if all places are taken.
    pub(crate) fn call(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let full = || format!("this host has {CALLS_MAX} open calls and streams, the limit; try again later");
        Arc::clone(&self.calls).try_acquire_owned().map_err(|_| overloaded(full()))
    }

    /// Starts to count the memory of a message that has announced `length` bytes. None of them have arrived yet.
    ///
    /// # Errors
    /// `Invalid` if no message can be that long.
    pub(crate) fn announce(&self, length: usize, purpose: Purpose) -> Result<Share, Failure> {
        if length > REQUEST_BYTES_MAX {
            let what = format!(
                "the message has {length} bytes; the limit is {REQUEST_BYTES_MAX}: split it into smaller batches"
            );
            return Err(Failure::new(Kind::Invalid, reason::BATCH_TOO_LARGE, what));
        }
        Ok(Share { used: Arc::clone(&self.used), purpose, length, bytes: 0 })
    }

    /// Returns the number of open calls and streams.
    #[must_use]
    pub fn calls(&self) -> usize {
        CALLS_MAX - self.calls.available_permits()
    }

    /// Returns how many bytes of memory all messages use now.
    #[must_use]
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }
}

fn overloaded(what: String) -> Failure {
    Failure::new(Kind::Overloaded, reason::OVERLOADED, what).with_retry_after(RETRY_AFTER)
}

impl Share {
    /// Counts another `bytes` of the message, which have just arrived.
    ///
    /// # Errors
    /// `Overloaded` if the budget has no room for them.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), Failure> {
        let limit = match self.purpose {
            Purpose::Create => BUDGET_BYTES_MAX - RESERVED_BYTES,
            Purpose::Other => BUDGET_BYTES_MAX,
        };
        // A message that has just begun can use half of the budget, and one that is complete can use all of it.
        let arrived = (self.bytes + bytes).min(self.length);
        let limit = limit / 2 + limit / 2 * arrived / self.length.max(1);
        let take = |used: usize| Some(used + bytes).filter(|sum| *sum <= limit);
        if bytes > 0 && self.used.fetch_update(Relaxed, Relaxed, take).is_err() {
            return Err(overloaded(format!(
                "this host has no memory left for requests, so this one of {} bytes was not accepted; try again later",
                self.length
            )));
        }
        self.bytes += bytes;
        Ok(())
    }

    /// Returns how many bytes of the message are counted so far.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: usize = 8 << 20;

    fn whole(budget: &Budget, bytes: usize, purpose: Purpose) -> Result<Share, Failure> {
        let mut share = budget.announce(bytes, purpose)?;
        share.grow(bytes)?;
        Ok(share)
    }

    #[test]
    fn creates_are_refused_first_and_all_memory_is_given_back() {
        let budget = Budget::new();
        let held: Vec<Share> = std::iter::from_fn(|| whole(&budget, BATCH, Purpose::Create).ok()).collect();
        assert_eq!(held.len(), 5);
        let refused = whole(&budget, 1, Purpose::Create).expect_err("the common part is used up");
        assert_eq!((refused.kind, refused.retry_after), (Kind::Overloaded, Some(RETRY_AFTER)));
        let settling = whole(&budget, BATCH, Purpose::Other).expect("reserved");
        assert_eq!(budget.used(), BUDGET_BYTES_MAX);
        assert!(whole(&budget, 1, Purpose::Other).is_err());
        drop((held, settling));
        assert_eq!(budget.used(), 0);
        let too_large = whole(&budget, REQUEST_BYTES_MAX + 1, Purpose::Other).expect_err("over the limit");
        assert_eq!((too_large.kind, &*too_large.reason), (Kind::Invalid, reason::BATCH_TOO_LARGE));
        assert!(too_large.message.contains("16777216"), "{too_large}");
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn announcements_cost_nothing() {
        let budget = Budget::new();
        let announced: Vec<_> =
            (0..1_000).map(|_| budget.announce(REQUEST_BYTES_MAX, Purpose::Create).expect("free")).collect();
        assert_eq!(budget.used(), 0);
        assert!(whole(&budget, BATCH, Purpose::Create).is_ok());
        drop(announced);
    }

    /// Many large messages arrive together, piece by piece in turns. Some must get through, however many there are.
    #[test]
    fn of_many_large_messages_that_arrive_together_some_get_through() {
        const PIECE: usize = 64 << 10;
        let budget = Budget::new();
        let mut arriving: Vec<Share> =
            (0..64).map(|_| budget.announce(BATCH, Purpose::Create).expect("free")).collect();
        let mut arrived = Vec::new();
        while !arriving.is_empty() {
            arriving.retain_mut(|share| share.grow(PIECE).is_ok());
            arrived.extend(arriving.extract_if(.., |share| share.bytes() == BATCH));
        }
        assert!(arrived.len() >= 3, "{} of 64", arrived.len());
    }
}
