//! Reads entries back, for followers that need entries which their leader no longer holds in memory.
//!
//! A reader looks up the positions under a short lock and then reads without it; adjacent entries are read in one call.
//! Meanwhile the segment may be recycled and overwritten. The checksums detect this, and a second look at the index
//! then tells a recycled entry from a damaged one.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard};
use z4_env::File;
use z4_types::{Index, LogEntry, ShardId, Term};

use crate::body::{self, ENTRY_HEADER};
use crate::error::Error;
use crate::index::{Location, Log, segment_path};

/// Reads log entries of any shard, on any thread. Clones read the same log.
#[derive(Clone)]
pub struct Reader {
    pub(crate) disk: Arc<dyn z4_env::Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) log: Arc<RwLock<Log>>,
}

/// Entries that are next to each other in one log file.
struct Run {
    file: Arc<dyn File>,
    segment: u64,
    offset: u32,
    first: Index,
    locations: Vec<Location>,
    bytes: usize,
}

impl Reader {
    /// Returns the entries from `from` to `to`, without `to`: as many as fit into `max_bytes`, but at least one.
    /// Returns fewer if the log ends earlier. Entries that are next to each other on disk share one allocation.
    ///
    /// # Errors
    /// `NotFound` if `from` is no longer in the log; `Corrupt` if stored data is damaged; `Internal` if the system
    /// cannot read.
    pub fn entries(
        &self,
        shard: ShardId,
        from: Index,
        to: Index,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, Error> {
        let runs = self.plan(shard, from, to, max_bytes)?;
        let mut entries = Vec::with_capacity(runs.iter().map(|r| r.locations.len()).sum());
        for run in &runs {
            if let Err(fault) = read_run(shard, run, &mut entries) {
                return self.explain(shard, run, fault);
            }
        }
        Ok(entries)
    }

    /// Returns the term of an entry, if the log has it.
    #[must_use]
    pub fn term(&self, shard: ShardId, index: Index) -> Option<Term> {
        self.lock().shards.get(&shard)?.get(index).map(|l| l.term)
    }

    /// Returns the index of the first entry that the log still has for a shard.
    #[must_use]
    pub fn first_index(&self, shard: ShardId) -> Option<Index> {
        self.lock().shards.get(&shard)?.first()
    }

    /// Returns the index of the last entry of a shard, whether or not it was synced.
    #[must_use]
    pub fn last_index(&self, shard: ShardId) -> Option<Index> {
        self.lock().shards.get(&shard)?.last()
    }

    pub(crate) fn lock(&self) -> RwLockReadGuard<'_, Log> {
        self.log.read()
    }

    fn plan(&self, shard: ShardId, from: Index, to: Index, max_bytes: usize) -> Result<Vec<Run>, Error> {
        let log = self.lock();
        let gone = Error::Gone { shard, index: from };
        let mut runs: Vec<Run> = Vec::new();
        let Some(index) = log.shards.get(&shard) else { return Ok(runs) };
        let (Some(first), Some(last)) = (index.first(), index.last()) else {
            return if from <= index.released { Err(gone) } else { Ok(runs) };
        };
        if from < first {
            return Err(gone);
        }
        let mut total = 0;
        for at in from.0..to.0.min(last.0 + 1) {
            let location = index.get(Index(at)).expect("the log has no holes between first and last");
            total += location.bytes();
            if total > max_bytes && at > from.0 {
                break;
            }
            match runs.last_mut() {
                Some(run)
                    if run.segment == location.segment
                        && run.offset as usize + run.bytes == location.offset as usize =>
                {
                    run.bytes += location.bytes();
                    run.locations.push(location);
                }
                _ => runs.push(Run {
                    file: log.segments[&location.segment].file.clone(),
                    segment: location.segment,
                    offset: location.offset,
                    first: Index(at),
                    bytes: location.bytes(),
                    locations: vec![location],
                }),
            }
        }
        Ok(runs)
    }

    /// Finds out why log entries could not be read, and returns the right error: either their file was reused in
    /// the meantime, or they are damaged.
    fn explain(&self, shard: ShardId, run: &Run, fault: Fault) -> Result<Vec<LogEntry>, Error> {
        let now = self.lock().shards.get(&shard).and_then(|g| g.get(fault.index));
        if now != Some(run.locations[(fault.index.0 - run.first.0) as usize]) {
            return Err(Error::Gone { shard, index: fault.index });
        }
        let file = segment_path(&self.dir, run.segment);
        Err(match fault.source {
            Some(source) if source.kind() != std::io::ErrorKind::UnexpectedEof => {
                Error::Io { what: "read", file, source }
            }
            _ => Error::Corrupt {
                file,
                offset: fault.offset,
                why: format!("entry {} of shard {shard} is damaged", fault.index),
            },
        })
    }
}

/// The position in a log file at which reading has failed, and the reason.
struct Fault {
    index: Index,
    offset: u64,
    source: Option<std::io::Error>,
}

fn read_run(shard: ShardId, run: &Run, entries: &mut Vec<LogEntry>) -> Result<(), Fault> {
    let mut buffer = vec![0; run.bytes];
    let fault = |at: usize, index, source| Fault { index, offset: u64::from(run.offset) + at as u64, source };
    run.file
        .read_exact_at(&mut buffer, u64::from(run.offset))
        .map_err(|source| fault(0, run.first, Some(source)))?;
    let buffer = Bytes::from(buffer);
    let mut at = 0;
    for (index, location) in (run.first.0..).map(Index).zip(&run.locations) {
        let view = body::EntryView::parse(&buffer[at..]).map_err(|_| fault(at, index, None))?;
        let expected = view.index == index && view.term == location.term && view.len() == location.bytes();
        if !expected || !view.is_valid(shard) {
            return Err(fault(at, index, None));
        }
        let data = buffer.slice(at + ENTRY_HEADER..at + view.len());
        entries.push(LogEntry { index, term: view.term, kind: view.kind, data });
        at += view.len();
    }
    Ok(())
}
