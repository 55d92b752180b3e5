//! The encoding of the registry and of its commands (`docs/FORMATS.md`, "Registry").
//!
//! A record is a version byte, a length, and a protobuf message. The tables below give each field its number. Our own
//! types are written and read directly, so there is no second set of structs to convert to.
//!
//! # Adding a field
//! Add it to its type, and give it a new number here. A field that is zero, empty or `None` is not written, and a
//! missing one is read as such. So old records stay readable. And until the new field is used, old and new programs
//! write the same bytes, so their digests agree. Never remove a number or change its meaning.
//!
//! # Invariants
//! - Each value has exactly one encoding, and all other bytes are refused. Unlike most readers of protobuf, we do not
//!   skip unknown fields: a replica that ignored a part of a command would end up with other rows than the rest.

mod protobuf;

use std::sync::Arc;

use z4_access::{AccessTable, GrantTarget, PasswordHash, Quota, RoleScope, StoredToken, User, VerbSet};
use z4_types::{
    BUCKETS, BucketSet, ClusterId, ClusterIncarnation, HostId, Index, Millis, ShardId, ShardKind, Term,
};

pub use protobuf::MalformedRecord;
use protobuf::{Field, Message, Value, Wire, enums, messages, one_of, values, wrappers};

use crate::alerts::{AlertCommand, AlertMatcher, AlertState, AlertTransition, FiringAlert, Silence};
use crate::buckets::{Assignment, BucketCommand, BucketMove, BucketTable};
use crate::changes::ChangeEvent;
use crate::command::RegistryCommand;
use crate::host::{HostLiveness, HostRecord, HostStatus};
use crate::placement::{HostTags, LearnerRule, PlacementRules};
use crate::plan::VoterMove;
use crate::registry::{AuditNote, HostInvitation, QueuePolicies, Registry};
use crate::role::ReplicaRole;
use crate::shard::{Replica, ReplicaFailure, ShardRecord};
use crate::shards::ShardTable;
use crate::{
    FormatVersions, ProgramVersions, RecoveryCommand, RecoveryState, ShardToRestore, SurvivingReplicas,
    UpgradeCommand, UpgradeState,
};

/// The earlier versions were never released.
const VERSION: u8 = 7;

messages! {
    Registry {
        1 cluster, 2 first_instance, 3 name, 4 replication, 5 hosts, 6 shards, 7 next_shard, 8 grace_ms, 9 backlog,
        10 sequence, 11 buckets, 12 next_replica, 13 policies, 14 invited, 15 access, 16 note, 17 recovery, 18 upgrade,
        19 is_replication_automatic, 20 alerts
    }
    AlertState { 1 silences, 2 last_silence, 3 notification_queue, 4 firing, 5 unsent, 6 last_notification }
    AlertMatcher { 1 condition, 2 queues, 3 host, 4 user }
    Silence { 1 matcher, 2 note, 3 author, 4 created_at, 5 expires_at, 6 acknowledged }
    FiringAlert { 1 is_critical, 2 since, 3 text }
    AlertTransition { 1 key, 2 firing, 3 payload }
    HostRecord {
        1 id, 2 address, 3 doors, 4 tags, 5 tagged_by_operator, 6 kinds, 7 announced, 8 liveness, 9 instance, 10 status,
        11 former, 12 secured, 13 program
    }
    ShardRecord {
        1 id, 2 kind, 3 name, 4 epoch, 5 claimed, 6 founders, 7 first_placement, 8 placement, 9 adjusted,
        10 preferred_leader, 11 load, 12 replicas
    }
    Replica { 1 id, 2 host, 3 role, 4 observed, 5 group, 6 stopped }
    ReplicaFailure { 1 index, 2 text }
    PlacementRules { 1 voters, 2 spread, 3 required, 4 forbidden, 5 learners, 6 cover, 7 pinned, 8 avoided }
    LearnerRule { 1 count, 2 tags }
    QueuePolicies { 1 version, 2 list, 3 floor, 4 is_held }
    RecoveryState {
        1 is_settling, 2 is_restoring, 3 backed_up_at, 4 predecessors, 5 is_preparing, 6 carried, 7 began_empty,
        8 restore_floor
    }
    UpgradeState { 1 current, 2 wanted, 3 is_held }
    ProgramVersions { 1 release, 2 newest, 3 since, 4 required }
    FormatVersions { 1 number, 2 release, 3 machines }
    SurvivingReplicas { 1 shard, 2 replicas }
    ShardToRestore { 1 kind, 2 name, 3 placement }
    HostInvitation { 1 address, 2 learner }
    BucketTable { 1 places, 2 finished, 3 current, 4 retiring, 5 parents }
    Assignment { 1 holder, 2 wanted, 3 since }
    BucketMove { 1 number, 2 from, 3 to, 4 buckets }
    VoterMove { 1 shard, 2 from, 3 to }
    ChangeEvent { 1 sequence, 2 time, 3 kind, 4 host, 5 shard, 6 text, 7 user }
    AuditNote { 1 number, 2 kind, 3 text }
    AccessTable { 1 version, 2 users, 3 roles, 4 last_used, 5 wrapped_keys }
    User { 1 roles, 2 tokens, 3 password, 4 quota }
    z4_access::Role { 1 grants }
    RoleScope { 1 targets }
    StoredToken { 1 sha256, 2 sha1, 3 created_at, 4 expires_at, 5 sealed }
    PasswordHash { 1 salt, 2 iterations, 3 token }
    Quota { 1 pushes_per_second, 2 tasks, 3 bytes, 4 connections }
}

