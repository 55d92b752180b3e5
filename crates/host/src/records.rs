//! The host's own record of the replicas that it runs (`docs/FORMATS.md`, "Local shard").
//!
//! The registry says which replicas *should* be on a host. This module records which ones really are. When a
//! replica is created, its record is written in the same transaction as its first state. So after a crash there
//! are either both or neither.
//!
//! When a replica is removed, the record keeps its id. A host that was offline may still send messages to that
//! replica. They must not create it again: without its old data, it would have forgotten how it has voted.
//!
//! The record also has the kind of the shard, because replicas are opened before the host can read the registry.
//!
//! # Invariants
//! - `removed` never becomes smaller, and a running replica has a larger id.

use std::collections::BTreeMap;

use z4_consensus::Membership;
use z4_multiraft::{ReplicaFault, machine_key};
use z4_registry::{Registry, ReplicaRole};
use z4_store::Store;
use z4_types::{
    ByteReader, HostId, Index, MalformedBytes, ShardId, ShardKind, Term, put_len, put_long_bytes,
    put_long_text, put_u32, put_u64,
};

/// The records are the metadata of a shard with this id, so they are in both copies of the manifest. No Raft group has
/// this id.
pub(crate) const LOCAL: ShardId = ShardId(u32::MAX);
const VERSION: u8 = 1;

/// The hosts that a rescue has declared lost, each with the instance id of its old data directory.
pub type FencedHosts = BTreeMap<HostId, u64>;

/// The state of a host that is not replicated.
#[derive(Default)]
pub(crate) struct LocalState {
    pub(crate) records: ReplicaRecords,
    pub(crate) fenced: FencedHosts,
    /// An encoded registry, or nothing. It names the other hosts while shard 0 has no rows, or cannot read them.
    pub(crate) registry: Vec<u8>,
}

impl LocalState {
    pub(crate) fn read(store: &Store) -> Result<Self, z4_store::Error> {
        let malformed = |MalformedBytes(what)| z4_store::Error::Corrupt {
            file: "the manifest".into(),
            detail: format!("its {what} cannot be read"),
        };
        Self::decode(&store.shard(LOCAL)?.meta().conf).map_err(malformed)
    }

    fn decode(bytes: &[u8]) -> Result<Self, MalformedBytes> {
        let (mut this, mut read) = (Self::default(), ByteReader::new(bytes));
        if bytes.is_empty() {
            return Ok(this);
        }
        for _ in 0..read.u32("records")? {
            this.records.insert(
                ShardId(read.u32("shard")?),
                decode(read.long_bytes("record")?).ok_or(MalformedBytes("record"))?,
            );
        }
        for _ in 0..read.u32("lost hosts")? {
            this.fenced.insert(HostId(read.long_text("host")?.into()), read.u64("instance")?);
        }
        Ok(Self { registry: read.rest().to_vec(), ..this })
    }

    /// Makes a change durable, together with the first states `with`. Only one thread may do this at a time.
    pub(crate) fn change(
        store: &Store,
        mut with: Vec<z4_store::FrozenChanges>,
        change: impl FnOnce(&mut Self),
    ) -> Result<(), z4_store::Error> {
        let (mut this, mut out) = (Self::read(store)?, Vec::new());
        change(&mut this);
        put_len(&mut out, this.records.len());
        for (shard, record) in this.records {
            put_u32(&mut out, shard.0);
            put_long_bytes(&mut out, &encode(record));
        }
        put_len(&mut out, this.fenced.len());
        for (host, instance) in this.fenced {
            put_long_text(&mut out, &host.0);
            put_u64(&mut out, instance);
        }
        let mut local = store.shard(LOCAL)?;
        local.set_conf([out, this.registry].concat());
        with.extend(local.freeze());
        store.checkpoint(&with).map(drop)
    }
}

/// How a replica was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaOrigin {
    /// The replica was created together with its Raft group, as one of the first voters.
    Formed,
    /// The replica joined an existing Raft group and began empty. It gets its rows from a snapshot, and until then the
    /// log may have nothing about it.
    Joined,
}

/// What the host knows about its replica of one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaRecord {
    /// Which state machine the shard runs.
    pub kind: ShardKind,
    /// The id of the running replica, or 0 if there is none.
    pub replica: u64,
    /// How the running replica was created.
    pub origin: ReplicaOrigin,
    /// The id of the last replica that was removed from this host, or 0.
    pub removed: u64,
}

/// The replicas that a host runs, or has run, by shard.
pub type ReplicaRecords = BTreeMap<ShardId, ReplicaRecord>;

