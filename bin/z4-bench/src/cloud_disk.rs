//! A disk as clouds rent them out: a sync takes 1 ms, a read 0.5 ms, and all data passes at 125 MB/s.
//!
//! It is a file system in this process (FUSE), which keeps its files in memory and answers late. So it works under any
//! program, also an old release or Redis. The kernel's page cache lies above it, as above any disk, and counts for
//! `--memory`. Requests wait side by side, but their bytes take turns: a write waits for the reads before it.
//!
//! # Caveats
//! - It needs Linux and root, and CPU time that a real disk would not take from the servers.
//! - It limits bytes, but not the number of requests. The cheapest cloud disks allow only 3,000 a second.

#[cfg(target_os = "linux")]
mod files;
#[cfg(target_os = "linux")]
mod timing;

use std::path::Path;

use anyhow::{Context, Result};
use tempfile::TempDir;

/// A mounted disk. Dropping it unmounts it, and loses its files.
pub(crate) struct CloudDisk {
    _session: Box<dyn std::any::Any>,
    folder: TempDir,
}

impl CloudDisk {
    /// Mounts an empty disk in a new folder inside `parent`.
    pub(crate) fn mount(parent: &Path) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("z4-cloud-disk-").tempdir_in(parent)?;
        #[cfg(target_os = "linux")]
        let session = files::mount(folder.path());
        #[cfg(not(target_os = "linux"))]
        let session = None::<()>;
        let session = session.context("--cloud-disk needs Linux, /dev/fuse and root")?;
        Ok(Self { _session: Box::new(session), folder })
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }
}
