//! Opens the data of a host: locks its directories, reads its identity, its database and its log, and prepares its
//! replicas. It starts no threads, so the simulator uses it too.
//!
//! The host has a record of the replicas that it runs ([`crate::ReplicaRecords`]). Each of them is opened. Perhaps
//! the host stopped while it was deleting a replica. Then the rest of that replica's data is deleted now. A host
//! that does not belong to a cluster has no replicas. It waits for a cluster, and gets its replicas while it runs.
//!
//! # Not here
//! - Creating directories: `boot/directories.rs`. Opening a replica: `open.rs`.

mod directories;
mod log_check;
mod secured;

pub use directories::erase;
pub(crate) use directories::{forget_instance, is_being_erased};

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use z4_env::{Clock, DirLock, Disk, Rng, SeededRng};
use z4_multiraft::Driver;
use z4_registry::{FormatVersions, Registry};
use z4_store::{ShardMeta, Store};
use z4_types::{ClusterId, Index, ShardId};
use z4_wal::{RecoveredLog, Wal, WriteBatch};

use crate::config::Config;
use crate::error::BootError;
use crate::error::START_EMPTY;
use crate::identity::{self, HostIdentity};
use crate::machine::HostMachine;
use crate::open::ReplicaOpener;
use crate::records::{self, LOCAL, ReplicaRecords};
use crate::registry_shard::PublishedRegistry;

/// The file in which earlier development builds had the base.
const OLD_BASE: &str = "base.redb";

/// A host whose data is open, but which has no threads yet.
pub struct OpenedHost {
    /// Runs the replicas of the host.
    pub driver: Driver<HostMachine>,
    /// The log that all replicas share.
    pub wal: Wal,
    /// The newest registry that the host knows. It is empty while the host does not belong to a cluster.
    pub registry: PublishedRegistry,
    /// The name and the ids of the host.
    pub identity: HostIdentity,
    /// The replicas that the host runs.
    pub records: ReplicaRecords,
    /// How many log entries this start applies again, because the database does not have their changes yet.
    pub replayed: usize,
    /// Locks that keep other processes away from the directories. They must be held as long as the host runs.
    pub locks: Vec<Box<dyn DirLock>>,
    /// Opens further replicas while the host runs.
    pub opener: ReplicaOpener,
}

/// What to do if the host does not belong to a cluster yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BootstrapMode {
    /// Form a cluster as the configuration says, or return an error.
    Form,
    /// Form a cluster of one host if the configuration says so, and wait for one otherwise.
    Wait,
}

/// What was found in the directories of a host.
enum Contents {
    Member(HostIdentity),
    /// The directories exist, but the host does not belong to a cluster yet.
    Waiting(HostIdentity),
    Nothing,
}

/// Opens the data of the host that `config` describes. If there is none, creates the directories, and perhaps a
/// cluster. `draw` must be random: the id of a new cluster and the instance id of new directories are made from it.
///
/// # Errors
/// See [`BootError`]. Each error says what to do. The data of an existing host is not changed, except that
/// recovery cuts off an incomplete write at the end of the log.
pub fn boot(
    config: &Config,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    draw: u128,
) -> Result<OpenedHost, BootError> {
    boot_as(config, disk, clock, draw, BootstrapMode::Form)
}

