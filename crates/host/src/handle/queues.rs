//! Calls about queues and their groups: settings, pauses, purges, counters, and what keeps tasks from running.

use z4_tasks::command::{Command, Pause, Purge, SetGroup, SetQueue};
use z4_tasks::outcome::{Outcome, Purged, QueueSet, Refusal};
use z4_tasks::{GroupCursor, GroupInfo, GroupPage, GroupSettings, encode};
use z4_types::{BucketId, Duration, Millis, QueueName, TaskId};

use super::{Handle, REQUEST_OVERHEAD};
use crate::error::{Error, RETRY_AFTER};
use crate::machine::TasksShown;
use crate::rows::RowsRef;
use crate::shard::{Held, QueueCounts, QueueSetup, TaskProposal};

impl Handle {
    /// Creates a queue or changes its settings.
    ///
    /// # Errors
    /// As [`Handle::create`]. After `Unknown`, read the settings to find out whether they were changed.
    pub async fn set_queue(&self, set: SetQueue) -> Result<Result<QueueSet, Refusal>, Error> {
        let queue = set.queue.clone();
        match self.manage(&queue, &Command::SetQueue(Box::new(set))).await? {
            Outcome::QueueSet(answer) => Ok(answer),
            _ => unreachable!("an outcome is of its command's kind"),
        }
    }

    /// Deletes a queue that has no tasks.
    ///
    /// # Errors
    /// As [`Handle::set_queue`].
    pub async fn delete_queue(
        &self,
        queue: QueueName,
        etag: Option<u64>,
    ) -> Result<Result<(), Refusal>, Error> {
        let command = Command::DeleteQueue { queue: queue.clone(), etag };
        match self.manage(&queue, &command).await? {
            Outcome::QueueDeleted(answer) => Ok(answer),
            _ => unreachable!("an outcome is of its command's kind"),
        }
    }

    /// Pauses or resumes the deliveries of a queue.
    ///
    /// # Errors
    /// As [`Handle::set_queue`].
    pub async fn pause_queue(&self, pause: Pause) -> Result<Result<(), Refusal>, Error> {
        let queue = pause.queue.clone();
        match self.manage(&queue, &Command::Pause(pause)).await? {
            Outcome::QueuePaused(answer) => Ok(answer),
            _ => unreachable!("an outcome is of its command's kind"),
        }
    }

    /// Deletes a batch of the tasks of a queue.
    ///
    /// # Errors
    /// As [`Handle::set_queue`]. After `Unknown` the batch may have been deleted. A repeated call deletes what is
    /// left.
    pub async fn purge(&self, purge: Purge) -> Result<Result<Purged, Refusal>, Error> {
        let queue = purge.queue.clone();
        match self.manage(&queue, &Command::Purge(purge)).await? {
            Outcome::Purged(answer) => Ok(answer),
            _ => unreachable!("an outcome is of its command's kind"),
        }
    }

    /// Returns the settings of a queue, the values that result from them, and the wall time of the answer. This does
    /// not create the queue. Linearizable.
    ///
    /// # Errors
    /// `QueueNotFound`, or as [`Handle::create`].
    pub async fn queue_setup(&self, queue: QueueName) -> Result<(Millis, QueueSetup), Error> {
        let (bucket, asked) = (BucketId::of(&queue), queue.clone());
        let (now, setup) = self.read(bucket, move |tasks| Ok(tasks.shard.setup(&asked))).await?;
        if setup.exists { Ok((now, setup)) } else { Err(Error::QueueNotFound(queue)) }
    }

    /// Returns the default lease duration of `queue`, for consumers that do not ask for one.
    ///
    /// # Errors
    /// As [`Handle::create`].
    pub async fn lease_duration(&self, queue: QueueName) -> Result<Duration, Error> {
        let bucket = BucketId::of(&queue);
        let (_, setup) = self.read(bucket, move |tasks| Ok(tasks.shard.setup(&queue))).await?;
        Ok(setup.config.effective.lease_duration)
    }

