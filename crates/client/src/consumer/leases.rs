//! The leases that a consumer holds, and when each has to be extended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use z4_types::{TaskId, Token};

use super::outbox::Outbox;
use crate::{Settlement, Task, Verdict};

/// A task that the consumer holds.
struct Held {
    id: TaskId,
    token: Token,
    bytes: i64,
    /// When to extend the lease of the task. `extensions` lists the task with the same time.
    extend_at: Instant,
    /// Whether an extension of the lease is in the outbox already.
    extending: bool,
}

/// The leases of a consumer. Each has a key, and the keys follow the order of delivery.
#[derive(Default)]
pub(super) struct Leases {
    held: BTreeMap<u64, Held>,
    /// How many payload bytes the tasks in `held` have.
    bytes: i64,
    next_key: u64,
    /// When to extend each lease. Invariant: the set has each task in `held` at most once, and no others.
    extensions: BTreeSet<(Instant, u64)>,
}

impl Leases {
    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn bytes(&self) -> i64 {
        self.bytes
    }

    pub(super) fn tokens(&self) -> impl Iterator<Item = Token> {
        self.held.values().map(|held| held.token)
    }

    /// Returns when each lease has to be extended and its key, the earliest first.
    pub(super) fn extensions(&self) -> impl Iterator<Item = (Instant, u64)> {
        self.extensions.iter().copied()
    }

    /// Adds a task that has just arrived with a payload of `bytes`, and returns its key.
    pub(super) fn add(&mut self, task: &Task, bytes: i64, lease: Duration) -> u64 {
        let key = self.next_key;
        self.next_key += 1;
        let extend_at = Instant::now() + lease / 2;
        self.held.insert(key, Held { id: task.id, token: task.token, bytes, extend_at, extending: false });
        self.bytes += bytes;
        self.extensions.insert((extend_at, key));
        key
    }

    /// Removes a task that we no longer hold, and returns its id and token.
    pub(super) fn remove(&mut self, key: u64) -> Option<(TaskId, Token)> {
        let held = self.held.remove(&key)?;
        self.bytes -= held.bytes;
        self.extensions.remove(&(held.extend_at, key));
        Some((held.id, held.token))
    }

    /// Extends leases when half of their time has passed, so that there is time for a second attempt. If the
    /// server does not answer, only one extension waits for each lease.
    pub(super) fn extend(&mut self, now: Instant, lease: Duration, outbox: &mut Outbox) {
        while let Some(&(at, key)) = self.extensions.first()
            && at <= now
        {
            self.extensions.pop_first();
            let held = self.held.get_mut(&key).expect("extensions are removed with their task");
            held.extend_at = now + lease / 2;
            self.extensions.insert((held.extend_at, key));
            if !held.extending {
                held.extending = true;
                let verdict = Verdict::Extend { lease };
                outbox.push(key, Settlement { id: held.id, token: held.token, verdict });
            }
        }
    }

    /// Notes the answer to an extension. A lease that is `over` is not extended again.
    pub(super) fn extended(&mut self, key: u64, over: bool) {
        // If we do not hold the task any more, its settlement is on its way, and will get an answer of its own.
        let Some(held) = self.held.get_mut(&key) else { return };
        held.extending = false;
        if over {
            self.extensions.remove(&(held.extend_at, key));
        }
    }
}
