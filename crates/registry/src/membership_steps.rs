//! Changes the members of a Raft group, one safe step at a time, until they are those that the registry wants.
//!
//! The leader of a shard compares the wanted replicas with the current members, and [`next_step`] tells it what to
//! do next. When that is done, it asks again.
//!
//! A new member starts as a learner, because a voter without data could not help to commit anything. When it has
//! caught up, it becomes a voter. In the same change, which Raft calls a *joint* change, old voters leave. During
//! such a change, entries need a majority of the old voters and a majority of the new ones.
//!
//! ```text
//! wanted are 2 3 5, members are 1 2 3, the leader is 1:
//!   TransferTo(2) ─> AddLearner(5) ─> Wait … 5 has caught up ─> Change{promote 5, remove 1} ─> Nothing ─> departed: 1
//! ```
//!
//! # Invariants
//! - There is always a voter. If most voters had caught up before a step, most have after it. So a host that is
//!   down never becomes part of a majority that would need it.
//! - A drained host keeps its vote while another host still waits to replace a leaving replica of its own.
//! - If all members catch up, the steps end with [`MembershipStep::Nothing`]. The registry may change its mind at any
//!   time.
//! # Not here
//! - What "caught up" means: the leader decides that. It counts voters that it has heard from recently and that
//!   are close to the commit index.

use std::collections::BTreeSet;

use z4_types::HostId;

use crate::role::ReplicaRole;
use crate::shard::{Replica, ShardRecord};

/// The current members of a Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftMembers {
    /// Replicas that vote.
    pub voters: BTreeSet<u64>,
    /// Replicas that receive the log but do not vote.
    pub learners: BTreeSet<u64>,
    /// Whether a joint change of members is in progress, which means that both the old and the new majority must
    /// agree.
    pub joint: bool,
}

/// What the leader should do next to change the members of its Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipStep {
    /// Nothing to do: the members are those that the registry wants.
    Nothing,
    /// Add this replica as a learner.
    AddLearner(u64),
    /// Change the members. The change is a joint one if it involves more than one replica. The lists are in
    /// ascending order, and at least one is not empty.
    Change {
        /// Learners that become voters.
        promote: Vec<u64>,
        /// Voters that become learners.
        demote: Vec<u64>,
        /// Voters and learners that leave the Raft group.
        remove: Vec<u64>,
    },
    /// Hand over leadership to this replica. The current leader should leave, and the next one will remove it.
    TransferTo(u64),
    /// Wait: a replica has to catch up, or a change is still in progress.
    Wait,
}

/// Returns what the leader must do next so that the members of its Raft group become those in `desired`. `actual`
/// are the current members. `caught_up` has the replicas that have almost all entries. `leader` is the leader's own
/// replica, and always counts as caught up. `eventual` is from [`crate::Registry::eventual_voters`].
#[must_use]
pub fn next_step(
    desired: &ShardRecord,
    eventual: &BTreeSet<HostId>,
    actual: &RaftMembers,
    caught_up: &BTreeSet<u64>,
    leader: u64,
) -> MembershipStep {
    if actual.joint || !actual.voters.contains(&leader) {
        return MembershipStep::Wait;
    }
    let ids = |role| desired.with_role(role).map(|replica| replica.id).collect::<BTreeSet<u64>>();
    let (voters, learners) = (ids(ReplicaRole::Voter), ids(ReplicaRole::Learner));
    let is_up = |id: &u64| *id == leader || caught_up.contains(id);
    // This comes first, while the leader that should leave is still there to do it.
    if !voters.contains(&leader)
        && let Some(next) = actual.voters.intersection(&voters).copied().find(is_up)
    {
        return MembershipStep::TransferTo(next);
    }
    let surplus: Vec<u64> =
        actual.learners.iter().copied().filter(|id| !voters.contains(id) && !learners.contains(id)).collect();
    if !surplus.is_empty() {
        return MembershipStep::Change { promote: Vec::new(), demote: Vec::new(), remove: surplus };
    }
    let is_member = |id: &u64| actual.voters.contains(id) || actual.learners.contains(id);
    if let Some(missing) = voters.union(&learners).copied().find(|id| !is_member(id)) {
        return MembershipStep::AddLearner(missing);
    }
    let promote: Vec<u64> = actual.learners.intersection(&voters).copied().filter(is_up).collect();
    let (demote, remove): (Vec<u64>, Vec<u64>) =
        may_cease(desired, eventual, actual, &promote, leader, is_up)
            .into_iter()
            .partition(|id| learners.contains(id));
    if !promote.is_empty() || !demote.is_empty() || !remove.is_empty() {
        return MembershipStep::Change { promote, demote, remove };
    }
    if actual.voters == voters && actual.learners == learners {
        MembershipStep::Nothing
    } else {
        MembershipStep::Wait
    }
}

