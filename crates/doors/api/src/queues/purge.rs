//! Purge a queue, batch by batch.
//!
//! Only the tasks that exist when the first call comes are purged. Each batch is an entry of its own, and others
//! are served between the batches. The answer comes well before the deadline (`batches.rs`). If there is more to
//! do, it contains a token, which says where the next call has to continue, and which tasks are too new.

use tokio::time::Instant;
use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::command::{Purge, PurgeCursor};
use z4_types::{BucketId, QueueName, TaskId, TaskStates};

use super::accepted;
use crate::batches::Batches;
use crate::convert::{purge_states, queue_name};
use crate::tasks::{bad_token, hex, unhex};

/// How many tasks one batch deletes. That takes the shard about a millisecond, for which others have to wait.
const BATCH: u32 = 128;
/// After each batch, a purge pauses this many times as long as the batch took, because it is not urgent.
const REST: u32 = 2;

pub(super) async fn purge(
    call: Call<'_>,
    request: v1::PurgeQueueRequest,
) -> Result<v1::PurgeQueueResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let states = purge_states(&request.states)?;
    let from = Position::of(&request.page_token)?;
    let bucket = BucketId::of(&queue);
    let local = |request: v1::PurgeQueueRequest| async move {
        here(Batches::of(call, &request.page_token), queue, states, from).await
    };
    // With a page token, only tasks that were there at first are purged. So it can be repeated.
    call.repeatable(!request.page_token.is_empty()).serve(bucket, request, local).await
}

async fn here(
    batches: Batches<'_>,
    queue: QueueName,
    states: TaskStates,
    from: Option<Position>,
) -> Result<v1::PurgeQueueResponse, Failure> {
    let call = batches.call;
    let mut at = match from {
        Some(from) => from,
        None => {
            let (_, setup) = call.read(call.handle().queue_setup(queue.clone())).await?;
            Position { before: setup.next_task, after: None }
        }
    };
    let mut purged = 0;
    loop {
        let began = Instant::now();
        let (before, after) = (at.before, at.after.clone());
        let batch = Purge { queue: queue.clone(), states, before, limit: BATCH, after };
        let answer = call.write(call.handle().purge(batch)).await.and_then(accepted);
        let done = match answer {
            Ok(done) => done,
            Err(failure) if batches.is_part(&failure, purged > 0) => return Ok(at.part(purged)),
            Err(failure) => return Err(failure),
        };
        purged += u64::from(done.count);
        let Some(next) = done.next else {
            return Ok(v1::PurgeQueueResponse { purged, ..Default::default() });
        };
        at.after = Some(next);
        if !batches.rest(began.elapsed() * REST).await {
            return Ok(at.part(purged));
        }
    }
}

/// How far a purge has come. The page token contains this.
struct Position {
    /// Tasks with this id or a larger one are not deleted: they were created after the purge had begun.
    before: TaskId,
    /// The last task that was deleted, after which the next call continues.
    after: Option<PurgeCursor>,
}

impl Position {
    /// Reads the page token of a purge. Returns None if it is empty.
    fn of(token: &str) -> Result<Option<Self>, Failure> {
        if token.is_empty() {
            return Ok(None);
        }
        let bytes = unhex(token).ok_or_else(bad_token)?;
        let (before, after) = bytes.split_first_chunk().ok_or_else(bad_token)?;
        let after = match after {
            [] => None,
            after => Some(PurgeCursor::from_bytes(after).ok_or_else(bad_token)?),
        };
        Ok(Some(Self { before: TaskId(u128::from_be_bytes(*before)), after }))
    }

    /// Returns the answer for a purge that is not finished.
    fn part(&self, purged: u64) -> v1::PurgeQueueResponse {
        let after = self.after.as_ref().map(PurgeCursor::to_bytes).unwrap_or_default();
        let next_page_token = hex(&[&self.before.0.to_be_bytes(), &after[..]].concat());
        v1::PurgeQueueResponse { purged, next_page_token, ..Default::default() }
    }
}
