//! The list of shards, built so that copying it and comparing two copies is cheap.
//!
//! Every command works on a copy of the registry, and readers keep older copies for as long as they like. With a
//! plain vector of 10,000 shards, each command would copy all of them, and compare all of them to find the rows to
//! write. So the shards are kept in pages, and copies share every page and every shard that has not changed. A
//! change copies one page of pointers. A comparison skips the pages that both sides share.
//!
//! The list also keeps the sums that the plan needs, so that placing one shard does not look at all others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use z4_types::{HostId, ShardId};

use crate::shard::ShardRecord;

/// How many consecutive ids share a page. This is the square root of the largest number of shards, so copying a page
/// costs as much as copying the list of pages.
const PAGE_IDS: u32 = 128;

type Page = BTreeMap<ShardId, Arc<ShardRecord>>;

/// The shards of a cluster, in the order of their ids. Deleted shards leave gaps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardTable {
    /// Invariant: no page is empty.
    pages: BTreeMap<u32, Arc<Page>>,
    /// Invariant: has exactly the hosts with a replica of a shard other than the registry.
    usage: BTreeMap<HostId, HostUsage>,
    /// Invariant: has exactly the shards that are not [settled](ShardRecord::is_settled).
    unsettled: Arc<BTreeSet<ShardId>>,
}

/// What the replicas on one host add up to. The registry is left out, because every host has it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HostUsage {
    /// Voters and learners.
    pub replicas: usize,
    /// Replicas that are leaving.
    pub leaving: usize,
    /// The sum of [`ShardRecord::load`] over the voters and learners.
    pub load: u64,
}

impl ShardTable {
    /// Returns the shard with this id.
    #[must_use]
    pub fn get(&self, id: ShardId) -> Option<&ShardRecord> {
        self.pages.get(&(id.0 / PAGE_IDS))?.get(&id).map(Arc::as_ref)
    }

    /// Returns all shards in the order of their ids.
    #[must_use]
    pub fn iter(&self) -> Box<dyn DoubleEndedIterator<Item = &ShardRecord> + Send + '_> {
        Box::new(self.pages.values().flat_map(|page| page.values().map(Arc::as_ref)))
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn len(&self) -> usize {
        self.pages.values().map(|page| page.len()).sum()
    }

    /// Returns whether there are no shards, as on a host that has not joined a cluster.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Returns what the replicas on `host` add up to.
    #[must_use]
    pub fn usage(&self, host: &HostId) -> HostUsage {
        self.usage.get(host).copied().unwrap_or_default()
    }

    /// Returns the shards whose Raft groups do not have the wanted members yet.
    pub fn unsettled(&self) -> impl Iterator<Item = &ShardRecord> {
        self.unsettled.iter().map(|id| &self[*id])
    }

    /// Returns the ids of the shards that were added, changed or deleted since `older`, in order.
    #[must_use]
    pub fn changed_since(&self, older: &Self) -> Vec<ShardId> {
        let mut changed = BTreeSet::new();
        for (one, other) in [(self, older), (older, self)] {
            for (number, page) in &one.pages {
                match other.pages.get(number) {
                    Some(same) if Arc::ptr_eq(page, same) => {}
                    Some(theirs) => changed.extend(page.keys().filter(|id| page.get(id) != theirs.get(id))),
                    None => changed.extend(page.keys()),
                }
            }
        }
        changed.into_iter().collect()
    }

    /// Adds a shard, or replaces the one with the same id.
    pub fn insert(&mut self, shard: ShardRecord) {
        self.remove(shard.id);
        for replica in shard.replicas.iter().filter(|_| !shard.is_registry()) {
            let usage = self.usage.entry(replica.host.clone()).or_default();
            if replica.is_wanted() {
                usage.replicas += 1;
                usage.load += u64::from(shard.load);
            } else {
                usage.leaving += 1;
            }
        }
        if !shard.is_settled() {
            Arc::make_mut(&mut self.unsettled).insert(shard.id);
        }
        Arc::make_mut(self.pages.entry(shard.id.0 / PAGE_IDS).or_default()).insert(shard.id, Arc::new(shard));
    }

    /// Changes the shard with this id. Does nothing if there is none.
    pub fn update(&mut self, id: ShardId, change: impl FnOnce(&mut ShardRecord)) {
        let Some(old) = self.get(id) else { return };
        let mut new = old.clone();
        change(&mut new);
        if new != *old {
            self.insert(new);
        }
    }

    pub(crate) fn remove(&mut self, id: ShardId) {
        let Some(page) = self.pages.get_mut(&(id.0 / PAGE_IDS)) else { return };
        let Some(shard) = Arc::make_mut(page).remove(&id) else { return };
        if page.is_empty() {
            self.pages.remove(&(id.0 / PAGE_IDS));
        }
        for replica in shard.replicas.iter().filter(|_| !shard.is_registry()) {
            let usage = self.usage.get_mut(&replica.host).expect("the replica was counted");
            if replica.is_wanted() {
                usage.replicas -= 1;
                usage.load -= u64::from(shard.load);
            } else {
                usage.leaving -= 1;
            }
            if *usage == HostUsage::default() {
                self.usage.remove(&replica.host);
            }
        }
        if !shard.is_settled() {
            Arc::make_mut(&mut self.unsettled).remove(&id);
        }
    }

    /// Returns all shards, beginning near `start` and wrapping around. A search that goes on where the last one found
    /// something does not pass the same shards again and again.
    pub(crate) fn starting_near(&self, start: ShardId) -> impl Iterator<Item = &ShardRecord> {
        let first = start.0 / PAGE_IDS;
        let pages = self.pages.range(first..).chain(self.pages.range(..first));
        pages.flat_map(|(_, page)| page.values().map(Arc::as_ref))
    }
}

impl std::ops::Index<ShardId> for ShardTable {
    type Output = ShardRecord;

    fn index(&self, id: ShardId) -> &ShardRecord {
        self.get(id).unwrap_or_else(|| panic!("there is no shard {id}"))
    }
}

impl<'a> IntoIterator for &'a ShardTable {
    type Item = &'a ShardRecord;
    type IntoIter = Box<dyn DoubleEndedIterator<Item = &'a ShardRecord> + Send + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl FromIterator<ShardRecord> for ShardTable {
    fn from_iter<I: IntoIterator<Item = ShardRecord>>(shards: I) -> Self {
        let mut all = Self::default();
        shards.into_iter().for_each(|shard| all.insert(shard));
        all
    }
}