one_of! {
    RegistryCommand, "this command is unknown; install a newer version of z4" {
        1 SetAddress { 1 host, 2 address, 3 doors }
        2 Announce { 1 host, 2 instance, 3 address, 4 doors, 5 tags, 6 kinds, 7 secured }
        3 AddHost { 1 host, 2 address, 3 instance }
        4 RemoveHost { 1 host }
        5 ReplaceHost { 1 host, 2 instance, 3 address }
        6 SetReplication { 1 replication }
        7 DrainHost { 1 host }
        8 UndrainHost { 1 host }
        9 Left { 1 shard, 2 term, 3 replicas }
        10 SetPolicy { 1 pattern, 2 settings }
        11 DeletePolicy { 1 pattern }
        12 CreateShard { 1 kind, 2 name, 3 placement }
        13 Invite { 1 address, 2 learner }
        14 Withdraw { 1 address }
        15 UpdateShard { 1 shard, 2 placement }
        16 DeleteShard { 1 shard }
        17 MoveReplica { 1 shard, 2 from, 3 to }
        18 CreateReplica { 1 shard, 2 host, 3 learner }
        19 DeleteReplica { 1 shard, 2 host }
        20 PromoteReplica { 1 shard, 2 host }
        21 DemoteReplica { 1 shard, 2 host }
        22 TagHost { 1 host, 2 set, 3 remove }
        23 SetGrace { 1 grace_ms }
        24 SetLiveness { 1 hosts }
        25 Observed { 1 shard, 2 members }
        26 SetStopped { 1 shard, 2 replica, 3 stop }
        27 SetLoads { 1 loads }
        28 Level { 1 step }
        29 Claim { 1 shard, 2 term }
        30 PreferLeader { 1 shard, 2 replica }
        31 Buckets(1 command)
        32 Access(1 command)
        33 Note { 1 kind, 2 text }
        34 By { 1 user, 2 command }
        35 Recovery(1 command)
        36 Upgrade(1 command)
        37 AddStandby { 1 host, 2 address, 3 instance }
        38 AutomateReplication { 1 founded_with }
        39 Alerts(1 command)
        40 DrainHosts { 1 hosts }
    }
    AlertCommand, "this command about alerts is unknown" {
        1 Silence(1 silence)
        2 Unsilence(1 id)
        3 SetQueue(1 queue)
        4 Record { 1 after, 2 transitions }
        5 Sent(1 up_to)
    }
    UpgradeCommand, "this command about upgrades is unknown" {
        1 Report { 1 host, 2 program }
        2 Hold
        3 Finish
        4 Tick { 1 now }
    }
    RecoveryCommand, "this command about recovery is unknown" {
        1 Rescue { 1 floor, 2 lost, 3 shards }
        2 Restore { 1 floor, 2 shards, 3 registry }
        3 Settle { 1 floor, 2 holders }
        4 Finish { 1 floor }
        5 Release
        6 BackedUp { 1 at }
        7 Prepare { 1 closes, 2 carried }
        8 BeginEmpty
        9 BeginFork { 1 cluster, 2 floor }
        10 FinishFork { 1 cluster, 2 life }
    }
    z4_access::AccessCommand, "this command about users is unknown" {
        1 CreateUser { 1 name, 2 user }
        2 RemoveUser { 1 name }
        3 GrantRole { 1 user, 2 role, 3 scope }
        4 RevokeRole { 1 user, 2 role }
        5 AddToken { 1 user, 2 token }
        6 RevokeToken { 1 user, 2 id }
        7 SetPassword { 1 user, 2 password }
        8 SetQuota { 1 user, 2 quota }
        9 CreateRole { 1 name, 2 role }
        10 RemoveRole { 1 name }
        11 SetGrant { 1 role, 2 target, 3 verbs }
        12 NoteUses { 1 uses }
        13 WrapKeys { 1 keys }
    }
    GrantTarget, "this target of a role is unknown" {
        1 Queues(1 pattern)
        2 Keys { 1 key, 2 end }
        3 Shards(1 pattern)
        4 Cluster
    }
    BucketCommand, "this command about buckets is unknown" {
        1 Split { 1 shard, 2 name }
        2 Begin(1 begun)
        3 Switch(1 number)
        4 Finish(1 number)
    }
}