pub(crate) fn boot_as(
    config: &Config,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    draw: u128,
    absent: BootstrapMode,
) -> Result<OpenedHost, BootError> {
    // The locks come first, so that no second process changes what we are about to read.
    let locks = lock_dirs(config, &*disk)?;
    directories::resume_erasing(config, &*disk)?;
    let found = find(config, &*disk, absent)?;
    let identity = match &found {
        Contents::Member(identity) => {
            require_files(config, &*disk)?;
            // An earlier start may have crashed right after it created these files. Then their names may not be on
            // disk yet. They must be, before anything depends on them.
            for dir in dirs(config) {
                disk.sync_dir(dir).map_err(|error| BootError::Io { path: dir.into(), error })?;
            }
            identity.clone()
        }
        Contents::Waiting(identity) => directories::form(
            config,
            &disk,
            registry_to_form(config, draw, absent)?.as_ref(),
            identity.instance,
        )?,
        Contents::Nothing => directories::form(
            config,
            &disk,
            registry_to_form(config, draw, absent)?.as_ref(),
            draw_instance(config, draw),
        )?,
    };

    // The base is opened before the log, because it says which entries are still needed.
    let store = open_store(config, &disk)?;
    store.discard_staging()?;
    let (records, told) = records::read(&store)?;
    let metas: BTreeMap<ShardId, ShardMeta> =
        store.shards()?.into_iter().filter(|(id, _)| *id != LOCAL).collect();
    let mut driver = Driver::new(config.sizes.driver.clone(), clock, store.clone());
    let (mut wal, mut recovered, salvaged) = open_log(config, &disk, &records, &metas, &mut driver)?;

    // Until the replica of shard 0 has rows, the host's own copy of the registry says where the others are.
    let published: PublishedRegistry =
        Arc::new(RwLock::new(Arc::new(told.unwrap_or_else(Registry::unknown))));
    store.compress_if(|| true);
    let opener = ReplicaOpener {
        store: store.clone(),
        log: wal.reader(),
        published: Arc::clone(&published),
        machines: config.machines.clone(),
        machines_dir: config.data_dir.join("machines"),
        native: config.machines.start_native(config.sizes.outbox_bytes),
        election_seed: 0,
    };
    let replayed = open_replicas(config, &opener, &records, &metas, (&mut recovered, salvaged), &mut driver)?;

    // A crash may have interrupted the removal of a replica.
    delete_removed(config, &store, &records, &metas, &recovered, &mut wal)?;
    if let Err(error) = opener.delete_removed_files(&records) {
        tracing::warn!(%error, dir = %opener.machines_dir.display(), "the files of a removed replica cannot be deleted");
    }

    check_registry(config, &identity, &records, &metas, &published)?;
    secured::check(config, &*disk, &published.read())?;
    // A single voter elects itself at once, so it has to know now that there are other clocks to wait for.
    let hosts = crate::clocks::counted(&published.read(), &config.host);
    driver.hear_clocks(Vec::new(), hosts);

    Ok(OpenedHost { driver, wal, registry: published, identity, records, replayed, locks, opener })
}

/// Opens the log. A damaged or copied one is set aside, and what is left of it is returned. Its replicas then recover
/// their logs from the other voters before they vote again.
fn open_log(
    config: &Config,
    disk: &Arc<dyn Disk>,
    records: &ReplicaRecords,
    metas: &BTreeMap<ShardId, ShardMeta>,
    driver: &mut Driver<HostMachine>,
) -> Result<(Wal, RecoveredLog, z4_wal::SalvagedLog), BootError> {
    let (floor, dir) =
        (metas.iter().map(|(shard, meta)| (*shard, meta.applied)).collect(), wal_config(config).dir);
    let check = |log: &RecoveredLog| log_check::check(records, metas, log);
    let open = || Wal::open_checked(Arc::clone(disk), wal_config(config), &floor, check);
    let damage = match (!Wal::is_set_aside(&**disk, &dir)?).then(open) {
        None | Some(Ok(_)) if config.has_copied_log => {
            tracing::info!(
                "the log is a copy, so this host compares it with the other voters' logs before it votes"
            );
            None
        }
        None => Some(format!(
            "the log in {} was damaged or copied, and the host stopped before it was rebuilt",
            dir.display()
        )),
        Some(Err(error)) if error.kind() == z4_types::ErrorKind::Corrupt => Some(error.to_string()),
        Some(opened) => return Ok(opened.map(|(wal, recovered)| (wal, recovered, BTreeMap::new()))?),
    };
    let salvaged = Wal::set_aside(
        &**disk,
        &wal_config(config),
        &metas.iter().map(|(shard, meta)| (*shard, (meta.applied, meta.term))).collect(),
    )?;
    driver.log_set_aside(damage);
    if config.has_copied_log {
        Wal::mark_as_copy(&**disk, &dir)?;
        driver.mark_log_as_copy(config.assume_moved);
    }
    let (wal, recovered) = Wal::open(Arc::clone(disk), wal_config(config), &floor)?;
    Ok((wal, recovered, salvaged))
}

