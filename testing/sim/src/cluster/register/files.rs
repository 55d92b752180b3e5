//! The register with a file of its own on the simulated disk, so that the power can fail at any step of a sync or of
//! loading a snapshot.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use z4_env::{Disk as _, MemoryDisk, OpenMode};
use z4_machine::{ApplyOutcome, FileMachine, LogPosition, ValueMachine};
use z4_types::{Index, ShardTime};

/// Keeps a value in one file, after the index of its last sync.
pub(super) struct InFile<V> {
    pub(super) value: V,
    pub(super) disk: MemoryDisk,
    pub(super) dir: PathBuf,
}

impl<V: ValueMachine> FileMachine for InFile<V> {
    fn open(&mut self, dir: &Path) -> io::Result<Index> {
        self.dir = dir.into();
        if !self.disk.exists(&dir.join("value"))? {
            return Ok(Index(0));
        }
        let file = self.disk.open(&dir.join("value"), OpenMode::Read)?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_exact_at(&mut bytes, 0)?;
        let (index, mut value) = bytes.split_first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
        self.value.load(&mut value)?;
        Ok(Index(u64::from_le_bytes(*index)))
    }

    fn apply(&mut self, at: &LogPosition, command: &Bytes) -> io::Result<ApplyOutcome> {
        Ok(self.value.apply(at, command))
    }

    fn query(&self, now: ShardTime, question: &Bytes) -> io::Result<Bytes> {
        Ok(self.value.query(now, question))
    }

    fn sync(&mut self, index: Index) -> io::Result<()> {
        let mut bytes = index.0.to_le_bytes().to_vec();
        self.value.save(&mut bytes)?;
        let file = self.disk.open(&self.dir.join("new"), OpenMode::CreateOrOpen)?;
        file.write_all_at(&bytes, 0)?;
        file.sync_data()?;
        self.disk.rename(&self.dir.join("new"), &self.dir.join("value"))?;
        self.disk.sync_dir(&self.dir)
    }

    fn save(&mut self) -> io::Result<Box<dyn io::Read + Send>> {
        let mut bytes = Vec::new();
        self.value.save(&mut bytes)?;
        Ok(Box::new(io::Cursor::new(bytes)))
    }

    fn load(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.value.load(from)
    }
}
