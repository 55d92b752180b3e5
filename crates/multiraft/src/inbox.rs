//! The inbox of the driver: many threads write to it, and one thread reads it and sleeps while it is empty.
//!
//! Writing costs a lock, and a futex call if the reader must be woken. While the log is busy, the driver can do
//! nothing with new writes. It then sleeps until the log is free, and reads all of them together.
//!
//! The inbox has no limit of its own. Callers reserve memory for every request before they send it (`z4-host`).

use std::cell::RefCell;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread::Thread;
use std::time::Duration;

use parking_lot::Mutex;
use z4_env::thread::TaskParker;

/// Number of messages for which memory is kept while the inbox is empty.
const CAPACITY_KEPT: usize = 1_024;

/// The reader is awake.
const AWAKE: u8 = 0;
/// The reader sleeps, and every message wakes it.
const LIGHT: u8 = 1;
/// The reader sleeps, and only urgent messages wake it.
const DEEP: u8 = 2;

thread_local! {
    /// Inside [`wake_afterwards`]: the readers that have to be woken at its end.
    static TO_WAKE: RefCell<Option<Vec<Thread>>> = const { RefCell::new(None) };
}

/// Runs `send`, and only then wakes the drivers to which it has sent something. So a driver finds all requests at once,
/// and does not take the core away from the sender after the first one. `send` must be quick, and must not block.
pub fn wake_afterwards<T>(send: impl FnOnce() -> T) -> T {
    /// Wakes the readers, also after a panic.
    struct End(Option<Vec<Thread>>);

    impl Drop for End {
        fn drop(&mut self) {
            TO_WAKE.replace(self.0.take()).iter().flatten().for_each(Thread::unpark);
        }
    }

    let _end = End(TO_WAKE.replace(Some(Vec::new())));
    send()
}

/// A queue of messages from many threads to a single reader, which sleeps while there are none.
#[derive(Debug)]
pub struct Inbox<T> {
    /// The messages. None if the inbox is closed.
    waiting: Mutex<Option<Vec<T>>>,
    reader: Mutex<Option<Thread>>,
    simulated_reader: TaskParker,
    sleep: AtomicU8,
}

impl<T> Default for Inbox<T> {
    fn default() -> Self {
        Self {
            waiting: Mutex::new(Some(Vec::new())),
            reader: Mutex::new(None),
            simulated_reader: TaskParker::default(),
            sleep: AtomicU8::new(AWAKE),
        }
    }
}

impl<T> Inbox<T> {
    /// Adds a message and wakes the reader if it sleeps.
    ///
    /// # Errors
    /// Returns the message if the inbox is closed.
    pub fn push(&self, message: T) -> Result<(), T> {
        self.put(message)?;
        if self.sleep.swap(AWAKE, Ordering::SeqCst) != AWAKE {
            self.wake();
        }
        Ok(())
    }

    /// Adds a message that is not urgent. It does not wake a reader that waits only for urgent messages.
    ///
    /// # Errors
    /// Returns the message if the inbox is closed.
    pub fn push_with_retries(&self, message: T) -> Result<(), T> {
        self.put(message)?;
        if self.sleep.compare_exchange(LIGHT, AWAKE, Ordering::SeqCst, Ordering::SeqCst).is_ok() {
            self.wake();
        }
        Ok(())
    }

    fn put(&self, message: T) -> Result<(), T> {
        match &mut *self.waiting.lock() {
            Some(waiting) => waiting.push(message),
            None => return Err(message),
        }
        Ok(())
    }

    fn wake(&self) {
        self.simulated_reader.unpark();
        let Some(reader) = self.reader.lock().clone() else { return };
        let later = TO_WAKE
            .try_with(|readers| readers.borrow_mut().as_mut().map(|readers| readers.push(reader.clone())));
        if later != Ok(Some(())) {
            reader.unpark();
        }
    }

    /// Moves all messages to `out`, in the order in which they arrived.
    pub fn drain_into(&self, out: &mut Vec<T>) {
        if let Some(waiting) = &mut *self.waiting.lock() {
            out.append(waiting);
            // After a burst, most of the memory is given back.
            waiting.shrink_to(CAPACITY_KEPT);
        }
    }

    /// Closes the inbox, and returns the messages that nobody has read.
    pub fn close(&self) -> Vec<T> {
        self.waiting.lock().take().unwrap_or_default()
    }

    /// Makes the calling thread the reader, in place of the one before.
    pub fn attach(&self) {
        *self.reader.lock() = Some(std::thread::current());
    }

    /// Sleeps until a message arrives or `timeout` has passed. If `patient` is set, only urgent messages end the
    /// sleep. On a real thread, this blocks.
    pub async fn wait(&self, timeout: Duration, patient: bool) {
        self.sleep.store(if patient { DEEP } else { LIGHT }, Ordering::SeqCst);
        // `sleep` is set before this check. So a message that arrives now is either seen here, or it wakes this
        // thread.
        let empty = self.waiting.lock().as_ref().is_none_or(Vec::is_empty);
        if empty && z4_env::simulation::is_active() {
            self.simulated_reader.park(timeout).await;
        } else if empty {
            std::thread::park_timeout(timeout);
        }
        self.sleep.store(AWAKE, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_messages_wake_their_reader_once_and_afterwards() {
        let inbox = Inbox::default();
        inbox.attach();
        inbox.sleep.store(LIGHT, Ordering::SeqCst);
        wake_afterwards(|| {
            (0..3).for_each(|message| inbox.push(message).expect("open"));
            assert_eq!(TO_WAKE.with_borrow(|readers| readers.as_ref().map(Vec::len)), Some(1));
        });
        // This would never return if the thread had not been woken.
        std::thread::park();
    }

    #[test]
    fn a_reader_sleeps_through_writes_while_it_can_do_nothing_with_them() {
        let inbox = Inbox::default();
        let sleep = || inbox.sleep.load(Ordering::SeqCst);
        inbox.sleep.store(DEEP, Ordering::SeqCst);
        inbox.push_with_retries("write").expect("open");
        assert_eq!(sleep(), DEEP);
        inbox.push("urgent").expect("open");
        assert_eq!(sleep(), AWAKE);
        inbox.sleep.store(LIGHT, Ordering::SeqCst);
        inbox.push_with_retries("another write").expect("open");
        assert_eq!(sleep(), AWAKE);
        let mut read = Vec::new();
        inbox.drain_into(&mut read);
        assert_eq!(read, ["write", "urgent", "another write"]);
    }
}
