//! A pool: something that a host has a limited amount of, and that all its users share (P10, P18).
//!
//! A plain limit protects the host, but not its users from each other, because one of them can take everything. Equal
//! shares would, but then the only user of a cluster could not use it. So a user may hold *a fixed part of what the
//! others leave*. If that part is three quarters of 64 places, the first greedy user gets 48 and the second 12, and 4
//! are still free for a third. The pool does not have to know how many users there are.
//!
//! Enough greedy users do fill a pool. So there are two small reserves besides its common part: one for acks, which
//! free what others wait for, and one for admins, who can remove those users. Anybody can send an ack and leave it
//! unfinished, so the same rule holds within each reserve.
//!
//! # Invariants
//! - A pool remembers a user only while that user holds or awaits something.
//! - Only [`PoolPermit::force`] exceeds a share or a size. What a user holds beyond the largest possible share stops
//!   only that user.
//! # Not here
//! - Which pools there are: `pools.rs`.
//!
//! Sources: Choudhury and Hahne, "Dynamic queue length thresholds" (1998); ADR-0049.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use z4_types::Failure;

use crate::pools::PoolKind;

/// The places of a pool's parts in its arrays, in the order in which they are used.
const COMMON: usize = 0;
const FOR_ACKS: usize = 1;
const FOR_ADMINS: usize = 2;

/// Who asks a pool for something, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolClaim {
    /// A digest of the user's name, which is the same on all hosts. 0 is no user, and is not limited to a share.
    pub user: u64,
    /// Whether the user may manage users.
    pub is_admin: bool,
    /// Which reserves are open for this claim.
    pub purpose: ClaimPurpose,
}

/// What a claim is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimPurpose {
    /// Pushing, or waiting for tasks. It gets no reserve, so an admin's own workers cannot lock that admin out.
    Load,
    /// Anything else. An admin may use the reserve for admins.
    Other,
    /// Acks, and other calls that free something. They may also use the reserve for acks.
    Ack,
}

/// See the documentation of the module. Clones are the same pool.
#[derive(Debug, Clone)]
pub struct ResourcePool {
    kind: PoolKind,
    state: Arc<Mutex<State>>,
}

/// An amount of a pool. Dropping it gives it back.
#[derive(Debug)]
pub struct PoolPermit {
    pool: ResourcePool,
    claim: PoolClaim,
    /// How much comes from each part of the pool.
    amounts: [usize; 3],
}

#[derive(Debug, Default)]
struct State {
    parts: [Part; 3],
    /// The callers of [`ResourcePool::turn`], by user and ticket. Invariant: no user's map is empty.
    waiting: BTreeMap<u64, BTreeMap<u64, Waiter>>,
    next_ticket: u64,
    refusals: u64,
}

/// The common part of a pool, or a reserve.
#[derive(Debug, Default)]
struct Part {
    size: usize,
    /// A user leaves one in this many free.
    leaves_one_in: usize,
    /// Invariant: the sum of `by_user`.
    used: usize,
    /// Invariant: the sum of [`Part::overdraft_of`] over all users.
    overdraft: usize,
    by_user: BTreeMap<u64, usize>,
}

#[derive(Debug)]
struct Waiter {
    claim: PoolClaim,
    grant: oneshot::Sender<PoolPermit>,
}

/// Removes a waiter whose caller has gone.
struct Ticket<'a> {
    pool: &'a ResourcePool,
    user: u64,
    number: u64,
}

impl PoolClaim {
    /// The claim of the host itself, and of the one anonymous user of an open cluster.
    pub const NO_USER: Self = Self { user: 0, is_admin: true, purpose: ClaimPurpose::Other };

    /// Returns this claim for another purpose.
    #[must_use]
    pub const fn to(self, purpose: ClaimPurpose) -> Self {
        Self { purpose, ..self }
    }

    fn may_use(self, part: usize) -> bool {
        match part {
            FOR_ACKS => self.purpose == ClaimPurpose::Ack,
            FOR_ADMINS => self.is_admin && self.purpose != ClaimPurpose::Load,
            _ => true,
        }
    }
}

impl ResourcePool {
    /// Creates a pool whose common part has this size.
    #[must_use]
    pub fn new(kind: PoolKind, size: usize) -> Self {
        let pool = Self { kind, state: Arc::default() };
        pool.resize(size);
        pool
    }

    /// Changes the size of the common part, and the reserves with it. Call this before the pool is used.
    pub fn resize(&self, size: usize) {
        let rules = self.kind.rules();
        for (at, part) in self.state.lock().parts.iter_mut().enumerate() {
            part.size = if at == COMMON { size } else { size.div_ceil(rules.reserves_one_in) };
            part.leaves_one_in = rules.leaves_one_in;
            part.overdraft = part.by_user.keys().map(|user| part.overdraft_of(*user)).sum();
        }
    }

