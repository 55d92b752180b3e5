//! The macOS side of [`crate::platform`].
//!
//! # Caveats
//! - There are no disk or CPU priorities, so checkpoints and SQL queries compete with requests on equal terms.
//! - Cached pages cannot be dropped, so the scrub may check a cached copy instead of the disk.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

use super::check;
use crate::{FilesystemSpace, IoPriority};

/// `OPEN_MAX` in `<sys/syslimits.h>`: a limit for open files that every version of macOS accepts.
const OPEN_MAX: u64 = 10_240;

/// Lets other threads read a thread's CPU time. Unlike elapsed time, that does not grow while other programs
/// have the core.
#[derive(Debug, Clone, Copy)]
pub struct CpuClock(ThreadId);

impl CpuClock {
    /// Returns the clock of the calling thread.
    #[must_use]
    pub fn of_this_thread() -> Self {
        Self(thread_id())
    }

    /// Returns the nanoseconds that the thread has used, or 0 if it has ended.
    #[must_use]
    pub fn used_ns(self) -> u64 {
        let ns =
            |time: libc::time_value_t| time.seconds as u64 * 1_000_000_000 + time.microseconds as u64 * 1_000;
        thread_info(self.0).map_or(0, |info| ns(info.user_time) + ns(info.system_time))
    }
}

/// Lets other threads inspect a thread's state.
#[derive(Debug)]
pub struct ThreadState(ThreadId);

impl ThreadState {
    /// Returns the view of the calling thread.
    #[must_use]
    pub fn of_this_thread() -> Self {
        Self(thread_id())
    }

    /// Returns whether the thread waits for something other than a core.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        thread_info(self.0).is_some_and(|info| info.run_state != libc::TH_STATE_RUNNING)
    }
}

fn thread_info(thread: ThreadId) -> Option<libc::thread_basic_info> {
    // SAFETY: the struct has only integers.
    let mut info: libc::thread_basic_info = unsafe { std::mem::zeroed() };
    let mut count = libc::THREAD_BASIC_INFO_COUNT;
    let flavor = libc::THREAD_BASIC_INFO.cast_unsigned();
    // SAFETY: `info` has room for `count` integers. If the thread has ended, the call fails.
    let result = unsafe { libc::thread_info(thread, flavor, (&raw mut info).cast(), &raw mut count) };
    (result == libc::KERN_SUCCESS).then_some(info)
}

/// Does nothing, because `nice` would slow down the whole process on macOS.
pub fn lower_thread_priority() {}

pub(crate) type ThreadId = libc::mach_port_t;

pub(crate) fn thread_id() -> ThreadId {
    // SAFETY: the calling thread exists. Unlike `mach_thread_self`, this takes no reference that we would have to free.
    unsafe { libc::pthread_mach_thread_np(libc::pthread_self()) }
}

pub(crate) fn has_lowest_disk_priority(_: ThreadId) -> bool {
    false
}

/// A thread can throttle itself, but then the driver could not hurry a checkpoint that it waits for.
pub(crate) fn set_disk_priority(_: ThreadId, _: IoPriority) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns the size of this machine's memory.
#[must_use]
pub fn machine_memory_bytes() -> Option<u64> {
    sysctl(c"hw.memsize").map(u64::from_ne_bytes)
}

/// Returns `None`, because containers on a Mac run Linux.
#[must_use]
pub fn container_memory_bytes() -> Option<u64> {
    None
}

/// Returns the resident memory of this process.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    // SAFETY: the struct has only integers.
    let mut info: libc::proc_taskinfo = unsafe { std::mem::zeroed() };
    let size = size_of_val(&info).try_into().ok()?;
    let pid = std::process::id().cast_signed();
    // SAFETY: `info` has room for `size` bytes.
    let written = unsafe { libc::proc_pidinfo(pid, libc::PROC_PIDTASKINFO, 0, (&raw mut info).cast(), size) };
    (written == size).then_some(info.pti_resident_size)
}

