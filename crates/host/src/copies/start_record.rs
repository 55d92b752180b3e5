//! The file `STARTED`, which says where the directories last ran (`docs/FORMATS.md`, "Data directories").
//!
//! The file describes its own origin. Copying it keeps the description, but gives the file another origin.

use std::io;

use serde::{Deserialize, Serialize};
use z4_env::{FileOrigin, OpenMode};
use z4_wal::Wal;

use crate::identity::check_line;
use crate::{BootError, Config};

const FILE: &str = "STARTED";
const STAGED_FILE: &str = "STARTED.new";

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StartRecord {
    /// The advertised peer address.
    pub(super) address: String,
    /// See [`FileOrigin::birth_stamp`].
    #[serde(alias = "created_ns")]
    pub(super) birth_stamp: Option<u64>,
    /// See [`FileOrigin::location`].
    pub(super) location: Option<String>,
    /// Whether these directories are known to be a copy. The other fields then describe the original.
    pub(super) is_copy: bool,
    /// The birth stamp of this file, if a host on hold has written it. The other fields then describe the original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) held_birth_stamp: Option<u64>,
    /// See [`Wal::birth_stamp`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) log_birth_stamp: Option<u64>,
}

/// What has happened to the files since the previous start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileHistory {
    /// They are the very same files, so the directory lock rules out a second process.
    Same,
    Copied,
    /// A reboot, a volume on another machine and a block-level snapshot all look alike.
    Unknown,
}

impl StartRecord {
    /// Returns None if the file is missing or damaged.
    pub(super) fn read(config: &Config) -> Result<Option<Self>, BootError> {
        let path = config.data_dir.join(FILE);
        match config.disk.open(&path, OpenMode::Read) {
            Ok(file) => Ok(file.read_all().ok().and_then(|bytes| Self::decode(&bytes))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(BootError::Io { path, error }),
        }
    }

    pub(super) fn write(self, config: &Config) -> Result<(), BootError> {
        // On a shared volume, this file may belong to a host that is running.
        let _locks = crate::boot::lock_dirs(config, &*config.disk)?;
        replace_file(config, |_| self)
    }

    pub(super) fn file_history(&self, config: &Config) -> FileHistory {
        let now = config.disk.origin(&config.data_dir.join(FILE));
        if self.birth_stamp.zip(now.birth_stamp).is_some_and(|(then, now)| then != now) {
            FileHistory::Copied
        } else if self.location.is_some() && self.location == now.location && !self.is_copy {
            FileHistory::Same
        } else {
            FileHistory::Unknown
        }
    }

    /// Returns whether the log has been replaced since this record was written.
    pub(super) fn has_other_log(&self, config: &Config) -> bool {
        self.log_birth_stamp.zip(log_birth_stamp(config)).is_some_and(|(then, now)| then != now)
    }

    /// Returns whether a host on hold has already run from these very files.
    pub(super) fn has_run_on_hold(&self, config: &Config) -> bool {
        let now = config.disk.origin(&config.data_dir.join(FILE));
        self.held_birth_stamp.is_some() && self.held_birth_stamp == now.birth_stamp
    }

    fn encode(&self) -> String {
        let json = serde_json::to_string(self).expect("it has only texts and numbers");
        format!("{json}\n{}", check_line(&json))
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (json, check) = str::from_utf8(bytes).ok()?.split_once('\n')?;
        serde_json::from_str(json).ok().filter(|_| check == check_line(json))
    }
}

/// Records that the directories run at this address and from these files, unless they are under suspicion.
pub(crate) fn record_start(config: &Config) {
    if config.copy_suspicion.is_none() {
        record_original(config);
    } else if config.has_copied_log {
        warn_of_failure(write_held(config));
    }
}

/// Records that the directories are not a copy, so that the next start does not suspect them.
pub(crate) fn record_original(config: &Config) {
    warn_of_failure(write_current(config));
}

/// Records that the directories of this running host are a copy, so that the next start refuses them.
pub(crate) fn record_copy(config: &Config) {
    let copy = |_| StartRecord { address: config.advertise.clone(), is_copy: true, ..StartRecord::default() };
    warn_of_failure(replace_file(config, copy));
}

/// A host must run on a full disk too.
fn warn_of_failure(written: Result<(), BootError>) {
    if let Err(error) = written {
        tracing::warn!(%error, "cannot record where this host has started");
    }
}

/// Keeps the suspicion, but spares the next start another recovery of the log.
fn write_held(config: &Config) -> Result<(), BootError> {
    let Some(original) = StartRecord::read(config)? else { return Ok(()) };
    let log_birth_stamp = log_birth_stamp(config);
    replace_file(config, |origin| StartRecord {
        held_birth_stamp: origin.birth_stamp,
        log_birth_stamp,
        ..original
    })
}

/// Writes a new file even if nothing has changed. Otherwise `rsync` would skip it when it restores an older backup.
pub(super) fn write_current(config: &Config) -> Result<(), BootError> {
    let describe = |FileOrigin { birth_stamp, location }| StartRecord {
        address: config.advertise.clone(),
        birth_stamp,
        location,
        is_copy: false,
        held_birth_stamp: None,
        log_birth_stamp: log_birth_stamp(config),
    };
    replace_file(config, describe)
}

fn log_birth_stamp(config: &Config) -> Option<u64> {
    Wal::birth_stamp(&*config.disk, &crate::boot::wal_config(config).dir)
}

/// Replaces the file atomically. `record` gets the origin of the new file.
fn replace_file(config: &Config, record: impl FnOnce(FileOrigin) -> StartRecord) -> Result<(), BootError> {
    let disk = &config.disk;
    let path = config.data_dir.join(FILE);
    let staged = config.data_dir.join(STAGED_FILE);
    let replace = || -> io::Result<()> {
        let file = disk.open(&staged, OpenMode::CreateOrOpen)?;
        file.set_len(0)?;
        file.write_all_at(record(disk.origin(&staged)).encode().as_bytes(), 0)?;
        file.sync_data()?;
        disk.rename(&staged, &path)?;
        disk.sync_dir(&config.data_dir)
    };
    replace().map_err(|error| BootError::Io { path, error })
}
