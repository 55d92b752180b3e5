//! What each shard accepts: only what this host has disk space for, and most of the other voters as well.
//!
//! A follower cannot tell an entry that takes space from one that frees it. So it writes what its leader sends, and
//! the leader has to know when most voters are full: then nothing could be committed any more, not even acks. That is
//! why the disks of the followers count like that of the leader.
//!
//! If only one disk of three is full, the leader goes on. That follower must not, or it would write until the last byte
//! is gone, and could then not even take the purge that would help it. So when half of its reserve is spent, it
//! *declines* entries. It still votes. Once the leader has dropped the entries that it has missed, it is offered
//! snapshots, and takes the first one that fits.
//!
//! # Caveats
//! - If the others have no majority without it, the follower takes entries again, with whatever space is left.
//!
//! # Not here
//! - How full a disk is: `disk_space.rs`. How full the disks of other hosts are: `z4-host` asks them.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use z4_types::ShardId;

use super::Driver;
use crate::machine::{StateMachine, WriteAdmission};

impl<M: StateMachine> Driver<M> {
    /// Sets which writes this host accepts from now on.
    pub fn admit(&mut self, admission: WriteAdmission) {
        if self.admission != admission {
            self.admission = admission;
            self.tell_admission(..);
        }
    }

    /// Sets which writes the other hosts of each shard accept. For a shard that is missing here, they accept all
    /// writes.
    pub fn admit_for_others(&mut self, others: BTreeMap<ShardId, WriteAdmission>) {
        if self.others_admission != others {
            self.others_admission = others;
            self.tell_admission(..);
        }
    }

    /// Sets the size of the largest snapshot that this host accepts from now on, bytes.
    pub fn admit_snapshots(&mut self, bytes_max: u64) {
        self.snapshot_bytes_max = bytes_max;
    }

    /// Returns whether the replica of `shard` declines new entries; see the module's docs. Shard 0 never does: it is
    /// small, and the host cannot work without it.
    pub(super) fn declines_entries(&self, shard: ShardId) -> bool {
        self.admission == WriteAdmission::BareOnly
            && shard != ShardId(0)
            && !self.others_admission.contains_key(&shard)
    }

    /// Tells the state machines of `shards` which writes they may accept, if that has changed.
    pub(super) fn tell_admission(&mut self, shards: impl RangeBounds<ShardId>) {
        let full =
            if self.checkpoint_failed.is_some() { WriteAdmission::FreeingOnly } else { WriteAdmission::All };
        let own = self.admission.max(full);
        for (shard, local) in self.replicas.range_mut(shards) {
            let admission = self.others_admission.get(shard).map_or(own, |others| own.max(*others));
            if std::mem::replace(&mut local.admission, admission) != admission {
                local.machine.tell(move |machine| machine.admit(admission));
                // There may be requests that waited for disk space.
                self.dirty.insert(*shard);
            }
        }
    }
}
