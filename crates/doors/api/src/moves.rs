//! Hides from callers that buckets move between shards (ADR-0022).
//!
//! For a moment no shard serves a moving bucket, and after that this host may still ask the old one. The answer is then
//! BUCKET_MOVED, and nothing was done. So the host that the client has called waits a little and starts the call again.
//!
//! # Not here
//! - Batches with tasks of many buckets, of which only some items are repeated: `tasks/split.rs`.
//! - Pull streams. They end, and the consumer connects again as it does after a change of leader.

use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;
use z4_grpc::{Call, Destination, Pauses};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_types::{BucketId, BucketSet, ShardId};

/// Calls `method`, and calls it again as long as the bucket is moving and there is time.
pub(crate) async fn follow<'a, R: Clone, Reply, Answer>(
    call: Call<'a>,
    request: R,
    method: impl Fn(Call<'a>, R) -> Answer,
) -> Result<Reply, Failure>
where
    Answer: Future<Output = Result<Reply, Failure>>,
{
    let mut pauses = Pauses::default();
    loop {
        let failure = match method(call, request.clone()).await {
            Err(failure) if should_repeat(call, &failure) => failure,
            answer => return answer,
        };
        pauses.wait(call, failure).await?;
    }
}

/// Reads what a call has just changed. The bucket may have moved since, so this is a call of its own, which can be
/// forwarded even if the first one was.
pub(crate) async fn read_back<'a, R: Clone, Reply, Answer>(
    call: Call<'a>,
    request: R,
    method: impl Fn(Call<'a>, R) -> Answer,
) -> Result<Reply, Failure>
where
    Answer: Future<Output = Result<Reply, Failure>>,
{
    follow(Call::begin(call.door, false).until(call.deadline), request, method).await
}

/// Returns how much longer a long poll may wait, so that a repeated call does not wait all over again. The call `began`
/// with the wait `asked`, of which it gets at most `max`.
pub(crate) fn wait_left(asked: z4_types::Duration, max: Duration, began: Instant) -> z4_types::Duration {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    z4_types::Duration(asked.0.min(millis(max)).saturating_sub(millis(began.elapsed())))
}

fn should_repeat(call: Call<'_>, failure: &Failure) -> bool {
    failure.reason == reason::BUCKET_MOVED && !call.forwarded
}

/// The buckets that a list of queues still has to read. Shards are asked at different times, so asking each for all
/// that it has could show a moving bucket twice or never.
pub(crate) struct Unread {
    buckets: BucketSet,
    pauses: Pauses,
}

/// Some buckets that one shard holds.
#[derive(Clone, Copy)]
pub(crate) struct Part {
    pub(crate) shard: ShardId,
    pub(crate) to: Destination,
    pub(crate) buckets: BucketSet,
}

impl Unread {
    /// Returns the buckets that a request asks for, by its fields `shards` and `buckets`.
    pub(crate) fn of(call: Call<'_>, shards: &[u32], buckets: &[u8]) -> Result<Self, Failure> {
        let registry = call.handle().registry();
        if !call.door.is_joined() {
            return Err(call.door.failure(&z4_host::Error::NotJoined));
        }
        if let Some(unknown) = shards.iter().find(|shard| !registry.has_task_shard(ShardId(**shard))) {
            let what = format_args!("there is no shard {unknown} with tasks; `z4t shard list` shows them");
            return Err(Failure::invalid("shards", reason::FIELD_INVALID, what));
        }
        let asked = if buckets.is_empty() { Some(BucketSet::ALL) } else { BucketSet::from_bytes(buckets) };
        let asked =
            asked.ok_or_else(|| Failure::invalid("buckets", reason::FIELD_INVALID, "must be left empty"))?;
        let is_named = |bucket: &BucketId| {
            shards.is_empty()
                || registry.buckets.holder(*bucket).is_some_and(|holder| shards.contains(&holder.0))
        };
        Ok(Self { buckets: asked.iter().filter(is_named).collect(), pauses: Pauses::default() })
    }

    /// Takes the buckets of one shard. A forwarded call is about one shard only.
    pub(crate) fn take(&mut self, call: Call<'_>) -> Option<Part> {
        let (first, registry) = (self.buckets.first()?, call.handle().registry());
        let shard = registry.buckets.holder(first)?;
        let held = if call.forwarded { BucketSet::ALL } else { registry.buckets.of(shard).collect() };
        let buckets = self.buckets.intersection(&held);
        self.buckets = self.buckets.without(&held);
        Some(Part { shard, to: Destination::Buckets(first), buckets })
    }

    /// Puts back a part that could not be read because of a move, and waits a little.
    ///
    /// # Errors
    /// `failure`, if it has another reason or if the time is up.
    pub(crate) async fn put_back(
        &mut self,
        call: Call<'_>,
        part: Part,
        failure: Failure,
    ) -> Result<(), Failure> {
        if !should_repeat(call, &failure) {
            return Err(failure);
        }
        self.pauses.wait(call, failure).await?;
        self.buckets = self.buckets.union(&part.buckets);
        Ok(())
    }
}