    /// Takes `amount` at once.
    ///
    /// # Errors
    /// `Overloaded`, with a message that names the pool.
    pub fn take(&self, claim: PoolClaim, amount: usize) -> Result<PoolPermit, Failure> {
        let mut held = self.nothing(claim);
        held.grow(amount)?;
        Ok(held)
    }

    /// Returns an empty amount, which can grow.
    #[must_use]
    pub fn nothing(&self, claim: PoolClaim) -> PoolPermit {
        PoolPermit { pool: self.clone(), claim, amounts: [0; 3] }
    }

    /// Waits for one place. The user who holds least goes first, so nobody waits behind another user's backlog.
    pub async fn turn(&self, claim: PoolClaim) -> PoolPermit {
        // Where all callers are one user, a reserve would only be one more place to fill.
        let claim = PoolClaim { is_admin: claim.is_admin && claim.user != 0, ..claim };
        let (grant, granted) = oneshot::channel();
        let _ticket = {
            let mut state = self.state.lock();
            state.next_ticket += 1;
            let number = state.next_ticket;
            state.waiting.entry(claim.user).or_default().insert(number, Waiter { claim, grant });
            Ticket { pool: self, user: claim.user, number }
        };
        self.serve_waiters();
        granted.await.expect("a waiter stays until it is served or its ticket is dropped")
    }

    /// Takes one place, unless the caller would have to wait for its turn.
    #[must_use]
    pub fn try_turn(&self, claim: PoolClaim) -> Option<PoolPermit> {
        self.has_room(claim, 1).then(|| self.take(claim, 1).ok())?
    }

    /// Returns whether [`ResourcePool::take`] would succeed now. It counts no refusal.
    #[must_use]
    pub fn has_room(&self, claim: PoolClaim, amount: usize) -> bool {
        self.has_room_within(claim, amount, 100)
    }

    /// Returns whether the user would hold at most this `percent` of its share after taking `amount`.
    #[must_use]
    pub fn has_room_within(&self, claim: PoolClaim, amount: usize, percent: usize) -> bool {
        self.state.lock().part_with_room(claim, amount, percent).is_some()
    }

    /// Returns the size of the common part.
    #[must_use]
    pub fn size(&self) -> usize {
        self.state.lock().parts[COMMON].size
    }

    /// Returns the size including the reserves.
    #[must_use]
    pub fn total(&self) -> usize {
        self.state.lock().parts.iter().map(|part| part.size).sum()
    }

    /// Returns how much is in use, including the reserves.
    #[must_use]
    pub fn used(&self) -> usize {
        self.state.lock().parts.iter().map(|part| part.used).sum()
    }

    /// Returns how much a user holds.
    #[must_use]
    pub fn held_by(&self, user: u64) -> usize {
        self.state.lock().held_by(user)
    }

    /// Returns the user who holds most of the common part.
    #[must_use]
    pub fn largest_user(&self) -> Option<u64> {
        self.state.lock().parts[COMMON].by_user.iter().max_by_key(|(_, held)| **held).map(|(user, _)| *user)
    }

    /// Returns how many callers wait for their turn.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.state.lock().waiting.values().map(BTreeMap::len).sum()
    }

    /// Counts a refusal by a caller that has checked for room itself.
    pub fn count_refusal(&self) {
        self.state.lock().refusals += 1;
    }

    /// Returns how often the pool has refused something.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.state.lock().refusals
    }

    fn serve_waiters(&self) {
        loop {
            let Some((waiter, part)) = self.state.lock().admit_waiter() else { return };
            let mut held = self.nothing(waiter.claim);
            held.amounts[part] = 1;

            // The lock is free here, because the place comes back at once if its caller has just gone.
            drop(waiter.grant.send(held));
        }
    }
}

impl PoolPermit {
    /// Returns how much this is.
    #[must_use]
    pub fn amount(&self) -> usize {
        self.amounts.iter().sum()
    }

    /// Returns who holds it.
    #[must_use]
    pub fn claim(&self) -> PoolClaim {
        self.claim
    }

    /// Returns whether some of it comes from a reserve.
    #[must_use]
    pub fn is_reserve(&self) -> bool {
        self.amount() > self.amounts[COMMON]
    }

    /// Takes `more`.
    ///
    /// # Errors
    /// As [`ResourcePool::take`].
    pub fn grow(&mut self, more: usize) -> Result<(), Failure> {
        self.grow_within(more, 100)
    }

    /// Takes `more`, if the user then holds at most this `percent` of its share.
    ///
    /// # Errors
    /// As [`ResourcePool::take`].
    pub fn grow_within(&mut self, more: usize, percent: usize) -> Result<(), Failure> {
        if more == 0 {
            return Ok(());
        }
        let mut state = self.pool.state.lock();
        let Some(part) = state.part_with_room(self.claim, more, percent) else {
            state.refusals += 1;
            let own = (self.claim.user != 0).then(|| state.held_by(self.claim.user));
            let size = state.parts[COMMON].size;
            drop(state);
            return Err(self.pool.kind.refusal(own, size));
        };
        state.parts[part].add(self.claim.user, more);
        self.amounts[part] += more;
        Ok(())
    }

