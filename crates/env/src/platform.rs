//! Everything that differs between Linux and macOS.
//!
//! `linux.rs` and `macos.rs` define the same items, so their callers need no `cfg`. macOS lacks some performance hints,
//! such as disk priorities that another thread can change. Durability never depends on those hints.
//!
//! # Syncing
//! On macOS, `fsync` leaves the data in the drive's volatile cache, and only `fcntl(F_FULLFSYNC)` flushes it. The
//! standard library makes that call in both [`std::fs::File::sync_data`] and [`std::fs::File::sync_all`], for
//! directories too. So always sync through those two methods. `clippy.toml` forbids the raw system calls.
//!
//! # Not here
//! - The client library's code for sockets and the host name. Clients also run on Windows, and this crate does not.
#![allow(unsafe_code, reason = "these system calls have no safe form in std")]

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("z4 runs on Linux and macOS. On Windows, use WSL.");

use std::io;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(target_os = "macos")]
pub use macos::*;

/// Returns how many files this process may have open.
///
/// # Errors
/// Any error of the system.
pub fn open_files_limit() -> io::Result<u64> {
    Ok(open_files_limits()?.rlim_cur)
}

/// Raises the limit for open files as far as the administrator allows.
///
/// # Errors
/// Any error of the system. The limit is then unchanged.
pub fn raise_open_files_limit() -> io::Result<()> {
    let mut limits = open_files_limits()?;
    limits.rlim_cur = open_files_max(limits.rlim_max);
    // SAFETY: `limits` outlives the call.
    check(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limits) }).map(drop)
}

fn open_files_limits() -> io::Result<libc::rlimit> {
    let mut limits = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limits` is writable, and outlives the call.
    check(unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limits) })?;
    Ok(limits)
}

/// Converts the result of a system call that returns -1 on failure.
fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::fd::AsFd as _;

    use super::*;

    #[test]
    fn the_system_describes_this_process() -> io::Result<()> {
        let resident = resident_bytes().expect("is known");
        assert!((1..machine_memory_bytes().expect("is known")).contains(&resident));
        assert!(!ThreadState::of_this_thread().is_blocked());
        assert_eq!(boot_id().expect("is known").len(), 36);

        let clock = CpuClock::of_this_thread();
        let before_ns = clock.used_ns();
        assert!((0..10_000_000).any(|_| clock.used_ns() > before_ns));
        raise_open_files_limit()
    }

    #[test]
    fn the_writer_of_a_pipe_never_takes_unread_bytes_for_read() -> io::Result<()> {
        let (mut reader, mut writer) = io::pipe()?;
        writer.write_all(b"a")?;
        assert!(!is_pipe_drained(writer.as_fd()));
        reader.read_exact(&mut [0])?;
        assert!(is_pipe_drained(writer.as_fd()));

        writer.write_all(b"b")?;
        drop(reader);
        assert!(!is_pipe_drained(writer.as_fd()));
        Ok(())
    }
}
