//! Calls about batches (ADR-0058). `batch.rs` in `z4-tasks` explains how they are counted.
//!
//! # Not here
//! - Callbacks, and carrying out a cancel or a retry: `leader_jobs/batches.rs`.

use std::collections::BTreeMap;
use std::iter::once;

use futures_util::future::join_all;
use z4_access::{Resource, TargetKind, Verb};
use z4_host::{Idempotency, RetryBackoff};
use z4_tasks::command::Command;
use z4_tasks::outcome::CommandRefusal;
use z4_tasks::{Batch, BatchCommand, BatchCounts, BucketBatchState, BucketBatchStates, OpenBatch};
use z4_types::{BucketId, ClusterVersion, ErrorKind, Failure, QueueName, TaskId};

use crate::call::CallContext;
use crate::refusals::{accepted, bad_token, refused};
use crate::rpc::{Proposal, Rpc, outcome};
use crate::service::Service;

/// How many batches a page has.
const PAGE: usize = 100;

/// The calls about batches. See [`CallContext::batches`].
#[derive(Clone, Copy)]
pub struct BatchApi<'a>(pub(crate) CallContext<'a>);

/// A batch with its counts.
#[derive(Debug, Clone)]
pub struct BatchStatus {
    /// The batch. Apart from the home, its queues are only those that the caller may read.
    pub batch: Batch,
    /// Its tasks. Those of different buckets are counted at slightly different moments.
    pub counts: BatchCounts,
}

/// How far a batch has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchState {
    /// It has not been closed.
    Open,
    /// It is closed, and has open tasks.
    Running,
    /// All tasks have ended, but some are dead.
    Failed,
    /// It has finished, and all tasks have succeeded.
    Succeeded,
    /// It has finished, but it or some of its tasks were cancelled.
    Cancelled,
}

static GET: Rpc<TaskId, Option<Batch>> = Rpc::new("batches.get", |context, id| {
    Box::pin(async move {
        Ok(context.read([id.bucket()], move |tasks| z4_tasks::batch(&tasks.rows(), id)).await?.1)
    })
});

static LIST: Rpc<(QueueName, bool, Option<TaskId>), Vec<Batch>> =
    Rpc::new("batches.list", |context, (queue, are_finished, after)| {
        Box::pin(context.view(BucketId::of(&queue).into(), move |rows, _| {
            Ok(z4_tasks::batches(rows, &queue, are_finished, after, PAGE)?)
        }))
    });

static PARTS: Rpc<(BucketId, Vec<TaskId>), BTreeMap<TaskId, Option<BucketBatchState>>> =
    Rpc::new("batches.parts", |context, (bucket, ids)| {
        let reading = context.read([bucket], move |tasks| {
            ids.into_iter().map(|id| Ok((id, z4_tasks::batch_part(&tasks.rows(), bucket, id)?))).collect()
        });
        Box::pin(async { Ok(reading.await?.1) })
    });

pub(crate) fn offer(service: &Service) {
    GET.offer(service);
    LIST.offer(service);
    PARTS.offer(service);
}

impl<'a> CallContext<'a> {
    /// Returns the calls about batches.
    #[must_use]
    pub fn batches(self) -> BatchApi<'a> {
        BatchApi(self.aside())
    }
}

impl BatchStatus {
    /// Returns how far the batch has come.
    #[must_use]
    pub fn state(&self) -> BatchState {
        let Self { batch, counts } = self;
        match batch.finished {
            Some(_) if batch.is_cancelled || counts.cancelled > 0 => BatchState::Cancelled,
            Some(_) => BatchState::Succeeded,
            None if !batch.is_closed => BatchState::Open,
            None if batch.has_ended && !batch.is_cancelled && counts.open == 0 && counts.dead > 0 => {
                BatchState::Failed
            }
            None => BatchState::Running,
        }
    }
}

