//! The log's part of a vacuum: removes every file that may hold an entry from before the vacuum began.
//!
//! Recycling is not enough for that. A quiet log stays in one segment for months, and a recycled segment keeps its old
//! records until new ones overwrite them.
//!
//! A vacuum first waits until all those entries are released, because copying forward would otherwise carry them into
//! new files. Then it deletes the spares and *retires* all live segments: the log leaves them as it leaves a damaged
//! one, and deletes them instead of recycling them.
//!
//! Sources: ADR-0074.

use crate::index::{Log, ShardIndex};
use crate::{Error, Reader, Wal};

impl Reader {
    /// Begins a vacuum. [`Wal::shrink`] does the work.
    pub fn begin_vacuum(&self) {
        let mut log = self.log.write();
        log.vacuum_awaits_release = true;
        for shard in log.shards.values_mut() {
            shard.vacuum_through = shard.last().unwrap_or_default();
        }
    }

    /// Returns whether a file may still hold an entry from before [`Reader::begin_vacuum`].
    #[must_use]
    pub fn is_vacuuming(&self) -> bool {
        let log = self.lock();
        log.vacuum_awaits_release || log.segments.contains_key(&log.retired)
    }
}

impl Wal {
    /// Retires all segments and deletes the spares, if a vacuum is ready for that.
    pub(crate) fn advance_vacuum(&mut self) -> Result<(), Error> {
        // A log that was set aside may have the last copies of some entries.
        if !self.read().may_retire() || Self::is_set_aside(&*self.disk, &self.config.dir)? {
            return Ok(());
        }

        let removed = self.remove_unused_files();
        self.or_poison("vacuum", self.config.dir.clone(), removed)?;

        // These copies may have been picked before their entries were released.
        self.to_copy.clear();
        let mut log = self.write_log();
        log.retired = self.active.sequence;
        log.vacuum_awaits_release = false;
        Ok(())
    }

    fn remove_unused_files(&self) -> std::io::Result<()> {
        // We do not know which spares were segments before the last restart.
        while let Some(name) = self.spares.take() {
            self.disk.remove(&self.spares.path(name))?;
        }
        crate::salvage::remove_aside(&*self.disk, &self.config.dir)?;
        self.disk.sync_dir(&self.config.dir)
    }
}

impl Log {
    fn may_retire(&self) -> bool {
        let is_released =
            |shard: &ShardIndex| shard.unreleased().is_none_or(|first| first > shard.vacuum_through);
        self.vacuum_awaits_release && self.shards.values().all(is_released)
    }
}
