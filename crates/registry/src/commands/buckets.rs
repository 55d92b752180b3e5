//! The commands about buckets: splitting a task shard, and recording how far a move has come.
//!
//! A former leader may send `Begin`, `Switch` or `Finish` late. They name their move, and do nothing if it is not the
//! right one.

use z4_types::{BucketSet, ShardId, ShardKind};

use crate::buckets::{BucketCommand, BucketMove};
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    /// Returns the move that can begin now, with all buckets that have to go this way. The leader of the source chooses
    /// some of them. Shards without a working majority are skipped, and nothing begins while most hosts are missing.
    #[must_use]
    pub fn next_move(&self) -> Option<BucketMove> {
        let works = |id| self.shard(id).is_some_and(|shard| self.has_majority(shard));
        self.buckets.next_move(works).filter(|_| !self.is_majority_missing() && !self.recovery.is_settling)
    }

    pub(crate) fn change_buckets(&mut self, command: &BucketCommand) -> Result<(), RegistryRefusal> {
        match (command, self.buckets.current) {
            (BucketCommand::Split { shard, name }, _) => self.split(*shard, name)?,
            (BucketCommand::Begin(begun), None) => self.begin_move(begun),
            (BucketCommand::Switch(number), Some(current)) if current.number == *number => {
                for bucket in current.buckets.iter() {
                    let place = self.buckets.place_mut(bucket);
                    (place.holder, place.since) = (current.to, current.number);
                }
            }
            (BucketCommand::Finish(number), Some(current))
                if current.buckets.iter().all(|bucket| self.buckets.since(bucket) == *number)
                    && current.number == *number =>
            {
                (self.buckets.finished, self.buckets.current) = (*number, None);
                self.remove_if_retired(current.from);
            }
            _ => {}
        }
        Ok(())
    }

    /// Removes a task shard that is being deleted, if it has nothing to do with buckets any more.
    pub(crate) fn remove_if_retired(&mut self, id: ShardId) {
        if self.buckets.progress(id).is_done() && self.buckets.retiring.remove(&id) {
            self.buckets.parents.remove(&id);
            self.shards.remove(id);
        }
    }

    fn begin_move(&mut self, begun: &BucketMove) {
        let fits = |next: BucketMove| {
            *begun == BucketMove { buckets: next.buckets.intersection(&begun.buckets), ..next }
        };
        if begun.buckets != BucketSet::NONE && self.next_move().is_some_and(fits) {
            self.buckets.current = Some(*begun);
        }
    }

    fn split(&mut self, id: ShardId, name: &str) -> Result<(), RegistryRefusal> {
        let (shard, share) = (self.require_shard(id)?, self.buckets.shares().remove(&id).unwrap_or_default());
        let refuse = |why: &str| Err(RegistryRefusal::Invalid(format!("{shard} cannot be split: {why}")));
        match self.shard_named(name).map(|known| known.id) {
            Some(new) if self.buckets.parents.get(&new) == Some(&id) && !self.buckets.is_retiring(new) => {
                return Ok(());
            }
            Some(new) => return refuse(&format!("shard {new} has the name {name:?}; choose another one")),
            None if shard.kind != ShardKind::TASKS => return refuse("only shards of kind tasks can"),
            None if self.buckets.is_retiring(id) => return refuse("it is being deleted"),
            None if share.len() < 2 => {
                return refuse("it has fewer than two buckets, and a bucket cannot be divided");
            }
            None => {}
        }
        let (new, placement) = (ShardId(self.next_shard), shard.placement.clone());
        self.create_empty_shard(ShardKind::TASKS, name, &placement)?;
        self.buckets.parents.insert(new, id);
        for bucket in &share[share.len().div_ceil(2)..] {
            self.buckets.place_mut(*bucket).wanted = new;
        }
        Ok(())
    }
}
