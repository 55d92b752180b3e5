//! Raises the limits of the process.
#![allow(unsafe_code, reason = "getrlimit and setrlimit have no safe form in std")]

/// Raises the limit for open files as far as the administrator allows, because each connection needs one. Then
/// tells the ports how many there are.
pub(crate) fn raise_open_files() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is a valid, writable rlimit.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } != 0 {
        return;
    }
    let before = limit.rlim_cur;
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: `limit` is a valid rlimit, and its soft limit equals its hard limit.
    if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) } == 0 {
        tracing::debug!(before, now = limit.rlim_cur, "limit of open files");
    } else {
        tracing::warn!(limit = before, "cannot raise the limit for open files");
        limit.rlim_cur = before;
    }
    z4_net::set_descriptor_limit(usize::try_from(limit.rlim_cur).unwrap_or(usize::MAX));
}
