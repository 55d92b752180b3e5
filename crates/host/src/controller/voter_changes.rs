//! Holds back a change of voters until a majority of the new voters is known to be healthy and not about to stop.
//!
//! A leader counts a member as active for a while after its last answer. If a host fails and another one is drained
//! within that time, the remaining voters could have no majority, and the change could never be undone. So the leader
//! first proposes an empty entry, the *probe*, and waits until a majority of the new voters have stored it.
//!
//! Every learner that is promoted must have stored it too. A dead voter would only make the majority larger.
//!
//! Voters on hosts that have permission to stop do not count, because that permission was given for the old voters.
//!
//! Sources: ADR-0090.

use std::collections::{BTreeMap, BTreeSet};

use z4_consensus::MembershipChange;
use z4_multiraft::MembershipStatus;
use z4_registry::ShardRecord;
use z4_types::{HostId, Index, ShardId, Term};

use super::{ReplicaControl, is_on};

/// A probe is dropped when no pass has wanted its change for this long. Under load, a learner counts as caught up only
/// in some passes.
const IDLE_PASSES_MAX: u32 = 10;

/// See the documentation of the module.
#[derive(Default)]
pub(super) struct VoterChangeGuard {
    pub(super) stopping_hosts: BTreeSet<HostId>,
    probes: BTreeMap<ShardId, Probe>,
}

struct Probe {
    term: Term,
    new_voters: BTreeSet<u64>,
    index: Index,
    idle_passes: u32,
}

impl VoterChangeGuard {
    pub(super) fn begin_pass(&mut self) {
        self.probes.retain(|_, probe| {
            probe.idle_passes += 1;
            probe.idle_passes <= IDLE_PASSES_MAX
        });
    }

    /// Returns whether `change` may be proposed now. If not, call this again in the next pass.
    pub(super) fn allows(
        &mut self,
        replicas: &mut dyn ReplicaControl,
        shard: &ShardRecord,
        members: &MembershipStatus,
        change: &MembershipChange,
    ) -> bool {
        let old_voters = BTreeSet::from_iter(members.membership.voters.iter().copied());
        let mut new_voters = old_voters.clone();
        new_voters.extend(&change.promote);
        new_voters.retain(|id| !change.demote.contains(id) && !change.remove.contains(id));
        if new_voters == old_voters {
            return true;
        }

        let staying =
            Vec::from_iter(new_voters.iter().copied().filter(|id| !is_on(shard, *id, &self.stopping_hosts)));
        let majority = new_voters.len() / 2 + 1;
        let earlier = self.probes.remove(&shard.id);
        if staying.len() < majority {
            return false;
        }

        let earlier = earlier.filter(|probe| probe.term == members.term && probe.new_voters == new_voters);
        let Some(index) =
            earlier.map(|probe| probe.index).or_else(|| replicas.propose_nothing(shard.id).ok())
        else {
            return false;
        };
        let has_probe =
            |id: &u64| members.progress.iter().any(|peer| peer.replica == *id && peer.matched >= index);
        let has_majority = staying.into_iter().filter(has_probe).count() >= majority;
        let is_confirmed = has_majority && change.promote.iter().all(has_probe);
        if !is_confirmed {
            self.probes.insert(shard.id, Probe { term: members.term, new_voters, index, idle_passes: 0 });
        }
        is_confirmed
    }
}
