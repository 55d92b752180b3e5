//! How the queues of a pool share its slots: which of them get credit.
//!
//! Credit goes to *lanes*. A lane is one subscription, or all subscriptions of a [`CreditGroup`], whose leader lets
//! them take turns. So a pattern of 500 queues has only as many lanes as there are shards.
//!
//! Credit cannot be taken back, and we do not know which lanes have tasks. If we split the free slots among all lanes,
//! empty queues would keep slots idle. If we offered every slot to every lane, order and weights would mean nothing. So
//! we guess from the last delivery:
//!
//! - A *wet* lane has used up what it was given, so it probably has more. Credit for it reserves a slot. The free slots
//!   are dealt to the wet lanes by rank and weight. A group has the weight of all its queues that deliver.
//! - A *dry* lane has left credit unused. It may fill all free slots, and reserves none. If several dry lanes deliver
//!   at once, the pool holds too much for a moment, and gives back what it does not begin soon.
//!
//! A dry lane gets no credit while a lane of a better rank is wet, or while a subscription of a better rank is new and
//! has not shown yet whether it has tasks.
//!
//! With one lane, both cases are the same: its credit is the number of free slots.
//!
//! Sources: ADR-0032, ADR-0087.

use std::collections::{BTreeMap, VecDeque};

use z4_types::{DurationMs, Millis};

use crate::round_robin::take_turn;
use crate::{CreditGroup, PoolAction, SubscriptionId, SubscriptionPriority};

/// A queue with tasks answers within one commit. So a lane is dry if its credit has been unused for two round trips,
/// clamped to this range of milliseconds.
const DRY_AFTER_MS: (u64, u64) = (50, 1_000);
/// How long a new subscription may take to connect and deliver, before lanes of worse ranks stop waiting for it.
const TRIAL: DurationMs = DurationMs(300);
/// The dry groups of a pool together get at most this many times its free slots, but at least one task each. This
/// bounds what a burst in many shards leases in vain.
const OVERCOMMIT_MAX: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LaneKey {
    Own(SubscriptionId),
    Shared(CreditGroup),
}

#[derive(Debug)]
struct CreditLane {
    share: SubscriptionPriority,
    /// The connected subscriptions, each with the value of `deliveries` at its last delivery. Invariant: not empty.
    members: BTreeMap<SubscriptionId, Option<u64>>,
    deliveries: u64,
    /// About how many members have tasks, at least 1.
    busy_members: u32,
    wet: bool,
    dry_after: DurationMs,
    /// The unused credit, as it was given: when and how much, the oldest first.
    grants: VecDeque<(Millis, u32)>,
    /// Invariant: the sum of `grants`.
    credit: u32,
    /// How far the lane is behind its share.
    owed: i64,
}

/// A subscription that has not delivered yet.
#[derive(Debug, Default)]
struct SubscriptionTrial {
    rank: u32,
    /// `None`: it has not been dealt with yet.
    until: Option<Millis>,
}

/// The credit of a pool.
#[derive(Debug, Default)]
pub(crate) struct CreditLanes {
    lanes: BTreeMap<LaneKey, CreditLane>,
    /// Invariant: has exactly the members of `lanes`.
    lane_of: BTreeMap<SubscriptionId, LaneKey>,
    trials: BTreeMap<SubscriptionId, SubscriptionTrial>,
}

impl CreditLanes {
    pub(crate) fn begin_trial(&mut self, id: SubscriptionId) {
        self.trials.insert(id, SubscriptionTrial::default());
    }

    /// Changes the priority of a subscription. One in a group has to connect again for that.
    pub(crate) fn set_share(&mut self, id: SubscriptionId, share: SubscriptionPriority) {
        self.trials.entry(id).and_modify(|trial| trial.rank = share.rank);
        self.lanes.entry(LaneKey::Own(id)).and_modify(|lane| lane.share = share);
    }

    pub(crate) fn remove(&mut self, id: SubscriptionId) {
        self.disconnect(id);
        self.trials.remove(&id);
    }

    pub(crate) fn connect(
        &mut self,
        id: SubscriptionId,
        share: SubscriptionPriority,
        group: Option<CreditGroup>,
    ) {
        self.disconnect(id);
        let key = group.map_or(LaneKey::Own(id), LaneKey::Shared);
        self.lanes.entry(key).or_insert_with(|| CreditLane::new(share)).members.insert(id, None);
        self.lane_of.insert(id, key);
    }

    /// Notes that a stream has ended. Any part of its lane's credit may have been lost with it.
    pub(crate) fn disconnect(&mut self, id: SubscriptionId) {
        self.reset(id);
        let Some(key) = self.lane_of.remove(&id) else { return };
        let lane = self.lanes.get_mut(&key).expect("a lane stays while it has members");
        lane.members.remove(&id);
        if lane.members.is_empty() {
            self.lanes.remove(&key);
        }
    }

    /// Forgets the credit of a subscription's lane, so that it is given again.
    pub(crate) fn reset(&mut self, id: SubscriptionId) {
        if let Some(lane) = self.lane_mut(id) {
            lane.credit = 0;
            lane.grants.clear();
        }
    }

