//! Raises the limits of the process.

use z4_env::platform;

/// Raises the limit for open files as far as the administrator allows, because each connection needs one. Then
/// tells the ports how many there are.
pub(crate) fn raise_open_files() {
    let raised = platform::raise_open_files_limit();
    let Ok(limit) = platform::open_files_limit() else { return };
    match raised {
        Ok(()) => tracing::debug!(limit, "limit of open files"),
        Err(error) => tracing::warn!(limit, %error, "cannot raise the limit for open files"),
    }
    z4_net::set_descriptor_limit(usize::try_from(limit).unwrap_or(usize::MAX));
}
