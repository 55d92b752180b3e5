//! Credit that several consumers share.
//!
//! A worker with 16 slots and 500 queues does not know which of them will get tasks. If it gave each queue credit for
//! 16, a burst would lease thousands of tasks, and nearly all would be given back. So its consumers in this shard form
//! a *credit group*: credit for any member can be used by all of them.
//!
//! A group often runs out of credit, and visiting every member each time would be slow. So members stay in their lines.
//! A member whose turn comes while there is no credit is *starved*: it leaves its line, and waits in the group. New
//! credit goes to the starved members first, in their order, which makes busy queues take turns.
//!
//! # Invariants
//! - A member has no credit of its own, except while its lease is being built.
//! - A group is in `ready` if it has both credit and starved members.
//! - When a member leaves, its worker cannot know how much credit was used for it. So the group's credit is dropped,
//!   and another member gets [`LeaseRecall::CreditReset`]. Each of those causes a full grant, so it is repeated only if
//!   there was credit since, or if that member leaves too.
//!
//! Sources: ADR-0087.

use std::collections::{BTreeMap, BTreeSet};

use super::{ConsumerId, Consumers, LeaseRecall, LineId, WaitingConsumer};

/// A consumer's place in its credit group.
#[derive(Debug, Clone, Copy)]
pub(super) struct GroupMembership {
    group: u64,
    /// Its key in [`CreditGroup::starved`].
    starved_at: Option<u64>,
}

#[derive(Debug, Default)]
struct CreditGroup {
    credit: u32,
    members: BTreeSet<ConsumerId>,
    /// The members whose queues have had tasks for them, the longest waiting first.
    starved: BTreeMap<u64, ConsumerId>,
    /// The member that was told of the last reset, until the group has credit again.
    told_of_reset: Option<ConsumerId>,
}

/// The credit groups of a shard, by [`ConsumerOptions::credit_group`](super::ConsumerOptions::credit_group).
#[derive(Debug, Default)]
pub(super) struct CreditGroups {
    groups: BTreeMap<u64, CreditGroup>,
    ready: BTreeSet<u64>,
    /// The group that was served last. The others go before it is served again.
    last_served: u64,
    next_place: u64,
}

impl GroupMembership {
    pub(super) fn is_starved(self) -> bool {
        self.starved_at.is_some()
    }
}

impl CreditGroups {
    pub(super) fn join(&mut self, id: ConsumerId, group: u64) -> GroupMembership {
        self.groups.entry(group).or_default().members.insert(id);
        GroupMembership { group, starved_at: None }
    }

    /// Returns whether some starved member can be served.
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the credit that a consumer can use, if it is in a group.
    pub(super) fn credit_of(&self, consumer: &WaitingConsumer) -> Option<u32> {
        consumer.membership.map(|membership| self.groups[&membership.group].credit)
    }

    /// Hands a member its part of the group's credit for one lease. The rest is for those that are starved.
    pub(super) fn lend(&mut self, consumer: &mut WaitingConsumer) {
        let Some(membership) = consumer.membership else { return };
        self.update(membership.group, |group| {
            let rivals = u32::try_from(group.starved.len()).unwrap_or(u32::MAX);
            consumer.tasks = group.credit.div_ceil(rivals.saturating_add(1));
            group.credit -= consumer.tasks;
        });
    }

    /// Moves the credit that a member has got, or has not used, to its group.
    pub(super) fn collect(&mut self, consumer: &mut WaitingConsumer) {
        let Some(membership) = consumer.membership.filter(|_| consumer.tasks > 0) else { return };
        let tasks = std::mem::take(&mut consumer.tasks);
        self.update(membership.group, |group| {
            group.credit = group.credit.saturating_add(tasks);
            group.told_of_reset = None;
        });
    }

    /// Takes the first starved member of the next group that has credit.
    fn pop_starved(&mut self) -> Option<ConsumerId> {
        let later = self.ready.range(self.last_served..).find(|group| **group != self.last_served);
        self.last_served = *later.or(self.ready.first())?;
        self.update(self.last_served, |group| group.starved.pop_first().map(|(_, id)| id))
    }

    fn update<T>(&mut self, id: u64, change: impl FnOnce(&mut CreditGroup) -> T) -> T {
        let group = self.groups.get_mut(&id).expect("a group stays while it has members");
        let result = change(group);
        if group.credit > 0 && !group.starved.is_empty() {
            self.ready.insert(id);
        } else {
            self.ready.remove(&id);
        }
        result
    }
}

impl Consumers {
    /// Takes a consumer out of its line if its group has no credit, and returns whether it has done so.
    pub(super) fn starve_without_credit(&mut self, id: ConsumerId) -> bool {
        let consumer = self.by_id.get_mut(&id).expect("only open consumers have turns");
        let is_out_of_credit = self.credit_groups.credit_of(consumer) == Some(0);
        let Some(membership) = consumer.membership.as_mut().filter(|_| is_out_of_credit) else {
            return false;
        };

        let place = self.credit_groups.next_place;
        self.credit_groups.next_place += 1;
        membership.starved_at = Some(place);
        self.credit_groups.update(membership.group, |group| group.starved.insert(place, id));
        self.lines.get_mut(&consumer.line).expect("every consumer is in a line").requeue(id, consumer);
        true
    }

    /// Puts a starved consumer whose group has credit back into its line, and returns that line.
    pub(super) fn wake_starved(&mut self) -> Option<LineId> {
        let id = self.credit_groups.pop_starved()?;
        let consumer = self.by_id.get_mut(&id).expect("only open consumers are starved");
        consumer.membership.as_mut().expect("it was in a group").starved_at = None;
        let line = self.lines.get_mut(&consumer.line).expect("every consumer is in a line");
        line.requeue(id, consumer);
        Some(consumer.line)
    }

    /// Removes a consumer that was closed from its group.
    pub(super) fn leave_credit_group(&mut self, id: ConsumerId, membership: GroupMembership) {
        let (remaining, is_reset_pending) = self.credit_groups.update(membership.group, |group| {
            group.credit = 0;
            group.members.remove(&id);
            if let Some(place) = membership.starved_at {
                group.starved.remove(&place);
            }

            let told = group.told_of_reset.filter(|told| *told != id);
            group.told_of_reset = told.or(group.members.first().copied());
            (group.told_of_reset, told.is_some())
        });
        match remaining {
            Some(_) if is_reset_pending => {}
            Some(other) => self.recall(other, LeaseRecall::CreditReset),
            None => _ = self.credit_groups.groups.remove(&membership.group),
        }
    }
}
