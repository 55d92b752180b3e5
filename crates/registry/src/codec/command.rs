//! The encoding of commands. Each command is one entry in the log of shard 0.

use z4_types::{ShardId, Term};

use super::{Input, Malformed, Output};
use crate::command::Command;
use crate::plan::VoterMove;

const SET_ADDRESS: u8 = 1;
const ANNOUNCE: u8 = 2;
const ADD_HOST: u8 = 3;
const REMOVE_HOST: u8 = 4;
const REPLACE_HOST: u8 = 5;
const SET_REPLICATION: u8 = 6;
const DRAIN_HOST: u8 = 7;
const UNDRAIN_HOST: u8 = 8;
const LEFT: u8 = 9;
const SET_POLICY: u8 = 10;
const DELETE_POLICY: u8 = 11;
const CREATE_SHARD: u8 = 12;
const INVITE: u8 = 13;
const WITHDRAW: u8 = 14;
const UPDATE_SHARD: u8 = 15;
const DELETE_SHARD: u8 = 16;
const MOVE_REPLICA: u8 = 17;
const CREATE_REPLICA: u8 = 18;
const DELETE_REPLICA: u8 = 19;
const PROMOTE_REPLICA: u8 = 20;
const DEMOTE_REPLICA: u8 = 21;
const TAG_HOST: u8 = 22;
const SET_GRACE: u8 = 23;
const SET_LIVENESS: u8 = 24;
const OBSERVED: u8 = 25;
const SET_STOPPED: u8 = 26;
const SET_LOADS: u8 = 27;
const LEVEL: u8 = 28;
const CLAIM: u8 = 29;
const PREFER_LEADER: u8 = 30;
const BUCKETS: u8 = 40;

