//! Keeps the log for replicas that are getting a snapshot.
//!
//! A large snapshot takes minutes, and the replica then needs all entries that were written meanwhile. If a checkpoint
//! has dropped them, it needs another snapshot, and under steady load this never ends. So a leader that has offered a
//! snapshot keeps the shard's log until that replica has caught up with a checkpoint.
//!
//! A larger snapshot takes longer, so no fixed length of the log is enough for all. The log may grow with the bytes
//! that were sent. A replica that takes none, because it is down or full, gets no more than the fixed length.
//!
//! A damaged replica keeps its log too. It cannot send a snapshot, and the replica that is behind may have the only
//! good rows.
//!
//! # Caveats
//! - If the log gets too long or the disk is full, it is dropped all the same ([`LogRetention::give_up`]).

use std::collections::BTreeMap;

use z4_types::{Index, ShardId, Term};

use crate::machine::StateMachine;
use crate::replica::Replica;

#[derive(Default)]
pub(super) struct LogRetention {
    /// The replicas that were offered a snapshot and may not have caught up, and how many bytes of it each was sent.
    behind: BTreeMap<(ShardId, u64), u64>,
    /// The last entry of each shard that a checkpoint has made unnecessary for this host, if it is still in the log.
    durable: BTreeMap<ShardId, (Index, Term)>,
    gives_up: bool,
}

impl LogRetention {
    pub(super) fn offered(&mut self, shard: ShardId, replica: u64) {
        self.behind.insert((shard, replica), 0);
    }

    pub(super) fn sent(&mut self, shard: ShardId, replica: u64, bytes: usize) {
        self.behind.entry((shard, replica)).and_modify(|sent| *sent += bytes as u64);
    }

    pub(super) fn checkpointed(&mut self, shard: ShardId, index: Index, term: Term) {
        self.durable.insert(shard, (index, term));
    }

    pub(super) fn keeps_log_for(&self) -> Option<u64> {
        (!self.behind.is_empty()).then(|| self.behind.values().sum())
    }

    /// Stops keeping entries for the replicas that are behind. A damaged replica still keeps its own.
    pub(super) fn forget_followers(&mut self) {
        self.behind.clear();
    }

    /// Lets the next checkpoint drop the entries of all shards.
    pub(super) fn give_up(&mut self) {
        self.behind.clear();
        self.gives_up = true;
    }

    /// Compacts the logs that nobody needs. Returns up to which indexes.
    pub(super) fn compact<M: StateMachine>(
        &mut self,
        replicas: &mut BTreeMap<ShardId, Replica<M>>,
    ) -> Vec<(ShardId, Index)> {
        self.behind.retain(|(shard, id), _| {
            let Some(local) = replicas.get(shard) else { return false };
            local.consensus.progress().iter().any(|peer| peer.replica == *id && peer.matched < local.durable)
        });
        let (mut released, gives_up) = (Vec::new(), std::mem::take(&mut self.gives_up));
        self.durable.retain(|&shard, &mut (index, term)| {
            let is_needed = self.behind.range((shard, 0)..=(shard, u64::MAX)).next().is_some()
                || !gives_up && replicas.get(&shard).is_some_and(|local| local.store.is_damaged());
            // The replica may have been removed since, or may have received a snapshot itself.
            let local = replicas.get_mut(&shard).filter(|local| !local.installing && local.durable == index);
            if let Some(local) = local.filter(|_| !is_needed) {
                local.consensus.compact(index, term);
                released.push((shard, index));
            }
            is_needed
        });
        released
    }
}
