//! List the queues, and get the counters of one.

use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_types::{BucketId, QueueName};

use super::list::{bad_token, hex, page_size, unhex};
use crate::convert::queue_name;
use crate::messages;
use crate::moves::{Part, Unread};

/// Lists queues by name. The leader of each shard returns a whole page of its queues, and we return the first ones
/// by name of all these.
pub(super) async fn list(
    call: Call<'_>,
    request: v1::ListQueuesRequest,
) -> Result<v1::ListQueuesResponse, Failure> {
    after(&request.page_token)?;
    let limit = page_size(request.page_size);
    let mut page: Vec<v1::Queue> = Vec::new();
    let mut more = false;
    let mut unread = Unread::of(call, &request.shards, &request.buckets)?;
    while let Some(part) = unread.take(call) {
        let ask = v1::ListQueuesRequest {
            page_size: limit,
            page_token: request.page_token.clone(),
            shards: Vec::new(),
            buckets: part.buckets.as_bytes().to_vec().into(),
        };
        let reply = match call.serve(part.to, ask, |ask| here(call, part, ask)).await {
            Ok(reply) => reply,
            Err(failure) => {
                unread.put_back(call, part, failure).await?;
                continue;
            }
        };
        more |= !reply.next_page_token.is_empty();
        page.extend(reply.queues);
        // The page is shortened after each shard, so that there are never more than two pages in memory.
        page.sort_by(|a, b| a.name.cmp(&b.name));
        more |= page.len() > limit as usize;
        page.truncate(limit as usize);
    }
    let next_page_token = page.last().filter(|_| more).map(|queue| hex(queue.name.as_bytes()));
    Ok(v1::ListQueuesResponse {
        next_page_token: next_page_token.unwrap_or_default(),
        queues: page,
        forwarded_to: String::new(),
    })
}

/// Lists the queues of one shard that this host leads.
async fn here(
    call: Call<'_>,
    Part { shard, buckets, .. }: Part,
    request: v1::ListQueuesRequest,
) -> Result<v1::ListQueuesResponse, Failure> {
    let after = after(&request.page_token)?;
    let limit = page_size(request.page_size) as usize;
    // We read one queue more than we return, to see whether there is a next page.
    let mut page = call.read(call.handle().queues_of(buckets, after, limit + 1)).await?;
    let more = page.len() > limit;
    page.truncate(limit);
    let last = page.last().filter(|_| more);
    Ok(v1::ListQueuesResponse {
        next_page_token: last.map(|(name, _)| hex(name.as_str().as_bytes())).unwrap_or_default(),
        queues: page.iter().map(|(name, stats)| messages::queue(name.as_str(), shard, stats, None)).collect(),
        forwarded_to: String::new(),
    })
}

pub(super) async fn get(
    call: Call<'_>,
    request: v1::GetQueueRequest,
) -> Result<v1::GetQueueResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let bucket = BucketId::of(&queue);
    let local = |_| async move {
        let shard = call.handle().shard_of(&queue);
        let (_, counts) = call.read(call.handle().queue_counts(queue.clone())).await?;
        Ok(v1::GetQueueResponse {
            queue: Some(messages::queue(queue.as_str(), shard, &counts.stats, counts.due.oldest_due)),
            forwarded_to: String::new(),
        })
    };
    call.serve(bucket, request, local).await
}

/// Reads a page token: the name of the last queue on the previous page.
pub(crate) fn after(token: &str) -> Result<Option<QueueName>, Failure> {
    if token.is_empty() {
        return Ok(None);
    }
    let name = unhex(token).and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(bad_token)?;
    QueueName::new(&name).map(Some).map_err(|_| bad_token())
}