impl Command {
    /// Returns the command as bytes, for one entry in the log of shard 0.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Output::versioned();
        match self {
            Self::SetAddress { host, address, doors } => {
                out.u8(SET_ADDRESS);
                out.text(&host.0);
                out.text(address);
                out.tags(doors);
            }
            Self::Announce { host, instance, address, doors, tags, kinds } => {
                out.u8(ANNOUNCE);
                out.text(&host.0);
                out.u64(*instance);
                out.text(address);
                out.tags(doors);
                out.tags(tags);
                out.list(kinds, |out, kind| out.text(kind.as_str()));
            }
            Self::AddHost { host, address, instance } => {
                out.u8(ADD_HOST);
                out.text(&host.0);
                out.text(address);
                out.list(instance, |out, instance| out.u64(*instance));
            }
            Self::RemoveHost { host } => {
                out.u8(REMOVE_HOST);
                out.text(&host.0);
            }
            Self::ReplaceHost { host, instance, address } => {
                out.u8(REPLACE_HOST);
                out.text(&host.0);
                out.u64(*instance);
                out.text(address);
            }
            Self::SetReplication { replication } => {
                out.u8(SET_REPLICATION);
                out.u32(*replication);
            }
            Self::DrainHost { host } => {
                out.u8(DRAIN_HOST);
                out.text(&host.0);
            }
            Self::UndrainHost { host } => {
                out.u8(UNDRAIN_HOST);
                out.text(&host.0);
            }
            Self::PreferLeader { shard, replica } => {
                out.u8(PREFER_LEADER);
                out.u32(shard.0);
                out.u64(*replica);
            }
            Self::Claim { shard, term } => {
                out.u8(CLAIM);
                out.u32(shard.0);
                out.u64(term.0);
            }
            Self::Left { shard, term, replicas } => {
                out.u8(LEFT);
                out.u32(shard.0);
                out.u64(term.0);
                out.list(replicas, |out, replica| out.u64(*replica));
            }
            Self::SetPolicy { pattern, settings } => {
                out.u8(SET_POLICY);
                out.text(pattern);
                out.bytes(settings);
            }
            Self::DeletePolicy { pattern } => {
                out.u8(DELETE_POLICY);
                out.text(pattern);
            }
            Self::CreateShard { kind, name, placement } => {
                out.u8(CREATE_SHARD);
                out.text(kind.as_str());
                out.text(name);
                out.placement(placement);
            }
            Self::Invite { address, learner } => {
                out.u8(INVITE);
                out.text(address);
                out.u8(u8::from(*learner));
            }
            Self::Withdraw { address } => {
                out.u8(WITHDRAW);
                out.text(address);
            }
            Self::UpdateShard { shard, placement } => {
                out.u8(UPDATE_SHARD);
                out.u32(shard.0);
                out.placement(placement);
            }
            Self::Buckets(command) => {
                out.u8(BUCKETS);
                out.bucket_command(command);
            }
            Self::DeleteShard { shard } => {
                out.u8(DELETE_SHARD);
                out.u32(shard.0);
            }
            Self::MoveReplica { shard, from, to } => {
                out.u8(MOVE_REPLICA);
                out.u32(shard.0);
                out.text(&from.0);
                out.text(&to.0);
            }
            Self::CreateReplica { shard, host, learner } => {
                out.u8(CREATE_REPLICA);
                out.u32(shard.0);
                out.text(&host.0);
                out.u8(u8::from(*learner));
            }
            Self::DeleteReplica { shard, host } => {
                out.u8(DELETE_REPLICA);
                out.u32(shard.0);
                out.text(&host.0);
            }
            Self::PromoteReplica { shard, host } => {
                out.u8(PROMOTE_REPLICA);
                out.u32(shard.0);
                out.text(&host.0);
            }
            Self::DemoteReplica { shard, host } => {
                out.u8(DEMOTE_REPLICA);
                out.u32(shard.0);
                out.text(&host.0);
            }
            Self::TagHost { host, set, remove } => {
                out.u8(TAG_HOST);
                out.text(&host.0);
                out.tags(set);
                out.list(remove, |out, key| out.text(key));
            }
            Self::SetGrace { grace_ms } => {
                out.u8(SET_GRACE);
                out.u64(*grace_ms);
            }
            Self::SetLiveness { hosts } => {
                out.u8(SET_LIVENESS);
                out.list(hosts, |out, (host, liveness)| {
                    out.text(&host.0);
                    out.liveness(*liveness);
                });
            }
            Self::Observed { shard, members } => {
                out.u8(OBSERVED);
                out.u32(shard.0);
                out.list(members, |out, (replica, role)| {
                    out.u64(*replica);
                    out.role(*role);
                });
            }
            Self::SetStopped { shard, replica, stop } => {
                out.u8(SET_STOPPED);
                out.u32(shard.0);
                out.u64(*replica);
                out.option(stop.as_ref(), Output::stop);
            }
            Self::SetLoads { loads } => {
                out.u8(SET_LOADS);
                out.list(loads, |out, (shard, load)| {
                    out.u32(shard.0);
                    out.u32(*load);
                });
            }
            Self::Level { step } => {
                out.u8(LEVEL);
                out.u32(step.shard.0);
                out.text(&step.from.0);
                out.text(&step.to.0);
            }
        }
        out.0
    }

    /// Reads a command from the bytes that [`Command::encode`] returned.
    ///
    /// # Errors
    /// If the bytes are not an encoded command.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut input = Input::versioned(bytes)?;
        let command = match input.u8()? {
            SET_ADDRESS => {
                Self::SetAddress { host: input.host()?, address: input.text()?, doors: input.tags()? }
            }
            ANNOUNCE => Self::Announce {
                host: input.host()?,
                instance: input.u64()?,
                address: input.text()?,
                doors: input.tags()?,
                tags: input.tags()?,
                kinds: input.set(Input::kind)?,
            },
            ADD_HOST => {
                let (host, address) = (input.host()?, input.text()?);
                let instance = match input.list(Input::u64)?[..] {
                    [] => None,
                    [instance] => Some(instance),
                    _ => return Err(Malformed("a host with several instances")),
                };
                Self::AddHost { host, address, instance }
            }
            REMOVE_HOST => Self::RemoveHost { host: input.host()? },
            REPLACE_HOST => {
                Self::ReplaceHost { host: input.host()?, instance: input.u64()?, address: input.text()? }
            }
            SET_REPLICATION => Self::SetReplication { replication: input.u32()? },
            DRAIN_HOST => Self::DrainHost { host: input.host()? },
            UNDRAIN_HOST => Self::UndrainHost { host: input.host()? },
            PREFER_LEADER => Self::PreferLeader { shard: input.shard_id()?, replica: input.u64()? },
            CLAIM => Self::Claim { shard: input.shard_id()?, term: Term(input.u64()?) },
            LEFT => Self::Left {
                shard: ShardId(input.u32()?),
                term: Term(input.u64()?),
                replicas: input.list(Input::u64)?,
            },
            SET_POLICY => Self::SetPolicy { pattern: input.text()?, settings: input.bytes()? },
            DELETE_POLICY => Self::DeletePolicy { pattern: input.text()? },
            CREATE_SHARD => {
                Self::CreateShard { kind: input.kind()?, name: input.text()?, placement: input.placement()? }
            }
            INVITE => Self::Invite { address: input.text()?, learner: input.flag()? },
            WITHDRAW => Self::Withdraw { address: input.text()? },
            UPDATE_SHARD => Self::UpdateShard { shard: input.shard_id()?, placement: input.placement()? },
            BUCKETS => Self::Buckets(input.bucket_command()?),
            DELETE_SHARD => Self::DeleteShard { shard: input.shard_id()? },
            MOVE_REPLICA => {
                Self::MoveReplica { shard: input.shard_id()?, from: input.host()?, to: input.host()? }
            }
            CREATE_REPLICA => {
                Self::CreateReplica { shard: input.shard_id()?, host: input.host()?, learner: input.flag()? }
            }
            DELETE_REPLICA => Self::DeleteReplica { shard: input.shard_id()?, host: input.host()? },
            PROMOTE_REPLICA => Self::PromoteReplica { shard: input.shard_id()?, host: input.host()? },
            DEMOTE_REPLICA => Self::DemoteReplica { shard: input.shard_id()?, host: input.host()? },
            TAG_HOST => {
                Self::TagHost { host: input.host()?, set: input.tags()?, remove: input.list(Input::text)? }
            }
            SET_GRACE => Self::SetGrace { grace_ms: input.u64()? },
            SET_LIVENESS => {
                Self::SetLiveness { hosts: input.list(|input| Ok((input.host()?, input.liveness()?)))? }
            }
            OBSERVED => Self::Observed {
                shard: input.shard_id()?,
                members: input.list(|input| Ok((input.u64()?, input.role()?)))?,
            },
            SET_STOPPED => Self::SetStopped {
                shard: input.shard_id()?,
                replica: input.u64()?,
                stop: input.option(Input::stop)?,
            },
            SET_LOADS => Self::SetLoads { loads: input.list(|input| Ok((input.shard_id()?, input.u32()?)))? },
            LEVEL => Self::Level {
                step: VoterMove { shard: input.shard_id()?, from: input.host()?, to: input.host()? },
            },
            _ => return Err(Malformed("this command is unknown; install a newer version of z4")),
        };
        input.end()?;
        Ok(command)
    }
}
