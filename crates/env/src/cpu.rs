//! Lets background threads share their core with threads that answer requests.
//!
//! A checkpoint computes for a second or more. The operating system lets it finish its time slice, some milliseconds,
//! before another thread gets that core. A request passes through about ten threads, and each of them may have to wait
//! like this. A low CPU priority would help, but a process without special rights can never raise it again, and we must
//! be able to hurry a checkpoint when memory fills up.
//!
//! So background threads offer their core to others, about every [`SLICE`]. If nobody wants it, they go on at once.
//! They do this only while their disk priority is [`crate::IoPriority::Last`], so one switch hurries them on both the
//! disk and the CPU.
//!
//! # Not here
//! - Sharing the disk: [`crate::File::give_way`].

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::IoPriorityHandle;

/// How long a background thread works before it offers its core. Waking an idle core takes about as long.
const SLICE: Duration = Duration::from_micros(50);
/// After waiting for its core, a thread works for at least that time divided by this number. So it makes progress on
/// a machine that is always busy.
const WAIT_PER_WORK: u32 = 8;
/// The longest time that a background thread works without offering its core.
const SLICE_MAX: Duration = Duration::from_millis(3);

thread_local! {
    /// This thread, and when it offers its core next. None if it is not a background thread.
    static NEXT: Cell<Option<(IoPriorityHandle, Instant)>> = const { Cell::new(None) };
}

/// Lets other threads run first, if the calling thread has asked for [`crate::IoPriority::Last`], still has it, and has
/// worked for a while. Call it often in long loops, but not with a lock that requests need. It usually only reads the
/// clock, and on other threads it does nothing.
pub fn share_cpu() {
    let Some((turn, next)) = NEXT.get() else { return };
    let before = now();
    if before < next {
        return;
    }
    if turn.is_last() {
        std::thread::yield_now();
    }
    let after = now();
    NEXT.set(Some((turn, after + ((after - before) / WAIT_PER_WORK).clamp(SLICE, SLICE_MAX))));
}

/// Makes the calling thread a background thread.
pub(crate) fn begin_sharing() {
    NEXT.set(Some((IoPriorityHandle::of_this_thread(), now())));
}

#[expect(clippy::disallowed_methods, reason = "it only decides when a real thread yields")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::IoPriority;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's disk priorities")]
    fn a_thread_that_slows_down_another_one_keeps_its_own_core() {
        let background = std::thread::spawn(|| {
            let turn = IoPriorityHandle::of_this_thread();
            let ask =
                move || turn.ask(IoPriority::Last).map(|()| NEXT.get().is_some()).expect("needs no rights");
            (std::thread::spawn(ask).join().expect("no panic"), ask())
        });
        assert_eq!(background.join().expect("no panic"), (false, true));
    }
}
