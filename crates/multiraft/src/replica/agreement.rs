//! Finds users' state machines that are not deterministic, by comparing the digests of their replicas.
//!
//! For our own machines, followers compare with the leader at every 256th entry (`digests.rs`). That is not enough here.
//! A user's shard may see one entry a day. And if the leader is the one that differs, say because its host runs another
//! build, the healthy replicas must not be the ones that stop.
//!
//! So shortly after it has applied something, each replica sends its digest to all others. A replica stops if most voters
//! differ from it. If that decides nothing, for example because the third voter is down, the leader counts as right.
//!
//! # Caveats
//! - A digest contains all earlier changes. So the entry that is named is where the difference was seen, and its cause can
//!   be an earlier one. For the same reason a lost message does no harm: the next one shows the difference too.

use std::collections::{BTreeMap, VecDeque};

use z4_types::Index;

/// For how many of the last entries the digest is kept. Of two replicas that are further apart, the slower one compares.
const KEPT: usize = 256;
/// How many digests of others can wait until their entry is applied here.
const AWAITED_MAX: usize = 32;
/// How long after an entry the digest is sent. One message covers all entries in between.
const SEND_TICKS: u32 = 3;
/// How long a leader that differs from us has to find out that it is the odd one.
const LEADER_TICKS: u32 = 30;

/// What a replica knows about its own digests and those of others. See the documentation of the module.
#[derive(Default)]
pub(super) struct Agreement {
    own: VecDeque<(Index, u64)>,
    /// Digests at entries that are not applied here yet, each after the id of its replica.
    awaited: Vec<(u64, Index, u64)>,
    /// The replicas that differ from this one, and at which entry that was first seen.
    differing: BTreeMap<u64, Index>,
    /// Ticks until our digest is sent, if the others need it.
    send_in: Option<u32>,
    /// For how many ticks the leader has differed.
    leader_ticks: u32,
}

impl Agreement {
    /// Notes our digest after the entry `index`.
    pub(super) fn applied(&mut self, index: Index, digest: u64) {
        if self.own.len() == KEPT {
            self.own.pop_front();
        }
        self.own.push_back((index, digest));
        self.send_in.get_or_insert(SEND_TICKS);
        while let Some(due) = self.awaited.iter().position(|(_, at, _)| *at <= index) {
            let (from, at, theirs) = self.awaited.remove(due);
            self.heard(from, at, theirs);
        }
    }

    /// Notes the digest of the replica `from`.
    pub(super) fn heard(&mut self, from: u64, index: Index, theirs: u64) {
        match self.own.binary_search_by_key(&index, |(at, _)| *at) {
            Ok(at) if self.own[at].1 == theirs => {
                // It may have received a snapshot since.
                self.differing.retain(|replica, since| *replica != from || index < *since);
            }
            Ok(_) => {
                self.differing.entry(from).or_insert(index);
                self.send_in.get_or_insert(1);
            }
            Err(at) if at == self.own.len() => {
                self.awaited.truncate(AWAITED_MAX - 1);
                self.awaited.push((from, index, theirs));
            }
            Err(_) => {}
        }
    }

    /// Called at every tick. Returns whether to send our digest now.
    pub(super) fn tick(&mut self, leader: u64) -> bool {
        self.leader_ticks = if self.differing.contains_key(&leader) { self.leader_ticks + 1 } else { 0 };
        self.send_in = self.send_in.map(|ticks| ticks - 1);
        self.send_in.take_if(|ticks| *ticks == 0).is_some()
    }

    /// If this replica must stop, returns the first entry at which it is known to differ.
    pub(super) fn outvoted_at(&self, voters: &[u64]) -> Option<Index> {
        let against = voters.iter().filter_map(|voter| self.differing.get(voter).copied());
        let is_outvoted = 2 * against.clone().count() > voters.len() || self.leader_ticks >= LEADER_TICKS;
        against.min().filter(|_| is_outvoted)
    }

    pub(super) fn needs_ticks(&self) -> bool {
        self.send_in.is_some() || self.leader_ticks > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_other_voter_of_three_stops_a_replica_only_if_it_stays_the_leader() {
        let mut agreement = Agreement::default();
        agreement.heard(2, Index(5), 99);
        agreement.applied(Index(5), 7);
        for (leader, outvoted) in [(3, None), (2, Some(Index(5)))] {
            for _ in 0..LEADER_TICKS {
                assert_eq!(agreement.outvoted_at(&[1, 2, 3]), None);
                agreement.tick(leader);
            }
            assert_eq!(agreement.outvoted_at(&[1, 2, 3]), outvoted);
        }
    }
}
