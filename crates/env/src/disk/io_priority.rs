//! Disk priorities: which thread the disk should serve first.
//!
//! The log is synced every few milliseconds, and callers wait for it. A checkpoint writes for seconds, and usually
//! nobody waits for it. Both use the same disk. Without priorities, the few sectors of the log would queue behind
//! megabytes of the checkpoint.
//!
//! # Caveats
//! - This is only a request. The Linux I/O schedulers `mq-deadline` and `bfq` respect it; `none` and other systems do
//!   not.
//! - It affects only what a thread writes to the disk itself, which is what it syncs. Pages that the kernel writes by
//!   itself, after 30 s or when memory is short, have no priority.

use std::io;

use crate::platform;

/// The disk priority of a thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IoPriority {
    /// The thread's reads and writes come before all others. If the process lacks the rights for that, the thread
    /// is first among normal ones.
    First,
    /// The thread's reads and writes are treated like those of any other thread.
    Usual,
    /// The thread's reads and writes wait until nobody else needs the disk. With the Linux I/O scheduler
    /// `mq-deadline`, they wait ten seconds at most. The thread also yields in [`crate::share_cpu`].
    Last,
}

/// Sets the disk priority of one thread of this process, also from another thread. The thread must still be running.
#[derive(Debug, Clone, Copy)]
pub struct IoPriorityHandle {
    thread: platform::ThreadId,
}

impl IoPriorityHandle {
    /// Returns an `IoPriorityHandle` for the calling thread.
    #[must_use]
    pub fn of_this_thread() -> Self {
        Self { thread: platform::thread_id() }
    }

    /// Returns whether the thread has the lowest disk priority.
    #[must_use]
    pub fn is_last(self) -> bool {
        platform::has_lowest_disk_priority(self.thread)
    }

    /// Sets the disk priority for everything that the thread reads and writes from now on.
    ///
    /// # Errors
    /// `Unsupported`, or any error of the system. Then nothing has changed, and only speed suffers.
    pub fn ask(self, urgency: IoPriority) -> io::Result<()> {
        if urgency == IoPriority::Last && self.thread == platform::thread_id() {
            crate::cpu::begin_sharing();
        }
        platform::set_disk_priority(self.thread, urgency)
    }
}
