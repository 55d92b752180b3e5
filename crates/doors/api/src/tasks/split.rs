//! Splits a batch of settlements, cancels or redrives, because its tasks may be on several shards.
//!
//! An invalid item fails alone. The valid ones for shards that this host leads become one call on the host, which
//! usually is all there is. The others are forwarded to the leaders of their shards, all at the same time. Items
//! whose bucket is moving to another shard are sent again after a pause.
//!
//! # Invariants
//! - Errors have the position of their item in the caller's batch.
//! - If a part of a batch may have been done, the answer never says "nothing was done". The caller would repeat
//!   the call, and take the second answer for the first.

use std::future::Future;

use prost::{Message, Name};
use tokio::task::JoinSet;
use z4_grpc::{Call, Destination, Pauses};
use z4_host::{Registry, Route};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::outcome::Refusal;
use z4_types::{Kind, ShardId, TaskId};

use crate::status;

/// The result of a batch, or of the part of it that one host has handled.
#[derive(Debug, Default)]
pub(super) struct Split {
    /// The errors, each with the position of its item in the batch.
    pub(super) errors: Vec<v1::ItemError>,
    /// The address of the other host that has answered, if it was only one.
    pub(super) forwarded_to: String,
}

/// An item of a batch request, which says what to do with one task, such as to cancel it.
pub(super) trait Item: Clone + Send + 'static {
    /// The request with which another host is asked to handle a part of the batch.
    type Request: Name + Default + 'static;
    /// The type of the other host's answer to such a request.
    type Reply: Message + Default + 'static;

    /// Returns the task that this item is about.
    fn task(&self) -> TaskId;

    /// Returns a request with these items.
    fn request(items: Vec<Self>) -> Self::Request;

    /// Returns the items of a request.
    fn items(request: Self::Request) -> Result<Vec<Self>, Failure>;

    /// Handles the items on this host, and returns the errors with their positions.
    fn here(
        call: Call<'_>,
        items: Vec<Self>,
    ) -> impl Future<Output = Result<Vec<v1::ItemError>, Failure>> + Send;

    /// Reads the answer of another host.
    fn split(reply: Self::Reply) -> Split;

    /// Returns an answer with these errors.
    fn reply(errors: Vec<v1::ItemError>) -> Self::Reply;
}

/// Returns an error if a batch is empty or has more than `limit` items.
pub(super) fn check_count(field: &str, count: usize, limit: usize) -> Result<(), Failure> {
    if count == 0 {
        return Err(Failure::invalid(field, reason::BATCH_EMPTY, "holds nothing; give at least one"));
    }
    if count > limit {
        let what = format_args!("holds {count}; split it into batches of at most {limit}");
        return Err(Failure::invalid(field, reason::BATCH_TOO_LARGE, what));
    }
    Ok(())
}

/// Converts the refusals of the host into errors with positions.
pub(super) fn failures<T>(results: Vec<Result<T, Refusal>>) -> Vec<v1::ItemError> {
    let failed = |(index, result): (usize, Result<T, Refusal>)| {
        result.err().map(|why| status::refusal(&why).to_item(index))
    };
    results.into_iter().enumerate().filter_map(failed).collect()
}

/// Handles a batch. Valid items are sent to the hosts that lead their shards. Returns all errors with their positions.
///
/// # Errors
/// If the whole batch has failed, or if it is not known what has happened to a part of it.
pub(super) async fn each<I: Item>(
    call: Call<'_>,
    items: impl ExactSizeIterator<Item = Result<I, Failure>>,
) -> Result<Split, Failure> {
    let mut good = Vec::with_capacity(items.len());
    let mut positions = Vec::with_capacity(items.len());
    let mut errors = Vec::new();
    for (index, item) in items.enumerate() {
        match item {
            Ok(item) => {
                good.push(item);
                positions.push(index);
            }
            Err(failure) => errors.push(failure.to_item(index)),
        }
    }
    if good.is_empty() {
        return Ok(Split { errors, forwarded_to: String::new() });
    }
    let mut answer = if call.forwarded { once(call, good).await? } else { following(call, good).await? };
    errors.extend(answer.errors.drain(..).map(|error| moved(error, &positions)));
    errors.sort_by_key(|error| error.index);
    Ok(Split { errors, ..answer })
}

/// Handles valid items, and repeats those whose bucket is moving.
async fn following<I: Item>(call: Call<'_>, all: Vec<I>) -> Result<Split, Failure> {
    let (mut errors, mut pauses, count) = (Vec::new(), Pauses::default(), all.len());
    let mut left: Vec<usize> = (0..count).collect();
    let failed = |failure, left: usize| if left < count { in_part(failure) } else { failure };
    loop {
        let items = left.iter().map(|at| all[*at].clone()).collect();
        match once(call, items).await {
            Ok(answer) => {
                let all_errors = answer.errors.into_iter().map(|error| moved(error, &left));
                let (again, settled): (Vec<_>, Vec<_>) = all_errors.partition(|error| {
                    error.failure.as_ref().is_some_and(|why| why.reason == reason::BUCKET_MOVED)
                });
                errors.extend(settled);
                if again.is_empty() {
                    return Ok(Split { errors, forwarded_to: answer.forwarded_to });
                }
                left = again.iter().map(|error| error.index as usize).collect();
            }
            Err(failure) if failure.reason == reason::BUCKET_MOVED => {}
            Err(failure) => return Err(failed(failure, left.len())),
        }
        let failure = status::refusal(&Refusal::BucketMoved(all[left[0]].task().bucket()));
        pauses.wait(call, failure).await.map_err(|failure| failed(failure, left.len()))?;
    }
}

