//! Lists queues with their statistics, and why they are paused.
//!
//! The names come from a frozen view of each shard, as in `ListQueues`. The statistics come from the thread of the
//! shard, which answers in microseconds, so we ask it about many queues at once.
//!
//! People look at this list when something is wrong. So if a shard has no leader, the answer has the queues of the
//! other shards, and names this one.

use std::time::Duration;

use tokio::task::JoinSet;
use z4_grpc::Call;
use z4_host::{Error, Route};
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_types::{BucketId, Kind, QueueName, ShardId};

use crate::messages;
use crate::moves::{Part, Unread};
use crate::tasks::{after, hex, page_size};

/// How many queues we ask a shard about at the same time.
const AT_ONCE: usize = 64;
/// How long we wait for a shard to elect a leader. If one shard does not, we do not wait for others, which
/// probably miss the same hosts.
const ELECTION: Duration = Duration::from_secs(1);

pub(super) async fn list(
    call: Call<'_>,
    request: v1::ListQueueStatsRequest,
) -> Result<v1::ListQueueStatsResponse, Failure> {
    after(&request.page_token)?;
    let limit = page_size(request.page_size);
    let (mut page, mut more, mut without_leader) = (Vec::<v1::QueueStatus>::new(), false, Vec::new());
    let mut unread = Unread::of(call, &request.shards, &request.buckets)?;
    while let Some(part) = unread.take(call) {
        let ask = v1::ListQueueStatsRequest {
            page_size: limit,
            page_token: request.page_token.clone(),
            shards: Vec::new(),
            buckets: part.buckets.as_bytes().to_vec().into(),
        };
        let patience = if without_leader.is_empty() { ELECTION } else { Duration::ZERO };
        let call_here = if call.door.route(part.shard) == Route::Nowhere {
            call.until(call.deadline.sooner(patience))
        } else {
            call
        };
        let reply = match call_here.serve(part.to, ask, |ask| here(call, part, ask)).await {
            Ok(reply) => reply,
            Err(failure) => {
                match unread.put_back(call, part, failure).await {
                    // If the call was forwarded, the first host has to see the error, because it looks for the leader again.
                    Err(failure) if failure.kind == Kind::Unavailable && !call.forwarded => {
                        without_leader.push(part.shard.0)
                    }
                    waited => waited?,
                }
                continue;
            }
        };
        more |= !reply.next_page_token.is_empty();
        page.extend(reply.queues);
        // The page is shortened after each shard, so that there are never more than two pages in memory.
        page.sort_by(|a, b| a.queue.cmp(&b.queue));
        more |= page.len() > limit as usize;
        page.truncate(limit as usize);
    }
    let next_page_token = page.last().filter(|_| more).map(|last| hex(last.queue.as_bytes()));
    Ok(v1::ListQueueStatsResponse {
        next_page_token: next_page_token.unwrap_or_default(),
        queues: page,
        shards_without_leader: without_leader,
        forwarded_to: String::new(),
    })
}

/// Lists the queues of one shard that this host leads.
async fn here(
    call: Call<'_>,
    Part { shard, buckets, .. }: Part,
    request: v1::ListQueueStatsRequest,
) -> Result<v1::ListQueueStatsResponse, Failure> {
    let after = after(&request.page_token)?;
    let limit = page_size(request.page_size) as usize;
    // We read one queue more than we return, to see whether there is a next page.
    let mut names = call.read(call.handle().queues_of(buckets, after, limit + 1)).await?;
    let more = names.len() > limit;
    names.truncate(limit);
    let last = names.last().filter(|_| more);
    let next_page_token = last.map(|(name, _)| hex(name.as_str().as_bytes())).unwrap_or_default();
    let mut queues = Vec::with_capacity(names.len());
    for some in names.chunks(AT_ONCE) {
        let mut asked = JoinSet::new();
        for (name, _) in some {
            asked.spawn(status(call.handle().clone(), shard, name.clone()));
        }
        let answers = async { asked.join_all().await.into_iter().collect::<Result<Vec<_>, Error>>() };
        queues.extend(call.read(answers).await?.into_iter().flatten());
    }
    queues.sort_by(|a: &v1::QueueStatus, b| a.queue.cmp(&b.queue));
    Ok(v1::ListQueueStatsResponse { queues, next_page_token, ..Default::default() })
}

/// Returns the status of a queue, or None if it has been deleted in the meantime.
async fn status(
    handle: z4_host::Handle,
    shard: ShardId,
    queue: QueueName,
) -> Result<Option<v1::QueueStatus>, Error> {
    let both = async {
        let (_, counts) = handle.queue_counts(queue.clone()).await?;
        let (_, setup) = handle.queue_setup(queue.clone()).await?;
        Ok((counts, setup))
    };
    match both.await {
        Ok((counts, setup)) => Ok(Some(v1::QueueStatus {
            queue: queue.as_str().to_owned(),
            shard: shard.0,
            stats: Some(messages::queue_stats(&counts)),
            pause: messages::pause(&setup),
        })),
        Err(Error::QueueNotFound(_)) => Ok(None),
        Err(Error::NotLeader(now)) if now != shard => Err(Error::BucketMoved(BucketId::of(&queue))),
        Err(error) => Err(error),
    }
}