/// A replica that will be created on this host.
pub(crate) struct NewReplica {
    pub(crate) shard: ShardId,
    pub(crate) kind: ShardKind,
    pub(crate) replica: u64,
    pub(crate) first_state: FirstState,
}

/// The state that a new replica begins with.
pub(crate) enum FirstState {
    /// The replica is one of the first voters. It needs the members of its Raft group, and for shard 0 the rows of the
    /// registry.
    Formed(Membership, Option<Vec<(Vec<u8>, Vec<u8>)>>),
    /// The replica is empty, and gets its state from a snapshot.
    Joined,
}

/// Reads the records, and the host's own copy of the registry.
///
/// # Errors
/// If storage fails or the rows cannot be understood.
pub(crate) fn read(store: &Store) -> Result<(ReplicaRecords, Option<Registry>), ReplicaFault> {
    let LocalState { records, registry, .. } = LocalState::read(store)?;
    let told = (!registry.is_empty()).then(|| Registry::decode(&registry)).transpose();
    let told =
        told.map_err(|why| ReplicaFault::corrupt(format!("the host's copy of the registry: {why}")))?;
    Ok((records, told))
}

/// Writes the records and the first state of new replicas, and the registry `told`, if there is one. When this
/// call returns, everything is on disk. The call can take long.
///
/// # Errors
/// As [`Store::checkpoint`]; nothing has changed then.
pub(crate) fn add(
    store: &Store,
    records: &mut ReplicaRecords,
    new_replicas: Vec<NewReplica>,
    told: Option<&Registry>,
) -> Result<(), z4_store::Error> {
    let mut frozen = Vec::new();
    let mut taken = ReplicaRecords::new();
    for NewReplica { shard, kind, replica, first_state } in new_replicas {
        let removed = records.get(&shard).map_or(0, |record| record.removed);
        assert!(replica > removed, "replica {replica} of shard {shard} was removed from this host before");

        let mut shard_store = store.shard(shard)?;
        let origin = match first_state {
            FirstState::Formed(membership, rows) => {
                shard_store.set_conf(membership.encode());
                for (key, value) in rows.into_iter().flatten() {
                    shard_store.insert(&machine_key(&key), &value);
                }
                // The first entry counts as applied. So a replica that joins later is told that the log begins
                // after it, and gets a snapshot.
                shard_store.set_applied(Index(1), Term(1));
                ReplicaOrigin::Formed
            }
            FirstState::Joined => {
                shard_store.set_conf(Membership::default().encode());
                ReplicaOrigin::Joined
            }
        };
        frozen.extend(shard_store.freeze());
        let record = ReplicaRecord { kind, replica, origin, removed };
        taken.insert(shard, record);
    }

    // One commit has both, so that a crash leaves no record without its state.
    LocalState::change(store, frozen, |local| {
        local.records.extend(&taken);
        if let Some(registry) = told {
            local.registry = registry.encode();
        }
    })?;
    records.extend(taken);
    Ok(())
}

/// Returns the replicas that `host` starts with, if it is one of the hosts that form the cluster of `registry`.
pub(crate) fn first_replicas(registry: &Registry, host: &HostId) -> Vec<NewReplica> {
    let replica = |shard: &z4_registry::ShardRecord| {
        let replica = shard.on(host)?.id;
        let membership = Membership {
            learners: shard.with_role(ReplicaRole::Learner).map(|each| each.id).collect(),
            ..Membership::of(shard.voters().map(|each| each.id).collect())
        };
        let rows = (shard.kind == ShardKind::REGISTRY).then(|| crate::registry_shard::first_rows(registry));
        let first_state = FirstState::Formed(membership, rows);
        Some(NewReplica { shard: shard.id, kind: shard.kind, replica, first_state })
    };
    registry.shards.iter().filter_map(replica).collect()
}

/// Returns the first replicas that an initial peer still has to start, if it comes after the others have formed the
/// cluster of `first`. They must not begin empty: a shard whose voters are all late would never elect a leader. A host
/// that was replaced has replicas with other ids `now`, and gets none. The registry is left out; it has a leader.
pub(crate) fn late_replicas(first: &Registry, now: &Registry, host: &HostId) -> Vec<NewReplica> {
    let mut replicas = first_replicas(first, host);
    replicas.retain(|new| {
        let is_kept = now.replica_on(new.shard, host).is_some_and(|replica| replica.id == new.replica);
        first.cluster == now.cluster && new.kind != ShardKind::REGISTRY && is_kept
    });
    replicas
}