enums! {
    ReplicaRole, "unknown role of a replica" { 1 Voter, 2 Learner, 3 Leaving }
    HostLiveness, "unknown liveness of a host" { 1 Up, 2 Missing, 3 Lost }
    HostStatus, "unknown status of a host" { 1 Active, 2 Draining, 3 Removed, 4 Learner, 5 Standby }
}

wrappers! { ClusterId, HostId, Index, ClusterIncarnation, Millis, ShardId, Term, VerbSet }

values! {
    ShardKind: |kind| Wire::Bytes(kind.as_str().as_bytes().into()),
        |wire| Self::new(&String::from_wire(wire)?).map_err(|_| MalformedRecord("this is not a kind of shard"));
    BucketSet: |set| Wire::Bytes(set.as_bytes().into()),
        |wire| Self::from_bytes(wire.bytes()).ok_or(MalformedRecord("this is not a set of buckets"));
    Arc<AlertState>: |alerts| AlertState::to_wire(alerts), |wire| AlertState::from_wire(wire).map(Self::new);
    Arc<AccessTable>: |access| AccessTable::to_wire(access), |wire| AccessTable::from_wire(wire).map(Self::new);
}

impl Registry {
    /// Returns the whole registry as bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Returns the bytes of the registry as if it had no shards and no users. On disk, those have rows of their own.
    #[must_use]
    pub fn encode_main(&self) -> Vec<u8> {
        encode(&Self { shards: ShardTable::default(), access: Arc::default(), ..self.clone() })
    }

    /// Returns the users and roles as bytes.
    #[must_use]
    pub fn encode_access(&self) -> Vec<u8> {
        encode(&self.access)
    }

    /// Replaces the users and roles with the bytes that [`Registry::encode_access`] returned.
    ///
    /// # Errors
    /// If the bytes are something else.
    pub fn decode_access(&mut self, bytes: &[u8]) -> Result<(), MalformedRecord> {
        decode(bytes).map(|access| self.access = access)
    }

