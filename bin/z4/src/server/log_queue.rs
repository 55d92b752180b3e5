//! A queue between the threads that log and stderr, so that a reader who has stopped cannot stop the host.
//!
//! A write to a full pipe, or to a file on a frozen disk, blocks. If the driver did that, its shards would stand still
//! because of one warning. So only a thread of its own writes. When the queue is full, new lines are dropped and
//! counted. The older ones stay, because they show how the trouble began.
//!
//! Sources: ADR-0046.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// How much may wait. That is several thousand lines.
const WAITING_BYTES_MAX: usize = 2 << 20;

/// Each write to a `&LogQueue` must be a whole line. It never blocks, and never fails.
#[derive(Default)]
pub(super) struct LogQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    counts: Counts,
}

/// What has become of the lines.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    /// This includes the line that is being written.
    pub(super) waiting_bytes: usize,
    pub(super) written: u64,
    /// Lines that did not fit into the queue, or that stderr has refused.
    pub(super) dropped: u64,
}

impl LogQueue {
    /// Waits for the next line, and writes it to `out`.
    pub(super) fn write_next(&self, out: &mut impl Write) {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.lines.is_empty());
        let line = state.lines.pop_front().expect("we have waited for it");
        drop(state);

        let written = out.write_all(&line);

        let counts = &mut self.state.lock().counts;
        counts.waiting_bytes -= line.len();
        match written {
            Ok(()) => counts.written += 1,
            Err(_) => counts.dropped += 1,
        }
        self.changed.notify_all();
    }

    /// Waits until all lines are written, but no longer than `limit`.
    pub(super) fn drain(&self, limit: Duration) {
        self.changed.wait_while_for(&mut self.state.lock(), |state| state.counts.waiting_bytes > 0, limit);
    }

    pub(super) fn counts(&self) -> Counts {
        self.state.lock().counts
    }

    pub(super) fn push(&self, line: Vec<u8>) {
        let mut state = self.state.lock();
        if state.counts.waiting_bytes + line.len() > WAITING_BYTES_MAX {
            state.counts.dropped += 1;
            return;
        }
        state.counts.waiting_bytes += line.len();
        state.lines.push_back(line);
        self.changed.notify_all();
    }
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_reader_the_oldest_lines_are_kept_and_the_others_are_counted() {
        let queue = LogQueue::default();
        for number in 0..5 {
            queue.push(vec![number; WAITING_BYTES_MAX / 2]);
        }

        let mut out = Vec::new();
        queue.write_next(&mut out);
        queue.push(vec![5]);
        queue.write_next(&mut out);
        queue.write_next(&mut out);
        out.dedup();
        assert_eq!((out, queue.counts().dropped), (vec![0, 1, 5], 3));
    }
}
