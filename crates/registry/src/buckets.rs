//! Which shard holds each bucket of queues, and which one should.
//!
//! The name of a queue determines its bucket ([`BucketId::of`]), and this table names the shard that holds the
//! bucket. A new cluster divides the buckets evenly among its task shards.
//!
//! Adding, splitting or deleting a task shard only changes which shard *should* hold some buckets. They then move there
//! in the background, one [`BucketMove`] at a time. For example, after shard 1 was split:
//! ```text
//! buckets    holder  wanted
//! 0-511      1       1
//! 512-700    2       2        these have moved
//! 701-1023   1       2        the next move takes some of these
//! ```
//! The table tells hosts where to ask. Whether a shard answers is decided by its own log, so an old copy of the table
//! does no harm (ADR-0022).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use z4_types::{BUCKETS, BucketId, BucketSet, ShardId};

/// Where the buckets are, and where they are going.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BucketTable {
    /// Invariant: has a place for every bucket, or none if the cluster has no task shards or the host has not joined.
    pub(crate) places: Arc<Vec<Assignment>>,
    /// How many moves have finished.
    pub(crate) finished: u64,
    /// The running move. Invariant: its number is `finished + 1`.
    pub(crate) current: Option<BucketMove>,
    /// Shards that are deleted as soon as their buckets have left. Invariant: no bucket is wanted there.
    pub(crate) retiring: BTreeSet<ShardId>,
    /// For each shard that a split has created, the shard that was split. This tells a repeated split from a wrong
    /// name.
    pub(crate) parents: BTreeMap<ShardId, ShardId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub(crate) holder: ShardId,
    pub(crate) wanted: ShardId,
    /// The number of the move that has brought the bucket to its holder, or 0.
    pub(crate) since: u64,
}

/// A move of buckets from one task shard to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BucketMove {
    /// The moves of a cluster are numbered from 1.
    pub number: u64,
    /// The source.
    pub from: ShardId,
    /// The target.
    pub to: ShardId,
    /// The buckets that move together.
    pub buckets: BucketSet,
}

/// A change of the table of buckets. Each can be repeated without harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BucketCommand {
    /// Creates a task shard that should get half of the buckets of another one.
    Split {
        /// The shard to divide. The new one gets the same placement.
        shard: ShardId,
        /// The name of the new shard.
        name: String,
    },
    /// Begins a move, if it is a part of [`crate::Registry::next_move`].
    Begin(Box<BucketMove>),
    /// The source has released the buckets of the move with this number, so hosts should ask the target.
    Switch(u64),
    /// The source has deleted its rows, so the move with this number is over.
    Finish(u64),
}

/// How many buckets a task shard has, and how many still have to move.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BucketProgress {
    /// The buckets that the shard holds.
    pub held: usize,
    /// The buckets whose move to the shard has not finished.
    pub arriving: usize,
    /// The buckets whose move from the shard has not finished.
    pub leaving: usize,
}

impl BucketProgress {
    /// Returns whether the shard has exactly the buckets that it should have.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.arriving == 0 && self.leaving == 0
    }
}

impl BucketTable {
    /// Divides the buckets evenly among `shards`: the first ones go to the first shard, and so on. There may be
    /// none.
    pub(crate) fn spread(shards: &[ShardId]) -> Self {
        if shards.is_empty() {
            return Self::default();
        }
        let place = |bucket: BucketId| {
            let holder = shards[usize::from(bucket.number()) * shards.len() / usize::from(BUCKETS)];
            Assignment { holder, wanted: holder, since: 0 }
        };
        Self { places: Arc::new(BucketId::all().map(place).collect()), ..Self::default() }
    }

    /// Returns the shard that holds `bucket`. None if this host has not joined a cluster.
    #[must_use]
    pub fn holder(&self, bucket: BucketId) -> Option<ShardId> {
        self.place(bucket).map(|place| place.holder)
    }

    /// Returns the number of the move that has brought `bucket` to its shard, or 0 if it has never moved.
    #[must_use]
    pub fn since(&self, bucket: BucketId) -> u64 {
        self.place(bucket).map_or(0, |place| place.since)
    }

    /// Returns the buckets that `shard` holds, in order.
    pub fn of(&self, shard: ShardId) -> impl Iterator<Item = BucketId> {
        self.matching(move |place| place.holder == shard)
    }

    /// Returns the running move.
    #[must_use]
    pub fn current_move(&self) -> Option<&BucketMove> {
        self.current.as_ref()
    }

