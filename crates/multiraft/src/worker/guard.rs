//! What stands between a user's code and the host: panics are caught, calls are counted so that a hang can be told from
//! much work, and rows are copied before the code sees them.

use std::borrow::Cow;
use std::io;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};

use z4_machine::{RowReader, RowStore, RowVisitor};
use z4_types::{ReplicaFault, panic_message};

/// A scan copies at most this many rows at a time. It starts with one, because many scans want no more.
const PAGE_ROWS_MAX: usize = 256;
/// A page of a scan ends with the row that brings it to this many bytes.
const PAGE_BYTES: usize = 256 << 10;
/// How many characters of a machine's message are kept.
const MESSAGE_CHARS_MAX: usize = 300;

/// Runs a user's code. Returns what has happened in words, if it fails or panics.
pub(super) fn catch<T>(call: impl FnOnce() -> Result<T, ReplicaFault>) -> Result<T, String> {
    let text = match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(fault)) => format!("the state machine failed: {}", fault.what),
        Err(panic) => format!("the state machine panicked: {}", panic_message(&*panic)),
    };
    Err(text.chars().take(MESSAGE_CHARS_MAX).collect())
}

/// How far a job has come. The job and the driver share it, and its address identifies the job.
#[derive(Default)]
pub(crate) struct Progress {
    /// How many calls of the machine have begun.
    calls: AtomicU64,
    /// The number of the last call that has said that it may take long, or 0.
    long_call: AtomicU64,
    /// The entry that is being applied, or the last one that was.
    pub(crate) index: AtomicU64,
    /// The caller whose questions are being answered, counted from 1. Otherwise 0.
    pub(crate) caller: AtomicUsize,
    /// Whether the machine is being created, or reads its state.
    pub(crate) is_opening: AtomicBool,
    /// Set by the driver: return after this entry, so that its callers get their answers.
    pub(crate) is_overdue: AtomicBool,
}

impl Progress {
    pub(super) fn step(&self) {
        // Only the job writes this, so it needs no atomic addition.
        self.calls.store(self.calls.load(Relaxed) + 1, Relaxed);
    }

    /// Lets the current call take minutes.
    pub(super) fn expect_long_call(&self) {
        self.long_call.store(self.calls.load(Relaxed), Relaxed);
    }
}

/// The driver's side of a [`Progress`].
#[derive(Default)]
pub(crate) struct Watchdog {
    pub(crate) progress: Arc<Progress>,
    calls_seen: u64,
    /// How many ticks the job has taken.
    pub(crate) ticks: u32,
    /// How many ticks the current call of the machine has taken.
    pub(crate) call_ticks: u32,
}

impl Watchdog {
    pub(crate) fn tick(&mut self) {
        let calls = self.progress.calls.load(Relaxed);
        let is_same_call = std::mem::replace(&mut self.calls_seen, calls) == calls;
        self.call_ticks = if is_same_call { self.call_ticks.saturating_add(1) } else { 0 };
        self.ticks = self.ticks.saturating_add(1);
        self.progress.is_overdue.store(true, Relaxed);
    }

    /// Returns whether the current call has said that it may take long.
    pub(crate) fn expects_long_call(&self) -> bool {
        self.calls_seen > 0 && self.progress.long_call.load(Relaxed) >= self.calls_seen
    }

    pub(crate) fn watches(&self, progress: &Arc<Progress>) -> bool {
        Arc::ptr_eq(&self.progress, progress)
    }
}

/// A stream whose reads count as progress.
pub(super) struct ProgressReader<'a, R>(pub(super) R, pub(super) &'a Progress);

impl<R: io::Read> io::Read for ProgressReader<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.1.step();
        self.0.read(into)
    }
}

/// Rows that are copied before a user's function sees them. If that function hung with a cursor of the base open, the
/// base could not reuse its pages, and the file would grow with the writes of all other shards.
pub(super) struct CopiedRows<R>(pub(super) R);

