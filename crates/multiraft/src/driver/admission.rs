//! What each shard accepts: only what this host has disk space for, and most of the other voters as well.
//!
//! Followers write everything that their leader accepts. If one disk of three is full, that follower falls behind,
//! and gets a snapshot when it has space again. But if two are full, nothing can be committed any more, not even
//! acks. So the disks of the followers count like that of the leader.
//!
//! # Not here
//! - How full a disk is: `room.rs`. How full the disks of other hosts are: `z4-host` asks them.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use z4_types::ShardId;

use super::Driver;
use crate::machine::{Admission, StateMachine};

impl<M: StateMachine> Driver<M> {
    /// Sets which writes this host accepts from now on.
    pub fn admit(&mut self, admission: Admission) {
        if self.admission != admission {
            self.admission = admission;
            self.tell_admission(..);
        }
    }

    /// Sets which writes the other hosts of each shard accept. For a shard that is missing here, they accept all
    /// writes.
    pub fn admit_for_others(&mut self, others: BTreeMap<ShardId, Admission>) {
        if self.others_admission != others {
            self.others_admission = others;
            self.tell_admission(..);
        }
    }

    /// Tells the state machines of `shards` which writes they may accept, if that has changed.
    pub(super) fn tell_admission(&mut self, shards: impl RangeBounds<ShardId>) {
        let full = if self.checkpoint_failed.is_some() { Admission::FreeingOnly } else { Admission::All };
        let own = self.admission.max(full);
        for (shard, local) in self.replicas.range_mut(shards) {
            let admission = self.others_admission.get(shard).map_or(own, |others| own.max(*others));
            if std::mem::replace(&mut local.admission, admission) != admission {
                local.machine.admit(admission);
                // There may be requests that waited for disk space.
                self.dirty.insert(*shard);
            }
        }
    }
}
