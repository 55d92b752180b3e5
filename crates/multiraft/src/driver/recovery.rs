//! What rescues, backups and restores ask of the driver (ADR-0038).
//!
//! A restore needs no way of its own into a shard. An empty replica gets a snapshot from a leader that does not exist,
//! and is then rescued.

use z4_consensus::{ForcedMembership, Membership, Message, SnapshotMeta};
use z4_store::{ShardMeta, SnapshotReader, StagedSnapshot};
use z4_types::{Index, ReplicaFault, ShardId, Term};

use super::Driver;
use crate::machine::StateMachine;
use crate::snapshot::ReceiveAction;

/// The id of that leader.
const NOBODY: u64 = u64::MAX;

/// Takes the snapshot for a backup. It is dropped if there is none.
pub(super) type Export = Box<dyn FnOnce(SnapshotReader) + Send>;

/// Returns the metadata of the rows that are loaded into the empty replica `replica`, as of the entry `index`.
#[must_use]
pub fn loaded_meta(replica: u64, index: Index) -> ShardMeta {
    let members = Membership { learners: vec![replica], ..Membership::of(vec![NOBODY]) };
    ShardMeta { applied: index, term: Term(1), conf: members.encode(), ..ShardMeta::default() }
}

impl<M: StateMachine> Driver<M> {
    /// Makes the replica of `shard` its only voter, and returns its new term. None if it is not the one that `takeover`
    /// names, or has no rows yet.
    pub fn take_over(&mut self, shard: ShardId, takeover: &ForcedMembership) -> Option<Term> {
        let local =
            self.replicas.get_mut(&shard).filter(|local| local.consensus.replica() == takeover.voter)?;
        self.dirty.insert(shard);
        (local.store.meta().applied > Index(0) && local.take_over(takeover)).then(|| local.consensus.term())
    }

    /// Tells the replica of `shard` that another one has taken over in `term`, or with 0 that those it differed from
    /// are gone.
    pub fn follow_takeover(&mut self, shard: ShardId, term: Term) {
        if let Some(local) = self.replicas.get_mut(&shard) {
            local.follow_takeover(term);
            self.dirty.insert(shard);
        }
    }

    /// Begins to install rows with [`loaded_meta`]. Go on with [`Driver::start_loaded`].
    ///
    /// # Errors
    /// If the consensus engine fails.
    pub fn load(&mut self, staged: StagedSnapshot) -> Result<(), ReplicaFault> {
        let membership = Membership::decode(&staged.meta().conf).expect("`loaded_meta` has encoded it");
        let mark = SnapshotMeta { index: staged.meta().applied, term: staged.meta().term, membership };
        self.received(
            staged.shard(),
            ReceiveAction::Complete(Message::of_snapshot(mark.membership.learners[0], &mark), staged),
        )
    }

    /// Lets the replicas that have installed such rows take over.
    pub fn start_loaded(&mut self, renewal: z4_types::CounterFloor) {
        for status in self.status().into_iter().filter(|status| status.membership.voters == [NOBODY]) {
            self.take_over(
                status.shard,
                &ForcedMembership { voter: status.replica, learners: Vec::new(), renewal },
            );
        }
    }

    /// Calls `take` with the whole state of `shard`: at once, or when its machine has saved its own files. Call it
    /// in [`Driver::between_turns`].
    pub fn export(&mut self, shard: ShardId, take: impl FnOnce(SnapshotReader) + Send + 'static) {
        let Some(local) = self.replicas.get_mut(&shard).filter(|local| local.is_leading()) else { return };
        if local.has_own_files() {
            local.start_saving();
            self.machines.exports.insert(shard, Box::new(take));
            self.dirty.insert(shard);
        } else if let Ok(view) = local.store.view() {
            take(SnapshotReader::new(view));
        }
    }
}
