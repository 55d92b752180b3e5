//! The members of a shard, and how they are stored in the base next to the applied index.
//!
//! # Invariants
//! - Every list is sorted and has each id once. A learner is never a voter at the same time.
//! - `voters_outgoing` and `learners_next` are empty except during a joint change.

use raft::prelude::ConfState;
use z4_types::{ByteReader, put_len, put_u64};

const VERSION: u8 = 1;

/// The members of a shard, by replica id. Replica ids are unique in the cluster and never reused.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    /// Replicas that vote in elections and count for commits.
    pub voters: Vec<u64>,
    /// Replicas that receive the log but do not vote.
    pub learners: Vec<u64>,
    /// During a joint change, the voters of the old configuration; otherwise empty.
    pub voters_outgoing: Vec<u64>,
    /// Voters of the old configuration that become learners when the joint change ends.
    pub learners_next: Vec<u64>,
    /// Whether the leader ends a joint change by itself.
    pub auto_leave: bool,
}

impl Membership {
    /// Returns a membership with a single voter.
    #[must_use]
    pub fn single(replica: u64) -> Self {
        Self::of(vec![replica])
    }

    /// Returns the membership of a new shard with these voters.
    #[must_use]
    pub fn of(mut voters: Vec<u64>) -> Self {
        voters.sort_unstable();
        voters.dedup();
        Self { voters, ..Self::default() }
    }

    /// Returns whether a joint change is under way, so that decisions need two majorities.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Returns whether `replica` votes, in the new or the old configuration.
    #[must_use]
    pub fn is_voter(&self, replica: u64) -> bool {
        self.voters.contains(&replica) || self.voters_outgoing.contains(&replica)
    }

    /// Returns whether `replica` receives the log but does not vote.
    #[must_use]
    pub fn is_learner(&self, replica: u64) -> bool {
        self.learners.contains(&replica)
    }

    /// Returns whether `replica` is a voter or a learner.
    #[must_use]
    pub fn is_member(&self, replica: u64) -> bool {
        self.is_voter(replica) || self.is_learner(replica)
    }

    /// Encodes the membership: a version, a flag, then four lists with their lengths.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.encoded_len());
        out.extend_from_slice(&[VERSION, u8::from(self.auto_leave)]);
        self.lists().into_iter().for_each(|list| encode_ids(list, &mut out));
        out
    }

    pub(crate) fn encoded_len(&self) -> usize {
        2 + self.lists().iter().map(|list| 4 + 8 * list.len()).sum::<usize>()
    }

    /// Decodes what [`Membership::encode`] returned, or returns `None`.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes);
        let [version, auto_leave] = reader.array("version and flag").ok()?;
        if version != VERSION || auto_leave > 1 {
            return None;
        }
        let membership = Self {
            voters: decode_ids(&mut reader)?,
            learners: decode_ids(&mut reader)?,
            voters_outgoing: decode_ids(&mut reader)?,
            learners_next: decode_ids(&mut reader)?,
            auto_leave: auto_leave == 1,
        };
        reader.rest().is_empty().then_some(membership)
    }

    /// Returns whether a shard can have these members. An empty membership is valid too: it belongs to a replica that
    /// waits for its first snapshot.
    pub(crate) fn is_sound(&self) -> bool {
        let sets = self.lists().into_iter().all(|list| list.is_sorted_by(|a, b| a < b) && !list.contains(&0));
        let learners = !self.learners.iter().any(|id| self.is_voter(*id));
        let next = self
            .learners_next
            .iter()
            .all(|id| self.voters_outgoing.contains(id) && !self.voters.contains(id));
        let joint = self.is_joint() || (self.learners_next.is_empty() && !self.auto_leave);
        let decides = !self.voters.is_empty() || *self == Self::default();
        sets && learners && next && joint && decides
    }

    pub(crate) fn to_raft(&self) -> ConfState {
        let mut state = ConfState::default();
        state.set_voters(self.voters.clone());
        state.set_learners(self.learners.clone());
        state.set_voters_outgoing(self.voters_outgoing.clone());
        state.set_learners_next(self.learners_next.clone());
        state.set_auto_leave(self.auto_leave);
        state
    }

    /// Converts the members from the type of raft-rs, which keeps them in hash sets. So they have to be sorted here.
    pub(crate) fn from_raft(state: &ConfState) -> Self {
        let sorted = |ids: &[u64]| {
            let mut ids = ids.to_vec();
            ids.sort_unstable();
            ids
        };
        Self {
            voters: sorted(state.get_voters()),
            learners: sorted(state.get_learners()),
            voters_outgoing: sorted(state.get_voters_outgoing()),
            learners_next: sorted(state.get_learners_next()),
            auto_leave: state.get_auto_leave(),
        }
    }

    fn lists(&self) -> [&Vec<u64>; 4] {
        [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next]
    }
}

/// Appends a list of ids: their number as u32, then each as u64.
pub(crate) fn encode_ids(ids: &[u64], out: &mut Vec<u8>) {
    put_len(out, ids.len());
    ids.iter().for_each(|id| put_u64(out, *id));
}

/// Reads what [`encode_ids`] has appended.
pub(crate) fn decode_ids(reader: &mut ByteReader<'_>) -> Option<Vec<u64>> {
    (0..reader.u32("number of ids").ok()?).map(|_| reader.u64("id").ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joint() -> Membership {
        Membership {
            voters: vec![1, 2, 3],
            learners: vec![4],
            voters_outgoing: vec![1, 5],
            learners_next: vec![5],
            auto_leave: true,
        }
    }

    #[test]
    fn membership_survives_its_bytes_and_other_bytes_are_refused() {
        let bytes = joint().encode();
        assert_eq!(bytes.len(), joint().encoded_len());
        assert_eq!(Membership::decode(&bytes), Some(joint()));
        for cut in 0..bytes.len() {
            assert_eq!(Membership::decode(&bytes[..cut]), None, "cut at {cut}");
        }
        assert_eq!(Membership::decode(&[9, 0]), None);
        assert_eq!(Membership::from_raft(&joint().to_raft()), joint());
    }

    #[test]
    fn impossible_memberships_are_noticed() {
        assert!(joint().is_sound() && Membership::default().is_sound() && Membership::single(1).is_sound());
        assert!(!Membership { voters: vec![2, 1], ..Membership::default() }.is_sound());
        assert!(!Membership { voters: vec![0], ..Membership::default() }.is_sound());
        assert!(!Membership { learners: vec![1], ..Membership::single(1) }.is_sound());
        assert!(!Membership { learners: vec![1], ..Membership::default() }.is_sound());
        assert!(!Membership { auto_leave: true, ..Membership::single(1) }.is_sound());
        assert!(!Membership { learners_next: vec![2], ..joint() }.is_sound());
    }
}
