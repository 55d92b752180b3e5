//! Changes of the membership: what may be proposed, what a committed change does, and how it is stored in the log.
//!
//! A new replica joins as a learner, which receives the log but does not vote. It is promoted to a voter once it has
//! caught up. A change that touches several voters at once is a *joint* change: from the entry that starts it to the
//! one that ends it, decisions need a majority of the old voters and a majority of the new ones. The leader appends the
//! second entry by itself.
//!
//! The engine would insist on parsing membership entries in its own format. As we store our own format, such a change
//! does not go through the engine's `propose`: [`Node::propose_membership`](crate::Node::propose_membership) makes
//! the same checks and appends the entry. Every replica then computes the new membership here, and compares it with the
//! engine's.
//!
//! # Invariants
//! - A committed entry has the same effect on all replicas. Parts that no longer apply are skipped, and a change that
//!   would remove the last voter does nothing.
//!
//! Sources: Ongaro's thesis §4; raft-rs 0.7 `confchange/changer.rs`.

use bytes::Bytes;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};
use z4_types::{ByteReader, CounterFloor, EntryKind, LogEntry};

use crate::membership::{Membership, decode_ids, encode_ids};

const VERSION: u8 = 1;
/// The first byte of a takeover, in the place of the version.
const TAKEOVER: u8 = 2;

/// A change of a shard's members. A replica id may appear in only one of the lists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MembershipChange {
    /// New members. They receive the log but do not vote.
    pub add_learners: Vec<u64>,
    /// Learners that become voters.
    pub promote: Vec<u64>,
    /// Voters that become learners. The leader cannot demote itself.
    pub demote: Vec<u64>,
    /// Members that leave. The leader cannot remove itself; it has to hand over leadership first.
    pub remove: Vec<u64>,
}

/// A change of members that no majority has agreed to, for a rescue or a restore (ADR-0038).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForcedMembership {
    /// The only voter from now on.
    pub voter: u64,
    /// The members that stay as learners. All others leave.
    pub learners: Vec<u64>,
    /// What the state machine must know.
    pub renewal: CounterFloor,
}

impl ForcedMembership {
    /// Returns the takeover in a log entry, if it is one.
    #[must_use]
    pub fn of(entry: &LogEntry) -> Option<Self> {
        (entry.kind == EntryKind::Membership).then(|| Self::decode(&entry.data))?
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![TAKEOVER, u8::from(self.renewal.is_restore)];
        out.extend_from_slice([self.renewal.floor, self.voter].map(u64::to_le_bytes).as_flattened());
        encode_ids(&self.learners, &mut out);
        out.into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes.strip_prefix(&[TAKEOVER])?);
        let renewal =
            CounterFloor { is_restore: reader.u8("flag").ok()? == 1, floor: reader.u64("floor").ok()? };
        let this = Self { renewal, voter: reader.u64("voter").ok()?, learners: decode_ids(&mut reader)? };
        reader.rest().is_empty().then_some(this)
    }

    /// The engine takes one voter at a time, so this is a series of small changes.
    fn apply_to(self, before: &Membership) -> (Membership, Vec<ConfChangeV2>) {
        let (mut now, mut steps) = MembershipStep::Leave.apply_to(before);
        let others = sorted(now.voters.iter().chain(&now.learners).filter(|id| **id != self.voter));
        let joins = [
            MembershipChange { add_learners: vec![self.voter], ..MembershipChange::default() },
            MembershipChange { promote: vec![self.voter], ..MembershipChange::default() },
        ];
        let cedes = others.into_iter().map(|id| match self.learners.contains(&id) {
            true => MembershipChange { demote: vec![id], ..MembershipChange::default() },
            false => MembershipChange { remove: vec![id], ..MembershipChange::default() },
        });
        for change in joins.into_iter().chain(cedes) {
            let (after, more) = change.apply_to(&now);
            now = after;
            steps.extend(more);
        }
        (now, steps)
    }
}

impl Membership {
    /// Returns the membership that results from applying an entry, or None if the entry is malformed.
    #[must_use]
    pub fn after(&self, entry: &LogEntry) -> Option<Self> {
        Some(MembershipStep::decode(&entry.data)?.apply_to(self).0)
    }
}

/// What a membership entry in the log does.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MembershipStep {
    /// Ends a joint change. The entry has no data.
    Leave,
    /// Changes the members of the shard.
    Change(MembershipChange),
    Takeover(ForcedMembership),
}

impl MembershipStep {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let Some((&version, rest)) = bytes.split_first() else { return Some(Self::Leave) };
        if version != VERSION {
            return ForcedMembership::decode(bytes).map(Self::Takeover);
        }
        let mut reader = ByteReader::new(rest);
        let change = MembershipChange {
            add_learners: decode_ids(&mut reader)?,
            promote: decode_ids(&mut reader)?,
            demote: decode_ids(&mut reader)?,
            remove: decode_ids(&mut reader)?,
        };
        reader.rest().is_empty().then_some(Self::Change(change))
    }

    /// Returns the membership after this step, and the changes to pass to raft-rs, in order.
    pub(crate) fn apply_to(self, before: &Membership) -> (Membership, Vec<ConfChangeV2>) {
        match self {
            Self::Takeover(takeover) => takeover.apply_to(before),
            Self::Leave if before.is_joint() => (leave(before), vec![ConfChangeV2::default()]),
            Self::Change(change) if !before.is_joint() => change.apply_to(before),
            // Nobody proposes this. If it happens, doing nothing is what all replicas can agree on.
            Self::Leave | Self::Change(_) => (before.clone(), Vec::new()),
        }
    }
}

