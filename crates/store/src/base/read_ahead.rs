//! Loads the blocks of many lookups at once, so that their waits for the disk overlap.
//!
//! # The problem
//! A network disk takes half a millisecond for a read, but can do many at the same time. A lookup cannot use that: it
//! needs a page of the filter, then the root, then an index block, and only then knows its leaf. A hundred lookups, one
//! after the other, take a tenth of a second.
//!
//! # Our solution
//! Each lookup is a *probe*, which goes down its run as far as the blocks are cached. At the first one that is not, we
//! tell the operating system that we will need it, and go on with the next probe. When enough blocks are under way, we
//! wait for the oldest, and its probes continue. So one thread keeps the disk busy.
//!
//! # Invariants
//! - This only fills caches. A failed read is left to the lookup that follows.
//!
//! Sources: Kocberber, Falsafi and Grot, "Asynchronous Memory Access Chaining" (VLDB 2015); ADR-0061.

use std::collections::VecDeque;

use super::block::Block;
use super::filter;
use super::run::{BlockLocation, FilterResult, Run, bound};
use super::section::StoredShard;

/// How many blocks the disk is asked for at a time. A sync of the log may have to wait behind them.
pub(super) const DEPTH: usize = 16;

/// The search for one key in one run.
#[derive(Clone, Copy)]
struct Probe<'a> {
    run: &'a Run,
    key: &'a [u8],
    /// The block that it needs next.
    place: BlockLocation,
    /// How far that is above the leaves. `None` for a page of the filter.
    height: Option<u8>,
}

/// For each block that was asked for, the probes that wait for it. Invariant: none of the lists is empty.
#[derive(Default)]
struct InFlight<'a>(VecDeque<Vec<Probe<'a>>>);

impl StoredShard {
    /// Returns whether a lookup in any shard of the host has had to wait for the disk lately.
    pub(crate) fn is_cold(&self) -> bool {
        self.runs().next().is_some_and(|run| run.file.caches.pending_reads.is_cold())
    }

    /// Loads what lookups of these keys will read.
    pub(crate) fn load_rows<'a>(&'a self, keys: impl Iterator<Item = &'a [u8]>) {
        load(keys.flat_map(|key| {
            let hash = filter::hash(key);
            let runs = self.runs_for(key).iter().enumerate();
            runs.filter(move |(_, run)| run.covers(key) && !run.pinned().contains_key(&hash)).filter_map(
                move |(age, run)| match if run.is_filtered(age) {
                    run.ask_filter(hash).ok()?
                } else {
                    FilterResult::MayHave(true)
                } {
                    FilterResult::MayHave(may_have) => may_have.then(|| Probe::at_root(run, key)),
                    FilterResult::See(place) => Some(Probe { run, key, place, height: None }),
                },
            )
        }));
    }

    /// Loads the first blocks of scans that start at these keys.
    pub(crate) fn load_starts(&self, starts: &[&[u8]]) {
        load(starts.iter().flat_map(|start| {
            let runs = self.runs_for(start).iter().filter(|run| &run.summary.last[..] >= bound(start));
            runs.map(|run| Probe::at_root(run, start))
        }));
    }
}

fn load<'a>(probes: impl Iterator<Item = Probe<'a>>) {
    let mut in_flight = InFlight::default();
    let mut probes = probes.fuse();
    let mut resumed = Vec::new();
    loop {
        if in_flight.0.len() < DEPTH
            && let Some(probe) = resumed.pop().or_else(|| probes.next())
        {
            in_flight.add(probe);
            continue;
        }

        let Some(waiting) = in_flight.0.pop_front() else { return };
        if let Ok(block) = waiting[0].run.block(waiting[0].place, true) {
            resumed.extend(waiting.iter().rev().filter_map(|probe| probe.after(&block)));
        }
    }
}

impl<'a> InFlight<'a> {
    /// Lets a probe go on until it has ended, or has to wait.
    fn add(&mut self, mut probe: Probe<'a>) {
        while let Some(block) = probe.run.cached(probe.place) {
            let Some(next) = probe.after(&block) else { return };
            probe = next;
        }

        let is_same = |other: &Probe<'_>| {
            std::ptr::eq(other.run, probe.run) && other.place.offset == probe.place.offset
        };
        match self.0.iter_mut().rfind(|waiting| is_same(&waiting[0])) {
            Some(waiting) => waiting.push(probe),
            None => {
                probe.run.read_ahead(probe.place);
                self.0.push_back(vec![probe]);
            }
        }
    }
}

impl<'a> Probe<'a> {
    fn at_root(run: &'a Run, key: &'a [u8]) -> Self {
        Self { run, key, place: run.summary.root, height: Some(run.summary.height) }
    }

    /// Returns the next step after the `block` at this place, if there is one.
    fn after(self, block: &Block) -> Option<Self> {
        let Some(height) = self.height else {
            return filter::may_have(block.value(0)?, filter::hash(self.key))
                .then(|| Self::at_root(self.run, self.key));
        };
        let below = height.checked_sub(1)?;
        let (Ok(row) | Err(row)) = block.search(self.key);
        let place = (row < block.rows()).then(|| self.run.child(block, row))?.ok()?;
        Some(Self { place, height: Some(below), ..self })
    }
}