/// Returns the voters that can stop voting in the same change in which the replicas in `promote` become voters.
fn may_cease(
    desired: &ShardRecord,
    eventual: &BTreeSet<HostId>,
    actual: &RaftMembers,
    promote: &[u64],
    leader: u64,
    is_up: impl Fn(&u64) -> bool,
) -> BTreeSet<u64> {
    let wanted = BTreeSet::from_iter(desired.voters().map(|replica| replica.id));
    let mut left = actual.voters.len() + promote.len();
    let mut left_up = actual.voters.iter().filter(|id| is_up(id)).count() + promote.len();

    // A host can get a new replica only after its old one has left. Until then, fewer voters are wanted than the shard
    // should have. So such a replica goes first, and is the only kind that may go without a successor.
    let is_in_the_way = |id: &u64| {
        desired.replicas.iter().any(|replica| replica.id == *id && eventual.contains(&replica.host))
    };
    let awaits_successor = wanted.iter().any(|id| !actual.voters.contains(id) && !promote.contains(id));
    let left_min = |id: &u64| {
        let may_leave_a_gap = is_in_the_way(id) && !awaits_successor;
        let needed = if may_leave_a_gap { wanted.len() } else { wanted.len().max(eventual.len()) };
        needed.min(actual.voters.len())
    };

    let mut unwanted: Vec<u64> =
        actual.voters.iter().copied().filter(|id| !wanted.contains(id) && *id != leader).collect();
    // Replicas that lag behind go first: they help no majority.
    unwanted.sort_by_key(|id| (is_up(id), !is_in_the_way(id), *id));
    let mut ceasing = BTreeSet::new();
    for id in unwanted {
        let up = usize::from(is_up(&id));
        if left > left_min(&id) && 2 * (left_up - up) > left - 1 {
            left -= 1;
            left_up -= up;
            ceasing.insert(id);
        }
    }
    ceasing
}

/// Returns the replicas that should leave and are no longer members of the Raft group. The leader reports them with
/// [`crate::RegistryCommand::Left`].
///
/// The leader may ask only under these conditions:
/// - It has applied an entry of its own term, and no change of members is in progress. Otherwise an entry of an
///   earlier leader could still add one of these replicas.
/// - An entry after the last change of members is committed. Otherwise the new voters may still need the replicas
///   that left to find out about the change.
#[must_use]
pub fn departed(desired: &ShardRecord, actual: &RaftMembers) -> Vec<u64> {
    if actual.joint {
        return Vec::new();
    }
    let is_member = |id: &u64| actual.voters.contains(id) || actual.learners.contains(id);
    desired.with_role(ReplicaRole::Leaving).map(|replica| replica.id).filter(|id| !is_member(id)).collect()
}

/// Returns the members that the leader reports with [`crate::RegistryCommand::Observed`], or None if the registry knows
/// them already. A new learner is left out until it has caught up, so that its copy counts as unfinished.
#[must_use]
pub fn observed(
    desired: &ShardRecord,
    actual: &RaftMembers,
    caught_up: &BTreeSet<u64>,
) -> Option<Vec<(u64, ReplicaRole)>> {
    let role = |replica: &Replica| {
        if actual.voters.contains(&replica.id) {
            return Some(ReplicaRole::Voter);
        }
        let has_data = replica.observed.is_some() || caught_up.contains(&replica.id);
        (has_data && actual.learners.contains(&replica.id)).then_some(ReplicaRole::Learner)
    };
    let is_news = !actual.joint && desired.replicas.iter().any(|replica| replica.observed != role(replica));
    is_news
        .then(|| desired.replicas.iter().filter_map(|replica| Some((replica.id, role(replica)?))).collect())
}
