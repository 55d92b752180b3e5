//! Views: a consistent state of one shard, which later changes and checkpoints do not affect.
//!
//! # Caveats
//! - A view keeps pages of the base and layers in memory alive. Hold it for seconds, not for hours.

use std::borrow::Cow;
use std::sync::Arc;

use z4_types::ShardId;

use crate::base::{Cursor, Snapshot};
use crate::delta::Layer;
use crate::stack::{self, BaseAccess};
use crate::{Error, Meta, Visit};

/// The rows of a shard at one moment. Later changes do not affect it. It is `Send`, so it can be read on any thread.
pub struct View {
    shard: ShardId,
    meta: Meta,
    /// The layers of changes that lie over the database file, newest first.
    layers: Vec<Arc<Layer>>,
    snapshot: Arc<Snapshot>,
}

impl View {
    pub(crate) fn new(shard: ShardId, meta: Meta, layers: Vec<Arc<Layer>>, snapshot: Arc<Snapshot>) -> Self {
        Self { shard, meta, layers, snapshot }
    }

    /// Returns the shard's metadata at the moment of this view.
    #[must_use]
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// `Unavailable` if the database file was opened again since the view was taken; `Corrupt` or `Internal` if it
    /// cannot be read.
    pub fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, Error> {
        stack::get(self.layers(), self, key)
    }

    /// Visits the rows with `from <= key < to` in key order, until `visit` returns false.
    ///
    /// # Errors
    /// As [`View::get`].
    pub fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Error> {
        stack::scan(self.layers(), self, from, Some(to), visit)
    }

    /// Visits the rows with `from <= key` in key order, until `visit` returns false.
    ///
    /// # Errors
    /// As [`View::get`].
    pub fn scan_to_end(&self, from: &[u8], visit: &mut Visit<'_>) -> Result<(), Error> {
        stack::scan(self.layers(), self, from, None, visit)
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the path of the database file, for error messages.
    pub(crate) fn file(&self) -> &std::path::Path {
        self.snapshot.health().file()
    }

    /// Estimates the length of all keys and values, bytes. The result tends to be too high: a row counts once for
    /// each layer that has it.
    pub(crate) fn bytes_about(&self) -> u64 {
        self.snapshot.size_of(self.shard).bytes
            + self.layers.iter().map(|layer| layer.bytes() as u64).sum::<u64>()
    }

    /// Calls `found(position, value)` for each of the `keys` that exists, where `position` is the index in `keys`.
    /// The keys must be sorted.
    ///
    /// # Errors
    /// As [`View::get`].
    pub fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), Error> {
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(()) };
        // Old rows are in no layer. One search of each layer tells us that for all keys.
        let overlaps =
            |layer: &&Layer| layer.range(first, None).next().is_some_and(|(key, _)| key.as_slice() <= *last);
        let layers: Vec<&Layer> = self.layers().filter(overlaps).collect();
        stack::get_many(|| layers.iter().copied(), self, keys, found)
    }

    fn layers(&self) -> impl Iterator<Item = &Layer> {
        self.layers.iter().map(|layer| &**layer)
    }

    /// Converts an error. If the database file was opened again because the disk was full, the error says that this
    /// view is lost, because the file may now have newer rows.
    fn lost(&self, error: Error) -> Error {
        match error {
            Error::Full { file, .. } => Error::ViewLost { file },
            error => error,
        }
    }
}

impl BaseAccess for View {
    fn known_absent(&self, _key: &[u8]) -> bool {
        self.snapshot.rows_of(self.shard) == 0
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.snapshot.get(self.shard, key).map_err(|error| self.lost(error))
    }

    fn cursor(&self, from: &[u8], _to: Option<&[u8]>) -> Result<Option<Cursor>, Error> {
        if self.known_absent(from) {
            return Ok(None);
        }
        self.snapshot.cursor(self.shard, from).map(Some).map_err(|error| self.lost(error))
    }

    fn resume(&self, error: Error, _key: &[u8]) -> Result<Cursor, Error> {
        Err(self.lost(error))
    }

    fn note_hidden(&self, _from: &[u8], _to: Option<&[u8]>) {}
}