    /// Returns the counters of a queue, and the wall time of the answer. This takes the same time for any backlog.
    /// Linearizable.
    ///
    /// # Errors
    /// As [`Handle::queue_setup`].
    pub async fn queue_counts(&self, queue: QueueName) -> Result<(Millis, QueueCounts), Error> {
        let (bucket, asked) = (BucketId::of(&queue), queue.clone());
        let count = move |TasksShown { shard, store, now }: TasksShown<'_>| {
            shard.counts(&RowsRef(store), &asked, now)
        };
        let (now, counts) = self.read(bucket, count).await?;
        counts.map(|counts| (now, counts)).ok_or(Error::QueueNotFound(queue))
    }

    /// Sets the limits of a group of tasks. The group can be empty. Returns its new limits.
    ///
    /// # Errors
    /// As [`Handle::set_queue`].
    pub async fn set_group(&self, set: SetGroup) -> Result<Result<GroupSettings, Refusal>, Error> {
        let queue = set.queue.clone();
        match self.manage(&queue, &Command::SetGroup(set)).await? {
            Outcome::GroupSet(answer) => Ok(answer),
            _ => unreachable!("an outcome is of its command's kind"),
        }
    }

    /// Returns a page with groups of a queue, and the wall time of the answer. Each page is linearizable.
    ///
    /// # Errors
    /// As [`Handle::queue_setup`].
    pub async fn groups_of(
        &self,
        queue: QueueName,
        after: Option<GroupCursor>,
        limit: usize,
    ) -> Result<(Millis, GroupPage), Error> {
        let (bucket, asked) = (BucketId::of(&queue), queue.clone());
        let groups =
            move |tasks: TasksShown<'_>| Ok(tasks.shard.machine().groups(&asked, after.as_ref(), limit));
        let (now, page) = self.read(bucket, groups).await?;
        page.map(|page| (now, page)).ok_or(Error::QueueNotFound(queue))
    }

    /// Returns a group, and the wall time of the answer. If the group has no tasks and no limits of its own, it has
    /// those of its queue. Linearizable.
    ///
    /// # Errors
    /// As [`Handle::queue_setup`].
    pub async fn group_of(&self, queue: QueueName, group: String) -> Result<(Millis, GroupInfo), Error> {
        let (bucket, asked) = (BucketId::of(&queue), queue.clone());
        let (now, info) =
            self.read(bucket, move |tasks| Ok(tasks.shard.machine().group(&asked, &group))).await?;
        info.map(|info| (now, info)).ok_or(Error::QueueNotFound(queue))
    }

    /// Returns what keeps the tasks of a queue from running, and the wall time of the answer. Linearizable.
    ///
    /// # Errors
    /// As [`Handle::queue_setup`].
    pub async fn explain_queue(&self, queue: QueueName) -> Result<(Millis, Held), Error> {
        let (bucket, asked) = (BucketId::of(&queue), queue.clone());
        let held = move |tasks: TasksShown<'_>| tasks.shard.held(&tasks.rows(), &asked, tasks.now);
        let (now, held) = self.read(bucket, held).await?;
        held.map(|held| (now, held)).ok_or(Error::QueueNotFound(queue))
    }

    /// Returns the result that was sent with the ack of a task, or None if there was none or it is not kept any more.
    /// Linearizable.
    ///
    /// # Errors
    /// `NoSuchShard`, or as [`Handle::create`].
    pub async fn result(&self, id: TaskId) -> Result<Option<bytes::Bytes>, Error> {
        let bucket = id.bucket();
        Ok(self.read(bucket, move |tasks| z4_tasks::result(&tasks.rows(), id)).await?.1)
    }

    /// Proposes a command about a queue. Such commands can use reserved memory, because they are small and
    /// somebody waits for them.
    pub(super) async fn manage(&self, queue: &QueueName, command: &Command) -> Result<Outcome, Error> {
        self.refuse_if_idle()?;
        let (encoded, grows) = (encode(command), command.grows());
        let bytes = encoded.len() + REQUEST_OVERHEAD;
        let permit = self.shared.budget.take_freeing(bytes).ok_or(Error::Overloaded(RETRY_AFTER))?;
        let proposal = |reply| TaskProposal { encoded, grows, due_now: None, reply, permit };
        self.ask(self.shard_of(queue), Some, proposal).await
    }
}
