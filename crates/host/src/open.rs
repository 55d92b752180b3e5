//! Opens a replica: reads its state from the database, its entries from the log, and starts its state machine and
//! its Raft group from them. This happens when the host starts, and whenever it gets a new replica.

use std::sync::{Arc, PoisonError};

use z4_consensus::{Fit, ReadBack};
use z4_multiraft::{Fault, Replica, ReplicaConfig, Replicated};
use z4_store::{Meta, Store};
use z4_types::{Entry, EntryKind, Index, Kind, ShardId, ShardKind, Term};
use z4_wal::{Reader, ShardLog};

use crate::budget::Budget;
use crate::machine::HostMachine;
use crate::machines::Machines;
use crate::records::{self, ReplicaRecord, ReplicaRecords};
use crate::registry_shard::{Published, RegistryMachine};
use crate::shard::{TaskMetrics, TaskShard};

/// Opens replicas. It has everything that the replicas of a host share.
#[derive(Clone)]
pub struct Opener {
    pub(crate) store: Store,
    pub(crate) log: Reader,
    pub(crate) published: Published,
    /// The state machines that this program has.
    pub(crate) machines: Machines,
    pub(crate) metrics: Arc<TaskMetrics>,
    /// Limits the memory for tasks that are being delivered.
    pub(crate) outbox: Arc<Budget>,
    /// Makes the random timeouts of elections differ between hosts.
    pub(crate) election_seed: u64,
}

impl Opener {
    /// Opens a replica of `shard`. `meta` is what the database knows about it, and `found` is what the log has
    /// after that. Returns the replica, and how many entries are applied again.
    ///
    /// # Errors
    /// If storage fails, or if database and log do not fit together.
    pub(crate) fn open(
        &self,
        shard: ShardId,
        record: ReplicaRecord,
        meta: &Meta,
        found: ShardLog,
    ) -> Result<(Replica<HostMachine>, usize), Fault> {
        let fit = self.fit(shard, meta, found.entries);
        if let Some(from) = fit.forget_from {
            tracing::info!(%shard, %from, "the log is older than the snapshot in the base; it begins again after the snapshot");
        }
        let store = self.store.shard(shard)?;
        let machine = match record.kind {
            ShardKind::TASKS => {
                let (metrics, outbox) = (Arc::clone(&self.metrics), Arc::clone(&self.outbox));
                HostMachine::Tasks(Box::new(TaskShard::open(shard, &store, metrics, outbox)?))
            }
            ShardKind::REGISTRY => {
                let machine = Box::new(RegistryMachine::new(&self.published));
                HostMachine::Other(Box::new(Replicated::open(machine, &store)?))
            }
            kind => {
                let machine = self.machines.open(kind, shard)?;
                HostMachine::Other(Box::new(Replicated::open(machine, &store)?))
            }
        };
        let replayed = fit.entries.len();
        let config = ReplicaConfig {
            shard,
            replica: record.replica,
            election_seed: self.election_seed,
            hard_state: found.hard_state,
            entries: fit.entries,
            forget_from: fit.forget_from,
            read_back: Box::new(WalReadBack(self.log.clone())),
        };
        Ok((Replica::open(config, store, machine)?, replayed))
    }

    /// Creates `replica` as the registry wants it: writes its record and its first state to disk, and opens it.
    /// For programs that run a driver themselves, such as the simulator.
    ///
    /// # Errors
    /// If storage fails. `Overloaded` if the disk is full; nothing has changed then.
    pub fn create(
        &self,
        records: &mut ReplicaRecords,
        shard: ShardId,
        replica: u64,
    ) -> Result<Replica<HostMachine>, Fault> {
        let registry = Arc::clone(&self.published.read().unwrap_or_else(PoisonError::into_inner));
        let newcomer = records::new_replica(&registry, shard, replica).ok_or_else(|| Fault {
            kind: Kind::Internal,
            what: format!("shard {shard} should get a replica here, but it is not in the registry"),
        })?;
        records::add(&self.store, records, vec![newcomer], None)?;
        let meta = self.store.shards()?.remove(&shard).unwrap_or_default();
        Ok(self.open(shard, records[&shard], &meta, ShardLog::default())?.0)
    }

    /// Removes the record of a shard's replica from the disk. After that, the caller must delete the data of the
    /// replica.
    ///
    /// # Errors
    /// As [`Opener::create`].
    pub fn remove(&self, records: &mut ReplicaRecords, shard: ShardId) -> Result<(), Fault> {
        Ok(records::remove(&self.store, records, shard)?)
    }

    /// Decides which entries of the log continue the state in the database. After a snapshot, the log may still
    /// have entries of an older term that never became committed. The entry at the index of the database, if the
    /// log still has it, shows whether this is the case.
    fn fit(&self, shard: ShardId, meta: &Meta, entries: Vec<Entry>) -> Fit {
        let at = self.log.term(shard, meta.applied).map(|term| Entry {
            index: meta.applied,
            term,
            kind: EntryKind::Normal,
            data: bytes::Bytes::new(),
        });
        Fit::new((meta.applied, meta.term), at.into_iter().chain(entries).collect())
    }
}

/// Lets a Raft group read entries that are no longer in memory from the log of the host.
struct WalReadBack(Reader);

impl ReadBack for WalReadBack {
    fn entries(&self, shard: ShardId, from: Index, to: Index, bytes_max: usize) -> Option<Vec<Entry>> {
        self.0.entries(shard, from, to, bytes_max).ok()
    }

    fn term(&self, shard: ShardId, index: Index) -> Option<Term> {
        self.0.term(shard, index)
    }
}