    pub(crate) fn round_trip(&mut self, id: SubscriptionId, took: DurationMs) {
        if let Some(lane) = self.lane_mut(id) {
            // It rises at once and falls slowly, because round trips vary.
            let wanted = took.0.saturating_mul(2).max(lane.dry_after.0 * 7 / 8);
            lane.dry_after = DurationMs(wanted.clamp(DRY_AFTER_MS.0, DRY_AFTER_MS.1));
        }
    }

    /// Records that a delivery of `tasks` tasks has used up that much credit.
    pub(crate) fn used(&mut self, id: SubscriptionId, mut tasks: u32) {
        self.trials.remove(&id);
        let Some(lane) = self.lane_mut(id) else { return };
        lane.count_delivery(id);

        // Later grants may not have reached the server yet. So only a grant that is used in part shows an empty queue.
        while tasks > 0
            && let Some((_, left)) = lane.grants.front_mut()
        {
            let used = tasks.min(*left);
            (tasks, *left, lane.credit) = (tasks - used, *left - used, lane.credit - used);
            lane.wet = *left == 0;
            if lane.wet {
                lane.grants.pop_front();
            }
        }
    }

    /// Gives credit for `free` slots.
    pub(crate) fn deal<T>(&mut self, free: u32, now: Millis, actions: &mut Vec<PoolAction<T>>) {
        self.trials.retain(|_, trial| now < *trial.until.get_or_insert(now + TRIAL));
        let mut dry_groups = 0;
        for (key, lane) in &mut self.lanes {
            lane.wet &= lane.dries_at().is_none_or(|at| now < at);
            dry_groups += u32::from(!lane.wet && matches!(key, LaneKey::Shared(_)));
        }
        let wet_ranks = self.lanes.values().filter(|lane| lane.wet).map(|lane| lane.share.rank);
        let best = wet_ranks.chain(self.trials.values().map(|trial| trial.rank)).min();
        let for_dry_group = free.saturating_mul(OVERCOMMIT_MAX).div_ceil(dry_groups.max(OVERCOMMIT_MAX));

        let mut given = BTreeMap::new();
        let (mut room, mut wet) = (free, 0);
        for (key, lane) in &self.lanes {
            let wanted = if matches!(key, LaneKey::Shared(_)) { for_dry_group } else { free };
            if lane.wet {
                room = room.saturating_sub(lane.credit);
                wet += 1;
            } else if lane.credit < wanted && best.is_none_or(|best| lane.share.rank <= best) {
                given.insert(*key, wanted - lane.credit);
            }
        }
        while room > 0
            && let Some(key) = take_turn(&mut self.lanes, CreditLane::rival)
        {
            let tasks = if wet == 1 { room } else { 1 };
            *given.entry(key).or_default() += tasks;
            room -= tasks;
        }

        for (key, tasks) in given {
            let lane = self.lanes.get_mut(&key).expect("it was just seen");
            lane.credit += tasks;
            lane.grants.push_back((now, tasks));
            let (&subscription, _) = lane.members.first_key_value().expect("a lane has members");
            actions.push(PoolAction::Credit { subscription, tasks });
        }
    }

    /// Returns when a wet lane becomes dry, or a trial ends.
    pub(crate) fn dries_at(&self) -> Option<Millis> {
        let trials = self.trials.values().filter_map(|trial| trial.until);
        self.lanes.values().filter_map(CreditLane::dries_at).chain(trials).min()
    }

    fn lane_mut(&mut self, id: SubscriptionId) -> Option<&mut CreditLane> {
        self.lanes.get_mut(self.lane_of.get(&id)?)
    }
}

impl CreditLane {
    fn new(share: SubscriptionPriority) -> Self {
        Self {
            share,
            members: BTreeMap::new(),
            deliveries: 0,
            busy_members: 1,
            wet: false,
            dry_after: DurationMs(DRY_AFTER_MS.0),
            grants: VecDeque::new(),
            credit: 0,
            owed: 0,
        }
    }

    fn dries_at(&self) -> Option<Millis> {
        self.grants.front().filter(|_| self.wet).map(|(since, _)| *since + self.dry_after)
    }

    fn rival(&mut self) -> Option<(SubscriptionPriority, &mut i64)> {
        let weight = self.share.weight.saturating_mul(self.busy_members);
        self.wet.then_some((SubscriptionPriority { weight, ..self.share }, &mut self.owed))
    }

    /// Estimates how many members have tasks. They take turns, so that is the distance between two deliveries of one
    /// member. But a member that was idle for long adds only itself.
    fn count_delivery(&mut self, id: SubscriptionId) {
        self.deliveries += 1;
        let last = self.members.get_mut(&id).and_then(|last| last.replace(self.deliveries));
        let distance = last.map_or(self.deliveries, |last| self.deliveries - last);
        let most = u64::from(self.busy_members + 1).min(self.members.len() as u64);
        self.busy_members = distance.min(most) as u32;
    }
}
