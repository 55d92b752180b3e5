//! Limits the memory that a host uses for tasks until they are delivered (P10).
//!
//! Whoever needs memory takes a [`MemoryPermit`] for it. When the permit is dropped, the memory counts as free again,
//! so it cannot be forgotten. A budget can be a part of another one. Each user has a budget within that of the host,
//! and each consumer within that of its user, so that the driver knows what each of them holds.
//!
//! # Not here
//! - What callers ask for themselves, and may be refused: `pool.rs`. The simulator has no users, so a budget also
//!   stands for its inbox.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// How much of a memory budget is reserved for acks and cancels, in percent.
const RESERVED_PERCENT: usize = 15;

/// A limit for the memory that many requests use together. See the documentation of the module.
#[derive(Debug)]
pub struct MemoryBudget {
    used: AtomicUsize,
    limit: usize,
    /// The larger budget that this one is a part of. Memory that is in use here counts in both.
    whole: Option<Arc<MemoryBudget>>,
    /// The parts of users, by their names. Those that have ended are removed when another is added.
    users: Mutex<BTreeMap<String, Weak<MemoryBudget>>>,
}

/// Memory of a [`MemoryBudget`] that is in use until this value is dropped.
#[derive(Debug)]
pub struct MemoryPermit {
    budget: Arc<MemoryBudget>,
    bytes: usize,
}

impl MemoryBudget {
    /// Returns a budget of `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), limit, whole: None, users: Mutex::default() })
    }

    /// Returns a budget that is a part of this one. It has the same limit, and what is taken from it counts in both.
    #[must_use]
    pub fn part(self: &Arc<Self>) -> Arc<Self> {
        Arc::new(Self {
            used: AtomicUsize::new(0),
            limit: self.limit,
            whole: Some(Arc::clone(self)),
            users: Mutex::default(),
        })
    }

    /// Returns a part within the part of `user`. Without a name, it is the same as [`MemoryBudget::part`].
    #[must_use]
    pub fn part_for(self: &Arc<Self>, user: &str) -> Arc<Self> {
        if user.is_empty() {
            return self.part();
        }
        let mut users = self.users.lock();
        if let Some(of_user) = users.get(user).and_then(Weak::upgrade) {
            return of_user.part();
        }
        let of_user = self.part();
        users.retain(|_, part| part.strong_count() > 0);
        users.insert(user.to_owned(), Arc::downgrade(&of_user));
        of_user.part()
    }

    /// Returns what all parts of this part's user hold together, or 0 if it has no user.
    #[must_use]
    pub fn used_by_user(&self) -> usize {
        self.whole.as_ref().filter(|of_user| of_user.whole.is_some()).map_or(0, |of_user| of_user.used())
    }

    /// Takes `bytes` for work that adds data, such as new tasks. None if the budget is used up.
    #[must_use]
    pub fn take(self: &Arc<Self>, bytes: usize) -> Option<MemoryPermit> {
        self.take_below(bytes, self.limit - self.limit * RESERVED_PERCENT / 100)
    }

    /// Takes `bytes` for work that frees data, such as acks. None if the budget is used up, including its reserve.
    #[must_use]
    pub fn take_freeing(self: &Arc<Self>, bytes: usize) -> Option<MemoryPermit> {
        self.take_below(bytes, self.limit)
    }

    /// Takes `bytes` even if the budget is used up. This is for memory that is in use already and only has to be
    /// counted.
    #[must_use]
    pub fn take_always(self: &Arc<Self>, bytes: usize) -> MemoryPermit {
        self.add(bytes);
        MemoryPermit { budget: Arc::clone(self), bytes }
    }

    /// Returns the limit of the budget in bytes.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns how many bytes of the budget are free.
    #[must_use]
    pub fn free(&self) -> usize {
        self.limit.saturating_sub(self.used())
    }

    /// Returns how many bytes of the budget are in use.
    #[must_use]
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    fn take_below(self: &Arc<Self>, bytes: usize, limit: usize) -> Option<MemoryPermit> {
        let before = self.add(bytes);
        // A request that is larger than the whole budget passes if nothing else is in use. Other code limits
        // single requests.
        if before > 0 && before + bytes > limit {
            self.give_back(bytes);
            return None;
        }
        Some(MemoryPermit { budget: Arc::clone(self), bytes })
    }

    /// Adds `bytes`, and returns how many were in use before.
    fn add(&self, bytes: usize) -> usize {
        if let Some(whole) = &self.whole {
            whole.add(bytes);
        }
        self.used.fetch_add(bytes, Relaxed)
    }

    fn give_back(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Relaxed);
        if let Some(whole) = &self.whole {
            whole.give_back(bytes);
        }
    }
}

impl MemoryPermit {
    /// Returns how many bytes this permit stands for.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Gives back `bytes`, or everything if the permit has less.
    pub fn shrink(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.budget.give_back(bytes);
    }
}

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        self.budget.give_back(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_budget_refuses_creates_first_and_all_memory_is_released() {
        let budget = MemoryBudget::new(100);
        let held = budget.take(80).expect("below the limit");
        assert!(budget.take(10).is_none(), "the last part is for settlements");
        let freeing = budget.take_freeing(15).expect("reserved");
        drop((held, freeing));
        assert_eq!(budget.used(), 0);
        assert!(budget.take(1_000).is_some(), "a large request is accepted if it is the only one");
    }

    #[test]
    fn the_memory_of_a_part_also_counts_for_the_whole_budget() {
        let whole = MemoryBudget::new(100);
        let (one, other) = (whole.part(), whole.part());
        let mut held = one.take_always(70);
        let more = other.take_always(50);
        assert_eq!((one.used(), other.used(), whole.used(), whole.free()), (70, 50, 120, 0));
        held.shrink(60);
        assert_eq!((held.bytes(), one.used(), whole.used()), (10, 10, 60));
        held.shrink(60);
        drop((held, more));
        assert_eq!((one.used(), other.used(), whole.used()), (0, 0, 0));
    }
}
