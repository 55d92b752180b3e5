//! When the cloud disk answers a request, and the thread that waits for that time.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

pub(super) const SYNC: Duration = Duration::from_micros(1_000);
pub(super) const READ: Duration = Duration::from_micros(500);
/// That is 125 MB/s.
const NANOS_PER_BYTE: u64 = 8;
/// No thread can sleep for less than this.
const SLEEP_MIN: Duration = Duration::from_micros(70);

type Answer = (Instant, Box<dyn FnOnce() + Send>);

/// The line between the machine and its disk.
pub(super) struct DiskLink {
    /// When all bytes so far have passed.
    free_at: Instant,
    answers: Sender<Answer>,
}

impl DiskLink {
    pub(super) fn new() -> Self {
        let (answers, waiting) = channel();
        std::thread::spawn(move || answer_in_time(&waiting));
        Self { free_at: Instant::now(), answers }
    }

    /// Calls `answer` when `bytes` have passed the line, and `latency` after that.
    pub(super) fn pass(&mut self, bytes: usize, latency: Duration, answer: impl FnOnce() + Send + 'static) {
        let now = Instant::now();
        let passed = if bytes == 0 { now } else { self.book(now, bytes) };
        let at = passed + latency - SLEEP_MIN;
        if at <= now { answer() } else { drop(self.answers.send((at, Box::new(answer)))) }
    }

    fn book(&mut self, now: Instant, bytes: usize) -> Instant {
        self.free_at = self.free_at.max(now) + Duration::from_nanos(bytes as u64 * NANOS_PER_BYTE);
        self.free_at
    }
}

fn answer_in_time(new: &Receiver<Answer>) {
    let mut waiting = VecDeque::<Answer>::new();
    loop {
        let pause = waiting.front().map_or(Duration::MAX, |(at, _)| *at - Instant::now());
        match new.recv_timeout(pause) {
            Ok(answer) => waiting.insert(waiting.partition_point(|(at, _)| *at <= answer.0), answer),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }

        let now = Instant::now();
        for (_, answer) in waiting.drain(..waiting.partition_point(|(at, _)| *at <= now)) {
            answer();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_take_turns_and_a_pause_saves_nothing_up() {
        let mut line = DiskLink::new();
        let start = line.free_at;
        let ms = |count| start + Duration::from_millis(count);
        assert_eq!(line.book(ms(0), 125_000), ms(1));
        assert_eq!(line.book(ms(0), 250_000), ms(3));
        assert_eq!(line.book(ms(9), 125_000), ms(10));
    }
}
