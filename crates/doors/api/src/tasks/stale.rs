//! Stale reads: get and list tasks from this host's replica, without asking the leader.
//!
//! The page token of a normal list only says where the page ended. This is enough, because each page contains
//! everything that was confirmed before. The pages of a stale list can come from different hosts, and some
//! replicas are behind others. Suppose the first page comes from a replica that has a new task, which belongs on
//! the second page, and the second page comes from a replica that does not have it yet. Then the list misses this
//! task. So the token also says which index the replica had applied, and which time told scheduled tasks from due
//! ones. No later page is older than that.
//!
//! # Invariants
//! - Within a list, the applied index and the time never go back, whichever hosts answer.
//! # Not here
//! - Which host answers: [`Call::serve_stale`].

use z4_grpc::Call;
use z4_host::{Freshness, ListRequest, Test};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::PageToken;
use z4_types::{BucketId, Index, Kind, Millis, QueueName, ShardId, TaskId};

use super::list::{Query, bad_token, hex, unhex};
use crate::convert::timestamp;
use crate::filters::{self, Wanted};
use crate::messages;

/// The first byte of the page token of a stale list, which any replica can answer. The tokens of normal lists
/// begin with 1.
const TOKEN_VERSION: u8 = 2;
/// How many bytes the token of a stale list has before the part that normal tokens also have: version, index, time
/// and move.
const TOKEN_HEAD: usize = 25;

/// Returns a task as the replica on this host knows it.
pub(super) async fn get(call: Call<'_>, id: TaskId) -> Result<v1::GetTaskResponse, Failure> {
    let (freshness, found) = call.read(call.handle().get_stale(id)).await?;
    let Some((info, result)) = found else {
        let shard = call.handle().shard_of_bucket(id.bucket());
        let what = format!("task {id} {}", not_there(call, shard, freshness));
        return Err(Failure::new(Kind::NotFound, reason::TASK_NOT_FOUND, what));
    };
    let mut task = messages::task(info, freshness.now);
    task.result = result.unwrap_or_default();
    Ok(v1::GetTaskResponse {
        task: Some(task),
        freshness: Some(message(call, freshness)),
        forwarded_to: String::new(),
    })
}

/// Returns a page of the tasks of a queue. The state that it shows is not older than that of the previous page.
pub(super) async fn list(
    call: Call<'_>,
    queue: QueueName,
    request: v1::ListTasksRequest,
) -> Result<v1::ListTasksResponse, Failure> {
    let query = Query::of(&request)?;
    let before = Position::of(&request.page_token)?;
    let shard = call.handle().shard_of(&queue);
    let arrival = || call.handle().registry().buckets.since(BucketId::of(&queue));
    let (since, not_before) = (arrival(), before.now);
    // The indexes of different shards cannot be compared. But any state after a move is newer than all before it.
    let at_least = if since == before.since { before.applied } else { Index(0) };
    let asked = ListRequest {
        queue: queue.clone(),
        filter: query.filter,
        after: before.after,
        limit: query.limit,
        test: None,
    };
    let text = request.filter.clone();
    let wanted_at = move |now: Millis| {
        let now = now.max(not_before);
        match filters::wanted(&text, query.filter_at(now), now) {
            Ok(Some(Wanted { filter, test })) => (filter, test),
            // The filter was checked before, so this means that no task can match.
            _ => (query.filter, Some(Test::new(|_| false))),
        }
    };
    let (freshness, page) = call.read(call.handle().list_stale(asked, at_least, wanted_at)).await?;
    if since < before.since || since != arrival() {
        return Err(call.door.failure(&z4_host::Error::NoReplica(shard)));
    }
    let Some(page) = page else {
        let what = format!("queue {queue} {}", not_there(call, shard, freshness));
        return Err(Failure::new(Kind::NotFound, reason::QUEUE_NOT_FOUND, what));
    };
    let now = freshness.now.max(not_before);
    let next = page.next.map(|token| Position { after: Some(token), applied: freshness.applied, now, since });
    Ok(v1::ListTasksResponse {
        tasks: page.tasks.into_iter().map(|task| messages::task(task, now)).collect(),
        next_page_token: next.map(Position::to_text).unwrap_or_default(),
        freshness: Some(message(call, freshness)),
        forwarded_to: String::new(),
    })
}

