//! What the pools of one process have to know about each other.

use std::collections::BTreeSet;

/// Names a pool within its process.
pub(crate) type PoolId = u64;

/// Who runs in a process, and who has said that it runs alone. Pass the same one to all pools of the process.
#[derive(Debug, Default)]
pub struct IsolationCoordinator {
    next_pool: PoolId,
    /// How many handlers run in all pools. One that has ended is counted until its pool's next step.
    pub(crate) running: usize,
    /// The pool with a task of which the server may believe that it runs alone. Other pools begin nothing.
    pub(crate) claimant: Option<PoolId>,
    /// The pool that isolates a task, or waits to do so. No pool begins another task, or asks for one.
    pub(crate) isolator: Option<PoolId>,
    /// The pools that would begin a task if the claimant took its word back.
    pub(crate) waiting: BTreeSet<PoolId>,
    /// The pools that object to isolation for now; see `isolation.rs`.
    pub(crate) objecting: BTreeSet<PoolId>,
    /// The pools that hold suspects. They must hear when the objections begin or end.
    suspecting: BTreeSet<PoolId>,
    changed: bool,
}

impl IsolationCoordinator {
    /// Returns whether something has happened, since the last call, that a pool may be waiting for. Then every pool of
    /// the process needs a [`step`](crate::SlotPool::step).
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    pub(crate) fn join(&mut self) -> PoolId {
        self.next_pool += 1;
        self.next_pool
    }

    /// Notes that a pool runs `now` handlers instead of `before`.
    pub(crate) fn count(&mut self, before: usize, now: usize) {
        self.running = self.running - before + now;
        self.changed |= before > 0 && self.running == 0 && self.isolator.is_some();
    }

    pub(crate) fn set_claimant(&mut self, pool: PoolId, claims: bool) {
        let ended = set(&mut self.claimant, pool, claims);
        self.changed |= ended && (!self.waiting.is_empty() || self.isolator.is_some());
    }

    pub(crate) fn set_isolator(&mut self, pool: PoolId, isolates: bool) {
        self.changed |= set(&mut self.isolator, pool, isolates);
    }

    pub(crate) fn set_objecting(&mut self, pool: PoolId, objects: bool) {
        let is_news = if objects { self.objecting.insert(pool) } else { self.objecting.remove(&pool) };
        self.changed |= is_news && !self.suspecting.is_empty();
    }

    pub(crate) fn set_suspecting(&mut self, pool: PoolId, has_suspects: bool) {
        if has_suspects {
            self.suspecting.insert(pool);
        } else {
            self.suspecting.remove(&pool);
        }
    }

    pub(crate) fn set_waiting(&mut self, pool: PoolId, waits: bool) {
        if waits {
            self.changed |= self.waiting.insert(pool);
        } else {
            self.waiting.remove(&pool);
        }
    }
}

/// Gives a role to `pool`, or takes it away. Returns whether the role has become free.
fn set(role: &mut Option<PoolId>, pool: PoolId, has_it: bool) -> bool {
    if has_it {
        assert!(role.is_none_or(|holder| holder == pool), "two pools have the same role");
        *role = Some(pool);
        return false;
    }
    role.take_if(|holder| *holder == pool).is_some()
}
