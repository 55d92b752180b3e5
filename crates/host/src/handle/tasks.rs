//! Calls that change existing tasks, or explain them: update, cancel, redrive, run now, explain.
//!
//! Each call takes many tasks of any shards, and returns an answer for each. Tasks can be named with an etag. An
//! update contains a payload, so each one is a command of its own. All commands that are waiting share a log entry.

use z4_tasks::command::{Command, Target, UpdateTask, Which};
use z4_tasks::encode;
use z4_tasks::outcome::{Outcome, Refusal, Updated};
use z4_types::{BucketId, Duration, Millis};

use super::{Handle, ITEM_OVERHEAD, Place, shard_at, unless_all_moved};
use crate::error::{Error, RETRY_AFTER};
use crate::machine::TasksShown;
use crate::shard::{Explained, TaskProposal, Write, reply};

/// Returns how to find the shard of a task.
fn place_of(target: &Target) -> Place<'_> {
    match &target.which {
        Which::Id(id) => Place::Task(*id),
        Which::Key { queue, .. } => Place::Queue(queue),
    }
}

impl Handle {
    /// Changes tasks that are waiting. Returns an answer for each.
    ///
    /// # Errors
    /// As [`Handle::create`], for the whole call. After `Unknown` some tasks may have been changed; compare their
    /// etags to find out.
    pub async fn update_tasks(
        &self,
        updates: Vec<UpdateTask>,
    ) -> Result<Vec<Result<Updated, Refusal>>, Error> {
        self.refuse_if_idle()?;
        let registry = self.registry();
        let mut prepared = Vec::with_capacity(updates.len());
        // Memory is reserved for all of them before the first call. So if the answer is "overloaded", nothing was
        // proposed.
        for update in updates {
            let shard = shard_at(&registry, place_of(&update.target));
            let command = Command::UpdateTask(Box::new(update));
            let (encoded, grows) = (encode(&command), command.grows());
            let bytes = encoded.len() + ITEM_OVERHEAD;
            let permit = self.shared.budget.take(bytes).ok_or(Error::Overloaded(RETRY_AFTER))?;
            prepared.push((shard, encoded, grows, permit));
        }
        let mut asked = Vec::with_capacity(prepared.len());
        for (shard, encoded, grows, permit) in prepared {
            let (reply, answer) =
                reply(|outcome| if let Outcome::Updated(answer) = outcome { Some(answer) } else { None });
            let proposal = TaskProposal { encoded, grows, due_now: None, reply, permit };
            self.send(shard, Write::Propose(proposal));
            asked.push(answer);
        }
        let mut answers = Vec::with_capacity(asked.len());
        for one in asked {
            answers.push(match one.await.unwrap_or(Err(Error::Unknown)) {
                Err(Error::BucketMoved(bucket)) => Err(Refusal::BucketMoved(bucket)),
                answer => answer.map_err(Error::about_bucket)?,
            });
        }
        unless_all_moved(answers)
    }

    /// Cancels tasks. If an etag is given, the task must have it. Returns an answer for each, in the same order.
    ///
    /// # Errors
    /// As [`Handle::settle`].
    pub async fn cancel_if(&self, tasks: Vec<Target>) -> Result<Vec<Result<(), Refusal>>, Error> {
        let take = |outcome| match outcome {
            Outcome::Cancelled(answers) => Some(answers),
            _ => None,
        };
        self.by_shard(tasks, place_of, |_| 0, Command::CancelIf, take).await
    }

    /// Redrives dead tasks: each gets all its attempts again, and is due after its delay. Returns when each task is
    /// due, in the same order.
    ///
    /// # Errors
    /// As [`Handle::settle`]. If the call is repeated, the tasks are not dead any more.
    pub async fn redrive(
        &self,
        tasks: Vec<(Target, Duration)>,
    ) -> Result<Vec<Result<Millis, Refusal>>, Error> {
        let take = |outcome| match outcome {
            Outcome::Redriven(answers) => Some(answers),
            _ => None,
        };
        self.by_shard(tasks, |task| place_of(&task.0), |_| 0, Command::Redrive, take).await
    }

    /// Makes waiting tasks due now. Returns an answer for each, in the same order.
    ///
    /// # Errors
    /// As [`Handle::settle`].
    pub async fn run_now(&self, tasks: Vec<Target>) -> Result<Vec<Result<Updated, Refusal>>, Error> {
        let take = |outcome| match outcome {
            Outcome::MadeDue(answers) => Some(answers),
            _ => None,
        };
        self.by_shard(tasks, place_of, |_| 0, Command::RunNow, take).await
    }

    /// Returns why a task is not running, and the wall time of the answer. Linearizable.
    ///
    /// # Errors
    /// `TaskNotFound`, `KeyNotFound`, `NoSuchShard`, or as [`Handle::create`].
    pub async fn explain(&self, which: Which) -> Result<(Millis, Explained), Error> {
        let bucket = match &which {
            Which::Id(id) => id.bucket(),
            Which::Key { queue, .. } => BucketId::of(queue),
        };
        let asked = which.clone();
        let explain = move |tasks: TasksShown<'_>| tasks.shard.explain(&tasks.rows(), &asked, tasks.now);
        let (now, found) = self.read(bucket, explain).await?;
        found.map(|explained| (now, explained)).ok_or(match which {
            Which::Id(id) => Error::TaskNotFound(id),
            Which::Key { queue, key } => Error::KeyNotFound { queue, key },
        })
    }
}
