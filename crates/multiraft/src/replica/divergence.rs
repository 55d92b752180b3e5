//! Finds users' state machines that are not deterministic, by comparing the digests of their replicas.
//!
//! For our own machines, followers compare with the leader at every 256th entry (`digests.rs`). That is not enough
//! here. A user's shard may see one entry a day. And if the leader is the one that differs, say because its host runs
//! another build, the healthy replicas must not be the ones that stop.
//!
//! So shortly after it has applied something, each replica sends its digest to all others. A replica stops if most
//! voters differ from it. If that decides nothing, for example because the third voter is down, the leader counts as
//! right.
//!
//! A corrected build does not undo the difference, which is in the rows by then. So after a restart, a replica that
//! differs does not stop for good, but copies the state of the leader. A leader that finds most voters agreeing on
//! another state hands over first. If no two replicas agree, none is more right than another, and the leader's state
//! stays. Once a replica has seen that most voters agree with it, any difference is a new one, and stops it.
//!
//! # Caveats
//! - A digest contains all earlier changes. So the entry that is named is where the difference was seen, and its cause
//!   can be an earlier one. For the same reason a lost message does no harm: the next one shows the difference too.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use z4_types::Index;

/// For how many of the last entries the digest is kept. Of two replicas that are further apart, the slower one
/// compares.
const KEPT: usize = 256;
/// How many digests of others can wait until their entry is applied here.
const AWAITED_MAX: usize = 32;
/// How long after an entry the digest is sent. One message covers all entries in between.
const SEND_TICKS: u32 = 3;
/// How long a leader that differs from us has to find out that it is the odd one.
const LEADER_TICKS: u32 = 30;

/// The digest of another replica.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerDigest {
    pub(crate) index: Index,
    pub(crate) digest: u64,
    /// Whether most voters agree with that replica.
    pub(crate) is_backed: bool,
}

/// What a replica must do because it differs from others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DivergenceVerdict {
    /// Stop until the next start.
    Stop,
    /// Replace its state with that of the leader.
    Copy,
}

/// What a replica knows about its own digests and those of others. See the documentation of the module.
#[derive(Default)]
pub(super) struct DigestAgreement {
    own: VecDeque<(Index, u64)>,
    /// Digests at entries that are not applied here yet, each after the id of its replica.
    awaited: Vec<(u64, PeerDigest)>,
    /// The replicas that differ from this one. The index is that of the entry at which this was first seen.
    differing: BTreeMap<u64, PeerDigest>,
    /// The replicas whose last digest was the same as ours.
    agreeing: BTreeSet<u64>,
    /// Whether most voters agree with this replica, as of the last tick.
    pub(super) is_backed: bool,
    /// Whether a difference may be from before the host was started.
    pub(super) is_inherited: bool,
    /// Ticks until our digest is sent, if the others need it.
    send_in: Option<u32>,
    /// For how many ticks the leader has differed.
    leader_ticks: u32,
    /// For how many ticks any replica has differed.
    differing_ticks: u32,
}

impl DigestAgreement {
    /// Returns what a replica knows that has compared nothing yet.
    pub(super) fn new(is_inherited: bool) -> Self {
        Self { is_inherited, ..Self::default() }
    }

    /// Notes our digest after the entry `index`.
    pub(super) fn applied(&mut self, index: Index, digest: u64) {
        if self.own.len() == KEPT {
            self.own.pop_front();
        }
        self.own.push_back((index, digest));
        self.send_in.get_or_insert(SEND_TICKS);
        while let Some(due) = self.awaited.iter().position(|(_, theirs)| theirs.index <= index) {
            let (from, theirs) = self.awaited.remove(due);
            self.heard(from, theirs);
        }
    }

    /// Notes the digest of the replica `from`.
    pub(super) fn heard(&mut self, from: u64, theirs: PeerDigest) {
        match self.own.binary_search_by_key(&theirs.index, |(at, _)| *at) {
            Ok(at) if self.own[at].1 == theirs.digest => {
                // It may have received a snapshot since.
                self.differing.retain(|replica, first| *replica != from || theirs.index < first.index);
                if !self.differing.contains_key(&from) && self.agreeing.insert(from) {
                    // It may not know that yet.
                    self.send_in.get_or_insert(1);
                }
            }
            Ok(_) => {
                self.agreeing.remove(&from);
                self.differing.entry(from).or_insert(theirs).is_backed = theirs.is_backed;
                self.send_in.get_or_insert(1);
            }
            Err(at) if at == self.own.len() => {
                self.awaited.truncate(AWAITED_MAX - 1);
                self.awaited.push((from, theirs));
            }
            Err(_) => {}
        }
    }

    /// Called at every tick of the replica `own`. Returns whether to send our digest now.
    pub(super) fn tick(&mut self, own: u64, leader: u64, voters: &[u64]) -> bool {
        let backers = voters.iter().filter(|voter| **voter == own || self.agreeing.contains(voter));
        self.is_backed = 2 * backers.count() > voters.len();
        self.is_inherited &= !self.is_backed;
        self.leader_ticks = if self.differing.contains_key(&leader) { self.leader_ticks + 1 } else { 0 };
        self.differing_ticks =
            if self.differing.is_empty() { 0 } else { self.differing_ticks.wrapping_add(1) };
        self.send_in = self.send_in.map(|ticks| ticks - 1);
        self.send_in.take_if(|ticks| *ticks == 0).is_some()
    }

    /// If this replica is the one that must give way, returns how, and the first entry at which it is known to differ.
    pub(super) fn verdict(&self, voters: &[u64]) -> Option<(DivergenceVerdict, Index)> {
        let mut against = voters.iter().filter_map(|voter| self.differing.get(voter));
        let first = against.clone().map(|theirs| theirs.index).min()?;
        let (verdict, is_outvoted) = match self.is_inherited {
            true => (DivergenceVerdict::Copy, against.any(|theirs| theirs.is_backed)),
            false => (DivergenceVerdict::Stop, 2 * against.count() > voters.len()),
        };
        (is_outvoted || self.leader_ticks >= LEADER_TICKS).then_some((verdict, first))
    }

    /// Returns the replicas that may wait for a copy, every few seconds.
    pub(super) fn copying(&self) -> impl Iterator<Item = u64> {
        self.differing.keys().copied().filter(|_| self.differing_ticks % LEADER_TICKS == SEND_TICKS * 2)
    }

    pub(super) fn needs_ticks(&self) -> bool {
        self.send_in.is_some() || !self.differing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_other_voter_of_three_stops_a_replica_only_if_it_stays_the_leader() {
        let mut agreement = DigestAgreement::default();
        agreement.heard(2, PeerDigest { index: Index(5), digest: 99, is_backed: false });
        agreement.applied(Index(5), 7);
        for (leader, verdict) in [(3, None), (2, Some((DivergenceVerdict::Stop, Index(5))))] {
            for _ in 0..LEADER_TICKS {
                assert_eq!(agreement.verdict(&[1, 2, 3]), None);
                agreement.tick(1, leader, &[1, 2, 3]);
            }
            assert_eq!(agreement.verdict(&[1, 2, 3]), verdict);
        }
    }
}
