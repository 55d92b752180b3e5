//! The answers and events of entries that a machine's own files contain, but our checkpoint may not. `files.rs`
//! explains why they are needed, and `docs/FORMATS.md`, "Machines with their own files", has the bytes.
//!
//! # Invariants
//! - The file for a sync is durable before that sync begins. It is removed when a checkpoint has reached its index.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use xxhash_rust::xxh3::xxh3_64;
use z4_env::{Disk, OpenMode};
use z4_machine::ApplyOutcome;
use z4_types::Index;

const VERSION: u8 = 1;
const PREFIX: &str = "outcomes-";

/// A list of outcomes on disk, each with the index of its entry.
pub(super) struct Outcomes {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The indexes of the files, oldest first.
    files: VecDeque<Index>,
    /// The records since the last sync.
    unwritten: Vec<u8>,
    /// The files whose records are needed again, and the rest of the one that is being read.
    unread: VecDeque<Index>,
    reading: Bytes,
}

impl Outcomes {
    /// Opens the list of a replica whose checkpoint is at `applied`, and whose own files are at `synced`.
    pub(super) fn open(disk: Arc<dyn Disk>, dir: &Path, applied: Index, synced: Index) -> io::Result<Self> {
        let mut files = VecDeque::new();
        for name in disk.list(dir)? {
            match index_of(&name) {
                Some(index) if applied < index && index <= synced => files.push_back(index),
                // The checkpoint has these, or their sync was never completed.
                Some(_) => disk.remove(&dir.join(name))?,
                None => {}
            }
        }
        if applied < synced && files.back() != Some(&synced) {
            return Err(io::Error::other(format!(
                "`open` returned the index {synced}, but `sync` was not called with it on this replica"
            )));
        }
        let unread = files.clone();
        Ok(Self { disk, dir: dir.into(), files, unwritten: Vec::new(), unread, reading: Bytes::new() })
    }

    /// Adds an outcome of the entry `index`.
    pub(super) fn push(&mut self, index: Index, outcome: &ApplyOutcome) {
        self.unwritten.extend_from_slice(&index.0.to_le_bytes());
        self.unwritten.extend_from_slice(&(outcome.events.len() as u32).to_le_bytes());
        for item in std::iter::once(&outcome.answer).chain(&outcome.events) {
            self.unwritten.extend_from_slice(&(item.len() as u32).to_le_bytes());
            self.unwritten.extend_from_slice(item);
        }
    }

    /// Returns the next outcome that the entry `index` had before the restart.
    pub(super) fn next(&mut self, index: Index) -> io::Result<ApplyOutcome> {
        loop {
            while self.reading.is_empty()
                && let Some(file) = self.unread.pop_front()
            {
                self.reading = self.read(file)?;
            }
            match take_record(&mut self.reading) {
                Some((of, _)) if of < index => {}
                Some((of, outcome)) if of == index => return Ok(outcome),
                _ => {
                    return Err(io::Error::other(format!("the stored answers of entry {index} are missing")));
                }
            }
        }
    }

    /// Makes all outcomes durable, before the machine syncs its files at `index`.
    pub(super) fn write(&mut self, index: Index) -> io::Result<()> {
        let mut bytes = [&[VERSION][..], &std::mem::take(&mut self.unwritten)].concat();
        bytes.extend_from_slice(&xxh3_64(&bytes).to_le_bytes());
        let file = self.disk.open(&self.path(index), OpenMode::CreateNew)?;
        file.write_all_at(&bytes, 0)?;
        file.sync_data()?;
        self.files.push_back(index);
        self.disk.sync_dir(&self.dir)
    }

    /// Removes the files that are not needed now that a checkpoint has reached `durable`.
    pub(super) fn release(&mut self, durable: Index) -> io::Result<()> {
        self.unread.retain(|index| *index > durable);
        while let Some(index) = self.files.front().filter(|index| **index <= durable) {
            self.disk.remove(&self.path(*index))?;
            self.files.pop_front();
        }
        Ok(())
    }

    fn read(&self, index: Index) -> io::Result<Bytes> {
        let file = self.disk.open(&self.path(index), OpenMode::Read)?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_exact_at(&mut bytes, 0)?;
        match bytes.split_last_chunk() {
            Some((all @ [VERSION, records @ ..], hash)) if xxh3_64(all).to_le_bytes() == *hash => {
                Ok(Bytes::copy_from_slice(records))
            }
            _ => Err(io::Error::other(format!(
                "{} is damaged, or a newer version wrote it",
                self.path(index).display()
            ))),
        }
    }

    fn path(&self, index: Index) -> PathBuf {
        self.dir.join(format!("{PREFIX}{:016x}", index.0))
    }
}

/// Returns the last entry whose outcomes are stored in `dir`.
pub(super) fn last_stored(disk: &dyn Disk, dir: &Path) -> Option<Index> {
    disk.list(dir).ok()?.iter().filter_map(|name| index_of(name)).max()
}

fn index_of(file_name: &str) -> Option<Index> {
    u64::from_str_radix(file_name.strip_prefix(PREFIX)?, 16).ok().map(Index)
}

fn take_record(bytes: &mut Bytes) -> Option<(Index, ApplyOutcome)> {
    let (index, events) = (Index(bytes.try_get_u64_le().ok()?), bytes.try_get_u32_le().ok()?);
    let mut item = || {
        let length = bytes.try_get_u32_le().ok()? as usize;
        (length <= bytes.len()).then(|| bytes.split_to(length))
    };
    Some((
        index,
        ApplyOutcome { answer: item()?, events: (0..events).map(|_| item()).collect::<Option<_>>()? },
    ))
}
