//! Views: a consistent state of one shard, which later changes and checkpoints do not affect.
//!
//! # Caveats
//! - A view keeps layers in memory, and files of the base that were removed. Their space is not free until it ends.
//!   Hold it for seconds, not for hours.

use std::borrow::Cow;
use std::sync::{Arc, Weak};

use z4_types::ShardId;

use crate::base::{Cursor, PinnedRows, StoredShard};
use crate::delta::{Key, Layer};
use crate::stack::{self, BaseAccess};
use crate::{Error, RowVisitor, ShardMeta};

/// The rows of a shard at one moment. Later changes do not affect it. It is `Send`, so it can be read on any thread.
pub struct ReadView {
    shard: ShardId,
    meta: ShardMeta,
    /// The layers of changes that lie over the base, newest first.
    pub(crate) layers: Vec<Arc<Layer>>,
    stored: Arc<StoredShard>,
    caller: Option<Weak<()>>,
}

impl ReadView {
    pub(crate) fn new(
        shard: ShardId,
        meta: ShardMeta,
        layers: Vec<Arc<Layer>>,
        stored: Arc<StoredShard>,
    ) -> Self {
        Self { shard, meta, layers, stored, caller: None }
    }

    /// Lets all reads fail once `caller` is dropped, also in the middle of a scan. A thread cannot be cancelled as a
    /// future can, so this is how a long read learns that nobody waits for it.
    #[must_use]
    pub fn for_caller(self, caller: Weak<()>) -> Self {
        Self { caller: Some(caller), ..self }
    }

    #[inline]
    fn is_awaited(&self) -> bool {
        self.caller.as_ref().is_none_or(|caller| caller.strong_count() > 0)
    }

    fn check_caller(&self) -> Result<(), Error> {
        if self.is_awaited() { Ok(()) } else { Err(Error::CallerGone) }
    }

    /// Returns the shard's metadata at the moment of this view.
    #[must_use]
    pub fn meta(&self) -> &ShardMeta {
        &self.meta
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// `Corrupt` or `Internal` if the base cannot be read. `Unavailable` if the caller has gone.
    pub fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, Error> {
        self.check_caller()?;
        stack::get(self.layers(), self, key)
    }

    /// Visits the rows with `from <= key < to` in key order, until `visit` returns false.
    ///
    /// # Errors
    /// As [`ReadView::get`].
    pub fn scan(&self, from: &[u8], to: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), Error> {
        self.scan_while_awaited(from, Some(to), visit)
    }

    /// Visits the rows with `from <= key` in key order, until `visit` returns false.
    ///
    /// # Errors
    /// As [`ReadView::get`].
    pub fn scan_to_end(&self, from: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), Error> {
        self.scan_while_awaited(from, None, visit)
    }

    fn scan_while_awaited(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), Error> {
        stack::scan(|| self.layers(), self, from, to, &mut |key, value| {
            self.is_awaited() && visit(key, value)
        })?;
        self.check_caller()
    }

    /// Returns the first rows of `keys`, for a [`RepairPatch`](crate::RepairPatch), and the key before which they are
    /// complete. They end after `bytes_max`, or at damage.
    #[must_use]
    pub fn intact(&self, keys: &crate::KeyRange, bytes_max: usize) -> (Vec<crate::Row>, Vec<u8>) {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let scanned = self.scan(&keys.start, &keys.end, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            bytes += key.len() + value.len();
            bytes < bytes_max
        });
        let until = match rows.last() {
            _ if scanned.is_ok() && bytes < bytes_max => keys.end.clone(),
            Some((last, _)) => [&last[..], &[0]].concat(),
            None => keys.start.clone(),
        };
        (rows, until)
    }

    /// Returns whether [`ShardStore::discard`](crate::ShardStore::discard) was called for these rows.
    #[must_use]
    pub fn is_discarded(&self) -> bool {
        // Only a run that has this key reaches so far. So if the read fails, it is the mark that is damaged.
        !matches!(self.get(crate::working_set::DISCARDED), Ok(None))
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    /// Estimates the length of all keys and values, bytes. The result tends to be too high: a row counts once for
    /// each layer that has it.
    pub(crate) fn bytes_about(&self) -> u64 {
        self.stored.bytes_about() + self.layers.iter().map(|layer| layer.bytes() as u64).sum::<u64>()
    }

    /// Calls `found(position, value)` for each of the `keys` that exists, where `position` is the index in `keys`.
    /// The keys must be sorted.
    ///
    /// # Errors
    /// As [`ReadView::get`].
    pub fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), Error> {
        self.check_caller()?;
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(()) };
        // Old rows are in no layer. One search of each layer tells us that for all keys.
        let overlaps =
            |layer: &&Layer| layer.range(first, None).next().is_some_and(|(key, _)| key.as_slice() <= *last);
        let layers: Vec<&Layer> = self.layers().filter(overlaps).collect();
        stack::get_many(|| layers.iter().copied(), self, keys, found)
    }

    /// Loads the rows with these keys from the disk, many at a time, and keeps them in memory for all readers of the
    /// shard. Once they take `bytes_max`, it only asks the operating system to cache the others. Sorted keys are
    /// faster.
    ///
    /// # Errors
    /// As [`ReadView::get`].
    pub fn pin(&self, keys: &[impl AsRef<[u8]>], bytes_max: usize) -> Result<PinnedRows, Error> {
        PinnedRows::load(&self.stored, keys, bytes_max)
    }

    pub(crate) fn layers(&self) -> impl Iterator<Item = &Layer> {
        self.layers.iter().map(|layer| &**layer)
    }
}

impl BaseAccess for ReadView {
    const REMEMBERS_SEEKS: bool = false;

    fn stored(&self) -> Arc<StoredShard> {
        Arc::clone(&self.stored)
    }

    fn known_absent(&self, _key: &[u8]) -> bool {
        self.stored.is_empty()
    }

    fn cursor(&self, from: &[u8], to: Option<&[u8]>) -> Result<Option<Cursor>, Error> {
        Cursor::seek(self.stored(), from, to).map(Some)
    }

    fn hidden_until(&self, _key: &[u8]) -> Option<Option<Key>> {
        None
    }

    fn note_hidden(&self, _from: &[u8], _to: Option<&[u8]>, _tombstones: u64) {}

    fn count_tombstones(&self, _tombstones: u64) {}
}
