//! Creates the directories of a host, either for one that forms a cluster or for one that waits for a cluster.
//!
//! The order makes sure that a crash does no harm: first the database with all replicas, in one transaction. Then the
//! log. Then the `HOST` files, the one in the data directory last. Until both `HOST` files name a cluster, the host has
//! not promised anything to anybody. So if they do not, the next start deletes everything and begins again.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use z4_env::{Disk, OpenMode};
use z4_registry::{FormatVersions, Registry};
use z4_types::{ClusterId, ErrorKind};
use z4_wal::Wal;

use super::{open_store, wal_config, write_identity};
use crate::config::Config;
use crate::error::BootError;
use crate::identity::{self, HostIdentity};
use crate::records::{self, ReplicaRecords};

/// A file in the data directory, which exists while the host's data is being erased. It names the instance.
const ERASING: &str = "ERASING";

/// Creates the directories of a new host. If there is a `registry`, they also get this host's replicas in that new
/// cluster.
pub(super) fn form(
    config: &Config,
    disk: &Arc<dyn Disk>,
    registry: Option<&Registry>,
    instance: u64,
) -> Result<HostIdentity, BootError> {
    refuse_promised_data(config, disk)?;
    discard_unfinished(config, &**disk)?;
    let store = open_store(config, disk)?;
    if let Some(registry) = registry {
        records::add(
            &store,
            &mut ReplicaRecords::new(),
            records::first_replicas(registry, &config.host),
            Some(registry),
        )?;
    }
    drop(store);
    Wal::open(Arc::clone(disk), wal_config(config), &BTreeMap::new())?;
    let identity = HostIdentity {
        cluster: registry.map_or(ClusterId(0), |registry| registry.cluster),
        cluster_name: config.cluster_name.clone(),
        host: config.host.clone(),
        instance,
        required: registry.map(|_| FormatVersions::oldest()).unwrap_or_default(),
    };
    write_identity(config, &**disk, &identity)?;
    Ok(identity)
}

/// Returns an error if the log belongs to a host whose database was lost. There may be a log without a `HOST` file
/// in the data directory for two reasons: either an earlier start has crashed halfway, or the database was lost.
/// In the first case the log has not been used. So if it knows any replica, or if its first files were reused
/// already, the database was lost.
fn refuse_promised_data(config: &Config, disk: &Arc<dyn Disk>) -> Result<(), BootError> {
    let wal = wal_config(config);
    if !disk.exists(&wal.dir).map_err(|error| BootError::Io { path: wal.dir.clone(), error })? {
        return Ok(());
    }
    let is_unused = match Wal::open(Arc::clone(disk), wal, &BTreeMap::new()) {
        Ok((_, recovered)) => recovered.shards.is_empty(),
        Err(error) if error.kind() == ErrorKind::Corrupt => false,
        Err(error) => return Err(error.into()),
    };
    if is_unused {
        Ok(())
    } else {
        Err(BootError::Half { present: config.peer_dir.clone(), missing: config.data_dir.clone() })
    }
}

/// Deletes what an interrupted start has left, but only under our own names. The `HOST` file in the data
/// directory stays if there is one, because it has the instance id. It will be replaced later.
fn discard_unfinished(config: &Config, disk: &dyn Disk) -> Result<(), BootError> {
    remove_durably(disk, &config.peer_dir, "HOST.new")?;
    let manifest = config.store().manifest_path();
    for dir in manifest.parent().into_iter().chain([&*wal_config(config).dir]) {
        if disk.exists(dir).map_err(io(dir))? {
            for name in disk.list(dir).map_err(io(dir))? {
                let path = dir.join(name);
                disk.remove(&path).map_err(io(&path))?;
            }
            disk.sync_dir(dir).map_err(io(dir))?;
        }
    }
    Ok(())
}