/// Returns a UUID that changes whenever this machine boots.
pub(crate) fn boot_id() -> Option<String> {
    // A UUID has 36 characters, and the kernel appends a NUL.
    let uuid: [u8; 37] = sysctl(c"kern.bootsessionuuid")?;
    Some(CStr::from_bytes_with_nul(&uuid).ok()?.to_str().ok()?.to_owned())
}

/// The Finder and `cp -c` preserve the creation time, so we mix in the inode number, which is stable on APFS.
pub(crate) fn birth_stamp(created_ns: u64, inode: u64) -> u64 {
    created_ns ^ inode
}

/// Returns whether everything that was written to a pipe is known to have been read. Once the reader has gone, that
/// cannot be known.
#[must_use]
pub fn is_pipe_drained(writer: BorrowedFd<'_>) -> bool {
    // FIONREAD always reports 0 to the writer, but the size of a pipe is its number of unread bytes.
    let metadata = writer.try_clone_to_owned().and_then(|pipe| File::from(pipe).metadata());
    let is_empty = metadata.is_ok_and(|pipe| pipe.len() == 0);

    // The kernel discards those bytes when the reader goes, so the size only counts if the reader is still there.
    let mut request = libc::pollfd { fd: writer.as_raw_fd(), events: libc::POLLOUT, revents: 0 };
    // SAFETY: `request` is one writable entry.
    unsafe { libc::poll(&raw mut request, 1, 0) };
    is_empty && request.revents == libc::POLLOUT
}

/// On Linux, waits until a pipe is empty.
///
/// # Errors
/// Always `Unsupported`.
pub fn wait_for_pipe_drain(_writer: BorrowedFd<'_>, _timeout_ms: u16) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The hard limit is usually "unlimited", but the kernel has a limit of its own.
pub(super) fn open_files_max(hard_limit: u64) -> u64 {
    let kernel_limit = sysctl(c"kern.maxfilesperproc").map(u32::from_ne_bytes);
    hard_limit.min(kernel_limit.map_or(OPEN_MAX, u64::from))
}

fn sysctl<const BYTES: usize>(name: &CStr) -> Option<[u8; BYTES]> {
    let mut value = [0; BYTES];
    let mut size = BYTES;
    // SAFETY: `name` ends with NUL, and `value` has room for `size` bytes.
    let result = unsafe {
        libc::sysctlbyname(name.as_ptr(), value.as_mut_ptr().cast(), &raw mut size, std::ptr::null_mut(), 0)
    };
    (result == 0 && size == BYTES).then_some(value)
}

pub(crate) fn read_cached(_: &File, _: &mut [u8], _: u64) -> bool {
    false
}

pub(crate) fn write_back(_: &File, _wait_for_end: bool) -> io::Result<()> {
    Ok(())
}

pub(crate) fn read_ahead(file: &File, offset: u64, length: u64) {
    let (Ok(ra_offset), Ok(ra_count)) = (offset.try_into(), length.try_into()) else { return };
    let range = libc::radvisory { ra_offset, ra_count };
    // SAFETY: the descriptor stays open during the call, which only reads `range`.
    unsafe { libc::fcntl(file.as_raw_fd(), libc::F_RDADVISE, &raw const range) };
}

pub(crate) fn uncache(_: &File, _offset: u64, _length: u64) {}

/// Uses `statfs`, because the block counts of `statvfs` have only 32 bits on macOS.
pub(crate) fn disk_space(path: &CStr, filesystem: u64) -> io::Result<FilesystemSpace> {
    // SAFETY: statfs is plain data, and all zeros is a valid value.
    let mut stat: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: `path` ends with NUL, and `stat` is a valid place for the result.
    check(unsafe { libc::statfs(path.as_ptr(), &raw mut stat) })?;
    let block_bytes = u64::from(stat.f_bsize);
    Ok(FilesystemSpace { free: stat.f_bavail * block_bytes, total: stat.f_blocks * block_bytes, filesystem })
}
