//! Commands: the changes of the registry. Each command is one entry in the log of shard 0.
//!
//! A command contains everything that it needs, so applying it uses no clock and no random numbers. What a command
//! does is explained in its own file in `commands/`. This file only calls them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use z4_types::{HostId, ShardId, ShardKind, Term};

use crate::buckets::BucketCommand;
use crate::host::HostLiveness;
use crate::placement::{HostTags, PlacementRules};
use crate::plan::VoterMove;
use crate::refusal::RegistryRefusal;
use crate::registry::{AuditNote, Registry};
use crate::role::ReplicaRole;
use crate::shard::ReplicaFailure;

pub(crate) mod check;

/// A change of the registry, which goes through the log of shard 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegistryCommand {
    /// Splits a task shard, or records how far a move of buckets has come.
    Buckets(BucketCommand),
    /// Changes the addresses of a member.
    SetAddress {
        /// The member whose address changes.
        host: HostId,
        /// The new address of the member's peer port, as host:port.
        address: String,
        /// The new addresses of the host's client APIs as host:port, by the name of the API. Empty if they are not
        /// known.
        doors: BTreeMap<String, String>,
    },
    /// A member has started, and tells which data directory it uses and at which addresses it can be reached.
    Announce {
        /// The member that has started.
        host: HostId,
        /// The instance id of the member's data directory, not zero. The first one that is announced is recorded.
        instance: u64,
        /// The address of the member's peer port, as host:port.
        address: String,
        /// The addresses of the host's client APIs as host:port, by the name of the API.
        doors: BTreeMap<String, String>,
        /// The tags in the host's configuration. They count until an operator uses [`RegistryCommand::TagHost`].
        tags: HostTags,
        /// The kinds of shards that the host can run, besides the registry and tasks.
        kinds: BTreeSet<ShardKind>,
        /// Whether the host speaks TLS and asks for logins.
        secured: bool,
    },
    /// A new host joins the cluster, or a removed host comes back with an empty data directory.
    AddHost {
        /// The name of the host.
        host: HostId,
        /// The address of the new host's peer port, as host:port.
        address: String,
        /// The instance id of the host's data directory. None if an operator adds the host before it has started.
        instance: Option<u64>,
    },
    /// As [`RegistryCommand::AddHost`], but the host joins the standby. Since cluster version 2.
    AddStandby {
        /// The name of the host.
        host: HostId,
        /// The address of its peer port, as host:port.
        address: String,
        /// The instance id of its data directory.
        instance: u64,
    },
    /// Removes a host from the cluster for good. Its replicas move to other hosts.
    RemoveHost {
        /// The host to remove.
        host: HostId,
    },
    /// A member has lost its disk and comes back under its old name with an empty one. It gets new replicas of the
    /// same shards.
    ReplaceHost {
        /// The member that has lost its disk.
        host: HostId,
        /// The instance id of the member's new data directory, not zero.
        instance: u64,
        /// The address of the member's peer port, as host:port.
        address: String,
    },
    /// Sets how many voters each shard should have.
    SetReplication {
        /// The number of voters, from 1 to [`crate::REPLICATION_MAX`].
        replication: u32,
    },
    /// Lets the number of voters follow the number of hosts. Needs cluster version 2.
    AutomateReplication {
        /// None for an operator. A founder gives the number of voters that the cluster began with. Then nothing
        /// changes unless the cluster is still new, and still has that number.
        founded_with: Option<u32>,
    },
    /// Moves all replicas away from a host. The host stays a member.
    DrainHost {
        /// The host to drain.
        host: HostId,
    },
    /// Drains several hosts in one step, so that no replica moves from one of them to another. Needs cluster version 3.
    DrainHosts {
        /// The hosts to drain.
        hosts: Vec<HostId>,
    },
    /// Allows replicas on a drained host again.
    UndrainHost {
        /// The host that can have replicas again.
        host: HostId,
    },
    /// Sets the defaults for all queues whose names match a pattern. If several patterns match, the most specific
    /// one wins.
    SetPolicy {
        /// The pattern, such as `mail/*`.
        pattern: String,
        /// The settings, in the encoding of the state machine for tasks. The registry does not look inside.
        settings: Vec<u8>,
    },
    /// Deletes the settings of a pattern.
    DeletePolicy {
        /// The pattern whose settings are deleted.
        pattern: String,
    },
    /// Adds a shard. Creating the same shard again changes nothing.
    CreateShard {
        /// Which state machine the shard runs. Any kind but the registry, of which there is only one.
        kind: ShardKind,
        /// The name of the new shard. It must be unique in the cluster.
        name: String,
        /// Where its replicas should be.
        placement: PlacementRules,
    },
    /// Allows a host to join the cluster when it starts. Only its address is known yet.
    Invite {
        /// The address of the host's peer port, as host:port.
        address: String,
        /// Whether the host joins as a learner, until [`RegistryCommand::UndrainHost`] promotes it.
        learner: bool,
    },
    /// Withdraws an invitation. Does nothing if there is no such invitation.
    Withdraw {
        /// The address of the invited host's peer port, as host:port.
        address: String,
    },
    /// The leader of a shard reports that these replicas are no longer members of its Raft group.
    /// [`crate::departed`] says when it may report this.
    Left {
        /// The shard that the replicas belonged to.
        shard: ShardId,
        /// The term of the leader. The report is ignored if a later leader has claimed the shard.
        term: Term,
        /// The ids of the replicas that have left.
        replicas: Vec<u64>,
    },
    /// The leader of a shard is about to change its members. It waits until its own copy of the registry shows this.
    Claim {
        /// The id of the shard.
        shard: ShardId,
        /// The term of the leader.
        term: Term,
    },
    /// An operator has handed the leadership of a shard to a voter, so balancing must not take it away.
    PreferLeader {
        /// The id of the shard.
        shard: ShardId,
        /// The id of the voter.
        replica: u64,
    },
    /// Gives a shard a new placement, and forgets the changes that were made to single replicas.
    UpdateShard {
        /// The id of the shard.
        shard: ShardId,
        /// Where its replicas should be from now on.
        placement: PlacementRules,
    },
    /// Deletes a shard and its data. Deleting it again changes nothing.
    DeleteShard {
        /// The id of the shard.
        shard: ShardId,
    },
    /// Moves a replica to another host, and pins it there.
    MoveReplica {
        /// The id of the shard.
        shard: ShardId,
        /// The host that has the replica.
        from: HostId,
        /// The host that gets it.
        to: HostId,
    },
    /// Gives a shard one more replica, pinned to a host.
    CreateReplica {
        /// The id of the shard.
        shard: ShardId,
        /// The host that gets the replica.
        host: HostId,
        /// Whether the replica is a learner instead of a voter.
        learner: bool,
    },
    /// Takes one replica from a shard. It is not replaced.
    DeleteReplica {
        /// The id of the shard.
        shard: ShardId,
        /// The host that has the replica.
        host: HostId,
    },
    /// Turns a learner into an additional voter.
    PromoteReplica {
        /// The id of the shard.
        shard: ShardId,
        /// The host that has the replica.
        host: HostId,
    },
    /// Turns a voter into a learner. The shard has one voter less.
    DemoteReplica {
        /// The id of the shard.
        shard: ShardId,
        /// The host that has the replica.
        host: HostId,
    },
    /// Changes the tags of a member.
    TagHost {
        /// The member whose tags change.
        host: HostId,
        /// Tags to add or to replace.
        set: HostTags,
        /// The keys of tags to remove.
        remove: Vec<String>,
    },
    /// Sets how long a host can be missing before its replicas are created again elsewhere.
    SetGrace {
        /// The grace, at most [`crate::GRACE_MS_MAX`].
        grace_ms: u64,
    },
    /// The leader of the registry reports hosts that are missing, lost or back.
    SetLiveness {
        /// The hosts whose liveness has changed.
        hosts: Vec<(HostId, HostLiveness)>,
    },
    /// The leader of a shard reports the real members of its Raft group. See [`crate::observed`].
    Observed {
        /// The id of the shard.
        shard: ShardId,
        /// The ids and roles of the members that have the data.
        members: Vec<(u64, ReplicaRole)>,
    },
    /// A host reports that one of its replicas has stopped, or runs again.
    SetStopped {
        /// The id of the shard.
        shard: ShardId,
        /// The id of the replica.
        replica: u64,
        /// Where and why it has stopped. None if it runs again.
        stop: Option<ReplicaFailure>,
    },
    /// A host reports how busy the shards are that it leads.
    SetLoads {
        /// The shards whose [loads](crate::ShardRecord::load) have changed.
        loads: Vec<(ShardId, u32)>,
    },
    /// Moves one voter to make the hosts more even. Does nothing if that is no longer the best move.
    Level {
        /// What [`Registry::next_levelling`] has returned.
        step: VoterMove,
    },
    /// Takes a step of a rescue or a restore, or notes a backup.
    Recovery(crate::RecoveryCommand),
    /// A step of an upgrade.
    Upgrade(crate::UpgradeCommand),
    /// Changes silences or notifications. Needs cluster version 3.
    Alerts(crate::AlertCommand),
    /// Changes users or roles.
    Access(z4_access::AccessCommand),
    /// Writes a change of another shard to the feed.
    Note {
        /// What happens, for programs.
        kind: String,
        /// What happens, for people.
        text: String,
    },
    /// Does another command for a user, whom its changes name in the feed.
    By {
        /// The name of the user.
        user: String,
        /// The command.
        command: Box<RegistryCommand>,
    },
}