impl BatchApi<'_> {
    /// Opens a batch, and returns its id. With a request id, the call is safe to repeat.
    pub async fn open(self, open: OpenBatch) -> Result<TaskId, Failure> {
        let bucket = BucketId::of(&open.queue);
        let repeat = Idempotency::safe_if(open.request.is_some());
        let proposal = self.0.prepare(&self.0.session.admit_batch(open)?, 0, false)?;
        accepted(self.0.propose(bucket, repeat, proposal, outcome!(BatchOpened)).await?)
    }

    /// Returns a batch with its counts.
    pub async fn get(self, id: TaskId) -> Result<BatchStatus, Failure> {
        let batch = self.find(&[Verb::Read, Verb::Push, Verb::Consume], id).await?;
        Ok(self.with_counts(vec![batch]).await?.remove(0))
    }

    /// Returns a page of the finished or unfinished batches of a queue, the oldest first, and the next page token.
    pub async fn list(
        self,
        queue: &QueueName,
        are_finished: bool,
        page_token: &str,
    ) -> Result<(Vec<BatchStatus>, String), Failure> {
        self.0.authorize(Verb::Read, Resource::Queue(queue.as_str()))?;
        let after =
            (!page_token.is_empty()).then(|| page_token.parse().map_err(|_| bad_token())).transpose()?;

        let page = self.0.ask(BucketId::of(queue), &LIST, (queue.clone(), are_finished, after)).await?;
        let next = page.get(PAGE - 1).map(|last| last.id.to_string()).unwrap_or_default();
        Ok((self.with_counts(page).await?, next))
    }

    /// Says that all tasks were added, so that the callbacks can come.
    pub async fn close(self, id: TaskId) -> Result<(), Failure> {
        self.find(&[Verb::Push], id).await?;
        self.step(id, BatchCommand::Close).await
    }

    /// Closes a batch. Its open and dead tasks are cancelled in the background.
    pub async fn cancel(self, id: TaskId) -> Result<(), Failure> {
        self.change_tasks(id, ("batch-cancelled", "cancel"), BatchCommand::Cancel).await
    }

    /// Has the dead tasks of a batch redriven in the background.
    pub async fn retry(self, id: TaskId) -> Result<(), Failure> {
        self.change_tasks(id, ("batch-retried", "retry"), BatchCommand::Retry).await
    }

    /// Prepares a push into a batch.
    pub(crate) async fn admit_push(self, id: TaskId, queue: &QueueName) -> Result<(), Failure> {
        let batch = self.find(&[Verb::Push, Verb::Consume], id).await?;

        // Only the queue's bucket can tell a repeated push from a new one. Its part refuses the new one.
        let has_seals = self.0.handle().registry().has_version(ClusterVersion::THIRD);
        if has_seals && batch.queues.contains(queue) {
            if batch.finished.is_some() {
                return Ok(());
            }
            if batch.is_cancelled {
                // The home's leader may not have told the part yet.
                let bucket = BucketId::of(queue);
                return self
                    .step(id, BatchCommand::Sweep { bucket, number: batch.sweeps, cancels: true })
                    .await;
            }
        }

        if batch.is_cancelled || batch.finished.is_some() {
            return Err(refused(&CommandRefusal::BatchFinished(id)));
        }
        if batch.is_full() && !batch.queues.contains(queue) {
            return Err(refused(&CommandRefusal::BatchTooWide(id)));
        }
        self.join(&batch, queue).await
    }

    /// Prepares the arrival of follow-ups in a batch. They were promised, so they also arrive if the batch is gone.
    pub(crate) async fn admit_follow_ups(self, id: TaskId, queue: &QueueName) -> Result<(), Failure> {
        let batch = self.0.ask(id.bucket(), &GET, id).await?;
        let Some(batch) = batch.filter(|batch| batch.finished.is_none()) else { return Ok(()) };

        if batch.has_room_for(queue, self.0.handle().registry().version_in_use()) {
            return self.join(&batch, queue).await;
        }

        // On cluster version 2, cancelling is the only way out for a batch that needs another part.
        if batch.has_part_for(queue) || batch.is_cancelled {
            Ok(())
        } else {
            Err(refused(&CommandRefusal::BatchTooWide(id)))
        }
    }

    /// Reads the parts of each batch, with one call for each bucket.
    pub(crate) async fn parts(self, batches: &[Batch]) -> Vec<Result<BucketBatchStates, Failure>> {
        let mut wanted = BTreeMap::<BucketId, Vec<TaskId>>::new();
        for batch in batches {
            for bucket in batch.buckets() {
                wanted.entry(bucket).or_default().push(batch.id);
            }
        }
        let ask = |(bucket, ids)| async move { (bucket, self.0.ask(bucket, &PARTS, (bucket, ids)).await) };
        let answers = BTreeMap::from_iter(join_all(Vec::from_iter(wanted.into_iter().map(ask))).await);

        let part = |batch: &Batch, bucket| match &answers[&bucket] {
            Ok(parts) => Ok((bucket, parts.get(&batch.id).cloned().flatten())),
            Err(failure) => Err(failure.clone()),
        };
        batches
            .iter()
            .map(|batch| batch.buckets().into_iter().map(|bucket| part(batch, bucket)).collect())
            .collect()
    }

    /// Proposes a step. Waits while a backup holds it back.
    pub(crate) async fn step(self, id: TaskId, step: BatchCommand) -> Result<(), Failure> {
        let bucket = step.bucket(id);
        let proposal = Proposal::own(&Command::Batch(id, step));
        let mut pauses = RetryBackoff::default();
        loop {
            match self.0.propose(bucket, Idempotency::Safe, proposal.clone(), outcome!(Changed)).await {
                Err(failure) if failure.kind == ErrorKind::Unavailable => {
                    self.0.pause(&mut pauses, failure).await?
                }
                answer => return accepted(answer?),
            }
        }
    }

    async fn join(self, batch: &Batch, queue: &QueueName) -> Result<(), Failure> {
        if batch.queues.contains(queue) {
            return Ok(());
        }
        self.step(batch.id, BatchCommand::OpenPart(BucketId::of(queue))).await?;
        let joined = self.step(batch.id, BatchCommand::Join(queue.clone())).await;

        // The home has never heard of this part, so nobody else would drop it.
        let is_too_late =
            joined.as_ref().is_err_and(|failure| failure.reason == z4_types::reason::BATCH_FINISHED);
        if is_too_late && !batch.has_part_for(queue) {
            drop(self.step(batch.id, BatchCommand::DropPart(BucketId::of(queue))).await);
        }
        joined
    }

    /// Returns a batch if the caller may do one of `verbs` to its home.
    async fn find(self, verbs: &[Verb], id: TaskId) -> Result<Batch, Failure> {
        self.0.authorize_tasks(verbs, once(id)).await?;
        self.0.service().require_open()?;
        accepted(self.0.ask(id.bucket(), &GET, id).await?.ok_or(CommandRefusal::BatchNotFound(id)))
    }

    async fn change_tasks(
        self,
        id: TaskId,
        (kind, verb): (&str, &str),
        step: BatchCommand,
    ) -> Result<(), Failure> {
        let batch = self.find(&[Verb::Change], id).await?;
        if !batch
            .queues
            .iter()
            .all(|queue| self.0.session.allows(Verb::Change, Resource::Queue(queue.as_str())))
        {
            return Err(self.0.session.deny(
                Verb::Change,
                TargetKind::Queues,
                &format!("all queues of batch {id}"),
            ));
        }
        let text = format!("{verb} batch {id} of queue {}", batch.queues[0]);
        self.0.audited(kind, text, self.step(id, step)).await
    }

    async fn with_counts(self, batches: Vec<Batch>) -> Result<Vec<BatchStatus>, Failure> {
        let unfinished = Vec::from_iter(batches.iter().filter(|batch| batch.finished.is_none()).cloned());
        let mut all_parts = self.parts(&unfinished).await.into_iter();

        let mut statuses = Vec::new();
        for mut batch in batches {
            let parts = match batch.finished {
                Some(_) => BucketBatchStates::new(),
                None => all_parts.next().expect("each unfinished batch has an answer")?,
            };
            // It may have finished meanwhile, and dropped its parts.
            if parts.values().any(Option::is_none) {
                batch = self.0.ask(batch.id.bucket(), &GET, batch.id).await?.unwrap_or(batch);
            }
            let counts = batch.finished.map_or_else(|| BatchCounts::of(&parts), |(_, counts)| counts);

            let home = batch.queues[0].clone();
            batch.queues.retain(|queue| {
                *queue == home || self.0.session.allows(Verb::Read, Resource::Queue(queue.as_str()))
            });
            statuses.push(BatchStatus { batch, counts });
        }
        Ok(statuses)
    }
}
