//! A tenant's share of the queues, groups and schedules that a shard can have (ADR-0049).
//!
//! As in the pools of a host, a tenant may have a fixed part of what the others leave. The leader checks that before it
//! proposes a command, so replicas need not know the users, and nothing is stored. While a shard is less than half
//! full, nobody can have reached a share, and nothing is counted.
//!
//! # Caveats
//! - A tenant can exceed its share by what is in flight, and by a hundredth of the limit.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use z4_types::limits::{GROUPS_PER_SHARD_MAX, QUEUES_PER_SHARD_MAX, SCHEDULES_PER_SHARD_MAX};
use z4_types::{ErrorKind, Failure, Millis, QueueName, reason};

use crate::codec::decode;
use crate::command::{Command, SetMode};
use crate::machine::TaskMachine;
use crate::queue::Queue;

/// How long a count is used, in the elapsed time of the shard.
const COUNT_AGE_MS_MAX: u64 = 1_000;

/// A user who may use only some queues. It has the ranges of their names: from the first, up to but not including the
/// second. The ranges do not overlap.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tenant(pub Vec<(Vec<u8>, Option<Vec<u8>>)>);

/// What a shard can have only so many of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShardResource {
    /// Queues. A tenant gets half, which is also less than one bucket can have.
    Queues,
    /// Groups with unfinished tasks. A tenant gets three quarters.
    Groups,
    /// Schedules. A tenant gets three quarters.
    Schedules,
}

/// A leader's recent counts of what tenants have.
#[derive(Debug, Default)]
pub struct TenantUsage {
    counted_at: Millis,
    counts: BTreeMap<(Arc<Tenant>, ShardResource), Count>,
}

#[derive(Debug, Clone, Copy)]
struct Count {
    own: usize,
    all: usize,
}

impl Tenant {
    /// Returns whether this is one of the tenant's queues.
    #[must_use]
    pub fn has(&self, queue: &str) -> bool {
        let name = queue.as_bytes();
        self.0.iter().any(|(from, to)| **from <= *name && to.as_deref().is_none_or(|to| name < to))
    }
}

impl ShardResource {
    fn limit(self) -> usize {
        match self {
            Self::Queues => QUEUES_PER_SHARD_MAX,
            Self::Groups => GROUPS_PER_SHARD_MAX,
            Self::Schedules => SCHEDULES_PER_SHARD_MAX as usize,
        }
    }

    /// Returns how many the shard has.
    #[must_use]
    pub fn count(self, machine: &TaskMachine) -> usize {
        match self {
            Self::Queues => machine.counts.queues,
            Self::Groups => machine.counts.groups,
            Self::Schedules => machine.counts.schedules as usize,
        }
    }

    /// Returns whether any tenant can have reached its share in a shard that has `all`.
    #[must_use]
    pub fn is_crowded(self, all: usize) -> bool {
        all >= self.share(0)
    }

    fn share(self, others: usize) -> usize {
        let left = self.limit().saturating_sub(others);
        if self == Self::Queues { left / 2 } else { left * 3 / 4 }
    }

    /// Checks that a tenant who has `own` of `all` may create another one.
    ///
    /// # Errors
    /// `Overloaded` if it has reached its share.
    pub fn admit(self, own: usize, all: usize) -> Result<(), Failure> {
        if own < self.share(all.saturating_sub(own)) {
            return Ok(());
        }

        let (name, reason, advice, seconds) = match self {
            Self::Queues => ("queues", reason::TOO_MANY_QUEUES, "delete those that you no longer use", 60),
            Self::Groups => ("groups", reason::TOO_MANY_GROUPS, "try again when some are done", 1),
            Self::Schedules => ("schedules", reason::TOO_MANY_SCHEDULES, "delete some", 60),
        };
        let limit = self.limit();
        let what =
            format!("you have {own} {name} in this shard, which is your share of its {limit}; {advice}");
        Err(Failure::new(ErrorKind::Overloaded, reason, what)
            .with_retry_after(std::time::Duration::from_secs(seconds)))
    }
}

impl TenantUsage {
    /// Checks an encoded command for new queues and groups. Schedules are not in memory, so the caller counts those
    /// with [`schedule_count`](crate::schedule_count).
    ///
    /// # Errors
    /// As [`ShardResource::admit`].
    pub fn admit(
        &mut self,
        machine: &TaskMachine,
        tenant: &Arc<Tenant>,
        command: &[u8],
    ) -> Result<(), Failure> {
        for scarce in [ShardResource::Queues, ShardResource::Groups] {
            if !scarce.is_crowded(scarce.count(machine)) {
                continue;
            }

            let Count { own, all } = self.count(machine, tenant, scarce);
            let admitted = scarce.admit(own, all);
            if admitted.is_err() && creates(machine, command, scarce) {
                return admitted;
            }
        }
        Ok(())
    }

