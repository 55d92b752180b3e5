//! Remembers that a data directory has been secured, so that a forgotten secret does not open it to everybody.
//!
//! The registry knows that too, but at a start we have only its last checkpoint. So there is also an empty file.

use z4_env::{Disk, OpenMode};
use z4_registry::Registry;

use crate::config::Config;
use crate::error::BootError;

const FILE: &str = "SECURED";

/// Refuses to serve secured data without TLS, and records how this host is started.
pub(super) fn check(config: &Config, disk: &dyn Disk, registry: &Registry) -> Result<(), BootError> {
    let path = config.data_dir.join(FILE);
    let is_marked = disk.exists(&path).map_err(|error| BootError::Io { path: path.clone(), error })?;
    let was_secured = is_marked || registry.host(&config.host).is_some_and(|host| host.secured);
    let is_secured = config.tls.is_some();
    if was_secured && !is_secured && !config.may_drop_security {
        return Err(BootError::SecretMissing(config.data_dir.clone()));
    }
    if is_marked == is_secured {
        return Ok(());
    }

    // A host must start on a full disk too.
    let changed =
        if is_secured { disk.open(&path, OpenMode::CreateNew).map(drop) } else { disk.remove(&path) };
    if let Err(error) = changed.and_then(|()| disk.sync_dir(&config.data_dir)) {
        tracing::warn!(%error, file = %path.display(), "cannot record whether this host is secured");
    }
    Ok(())
}