    /// Returns whether `bucket` belongs to the running move.
    #[must_use]
    pub fn is_moving(&self, bucket: BucketId) -> bool {
        self.current.as_ref().is_some_and(|current| current.buckets.contains(bucket))
    }

    /// Returns whether all buckets are where they should be, and no move is running.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.current.is_none() && self.ways().next().is_none()
    }

    /// Returns the source and the target of each bucket that has to move.
    pub(crate) fn ways(&self) -> impl Iterator<Item = [ShardId; 2]> {
        self.places.iter().map(|place| [place.holder, place.wanted]).filter(|[from, to]| from != to)
    }

    /// Returns the first move between two shards that both work, unless a move is running.
    pub(crate) fn next_move(&self, works: impl Fn(ShardId) -> bool) -> Option<BucketMove> {
        let first = self.ways().find(|[from, to]| works(*from) && works(*to));
        let [from, to] = first.filter(|_| self.current.is_none())?;
        let buckets = self.matching(|place| (place.holder, place.wanted) == (from, to)).collect();
        Some(BucketMove { number: self.finished + 1, from, to, buckets })
    }

    /// Returns how many buckets `shard` has, and how many still have to come or go.
    #[must_use]
    pub fn progress(&self, shard: ShardId) -> BucketProgress {
        let mut progress = BucketProgress::default();
        for (bucket, place) in BucketId::all().zip(self.places.iter()) {
            let running = self.current.as_ref().filter(|current| current.buckets.contains(bucket));
            let (from, via) =
                running.map_or((place.holder, place.holder), |running| (running.from, running.to));
            let ways = [(from, via), (via, place.wanted)];
            progress.held += usize::from(place.holder == shard);
            progress.arriving += usize::from(ways.iter().any(|&(from, to)| from != shard && to == shard));
            progress.leaving += usize::from(ways.iter().any(|&(from, to)| from == shard && to != shard));
        }
        progress
    }

    /// Returns whether `shard` will be deleted as soon as its buckets have left.
    #[must_use]
    pub fn is_retiring(&self, shard: ShardId) -> bool {
        self.retiring.contains(&shard)
    }

    /// Returns the buckets that each shard should hold, in order.
    pub(crate) fn shares(&self) -> BTreeMap<ShardId, Vec<BucketId>> {
        let mut shares = BTreeMap::<_, Vec<_>>::new();
        for (bucket, place) in BucketId::all().zip(self.places.iter()) {
            shares.entry(place.wanted).or_default().push(bucket);
        }
        shares
    }

    /// Gives a new shard buckets of the fullest shards, until none has two more than it.
    pub(crate) fn level_onto(&mut self, new: ShardId) {
        let mut shares = self.shares();
        for taken in 0..usize::from(BUCKETS) {
            let fullest = shares.values_mut().min_by_key(|share| Reverse(share.len()));
            let Some(bucket) = fullest.filter(|share| share.len() > taken + 1).and_then(Vec::pop) else {
                break;
            };
            self.place_mut(bucket).wanted = new;
        }
    }

    /// Gives the buckets of `shard` to the emptiest of the other shards, of which there must be one.
    pub(crate) fn retire(&mut self, shard: ShardId) {
        let mut shares = self.shares();
        let mut own = shares.remove(&shard).unwrap_or_default();
        // Buckets that have not arrived yet stay where they are.
        own.retain(|&bucket| {
            let place = self.place_mut(bucket);
            place.wanted = place.holder;
            shares.get_mut(&place.holder).map(|share| share.push(bucket)).is_none()
        });
        let mut heirs = Vec::new();
        for &bucket in &own {
            let (heir, share) =
                shares.iter_mut().min_by_key(|(_, share)| share.len()).expect("another shard");
            share.push(bucket);
            heirs.push(*heir);
        }
        // Neighbours stay together, so that the table stays short.
        heirs.sort_unstable();
        own.into_iter().zip(heirs).for_each(|(bucket, heir)| self.place_mut(bucket).wanted = heir);
        self.retiring.insert(shard);
    }

    pub(crate) fn place_mut(&mut self, bucket: BucketId) -> &mut Assignment {
        &mut Arc::make_mut(&mut self.places)[usize::from(bucket.number())]
    }

    fn place(&self, bucket: BucketId) -> Option<&Assignment> {
        self.places.get(usize::from(bucket.number()))
    }

    fn matching(&self, matches: impl Fn(&Assignment) -> bool) -> impl Iterator<Item = BucketId> {
        BucketId::all()
            .zip(self.places.iter())
            .filter(move |(_, place)| matches(place))
            .map(|(bucket, _)| bucket)
    }
}
