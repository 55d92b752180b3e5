//! Tells whether another thread is blocked, or only busy.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

/// A view of what one thread is doing, for other threads.
#[derive(Debug)]
pub struct ThreadState(Option<File>);

impl ThreadState {
    /// Returns the view of the calling thread.
    #[must_use]
    pub fn of_this_thread() -> Self {
        Self(File::open("/proc/thread-self/stat").ok())
    }

    /// Returns whether the thread waits for something other than a core. Always false without Linux's `/proc`.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        // The line begins "1234 (name) R", and the name has at most 15 bytes.
        let mut line = [0; 64];
        let Some(Ok(_)) = self.0.as_ref().map(|file| file.read_at(&mut line, 0)) else { return false };
        let name_end = line.iter().rposition(|byte| *byte == b')');
        name_end.and_then(|end| line.get(end + 2)).is_some_and(|state| *state != b'R')
    }
}
