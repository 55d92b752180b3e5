//! The Linux side of [`crate::platform`]: memory, pipes and files.

mod threads;

use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::path::Path;

pub use threads::*;

use super::check;
use crate::FilesystemSpace;

/// Returns the size of this machine's memory.
#[must_use]
pub fn machine_memory_bytes() -> Option<u64> {
    field_bytes(&fs::read_to_string("/proc/meminfo").ok()?, "MemTotal:")
}

/// Returns the memory limit of this process's container. It may exceed the machine's memory.
#[must_use]
pub fn container_memory_bytes() -> Option<u64> {
    cgroup_limit(|path| fs::read_to_string(path).unwrap_or_default())
}

/// Returns the resident memory of this process.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    field_bytes(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

/// Returns a UUID that changes whenever this machine boots.
pub(crate) fn boot_id() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}

/// The creation time is enough, because Linux can't copy it. Inode numbers may change on a remount, so we ignore them.
pub(crate) fn birth_stamp(created_ns: u64, _inode: u64) -> u64 {
    created_ns
}

fn field_bytes(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// Returns the lowest limit of our cgroup and those above it, in either version of cgroups.
fn cgroup_limit(read: impl Fn(&Path) -> String) -> Option<u64> {
    let mut limits = Vec::new();
    for line in read("/proc/self/cgroup".as_ref()).lines() {
        let (root, group, file) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", group, "memory.max"),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", group, "memory.limit_in_bytes"),
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            limits.extend(read(&Path::new(root).join(group).join(file)).trim().parse::<u64>());
        }
    }
    limits.into_iter().min()
}

/// Returns whether everything that was written to a pipe is known to have been read.
#[must_use]
pub fn is_pipe_drained(writer: BorrowedFd<'_>) -> bool {
    let mut unread: libc::c_int = 0;
    // SAFETY: the descriptor is open, and FIONREAD writes one integer.
    let result = unsafe { libc::ioctl(writer.as_raw_fd(), libc::FIONREAD, &raw mut unread) };
    result == 0 && unread == 0
}

/// Waits until a pipe is empty, its reader has gone, or the timeout has passed.
///
/// # Errors
/// If more than one page is unread. On macOS, it always fails.
pub fn wait_for_pipe_drain(writer: BorrowedFd<'_>, timeout_ms: u16) -> io::Result<()> {
    let fd = writer.as_raw_fd();
    // SAFETY: the descriptor is open, and the call only takes integers.
    let resize = |bytes: libc::c_int| check(unsafe { libc::fcntl(fd, libc::F_SETPIPE_SZ, bytes) });
    // SAFETY: as above.
    let size = check(unsafe { libc::fcntl(fd, libc::F_GETPIPE_SZ) })?;

    // `poll` can only wait for room in a pipe. But a pipe of one page has room only when it is empty.
    resize(1)?;
    let mut request = libc::pollfd { fd, events: libc::POLLOUT, revents: 0 };
    // SAFETY: `request` is one writable entry.
    let polled = check(unsafe { libc::poll(&raw mut request, 1, timeout_ms.into()) });

    // A reader that waits for our exit before it reads relies on the usual size.
    resize(size)?;
    polled.map(drop)
}

pub(super) fn open_files_max(hard_limit: u64) -> u64 {
    hard_limit
}

/// Fills `buffer` if the whole range is in the page cache. Some file systems do not support this.
#[cfg(target_env = "gnu")]
pub(crate) fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> bool {
    let part = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    let Ok(offset) = offset.try_into() else { return false };
    // SAFETY: the descriptor stays open during the call, and `part` describes memory that we may write.
    let read = unsafe { libc::preadv2(file.as_raw_fd(), &raw const part, 1, offset, libc::RWF_NOWAIT) };
    usize::try_from(read) == Ok(buffer.len())
}

#[cfg(not(target_env = "gnu"))]
pub(crate) fn read_cached(_: &File, _: &mut [u8], _: u64) -> bool {
    false
}

/// Waits for the previous writeback, and starts one for the file's dirty pages. It does not replace a sync.
pub(crate) fn write_back(file: &File, wait_for_end: bool) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE
        | libc::SYNC_FILE_RANGE_WRITE
        | if wait_for_end { libc::SYNC_FILE_RANGE_WAIT_AFTER } else { 0 };
    // SAFETY: the descriptor stays open during the call, which only takes integers. 0 and 0 stand for the whole file.
    match check(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) }) {
        // WSL 1 lacks this call, and seccomp filters refuse it. Any other error may be a failed write, which is
        // reported only once.
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM | libc::EINVAL)) => {
            Ok(())
        }
        result => result.map(drop),
    }
}

pub(crate) fn read_ahead(file: &File, offset: u64, length: u64) {
    advise(file, offset, length, libc::POSIX_FADV_WILLNEED);
}

pub(crate) fn uncache(file: &File, offset: u64, length: u64) {
    advise(file, offset, length, libc::POSIX_FADV_DONTNEED);
}

fn advise(file: &File, offset: u64, length: u64, advice: libc::c_int) {
    let (Ok(offset), Ok(length)) = (offset.try_into(), length.try_into()) else { return };
    // SAFETY: the descriptor stays open during the call, which only takes integers.
    unsafe { libc::posix_fadvise(file.as_raw_fd(), offset, length, advice) };
}

pub(crate) fn disk_space(path: &CStr, filesystem: u64) -> io::Result<FilesystemSpace> {
    // SAFETY: statvfs is plain data, and all zeros is a valid value.
    let mut stat: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: `path` ends with NUL, and `stat` is a valid place for the result.
    check(unsafe { libc::statvfs(path.as_ptr(), &raw mut stat) })?;
    Ok(FilesystemSpace {
        free: stat.f_bavail * stat.f_frsize,
        total: stat.f_blocks * stat.f_frsize,
        filesystem,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_in_proc_are_in_kibibytes() {
        assert_eq!(field_bytes("Name:\tz4\nVmRSS:\t   12 kB\nThreads:\t3\n", "VmRSS:"), Some(12_288));
        assert_eq!(field_bytes("Name:\tz4\n", "VmRSS:"), None);
    }

    #[test]
    fn the_limit_of_a_parent_counts_in_both_versions_of_cgroups() {
        let limit = |cgroup: &str, file: &str, limit: &str| {
            cgroup_limit(|path| match path.to_str().expect("is text") {
                "/proc/self/cgroup" => cgroup.to_owned(),
                path if path == format!("/sys/fs/cgroup/{file}") => format!("{limit}\n"),
                _ => String::new(),
            })
        };
        assert_eq!(limit("0::/", "memory.max", "max"), None);
        assert_eq!(limit("0::/pod/z4", "pod/memory.max", "1073741824"), Some(1 << 30));
        assert_eq!(limit("4:memory:/docker/a", "memory/memory.limit_in_bytes", "1073741824"), Some(1 << 30));
    }
}