/// Opens every replica that the host has a record of. Returns how many log entries are applied again.
fn open_replicas(
    config: &Config,
    opener: &ReplicaOpener,
    records: &ReplicaRecords,
    metas: &BTreeMap<ShardId, ShardMeta>,
    (recovered, mut salvaged): (&mut RecoveredLog, z4_wal::SalvagedLog),
    driver: &mut Driver<HostMachine>,
) -> Result<usize, BootError> {
    let mut replayed = 0;
    for (shard, record) in records.iter().filter(|(_, record)| record.replica > 0) {
        let Some(meta) = metas.get(shard) else {
            return Err(BootError::Corrupt(format!(
                "this host should have replica {} of shard {shard}, but it is missing from the stored state in {}; \
                 {START_EMPTY}",
                record.replica,
                config.data_dir.display()
            )));
        };
        let log = recovered.shards.remove(shard).unwrap_or_default();
        let (replica, again) = opener.open(*shard, *record, meta, (log, salvaged.remove(shard)))?;
        replayed += again;
        driver.add(replica);
    }
    Ok(replayed)
}

/// Deletes the data of replicas that were removed just before the host stopped, first from the log and then from
/// the base. If there is data of a shard that the host never had a replica of, this is an error.
fn delete_removed(
    config: &Config,
    store: &Store,
    records: &ReplicaRecords,
    metas: &BTreeMap<ShardId, ShardMeta>,
    recovered: &RecoveredLog,
    wal: &mut Wal,
) -> Result<(), BootError> {
    let is_removed = |shard: &ShardId| records.get(shard).is_some_and(|record| record.replica == 0);
    let removed: Vec<ShardId> =
        recovered.shards.keys().chain(metas.keys()).filter(|shard| is_removed(shard)).copied().collect();
    if !removed.is_empty() {
        removed.iter().for_each(|shard| wal.forget(*shard));
        // The log must have forgotten the replica, on disk, before its rows are deleted. Otherwise a new and empty
        // replica of the same shard could find the log of the old one at the next start.
        wal.append(&WriteBatch::default())?;
        wal.sync()?;
    }
    for shard in metas.keys().filter(|shard| is_removed(shard)) {
        store.delete_shard(*shard)?;
    }
    if let Some(shard) = metas.keys().find(|shard| !records.contains_key(shard)) {
        return Err(BootError::Corrupt(format!(
            "the stored state in {} has data of shard {shard}, but this host never had a replica of it; \
             {START_EMPTY}",
            config.data_dir.display()
        )));
    }
    match recovered.shards.keys().find(|shard| !is_removed(shard)) {
        None => Ok(()),
        Some(shard) => Err(BootError::Corrupt(format!(
            "the log in {} knows shard {shard}, but the stored state in {} does not: the directories \
             belong to different hosts, or one was restored without the other; {START_EMPTY}",
            config.peer_dir.display(),
            config.data_dir.display()
        ))),
    }
}