    /// Takes `more` even if there is no room. This is for memory that is in use already, and only has to be counted.
    pub fn force(&mut self, more: usize) {
        if more == 0 {
            return;
        }
        let mut state = self.pool.state.lock();

        // It goes to a part that had some room, so that a caller who waits for room cannot go on for ever.
        let part = state.part_with_room(self.claim, 1, 100).unwrap_or(COMMON);
        state.parts[part].add(self.claim.user, more);
        self.amounts[part] += more;
    }

    /// Takes over another amount of the same pool.
    pub fn merge(&mut self, mut other: Self) {
        assert!(Arc::ptr_eq(&self.pool.state, &other.pool.state), "both are of one pool");
        let mut state = self.pool.state.lock();
        for (part, more) in std::mem::take(&mut other.amounts).into_iter().enumerate() {
            if more > 0 {
                state.parts[part].remove(other.claim.user, more);
                state.parts[part].add(self.claim.user, more);
                self.amounts[part] += more;
            }
        }
    }

    /// Gives back `less`, or everything if there is not that much. The reserves get theirs first.
    pub fn shrink(&mut self, mut less: usize) {
        let mut state = self.pool.state.lock();
        for (part, held) in state.parts.iter_mut().zip(&mut self.amounts).rev() {
            let back = less.min(*held);
            if back > 0 {
                part.remove(self.claim.user, back);
                *held -= back;
                less -= back;
            }
        }

        let has_waiters = !state.waiting.is_empty();
        drop(state);
        if has_waiters {
            self.pool.serve_waiters();
        }
    }
}

impl Drop for PoolPermit {
    fn drop(&mut self) {
        if self.amount() > 0 {
            self.shrink(usize::MAX);
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.pool.state.lock().remove_waiter(self.user, self.number);
    }
}

impl State {
    fn held_by(&self, user: u64) -> usize {
        self.parts.iter().map(|part| part.held_by(user)).sum()
    }

    fn part_with_room(&self, claim: PoolClaim, more: usize, percent: usize) -> Option<usize> {
        (0..self.parts.len())
            .find(|at| claim.may_use(*at) && self.parts[*at].has_room(claim.user, more, percent))
    }

    /// Takes a place for the waiter whose turn it is. Returns it, and the part that the place comes from.
    fn admit_waiter(&mut self) -> Option<(Waiter, usize)> {
        let firsts = self.waiting.values().filter_map(BTreeMap::first_key_value);
        let fitting = firsts.filter_map(|(ticket, Waiter { claim, .. })| {
            Some((claim.user, *ticket, self.part_with_room(*claim, 1, 100)?))
        });
        let (user, ticket, part) = fitting.min_by_key(|(user, ticket, _)| (self.held_by(*user), *ticket))?;
        self.parts[part].add(user, 1);
        Some((self.remove_waiter(user, ticket)?, part))
    }

    fn remove_waiter(&mut self, user: u64, ticket: u64) -> Option<Waiter> {
        let line = self.waiting.get_mut(&user)?;
        let waiter = line.remove(&ticket);
        if line.is_empty() {
            self.waiting.remove(&user);
        }
        waiter
    }
}

impl Part {
    fn held_by(&self, user: u64) -> usize {
        self.by_user.get(&user).copied().unwrap_or(0)
    }

    fn has_room(&self, user: u64, more: usize, percent: usize) -> bool {
        let own = self.held_by(user);
        let held_by_others = (self.used - own) - (self.overdraft - self.overdraft_of(user));
        let left_by_others = self.size.saturating_sub(held_by_others);

        // This is rounded down, so that somebody can have the last place.
        let kept_free = if user == 0 { 0 } else { left_by_others / self.leaves_one_in };
        own.saturating_add(more) <= (left_by_others - kept_free).saturating_mul(percent) / 100
    }

    /// Returns how much more a user holds than it could take of an empty pool.
    fn overdraft_of(&self, user: u64) -> usize {
        let share_max = self.size - self.size / self.leaves_one_in;
        // The sum is the cheaper test, and nearly always enough.
        if user == 0 || self.used <= share_max { 0 } else { self.held_by(user).saturating_sub(share_max) }
    }

    fn add(&mut self, user: u64, more: usize) {
        self.overdraft -= self.overdraft_of(user);
        self.used += more;
        *self.by_user.entry(user).or_default() += more;
        self.overdraft += self.overdraft_of(user);
    }

    fn remove(&mut self, user: u64, less: usize) {
        self.overdraft -= self.overdraft_of(user);
        self.used -= less;
        let own = self.by_user.get_mut(&user).expect("only what was added is removed");
        *own -= less;
        if *own == 0 {
            self.by_user.remove(&user);
        }
        self.overdraft += self.overdraft_of(user);
    }
}