impl MembershipChange {
    /// Encodes the change: a version, then four lists with their lengths.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        for list in self.lists() {
            encode_ids(list, &mut out);
        }
        out.into()
    }

    fn lists(&self) -> [&Vec<u64>; 4] {
        [&self.add_learners, &self.promote, &self.demote, &self.remove]
    }

    /// Checks that `leader` may propose this change, and that every part of it applies to `before`.
    ///
    /// # Errors
    /// Returns the reason if it does not.
    pub(crate) fn check(&self, before: &Membership, leader: u64) -> Result<(), &'static str> {
        let mut all: Vec<u64> = self.lists().into_iter().flatten().copied().collect();
        all.sort_unstable();
        if all.is_empty() {
            return Err("the change changes nothing");
        }
        if all[0] == 0 || !all.is_sorted_by(|a, b| a < b) {
            return Err("the change names replica 0, or the same replica twice");
        }
        if self.add_learners.iter().any(|id| before.is_member(*id)) {
            return Err("the change adds a replica that is already a member");
        }
        if !self.promote.iter().all(|id| before.is_learner(*id)) {
            return Err("the change promotes a replica that is not a learner");
        }
        if !self.remove.iter().all(|id| before.is_member(*id)) {
            return Err("the change removes a replica that is not a member");
        }
        if !self.demote.iter().all(|id| before.is_voter(*id)) {
            return Err("the change demotes a replica that is not a voter");
        }
        let ceases = |id: &u64| self.remove.contains(id) || self.demote.contains(id);
        if self.promote.is_empty() && before.voters.iter().all(ceases) {
            return Err("the change removes the last voter");
        }
        if ceases(&leader) {
            return Err("the change removes or demotes the leader: hand over leadership first");
        }
        Ok(())
    }

    fn apply_to(self, before: &Membership) -> (Membership, Vec<ConfChangeV2>) {
        // The entry is committed, so it cannot be refused any more. Every replica drops the same parts that do not
        // apply.
        let Self { mut add_learners, mut promote, mut demote, mut remove } = self;
        add_learners.retain(|id| *id != 0 && !before.is_member(*id));
        promote.retain(|id| before.is_learner(*id));
        remove.retain(|id| before.is_member(*id) && !promote.contains(id));
        demote.retain(|id| before.is_voter(*id) && !remove.contains(id));
        for list in [&mut add_learners, &mut promote, &mut demote, &mut remove] {
            list.sort_unstable();
            list.dedup();
        }

        // A shard without voters could never change again.
        let ceases = |id: &u64| remove.contains(id) || demote.contains(id);
        let voters = sorted(before.voters.iter().chain(&promote).filter(|id| !ceases(id)));
        if voters.is_empty() {
            return (before.clone(), Vec::new());
        }
        let learners = before.learners.iter().filter(|id| !promote.contains(id) && !remove.contains(id));
        let mut after =
            Membership { voters, learners: sorted(learners.chain(&add_learners)), ..Membership::default() };

        // The engine keeps its own list of members, and needs the same change in its terms.
        let mut singles = Vec::new();
        for (ids, kind) in [
            (&add_learners, ConfChangeType::AddLearnerNode),
            (&promote, ConfChangeType::AddNode),
            (&demote, ConfChangeType::AddLearnerNode),
            (&remove, ConfChangeType::RemoveNode),
        ] {
            singles.extend(ids.iter().map(|id| single(*id, kind)));
        }

        // If several voters change, an old and a new majority may have no member in common. So both must agree for a
        // while (joint consensus).
        let voters_changed =
            promote.len() + demote.len() + remove.iter().filter(|id| before.is_voter(**id)).count();
        if voters_changed > 1 {
            after.voters_outgoing = before.voters.clone();
            // They keep their vote in the old configuration until the joint change ends.
            after.learners_next = demote;
            after.auto_leave = true;
            let mut joint = ConfChangeV2::default();
            joint.set_transition(ConfChangeTransition::Implicit);
            joint.set_changes(singles.into());
            return (after, vec![joint]);
        }

        after.learners = sorted(after.learners.iter().chain(&demote));
        // Only one voter changes, so any majority before and any majority after have a member in common. The engine
        // accepts such changes only one at a time.
        let simple = singles.into_iter().map(|single| {
            let mut change = ConfChangeV2::default();
            change.set_changes(vec![single].into());
            change
        });
        (after, simple.collect())
    }
}

fn leave(before: &Membership) -> Membership {
    Membership {
        voters: before.voters.clone(),
        learners: sorted(before.learners.iter().chain(&before.learners_next)),
        ..Membership::default()
    }
}

