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
#![allow(unsafe_code, reason = "ioprio_set has no form in libc or std")]

use std::io;

/// The disk priority of a thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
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
pub struct DiskTurn {
    thread: libc::c_int,
}

impl DiskTurn {
    /// Returns a `DiskTurn` for the calling thread.
    #[must_use]
    pub fn of_this_thread() -> Self {
        Self { thread: thread() }
    }

    /// Returns whether the thread has the lowest disk priority.
    #[must_use]
    pub fn is_last(self) -> bool {
        asked(self.thread) == Some(class::IDLE)
    }

    /// Sets the disk priority for everything that the thread reads and writes from now on.
    ///
    /// # Errors
    /// `Unsupported`, or any error of the system. Then nothing has changed, and only speed suffers.
    pub fn ask(self, urgency: Urgency) -> io::Result<()> {
        if urgency == Urgency::Last && self.thread == thread() {
            crate::cpu::begin_sharing();
        }
        match urgency {
            Urgency::First => {
                ask(self.thread, class::REALTIME, 4).or_else(|_| ask(self.thread, class::BEST_EFFORT, 0))
            }
            Urgency::Usual => ask(self.thread, class::NONE, 0),
            Urgency::Last => ask(self.thread, class::IDLE, 0),
        }
    }
}

/// The priority classes of `ioprio_set(2)`.
mod class {
    pub(super) const NONE: u16 = 0;
    pub(super) const REALTIME: u16 = 1;
    pub(super) const BEST_EFFORT: u16 = 2;
    pub(super) const IDLE: u16 = 3;
}

/// `IOPRIO_WHO_PROCESS`, which in fact means a thread.
#[cfg(target_os = "linux")]
const WHO_THREAD: libc::c_int = 1;
#[cfg(target_os = "linux")]
const CLASS_SHIFT: u16 = 13;

#[cfg(target_os = "linux")]
fn thread() -> libc::c_int {
    // SAFETY: the call takes no arguments and cannot fail.
    unsafe { libc::gettid() }
}

#[cfg(not(target_os = "linux"))]
fn thread() -> libc::c_int {
    0
}

/// Returns the disk priority class of a thread.
#[cfg(target_os = "linux")]
fn asked(thread: libc::c_int) -> Option<u16> {
    // SAFETY: the call takes two integers and does not touch the memory of this process.
    let answer = unsafe { libc::syscall(libc::SYS_ioprio_get, WHO_THREAD, thread) };
    u16::try_from(answer).ok().map(|priority| priority >> CLASS_SHIFT)
}

#[cfg(not(target_os = "linux"))]
fn asked(_: libc::c_int) -> Option<u16> {
    None
}

#[cfg(target_os = "linux")]
fn ask(thread: libc::c_int, class: u16, level: u16) -> io::Result<()> {
    let priority = libc::c_int::from((class << CLASS_SHIFT) | level);
    // SAFETY: the call takes three integers and does not touch the memory of this process.
    let answer = unsafe { libc::syscall(libc::SYS_ioprio_set, WHO_THREAD, thread, priority) };
    if answer == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(not(target_os = "linux"))]
fn ask(_: libc::c_int, _: u16, _: u16) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    fn class_after(urgency: Urgency) -> Option<u16> {
        let turn = DiskTurn::of_this_thread();
        turn.ask(urgency).expect("needs no rights");
        asked(thread())
    }

    #[test]
    fn a_thread_asks_for_itself_alone() {
        let before = asked(thread());
        let on_another = |urgency| std::thread::spawn(move || class_after(urgency)).join().expect("no panic");
        assert_eq!(on_another(Urgency::Last), Some(class::IDLE));
        let first = on_another(Urgency::First);
        assert!([Some(class::REALTIME), Some(class::BEST_EFFORT)].contains(&first), "{first:?}");
        assert_eq!(asked(thread()), before);
    }

    #[test]
    fn another_thread_may_ask_for_it() {
        let (mine, theirs) = (std::sync::Barrier::new(2), std::sync::OnceLock::new());
        std::thread::scope(|scope| {
            let other = scope.spawn(|| {
                let last = class_after(Urgency::Last);
                theirs.set(DiskTurn::of_this_thread()).expect("set once");
                mine.wait();
                mine.wait();
                (last, asked(thread()))
            });
            mine.wait();
            theirs.get().expect("set before the barrier").ask(Urgency::Usual).expect("needs no rights");
            mine.wait();
            let (last, usual) = other.join().expect("no panic");
            assert_eq!(last, Some(class::IDLE));
            assert!(usual != Some(class::IDLE), "{usual:?}");
        });
    }
}