    fn count(&mut self, machine: &TaskMachine, tenant: &Arc<Tenant>, scarce: ShardResource) -> Count {
        let now = machine.time().elapsed;
        if now.0.abs_diff(self.counted_at.0) >= COUNT_AGE_MS_MAX {
            *self = Self { counted_at: now, counts: BTreeMap::new() };
        }

        let all = scarce.count(machine);
        let count_anew = || {
            let weight =
                |queue: &Queue| if scarce == ShardResource::Groups { queue.groups_counted } else { 1 };
            Count { own: queues_of(machine, tenant).map(weight).sum(), all }
        };
        let count = self.counts.entry((Arc::clone(tenant), scarce)).or_insert_with(count_anew);
        if count.all.abs_diff(all) >= scarce.limit() / 100 {
            *count = count_anew();
        }
        *count
    }
}

/// The queues of other tenants cost no time.
fn queues_of<'a>(machine: &'a TaskMachine, tenant: &'a Tenant) -> impl Iterator<Item = &'a Queue> {
    tenant.0.iter().flat_map(move |(from, to)| {
        // A range of queues begins with a name or a prefix, so this is all of `from`.
        let from = from.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        machine.buckets.iter().flatten().flat_map(move |bucket| {
            let names = bucket.names.range::<str, _>((Bound::Included(from), Bound::Unbounded));
            let own = names.take_while(move |(name, _)| to.as_deref().is_none_or(|to| name.as_bytes() < to));
            own.filter_map(|(_, number)| bucket.queues.get(*number))
        })
    })
}

/// Returns whether an encoded command would create a queue, or a group.
fn creates(machine: &TaskMachine, command: &[u8], scarce: ShardResource) -> bool {
    let command = decode(command);
    let (name, tasks): (&QueueName, Vec<_>) = match &command {
        Some(
            Command::Create { queue, tasks, .. }
            | Command::CreateLinked { queue, tasks, .. }
            | Command::CreateIf(queue, _, tasks),
        ) => (queue, tasks.iter().collect()),
        Some(Command::Import(import)) => (&import.queue, import.tasks.iter().map(|(task, _)| task).collect()),
        Some(Command::SetQueue(set)) if set.mode != SetMode::Update => (&set.queue, Vec::new()),
        Some(Command::Offer(offer)) => (&offer.queue, offer.rows.iter().map(|(_, task)| task).collect()),
        Some(Command::OpenBatch(open)) => (&open.queue, Vec::new()),
        Some(Command::SetSchedule(set)) => (&set.queue, Vec::new()),
        _ => return false,
    };

    // The queue of a bucket that has moved may well exist. The command will be sent on to its new shard.
    if !machine.serves(z4_types::BucketId::of(name)) {
        return false;
    }

    let queue = machine.of(name).and_then(|bucket| bucket.named(name.as_str()));
    if scarce == ShardResource::Queues {
        return queue.is_none();
    }
    let groups = queue.and_then(|(_, queue)| queue.groups.as_ref());
    let is_new = |group: &str| groups.and_then(|groups| groups.number(group)).is_none();
    tasks.iter().filter_map(|task| task.group.as_deref()).any(is_new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::EntryBuilder;
    use crate::command::NewTask;
    use crate::{MemoryStore, encode};

    struct Leader {
        rows: MemoryStore,
        machine: TaskMachine,
        shares: TenantUsage,
    }

    impl Leader {
        fn new() -> Self {
            let rows = MemoryStore::default();
            Self { machine: TaskMachine::open(&rows).expect("opens"), rows, shares: TenantUsage::default() }
        }

        /// Pushes as the tenant who has all queues with the same first letter.
        fn push(&mut self, queue: &str, group: Option<String>) -> Result<(), Failure> {
            let letter = queue.as_bytes()[0];
            let tenant = Arc::new(Tenant(vec![(vec![letter], Some(vec![letter + 1]))]));
            let tasks = vec![NewTask { group, ..NewTask::default() }];
            let command =
                Command::Create { queue: QueueName::new(queue).expect("is valid"), request: None, tasks };
            self.shares.admit(&self.machine, &tenant, &encode(&command))?;

            let mut entry = EntryBuilder::new(Millis(1_000));
            entry.push(&command);
            self.machine.apply(&mut self.rows, &entry.finish()).expect("applies");
            Ok(())
        }
    }

    #[test]
    fn a_tenant_gets_half_of_the_queues_that_the_others_leave() {
        let mut leader = Leader::new();
        let mut fill = |tenant| {
            (0..QUEUES_PER_SHARD_MAX)
                .position(|number| leader.push(&format!("{tenant}{number}"), None).is_err())
        };
        assert_eq!(fill('b'), Some(50_000));
        assert_eq!(fill('a'), Some(25_000));

        leader.push("b7", Some("new".into())).expect("its old queues go on");
        leader.push("c", None).expect("another tenant has room");
    }

    #[test]
    fn a_tenant_with_its_share_of_groups_can_use_only_those() {
        let mut leader = Leader::new();
        leader.push("a", Some("old".into())).expect("has room");

        // So many real groups would take a GiB. The others leave room for four.
        leader.machine.counts.groups += GROUPS_PER_SHARD_MAX - 4;
        let mut push = |queue, group: Option<&str>| {
            leader.shares = TenantUsage::default();
            leader.push(queue, group.map(String::from))
        };
        push("a", Some("second")).and(push("a2", Some("third"))).expect("are within its share");

        assert_eq!(push("a", Some("fourth")).expect_err("is too many").reason, reason::TOO_MANY_GROUPS);
        push("a", Some("old")).and(push("a3", None)).expect("need no new group");
    }
}