    /// Reads a registry from the bytes that [`Registry::encode`] returned.
    ///
    /// # Errors
    /// If the bytes are not an encoded registry. The registry can still break its invariants: see
    /// [`Registry::check`].
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedRecord> {
        let registry: Self = decode(bytes)?;
        let is_sorted = registry.invited.is_sorted_by(|a, b| a.address < b.address);
        is_sorted.then_some(registry).ok_or(MalformedRecord("invitations are not in order"))
    }
}

impl RegistryCommand {
    /// Returns the command as bytes, for one entry in the log of shard 0.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a command from the bytes that [`RegistryCommand::encode`] returned.
    ///
    /// # Errors
    /// If the bytes are not an encoded command.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedRecord> {
        decode(bytes)
    }
}

impl ShardRecord {
    /// Returns the shard as bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a shard from the bytes that [`ShardRecord::encode`] returned.
    ///
    /// # Errors
    /// If the bytes are not an encoded shard.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedRecord> {
        decode(bytes)
    }
}

impl ChangeEvent {
    /// Returns the change as bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads any number of encoded changes that follow each other.
    ///
    /// # Errors
    /// If the bytes are something else.
    pub fn decode_all(mut bytes: &[u8]) -> Result<Vec<Self>, MalformedRecord> {
        std::iter::from_fn(|| (!bytes.is_empty()).then(|| decode_next(&mut bytes))).collect()
    }
}

fn encode(value: &impl Value) -> Vec<u8> {
    let mut record = vec![VERSION];
    value.to_wire().write(&mut record);
    record
}

fn decode<T: Value>(mut bytes: &[u8]) -> Result<T, MalformedRecord> {
    let value = decode_next(&mut bytes)?;
    bytes.is_empty().then_some(value).ok_or(MalformedRecord("bytes left over"))
}

/// Takes one record from the front of `rest`.
fn decode_next<T: Value>(rest: &mut &[u8]) -> Result<T, MalformedRecord> {
    let start = *rest;
    let value = match rest.split_off_first() {
        Some(&VERSION) => T::from_wire(&Wire::read_bytes(rest)?),
        Some(1..VERSION) => Err(MalformedRecord(
            "written by an older version whose data cannot be upgraded; use that version, or start with empty directories",
        )),
        Some(_) => Err(MalformedRecord("written by a newer version")),
        None => Err(MalformedRecord("no bytes")),
    }?;
    // This one comparison finds unknown and repeated fields, values of the wrong type, and keys that are out of order.
    if encode(&value) != start[..start.len() - rest.len()] {
        return Err(MalformedRecord("it is damaged, or has fields of a newer version"));
    }
    Ok(value)
}

impl Field for ShardTable {
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        self.iter().for_each(|shard| shard.to_wire().write_field(number, out));
    }

    fn read(number: u32, message: &Message<'_>) -> Result<Self, MalformedRecord> {
        message.repeated::<ShardRecord, _>(number)
    }
}

/// No tags are not the same as `None`, so the tags are the first field of a message of their own.
impl Field for Option<HostTags> {
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        self.iter().for_each(|tags| Wire::message(|out| tags.write(1, out)).write_field(number, out));
    }

    fn read(number: u32, message: &Message<'_>) -> Result<Self, MalformedRecord> {
        message.first(number).map(|wire| Field::read(1, &Message::parse(wire)?)).transpose()
    }
}

/// The table of buckets is written as runs of equal neighbours: how many, and their common value.
impl Field for Arc<Vec<Assignment>> {
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        let runs: Vec<_> = self.chunk_by(|a, b| a == b).map(|run| (run.len() as u32, run[0])).collect();
        runs.write(number, out);
    }

    fn read(number: u32, message: &Message<'_>) -> Result<Self, MalformedRecord> {
        let runs: Vec<(u32, Assignment)> = message.repeated(number)?;
        if ![0, u64::from(BUCKETS)].contains(&runs.iter().map(|run| u64::from(run.0)).sum()) {
            return Err(MalformedRecord("the table of buckets has the wrong length"));
        }
        Ok(Self::new(runs.into_iter().flat_map(|(count, each)| vec![each; count as usize]).collect()))
    }
}