/// Handles valid items wherever their shards are led.
async fn once<I: Item>(call: Call<'_>, items: Vec<I>) -> Result<Split, Failure> {
    let registry = call.handle().registry();
    let elsewhere = elsewhere(call, &registry, &items);
    if elsewhere.is_empty() {
        return Ok(Split { errors: I::here(call, items).await?, forwarded_to: String::new() });
    }
    everywhere(call, &registry, items, &elsewhere).await
}

/// Returns which shards of these items are led by other hosts. Items whose shard does not exist are refused by
/// this host.
fn elsewhere<I: Item>(call: Call<'_>, registry: &Registry, items: &[I]) -> Vec<ShardId> {
    let mut seen = Vec::<(ShardId, bool)>::new();
    for item in items {
        let shard = registry.shard_of_task(item.task());
        if seen.iter().all(|(known, _)| *known != shard) {
            seen.push((shard, registry.is_known() && call.door.route(shard) != Route::Here));
        }
    }
    seen.into_iter().filter_map(|(shard, elsewhere)| elsewhere.then_some(shard)).collect()
}

/// A part of a batch: the positions of its items in the whole batch, and the items.
type Part<I> = (Vec<usize>, Vec<I>);

/// Sends each part of a batch to the host that has to handle it: this host, or the leaders of the shards in
/// `elsewhere`. All work at the same time.
async fn everywhere<I: Item>(
    call: Call<'_>,
    registry: &Registry,
    items: Vec<I>,
    elsewhere: &[ShardId],
) -> Result<Split, Failure> {
    let mut here: Part<I> = (Vec::new(), Vec::new());
    let mut there: Vec<Part<I>> = elsewhere.iter().map(|_| (Vec::new(), Vec::new())).collect();
    for (at, item) in items.into_iter().enumerate() {
        let shard = registry.shard_of_task(item.task());
        let part = match elsewhere.iter().position(|each| *each == shard) {
            Some(part) => &mut there[part],
            None => &mut here,
        };
        part.0.push(at);
        part.1.push(item);
    }
    let parts = there.len() + usize::from(!here.0.is_empty());
    let mut asked = JoinSet::new();
    for (positions, items) in there {
        let door = call.door.clone();
        let (deadline, forwarded) = (call.deadline, call.forwarded);
        asked.spawn(async move {
            let call = Call::begin(&door, forwarded).until(deadline);
            (positions, at_leader(call, items).await)
        });
    }
    let mut whole = Split::default();
    let (mut done, mut failed) = (0, None::<Failure>);
    let mut take = |positions: &[usize], answer: Result<Split, Failure>| match answer {
        Ok(answer) => {
            done += 1;
            whole.errors.extend(answer.errors.into_iter().map(|error| moved(error, positions)));
            whole.forwarded_to = answer.forwarded_to;
        }
        // The host that has forwarded several parts thought that they were one, so some bucket has moved.
        Err(failure)
            if parts > 1
                && (failure.reason == reason::BUCKET_MOVED
                    || call.forwarded && failure.kind == Kind::Unavailable) =>
        {
            let failure = Failure { reason: reason::BUCKET_MOVED.into(), ..failure };
            whole.errors.extend(positions.iter().map(|at| failure.to_item(*at)));
        }
        Err(failure) => failed = Some(failure),
    };
    if !here.0.is_empty() {
        let errors = I::here(call, here.1).await;
        take(&here.0, errors.map(|errors| Split { errors, forwarded_to: String::new() }));
    }
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok((positions, answer)) => take(&positions, answer),
            Err(_) => take(&[], Err(z4_grpc::defect("a part of a batch was not answered"))),
        }
    }
    if parts > 1 {
        whole.forwarded_to.clear();
    }
    match failed {
        None => Ok(whole),
        Some(failure) if done == 0 && parts == 1 => Err(failure),
        Some(failure) => Err(in_part(failure)),
    }
}

/// Sends a part of a batch to the leader of its shard.
async fn at_leader<I: Item>(call: Call<'_>, items: Vec<I>) -> Result<Split, Failure> {
    let local = |request| async move {
        // This host leads the shard now. The items were valid before, so they can be converted again.
        let items = I::items(request)?;
        // Or the bucket of the first item has just moved here without the others. Then the batch must be divided again.
        if !elsewhere(call, &call.handle().registry(), &items).is_empty() {
            return Err(status::refusal(&Refusal::BucketMoved(items[0].task().bucket())));
        }
        Ok(I::reply(I::here(call, items).await?))
    };
    call.serve(Destination::Buckets(items[0].task().bucket()), I::request(items), local).await.map(I::split)
}

/// Converts the position of an error: from the position in a part to the position in the whole batch.
fn moved(mut error: v1::ItemError, positions: &[usize]) -> v1::ItemError {
    let at = positions.get(error.index as usize).copied().unwrap_or_default();
    error.index = u32::try_from(at).unwrap_or(u32::MAX);
    error
}

/// Converts the failure of one part into the failure of the whole batch. The result must not say that nothing was
/// done, because the other parts may have been done.
fn in_part(failure: Failure) -> Failure {
    if !matches!(failure.kind, Kind::Unavailable | Kind::Overloaded) {
        return failure;
    }
    let what = format!(
        "only a part of the batch may have been done; it is safe to try again, and items that were done say so then: {}",
        failure.message
    );
    let wait = failure.retry_after.unwrap_or(z4_grpc::ELECTION_WAIT);
    Failure::new(Kind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, what).with_retry_after(wait)
}