impl<R: Deref<Target: RowReader>> RowReader for CopiedRows<R> {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        let (mut from, mut rows_max) = (from.to_vec(), 1);
        loop {
            let (mut page, mut bytes, mut is_full) = (Vec::new(), Vec::new(), false);
            self.0.scan(&from, to, &mut |key, value| {
                let (start, middle) = (bytes.len(), bytes.len() + key.len());
                bytes.extend_from_slice(key);
                bytes.extend_from_slice(value);
                page.push((start..middle, middle..bytes.len()));
                is_full = page.len() >= rows_max || bytes.len() >= PAGE_BYTES;
                !is_full
            })?;
            let goes_on = page.iter().cloned().all(|(key, value)| visit(&bytes[key], &bytes[value]));
            let Some((last, _)) = page.pop().filter(|_| goes_on && is_full) else { return Ok(()) };
            (from, rows_max) = ([&bytes[last], &[0]].concat(), PAGE_ROWS_MAX.min(rows_max * 8));
        }
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        for (number, keys) in keys.chunks(PAGE_ROWS_MAX).enumerate() {
            let mut page = Vec::new();
            self.0.get_many(keys, &mut |at, value| page.push((at, value.to_vec())))?;
            page.iter().for_each(|(at, value)| found(number * PAGE_ROWS_MAX + at, value));
        }
        Ok(())
    }
}

/// The rows that a call can change, and the progress of its job.
pub(super) struct WritableRows<'a>(pub(super) &'a mut dyn RowStore, pub(super) &'a Progress);

impl<'a> Deref for WritableRows<'a> {
    type Target = dyn RowStore + 'a;

    fn deref(&self) -> &Self::Target {
        self.0
    }
}

impl RowStore for CopiedRows<WritableRows<'_>> {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        // If the key did exist, a later delete would bring the old row back on some hosts, and no digest would show it.
        self.put(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        check_row(key, value);
        self.0.0.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.0.0.delete(key);
    }

    fn expect_long_call(&mut self) {
        let WritableRows(_, progress) = self.0;
        progress.expect_long_call();
    }
}

/// Panics if a row could not be sent in a snapshot. Here that stops the replica; later it would stop the host.
fn check_row(key: &[u8], value: &[u8]) {
    const ROW_BYTES_MAX: usize = z4_types::limits::FRAME_BYTES_MAX - (64 << 10);
    let bytes = key.len() + value.len();
    assert!(
        bytes <= ROW_BYTES_MAX,
        "a row has {bytes} bytes, but the limit is {ROW_BYTES_MAX}; split it into several"
    );
}

#[cfg(test)]
mod tests {
    use z4_machine::MemoryStore;

    use super::*;

    #[test]
    fn an_insert_of_a_key_that_exists_reaches_the_store_as_a_put() {
        // This store panics at such an insert.
        let mut rows = MemoryStore::new();
        rows.put(b"key", b"old");
        CopiedRows(WritableRows(&mut rows, &Progress::default())).insert(b"key", b"new");
        assert_eq!(rows.get(b"key").expect("reads").as_deref(), Some(&b"new"[..]));
    }

    #[test]
    fn only_the_call_that_asks_for_it_gets_more_time() {
        let mut watchdog = Watchdog::default();
        for asks in [false, true, false] {
            watchdog.progress.step();
            if asks {
                CopiedRows(WritableRows(&mut MemoryStore::new(), &watchdog.progress)).expect_long_call();
            }
            watchdog.tick();
            assert_eq!(watchdog.expects_long_call(), asks);
        }
    }

    #[test]
    fn copied_rows_are_the_same_rows_wherever_a_page_ends() {
        let keys: Vec<Vec<u8>> = (0..600).map(|length| vec![0; length]).collect();
        let mut rows = MemoryStore::new();
        keys.iter().for_each(|key| rows.put(key, key));
        for wanted in [1, 2, 9, 10, 599, 700] {
            let mut seen = Vec::new();
            let mut visit = |key: &[u8], value: &[u8]| {
                assert_eq!(key, value);
                seen.push(key.to_vec());
                seen.len() < wanted
            };
            CopiedRows(&rows).scan(&[], None, &mut visit).expect("reads");
            assert_eq!(seen, keys[..wanted.min(600)]);
        }
        let (keys, mut right) = (keys.iter().map(Vec::as_slice).collect::<Vec<_>>(), 0);
        CopiedRows(&rows)
            .get_many(&keys, &mut |at, value| right += usize::from(at == value.len()))
            .expect("reads");
        assert_eq!(right, 600);
    }
}