/// Returns how to create a replica in a running cluster. If it is one of the first voters of a new shard, it
/// starts the Raft group together with the others; otherwise it begins empty. None if the registry has no such shard.
pub(crate) fn new_replica(registry: &Registry, shard: ShardId, replica: u64) -> Option<NewReplica> {
    let shard = registry.shard(shard)?;
    let first_state = if shard.founders.contains(&replica) {
        FirstState::Formed(Membership::of(shard.founders.clone()), None)
    } else {
        FirstState::Joined
    };
    Some(NewReplica { shard: shard.id, kind: shard.kind, replica, first_state })
}

/// Notes that the replicas of `shards` were removed. When this call returns, the note is on disk. Then the caller
/// must delete their data. If the host stops before that, it deletes the data when it starts again.
///
/// # Errors
/// As [`Store::checkpoint`]; nothing has changed then.
pub(crate) fn remove(
    store: &Store,
    records: &mut ReplicaRecords,
    shards: &[ShardId],
) -> Result<(), z4_store::Error> {
    let mut removed = ReplicaRecords::new();
    for shard in shards {
        let Some(record) = records.get(shard).filter(|record| record.replica > 0) else { continue };
        let record = ReplicaRecord { replica: 0, removed: record.replica, ..*record };

        removed.insert(*shard, record);
    }
    if !removed.is_empty() {
        LocalState::change(store, Vec::new(), |local| local.records.extend(&removed))?;
    }
    records.extend(removed);
    Ok(())
}

fn encode(record: ReplicaRecord) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    bytes.extend_from_slice(&record.replica.to_le_bytes());
    bytes.push(match record.origin {
        ReplicaOrigin::Formed => 1,
        ReplicaOrigin::Joined => 2,
    });
    bytes.extend_from_slice(&record.removed.to_le_bytes());
    bytes.extend_from_slice(record.kind.as_str().as_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<ReplicaRecord> {
    let (&[VERSION], rest) = bytes.split_first_chunk::<1>()? else { return None };
    let (replica, rest) = rest.split_first_chunk::<8>()?;
    let (&[origin], rest) = rest.split_first_chunk::<1>()?;
    let origin = match origin {
        1 => ReplicaOrigin::Formed,
        2 => ReplicaOrigin::Joined,
        _ => return None,
    };
    let (removed, kind) = rest.split_first_chunk::<8>()?;
    let kind = ShardKind::new(std::str::from_utf8(kind).ok()?).ok()?;
    Some(ReplicaRecord {
        kind,
        replica: u64::from_le_bytes(*replica),
        origin,
        removed: u64::from_le_bytes(*removed),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use z4_env::RealDisk;

    use super::*;

    #[test]
    fn a_replica_record_has_its_golden_bytes_and_can_be_read_back() {
        let record = ReplicaRecord {
            kind: ShardKind::literal("kv"),
            replica: 0x0102,
            origin: ReplicaOrigin::Joined,
            removed: 3,
        };
        let bytes = encode(record);
        assert_eq!(bytes, [1, 2, 1, 0, 0, 0, 0, 0, 0, 2, 3, 0, 0, 0, 0, 0, 0, 0, b'k', b'v']);
        assert_eq!(decode(&bytes), Some(record));
        for cut in 0..bytes.len() - 1 {
            assert_eq!(decode(&bytes[..cut]), None);
        }
        assert_eq!(decode(&[&bytes[..], &[0]].concat()), None);
    }

    #[test]
    fn replica_records_are_durable_and_removed_replicas_stay_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = || Store::open(Arc::new(RealDisk), z4_store::Config::new(dir.path())).expect("opens");
        let (store, mut records) = (open(), ReplicaRecords::new());
        let formed = FirstState::Formed(Membership::of(vec![7, 8]), None);
        let replica = |shard, replica, first_state| {
            let kind = ShardKind::TASKS;
            NewReplica { shard: ShardId(shard), kind, replica, first_state }
        };
        let new_replicas = vec![replica(1, 7, formed), replica(2, 9, FirstState::Joined)];
        add(&store, &mut records, new_replicas, None).expect("is written");
        remove(&store, &mut records, &[ShardId(2)]).expect("is written");
        drop(store);
        let store = open();
        let (found, told) = read(&store).expect("reads");
        assert_eq!((&found, told), (&records, None));
        assert_eq!(
            found[&ShardId(2)],
            ReplicaRecord { kind: ShardKind::TASKS, replica: 0, origin: ReplicaOrigin::Joined, removed: 9 }
        );
        let metas = store.shards().expect("reads");
        assert_eq!((metas[&ShardId(1)].applied, metas[&ShardId(1)].term), (Index(1), Term(1)));
        assert_eq!(Membership::decode(&metas[&ShardId(2)].conf), Some(Membership::default()));
    }
}