fn sorted<'a>(ids: impl Iterator<Item = &'a u64>) -> Vec<u64> {
    let mut ids: Vec<u64> = ids.copied().collect();
    ids.sort_unstable();
    ids
}

fn single(id: u64, kind: ConfChangeType) -> ConfChangeSingle {
    let mut single = ConfChangeSingle::default();
    single.set_node_id(id);
    single.set_change_type(kind);
    single
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(add_learners: &[u64], promote: &[u64], remove: &[u64]) -> MembershipChange {
        let (add_learners, promote, remove) = (add_learners.to_vec(), promote.to_vec(), remove.to_vec());
        MembershipChange { add_learners, promote, demote: Vec::new(), remove }
    }

    fn members(voters: &[u64], learners: &[u64]) -> Membership {
        Membership { voters: voters.to_vec(), learners: learners.to_vec(), ..Membership::default() }
    }

    #[test]
    fn a_change_survives_its_bytes_and_no_bytes_end_a_joint_change() {
        let full = MembershipChange { demote: vec![3], ..change(&[7, 8], &[4], &[1, 2]) };
        let bytes = full.encode();
        assert_eq!(MembershipStep::decode(&bytes), Some(MembershipStep::Change(full)));
        assert_eq!(MembershipStep::decode(&[]), Some(MembershipStep::Leave));
        for cut in 1..bytes.len() {
            assert_eq!(MembershipStep::decode(&bytes[..cut]), None, "cut at {cut}");
        }
        assert_eq!(MembershipStep::decode(&[2, 0, 0, 0, 0]), None);
    }

    #[test]
    fn a_voter_becomes_a_learner_at_once_alone_and_at_the_end_of_a_joint_change() {
        let before = members(&[1, 2, 3], &[4]);
        let alone = MembershipChange { demote: vec![3], ..MembershipChange::default() };
        assert_eq!(alone.check(&before, 1), Ok(()));
        assert!(alone.check(&before, 3).is_err(), "the leader stays");
        let (after, steps) = MembershipStep::Change(alone).apply_to(&before);
        assert_eq!((after, steps.len()), (members(&[1, 2], &[3, 4]), 1));
        let swap = MembershipChange { promote: vec![4], demote: vec![3], ..MembershipChange::default() };
        let (joint, steps) = MembershipStep::Change(swap).apply_to(&before);
        assert_eq!((&joint.voters[..], &joint.learners_next[..]), (&[1, 2, 4][..], &[3][..]));
        assert!(joint.is_sound() && steps.len() == 1);
        let (after, _) = MembershipStep::Leave.apply_to(&joint);
        assert_eq!(after, members(&[1, 2, 4], &[3]));
    }

    #[test]
    fn one_voter_changes_simply_and_several_jointly() {
        let before = members(&[1, 2, 3], &[4]);
        let (after, steps) = MembershipStep::Change(change(&[5, 6], &[4], &[])).apply_to(&before);
        assert_eq!((after, steps.len()), (members(&[1, 2, 3, 4], &[5, 6]), 3));
        let (joint, steps) = MembershipStep::Change(change(&[], &[4], &[1])).apply_to(&before);
        assert_eq!(joint.voters, [2, 3, 4]);
        assert_eq!(joint.voters_outgoing, [1, 2, 3]);
        assert!(joint.auto_leave && joint.is_sound() && steps.len() == 1);
        let (unchanged, steps) = MembershipStep::Change(change(&[9], &[], &[])).apply_to(&joint);
        assert_eq!((&unchanged, steps.len()), (&joint, 0));
        let (after, _) = MembershipStep::Leave.apply_to(&joint);
        assert_eq!(after, members(&[2, 3, 4], &[]));
    }

    #[test]
    fn what_does_not_apply_is_left_out_and_the_last_voter_stays() {
        let before = members(&[1], &[2]);
        let (after, steps) = MembershipStep::Change(change(&[1, 2], &[7], &[1, 9])).apply_to(&before);
        assert_eq!((after, steps.len()), (before.clone(), 0));
        let (after, _) = MembershipStep::Change(change(&[3, 0], &[9], &[2])).apply_to(&before);
        assert_eq!(after, members(&[1], &[3]));
    }

    #[test]
    fn only_changes_that_apply_may_be_proposed() {
        let before = members(&[1, 2], &[3]);
        let check =
            |add: &[u64], promote: &[u64], remove: &[u64]| change(add, promote, remove).check(&before, 1);
        assert!(check(&[4], &[3], &[2]).is_ok());
        assert!(check(&[], &[], &[]).is_err());
        assert!(check(&[0], &[], &[]).is_err());
        assert!(check(&[4, 4], &[], &[]).is_err());
        assert!(check(&[3], &[], &[]).is_err());
        assert!(check(&[], &[2], &[]).is_err());
        assert!(check(&[], &[], &[9]).is_err());
        assert!(check(&[], &[], &[1]).is_err(), "the leader stays");
        assert!(change(&[], &[], &[1]).check(&members(&[1], &[3]), 2).is_err(), "the last voter stays");
    }
}
