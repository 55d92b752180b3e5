//! Finds tasks by their key. All tasks of a queue are on one shard, so one question is enough.

use z4_tasks::TaskInfo;
use z4_types::{BucketId, Millis, QueueName};

use super::Handle;
use crate::error::Error;

impl Handle {
    /// Returns the task of `queue` that has `key`, as [`Handle::get`] does. If no unfinished task has this key,
    /// returns the last finished task that had it, as long as that task is kept.
    ///
    /// # Errors
    /// `KeyNotFound`, or as [`Handle::create`].
    pub async fn get_by_key(&self, queue: QueueName, key: String) -> Result<(Millis, TaskInfo), Error> {
        let bucket = BucketId::of(&queue);
        let (of, named) = (queue.clone(), key.clone());
        let (now, found) =
            self.read(bucket, move |tasks| z4_tasks::by_key(&tasks.rows(), &of, &named)).await?;
        found.map(|info| (now, info)).ok_or(Error::KeyNotFound { queue, key })
    }
}