/// Deletes the data and the identity of a host that has stopped, so that it starts as a new one. If this is
/// interrupted, the next start finishes it.
///
/// # Errors
/// If a file cannot be created or removed.
pub fn erase(config: &Config) -> Result<(), BootError> {
    // Without the marker, half-erased directories would look like those of a member that has lost its data.
    let (disk, marker) = (&*config.disk, config.data_dir.join(ERASING));
    let found = identity::read(disk, &config.data_dir).or_else(|_| identity::read(disk, &config.peer_dir))?;
    let text = marker_text(&found.ok_or_else(|| BootError::Empty(config.data_dir.clone()))?);
    let mark = || {
        let file = disk.open(&marker, OpenMode::CreateOrOpen)?;
        file.set_len(0)?;
        file.write_all_at(text.as_bytes(), 0)?;
        file.sync_data()?;
        disk.sync_dir(&config.data_dir)
    };
    mark().map_err(io(&marker))?;
    finish_erasing(config, disk)
}

/// Makes the next start draw a new instance id. That start refuses directories whose log has been used.
pub(crate) fn forget_instance(config: &Config) -> Result<(), BootError> {
    let _locks = super::lock_dirs(config, &*config.disk)?;
    remove_durably(&*config.disk, &config.data_dir, "HOST")
}

fn marker_text(identity: &HostIdentity) -> String {
    format!("instance = {:016x}\n", identity.instance)
}

/// What the file `ERASING` means for the directories.
#[derive(PartialEq, Eq)]
enum Erasure {
    /// There is no marker, or the directories are not a pair that may be erased now.
    NotDue,
    /// Both directories belong to the instance that the marker names.
    Unfinished,
    /// That instance is gone, or the marker was never written completely.
    Obsolete,
}

impl Erasure {
    fn read(config: &Config, disk: &dyn Disk) -> Result<Self, BootError> {
        let marker = config.data_dir.join(ERASING);
        if !disk.exists(&marker).map_err(io(&marker))? {
            return Ok(Self::NotDue);
        }
        let text =
            disk.open(&marker, OpenMode::Read).and_then(|file| file.read_all()).map_err(io(&marker))?;
        let is_named = |found: &HostIdentity| text == marker_text(found).as_bytes();
        let is_own = |found: &HostIdentity| found.host == config.host && is_named(found);

        // The start repairs or reports a damaged `HOST` file, and directories that do not belong together.
        let [Ok(data), Ok(peer)] = [&config.data_dir, &config.peer_dir].map(|dir| identity::read(disk, dir))
        else {
            return Ok(Self::NotDue);
        };

        // The `HOST` file beside the log is deleted last.
        Ok(if peer.as_ref().is_some_and(is_own) && data.as_ref().is_none_or(is_own) {
            Self::Unfinished
        } else if data.as_ref().or(peer.as_ref()).is_some_and(is_named) {
            Self::NotDue
        } else {
            Self::Obsolete
        })
    }
}

/// Returns whether [`erase`] has begun with these very directories, and has not finished.
pub(crate) fn is_being_erased(config: &Config, disk: &dyn Disk) -> Result<bool, BootError> {
    Ok(Erasure::read(config, disk)? == Erasure::Unfinished)
}

/// Finishes an interrupted [`erase`], but only for the instance that it was meant for.
pub(super) fn resume_erasing(config: &Config, disk: &dyn Disk) -> Result<(), BootError> {
    match Erasure::read(config, disk)? {
        Erasure::NotDue => Ok(()),
        Erasure::Unfinished => finish_erasing(config, disk),
        Erasure::Obsolete => remove_durably(disk, &config.data_dir, ERASING),
    }
}

fn finish_erasing(config: &Config, disk: &dyn Disk) -> Result<(), BootError> {
    discard_unfinished(config, disk)?;
    for dir in super::dirs(config) {
        remove_durably(disk, dir, "HOST")?;
    }
    remove_durably(disk, &config.data_dir, ERASING)
}

fn remove_durably(disk: &dyn Disk, dir: &Path, name: &str) -> Result<(), BootError> {
    let path = dir.join(name);
    if disk.exists(&path).map_err(io(&path))? {
        disk.remove(&path).map_err(io(&path))?;
    }
    disk.sync_dir(dir).map_err(io(dir))
}

fn io(path: &Path) -> impl FnOnce(std::io::Error) -> BootError {
    move |error| BootError::Io { path: path.to_owned(), error }
}
