//! Decides which disk may be lost: only one whose loss z4 promises to survive.
//!
//! A disk may be lost if every shard keeps a majority of voters that have all committed entries, and no shard is still
//! replacing another lost disk.
//!
//! But that describes only the present. Commands that were sent earlier may still take effect. And a leader believes
//! that a replica is alive until it has been silent for an election timeout. So a shard with two voters, or one that is
//! to have two, might soon depend on the lost disk. Therefore every shard must have three voters, now and in its
//! desired state; no request to the registry may be open; and nothing else is changed until the loss has been noticed.
//! If the registry does not know a host's instance yet, that host's disk may be lost only if all others are known: see
//! [`z4_registry::RegistryCommand::ReplaceHost`].
//!
//! # Not here
//! - Losing the disk: see `hosts.rs`. What happens then: see `joining.rs`.

use z4_multiraft::MembershipStatus;
use z4_registry::{Registry, ReplicaRole, ShardRecord};
use z4_types::ShardId;

use super::ClusterSimulation;

/// A shard can lose a disk only if it has at least this many voters.
const VOTERS_MIN: usize = 3;
/// The shard of the registry.
const REGISTRY: ShardId = ShardId(0);

impl ClusterSimulation {
    /// Returns the host that leads a shard in its newest term, with the members that it knows. None if that host no
    /// longer leads the shard.
    pub(super) fn newest_leader(&self, shard: ShardId) -> Option<(usize, MembershipStatus)> {
        let (term, replica) = self.consensus.newest_leader(shard)?;
        self.nodes.iter().find_map(|node| {
            let members = node.shell.as_ref()?.driver.members(shard)?;
            let leads = members.leading && (members.term, members.replica) == (term, replica);
            leads.then_some((node.at, members))
        })
    }

    /// Returns whether the cluster survives the loss of a host's disk. `registry` is the newest registry, from its
    /// leader.
    pub(super) fn can_be_missed(&self, at: usize, registry: &Registry) -> bool {
        let recorded = registry.members().all(|host| host.instance != 0 || host.id == self.nodes[at].name);
        recorded
            && !self.answers.are_awaited()
            && self.is_registry_at_rest()
            && registry.shards.iter().all(|shard| self.shard_can_miss(at, shard))
    }

    fn is_registry_at_rest(&self) -> bool {
        let Some((leader, _)) = self.newest_leader(REGISTRY) else { return false };
        let shell = self.nodes[leader].shell.as_ref().expect("it leads");
        let replicas = shell.driver.status();
        replicas.iter().any(|status| status.shard == REGISTRY && status.applied == status.last)
    }

    fn shard_can_miss(&self, at: usize, shard: &ShardRecord) -> bool {
        let Some((_, members)) = self.newest_leader(shard.id) else { return false };
        let (voters, learners) = (&members.membership.voters, &members.membership.learners);
        if !members.settled || members.membership.is_joint() {
            return false;
        }
        if voters.iter().chain(learners).any(|id| self.consensus.is_lost(shard.id, *id) == Some(true)) {
            return false;
        }
        let has_all = |id: &u64| {
            let acked =
                |peer: &z4_consensus::PeerProgress| peer.replica == *id && peer.matched >= members.commit;
            *id == members.replica || members.progress.iter().any(acked)
        };
        let is_here = |id: &u64| self.consensus.host_of(shard.id, *id) == Some(at);
        let lives = |id: &&u64| self.consensus.host_of(shard.id, **id).is_some();
        let kept = voters.iter().filter(lives).filter(|id| !is_here(id) && has_all(id)).count();
        let wanted = shard.on(&self.nodes[at].name).is_some_and(|replica| replica.role == ReplicaRole::Voter);
        let counts = wanted || voters.iter().any(is_here);
        let least = voters.len().min(shard.voters().count());
        2 * kept > voters.len() && (!counts || least >= VOTERS_MIN)
    }

    /// Returns whether a leader still believes that a replica on a lost disk is alive.
    pub(super) fn is_loss_unnoticed(&self) -> bool {
        let shells = self.nodes.iter().filter_map(|node| node.shell.as_ref());
        self.consensus.has_losses()
            && shells.flat_map(|shell| shell.driver.status()).filter(|status| status.leading).any(|status| {
                let is_lost = |id: u64| self.consensus.is_lost(status.shard, id) == Some(true);
                status.progress.iter().any(|peer| peer.recent_active && is_lost(peer.replica))
            })
    }
}