/// Where the previous page of a stale list ended, and how old it was. The page token contains this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position {
    /// The last task on the previous page. None for the first page.
    after: Option<PageToken>,
    /// The last log entry that was applied by the replica that has returned the previous page.
    applied: Index,
    /// The current time for the whole list. It decides which waiting tasks are shown as scheduled and which as due.
    now: Millis,
    /// The number of the move that had brought the queue to the shard of the previous page.
    since: u64,
}

impl Position {
    /// Reads a page token. It is empty for the first page.
    fn of(text: &str) -> Result<Self, Failure> {
        if text.is_empty() {
            return Ok(Self { after: None, applied: Index(0), now: Millis(0), since: 0 });
        }
        let bytes = unhex(text).ok_or_else(bad_token)?;
        if PageToken::from_bytes(&bytes).is_ok() {
            return Err(other_kind("comes from a list without `stale`"));
        }
        let (head, after) = bytes.split_at_checked(TOKEN_HEAD).ok_or_else(bad_token)?;
        let number = |from: usize| head[from..from + 8].try_into().map(u64::from_le_bytes);
        match (head[0], number(1), number(9), number(17), PageToken::from_bytes(after)) {
            (TOKEN_VERSION, Ok(applied), Ok(now), Ok(since), Ok(after)) => {
                Ok(Self { after: Some(after), applied: Index(applied), now: Millis(now), since })
            }
            _ => Err(bad_token()),
        }
    }

    fn to_text(self) -> String {
        let mut bytes = vec![TOKEN_VERSION];
        bytes.extend(self.applied.0.to_le_bytes());
        bytes.extend(self.now.0.to_le_bytes());
        bytes.extend(self.since.to_le_bytes());
        bytes.extend(self.after.iter().flat_map(|token| token.to_bytes()));
        hex(&bytes)
    }
}

/// Refuses the token of a stale list, for callers that need a normal one.
///
/// # Errors
/// If it is the token of a stale list.
pub(super) fn refuse_token(bytes: &[u8]) -> Result<(), Failure> {
    match bytes.first() {
        Some(&TOKEN_VERSION) => Err(other_kind("comes from a list with `stale`")),
        _ => Ok(()),
    }
}

fn other_kind(why: &str) -> Failure {
    let what = format_args!("{why}; continue with the same setting, or start again without a token");
    Failure::invalid("page_token", reason::PAGE_TOKEN_INVALID, what)
}

/// Returns the end of the error message if a task or queue does not exist on this replica. It says that a newer
/// replica may have it.
fn not_there(call: Call<'_>, shard: ShardId, freshness: Freshness) -> String {
    let host = &call.handle().identity().host;
    format!(
        "does not exist on host {host}, whose replica of shard {shard} is at entry {}. It may have been created since; try \
         without `stale`",
        freshness.applied
    )
}

fn message(call: Call<'_>, freshness: Freshness) -> v1::Freshness {
    v1::Freshness {
        host: call.handle().identity().host.0.clone(),
        applied: freshness.applied.0,
        time: Some(freshness.time).filter(|time| *time > Millis(0)).map(timestamp),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_can_be_read_back_and_one_of_another_list_is_refused() {
        let mut plain = vec![1];
        plain.extend([7; 24]);
        let after = PageToken::from_bytes(&plain).expect("a plain token");
        let position = Position { after: Some(after), applied: Index(300), now: Millis(5), since: 2 };
        let text = position.to_text();
        assert_eq!(Position::of(&text), Ok(position));
        assert!(refuse_token(&unhex(&text).expect("hexadecimal")).is_err());
        assert!(refuse_token(&plain).is_ok());
        let refused = Position::of(&hex(&plain)).expect_err("this is a token of a normal list");
        assert!(refused.message.contains("without `stale`"), "{refused:?}");
        for wrong in ["0", "02", "zz", &text[2..], &text[..text.len() - 2], &format!("{text}00")] {
            assert_eq!(Position::of(wrong), Err(bad_token()), "{wrong}");
        }
    }
}