/// Returns an error if a host belongs to a cluster but has no registry, or has the registry of another cluster.
fn check_registry(
    config: &Config,
    identity: &HostIdentity,
    records: &ReplicaRecords,
    metas: &BTreeMap<ShardId, ShardMeta>,
    published: &PublishedRegistry,
) -> Result<(), BootError> {
    let registry = Arc::clone(&published.read());
    // A registry without rows was sent to this host when it was about to join. It may not have finished that.
    let has_rows = metas.get(&ShardId(0)).is_some_and(|meta| meta.applied > Index(0));
    let is_forking = crate::identity::is_fork_of(identity.cluster, registry.cluster);
    if has_rows && registry.cluster != identity.cluster && !is_forking {
        return Err(BootError::Foreign {
            dir: config.data_dir.clone(),
            what: format!("cluster id {}, according to its stored state", registry.cluster),
            remedy: format!("but its HOST file says {}: restore the whole directory", identity.cluster),
        });
    }
    if identity.is_member() && !records.contains_key(&ShardId(0)) {
        return Err(BootError::Corrupt(format!(
            "the stored state in {} has no shard 0",
            config.data_dir.display()
        )));
    }
    Ok(())
}

/// Returns the registry of the new cluster, if the configuration says that the host should form one.
fn registry_to_form(
    config: &Config,
    draw: u128,
    absent: BootstrapMode,
) -> Result<Option<Registry>, BootError> {
    if config.bootstrap {
        let host = z4_registry::HostRecord::new(config.host.clone(), config.advertise.clone());
        return Registry::form(ClusterId(draw), &config.cluster_name, host, &config.layout())
            .map(|registry| Some(config.close_if_wanted(registry)))
            .map_err(|refusal| BootError::Layout(refusal.to_string()));
    }
    match absent {
        BootstrapMode::Form => config.first_registry().map(Some),
        BootstrapMode::Wait => Ok(None),
    }
}

/// Returns a random instance id for new directories. Hosts with different names get different ids even from the
/// same `draw`.
fn draw_instance(config: &Config, draw: u128) -> u64 {
    let name = config.host.0.bytes().fold(0, |hash: u64, byte| hash.rotate_left(7) ^ u64::from(byte));
    SeededRng::new((draw >> 64) as u64 ^ draw as u64).fork(name).next_u64().max(1)
}

pub(crate) fn lock_dirs(config: &Config, disk: &dyn Disk) -> Result<Vec<Box<dyn DirLock>>, BootError> {
    let mut locks = Vec::new();
    for dir in dirs(config) {
        let io = |error| BootError::Io { path: dir.into(), error };
        disk.create_dir_all(dir).map_err(io)?;
        locks.push(disk.lock_dir(dir).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => BootError::Locked(dir.into()),
            _ => io(error),
        })?);
    }
    Ok(locks)
}

/// Returns the directories of the host: a single one if data and log are in the same place.
fn dirs(config: &Config) -> Vec<&Path> {
    let mut dirs = vec![config.data_dir.as_path()];
    if config.peer_dir != config.data_dir {
        dirs.push(&config.peer_dir);
    }
    dirs
}

/// Writes the identity of the host into its directories. The data directory comes last: the host is a member only
/// if both directories say so.
///
/// # Errors
/// If a file cannot be written.
pub fn write_identity(config: &Config, disk: &dyn Disk, identity: &HostIdentity) -> Result<(), BootError> {
    dirs(config).iter().rev().try_for_each(|dir| identity::write(disk, dir, identity))
}

