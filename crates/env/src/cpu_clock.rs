//! The CPU time of a thread. Unlike the time that has passed, it does not grow while other programs have the core.

/// Tells any thread how much CPU time one thread has used. Only Linux has such clocks, so on other systems this tells
/// the time that has passed.
#[derive(Debug, Clone, Copy)]
pub struct CpuClock(libc::clockid_t);

#[expect(unsafe_code, reason = "the standard library has no clocks for CPU time")]
impl CpuClock {
    /// Returns the clock of the calling thread.
    #[must_use]
    #[cfg(target_os = "linux")]
    pub fn of_this_thread() -> Self {
        let mut clock = libc::CLOCK_MONOTONIC;
        // SAFETY: The calling thread exists, and `clock` outlives the call.
        unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &raw mut clock) };
        Self(clock)
    }

    /// Returns the clock of the calling thread.
    #[must_use]
    #[cfg(not(target_os = "linux"))]
    pub fn of_this_thread() -> Self {
        Self(libc::CLOCK_MONOTONIC)
    }

    /// Returns the nanoseconds that the thread has used, or 0 if it has ended.
    #[must_use]
    pub fn used_ns(self) -> u64 {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` outlives the call. If the clock no longer exists, the call fails and leaves it as it is.
        unsafe { libc::clock_gettime(self.0, &raw mut time) };
        nanoseconds(time)
    }
}

/// libfaketime shifts the clocks of threads too, so a time can be negative. That counts as 0.
fn nanoseconds(time: libc::timespec) -> u64 {
    u64::try_from(time.tv_sec).map_or(0, |seconds| seconds * 1_000_000_000 + time.tv_nsec as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_set_back_shows_zero() {
        assert_eq!(nanoseconds(libc::timespec { tv_sec: 2, tv_nsec: 5 }), 2_000_000_005);
        assert_eq!(nanoseconds(libc::timespec { tv_sec: -3_600, tv_nsec: 5 }), 0);
    }
}