impl RegistryCommand {
    /// Returns the user who has given the command, or an empty text if z4 itself has, and the command without its user.
    #[must_use]
    pub fn parts(&self) -> (&str, &Self) {
        if let Self::By { user, command } = self { (user, command) } else { ("", self) }
    }

    /// Changes the registry as the command says, but does not move replicas yet: the placement plan does that
    /// afterwards. If it returns an error, `registry` may be half changed.
    pub(crate) fn run(&self, registry: &mut Registry) -> Result<(), RegistryRefusal> {
        match self {
            Self::SetAddress { host, address, doors } => registry.set_address(host, address, doors),
            Self::Announce { host, instance, address, doors, tags, kinds, secured } => {
                registry.announce(host, *instance, address, doors, tags, (kinds, *secured))
            }
            Self::AddHost { host, address, instance } => registry.add_host(host, address, *instance),
            Self::AddStandby { host, address, instance } => registry.add_standby(host, address, *instance),
            Self::RemoveHost { host } => registry.remove_host(host),
            Self::ReplaceHost { host, instance, address } => registry.replace_host(host, *instance, address),
            Self::SetReplication { replication } => {
                registry.keeping_majorities(|registry| registry.set_replication(*replication))
            }
            Self::AutomateReplication { founded_with } => registry.keeping_majorities(|registry| {
                registry.automate_replication(*founded_with);
                Ok(())
            }),
            Self::DrainHost { host } => registry.drain_hosts(std::slice::from_ref(host)),
            Self::DrainHosts { hosts } => registry.drain_hosts(hosts),
            Self::UndrainHost { host } => registry.undrain_host(host),

            Self::SetPolicy { pattern, settings } => registry.set_policy(pattern, settings),
            Self::DeletePolicy { pattern } => registry.delete_policy(pattern),

            Self::CreateShard { kind, name, placement } => registry.create_shard(*kind, name, placement),
            Self::UpdateShard { shard, placement } => registry.update_shard(*shard, placement),
            Self::Buckets(command) => registry.change_buckets(command),
            Self::DeleteShard { shard } => registry.delete_shard(*shard),
            Self::MoveReplica { shard, from, to } => registry.move_replica(*shard, from, to),
            Self::CreateReplica { shard, host, learner } => registry.create_replica(*shard, host, *learner),
            Self::DeleteReplica { shard, host } => registry.delete_replica(*shard, host),
            Self::PromoteReplica { shard, host } => registry.change_role(*shard, host, ReplicaRole::Voter),
            Self::DemoteReplica { shard, host } => registry.change_role(*shard, host, ReplicaRole::Learner),
            Self::PreferLeader { shard, replica } => registry.prefer_leader(*shard, *replica),

            Self::TagHost { host, set, remove } => {
                registry.keeping_majorities(|registry| registry.tag_host(host, set, remove))
            }
            Self::SetGrace { grace_ms } => registry.set_grace(*grace_ms),
            Self::SetLiveness { hosts } => registry.set_liveness(hosts),

            // Hosts send these by themselves, and may be late. What no longer applies is ignored, not refused.
            Self::Observed { shard, members } => {
                registry.observed(*shard, members);
                Ok(())
            }
            Self::SetStopped { shard, replica, stop } => {
                registry.set_stopped(*shard, *replica, stop.as_ref());
                Ok(())
            }
            Self::SetLoads { loads } => {
                registry.set_loads(loads);
                Ok(())
            }
            Self::Level { step } => {
                registry.level(step);
                Ok(())
            }

            Self::Access(command) => Ok(Arc::make_mut(&mut registry.access).apply(command)?),
            Self::Alerts(command) => Arc::make_mut(&mut registry.alerts).apply(command),
            Self::Note { kind, text } => {
                registry.note =
                    AuditNote { number: registry.note.number + 1, kind: kind.clone(), text: text.clone() };
                Ok(())
            }
            Self::Recovery(command) => registry.recover(command),
            Self::Upgrade(command) => registry.step_upgrade(command),
            Self::By { command, .. } => command.run(registry),

            Self::Invite { address, learner } => registry.invite(address, *learner),
            Self::Withdraw { address } => {
                registry.withdraw(address);
                Ok(())
            }

            Self::Left { shard, term, replicas } => registry.left(*shard, *term, replicas),
            Self::Claim { shard, term } => {
                registry.claim(*shard, *term);
                Ok(())
            }
        }
    }
}