fn find(config: &Config, disk: &dyn Disk, absent: BootstrapMode) -> Result<Contents, BootError> {
    // Both directories have the file HOST, so a good one can stand in for a damaged one.
    let (data, peer, damaged) =
        match [&config.data_dir, &config.peer_dir].map(|dir| identity::read(disk, dir)) {
            [Err(BootError::Corrupt(_)), Ok(good @ Some(_))] => (good.clone(), good, Some(&config.data_dir)),
            [Ok(good @ Some(_)), Err(BootError::Corrupt(_))] => (good.clone(), good, Some(&config.peer_dir)),
            [data, peer] => (data?, peer?, None),
        };

    // We repair nothing before we know that the directories are ours, and that this release can read them.
    for (dir, found) in [(&config.data_dir, &data), (&config.peer_dir, &peer)] {
        if let Some(found) = found {
            identity::check(dir, found, &config.host, &config.cluster_name)?;
            config
                .machines
                .versions()
                .can_run(&found.required)
                .map_err(|needed| BootError::TooOld { dir: dir.clone(), needed })?;
        }
    }
    // The data directory is written last, so only its version counts. A host without a cluster has no data yet.
    if data
        .as_ref()
        .is_some_and(|found| found.is_member() && !found.required.covers(&FormatVersions::oldest()))
    {
        return Err(BootError::RetiredVersion(config.data_dir.clone()));
    }
    if let Some((dir, good)) = damaged.zip(data.as_ref()) {
        tracing::warn!(dir = %dir.display(), "the HOST file is damaged; restoring it from its copy");
        identity::write(disk, dir, good)?;
    }

    // One directory without the other may be a volume that is not mounted. Starting anew would forget our votes.
    match (data, peer) {
        (Some(data), Some(peer)) => {
            identity::check_pair(&config.peer_dir, &peer, &data)?;
            if data.is_member() && !peer.is_member() {
                // The data directory is written last. So this cannot happen if the directories belong together.
                return Err(BootError::Half {
                    present: config.data_dir.clone(),
                    missing: config.peer_dir.clone(),
                });
            }
            Ok(if data.is_member() && peer.is_member() {
                Contents::Member(data)
            } else {
                Contents::Waiting(data)
            })
        }
        (Some(_), None) => {
            Err(BootError::Half { present: config.data_dir.clone(), missing: config.peer_dir.clone() })
        }
        // If the host crashed while its directories were created, there may be only the one of the log. Nothing
        // was promised yet.
        (None, _)
            if absent == BootstrapMode::Wait || config.bootstrap || !config.initial_peers.is_empty() =>
        {
            Ok(Contents::Nothing)
        }
        (None, Some(_)) => {
            Err(BootError::Half { present: config.peer_dir.clone(), missing: config.data_dir.clone() })
        }
        (None, None) => Err(BootError::Empty(config.data_dir.clone())),
    }
}

/// Returns an error if the database or the log is missing. Without this check, a lost database or log would look
/// like an empty one.
fn require_files(config: &Config, disk: &dyn Disk) -> Result<(), BootError> {
    let missing = |what: &Path| {
        let what = what.display();
        BootError::Corrupt(format!(
            "{what} is missing, although this host has acknowledged writes that were stored there; {START_EMPTY}"
        ))
    };
    let (base, old) = (config.store().manifest_path(), config.data_dir.join(OLD_BASE));
    if disk.exists(&old).unwrap_or(false) {
        return Err(BootError::Corrupt(format!(
            "{} was written by an earlier development build, whose format is no longer read; use that build, or start \
             with empty directories",
            old.display()
        )));
    }
    if !config.store().exists(disk).map_err(|error| BootError::Io { path: base.clone(), error })? {
        return Err(missing(&base));
    }
    let wal = wal_config(config).dir;
    match disk.list(&wal) {
        Ok(names) if names.iter().any(|name| !name.ends_with(".spare")) => Ok(()),
        Ok(_) => Err(missing(&wal.join("*.wal"))),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(missing(&wal)),
        Err(error) => Err(BootError::Io { path: wal, error }),
    }
}

fn open_store(config: &Config, disk: &Arc<dyn Disk>) -> Result<Store, BootError> {
    Store::open(Arc::clone(disk), config.store()).map_err(|error| match error.kind() {
        z4_types::ErrorKind::Corrupt => BootError::Corrupt(format!("{error}; {START_EMPTY}")),
        _ => error.into(),
    })
}

pub(crate) fn wal_config(config: &Config) -> z4_wal::Config {
    z4_wal::Config {
        dir: config.peer_dir.join("wal"),
        segment_bytes: config.sizes.segment_bytes,
        spares: config.sizes.spare_segments,
        high_water_file: Some(config.data_dir.join("LOGGED")),
    }
}

#[cfg(test)]
mod tests;
