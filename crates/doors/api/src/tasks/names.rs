//! Finds out which tasks a request is about. One task is named by its id, or by queue and key. Several tasks are
//! named by their ids, by queue and keys, or by a filter.
//!
//! A queue is on one shard, so tasks that are named by their keys need one call there. Ids can be of any shard:
//! see `split.rs`.

use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::command::{Target, Which};
use z4_types::limits::{BATCH_TASKS_MAX, KEY_BYTES_MAX};
use z4_types::{BucketId, QueueName};

use super::split::check_count;
use crate::convert::{queue_name, task_id};

/// The fields by which a request can name several tasks.
pub(super) struct Names<'a> {
    pub(super) ids: &'a [String],
    pub(super) etags: &'a [String],
    pub(super) queue: &'a str,
    pub(super) keys: &'a [String],
    pub(super) selection: Option<&'a v1::Selection>,
}

impl Names<'_> {
    /// Returns the queue and the tasks if they are named by their keys.
    ///
    /// # Errors
    /// If they are named in two ways, or if a key is not valid.
    pub(super) fn by_key(self) -> Result<Option<(QueueName, Vec<Target>)>, Failure> {
        let Self { ids, etags, queue, keys, selection } = self;
        if keys.is_empty() && queue.is_empty() {
            return Ok(None);
        }
        if !ids.is_empty() || selection.is_some() {
            let what = "give either ids, or a queue and keys, or a selection, but not two of these";
            return Err(Failure::invalid("ids", reason::FIELD_INVALID, what));
        }
        if !etags.is_empty() {
            let what = "only works with ids; name the tasks by their ids, or leave out the etags";
            return Err(Failure::invalid("etags", reason::FIELD_INVALID, what));
        }
        check_count("keys", keys.len(), BATCH_TASKS_MAX)?;
        let queue = queue_name(queue, "queue")?;
        let target = |(index, key): (usize, &String)| {
            check(key, format_args!("keys[{index}]"))?;
            Ok(Target { which: Which::Key { queue: queue.clone(), key: key.clone() }, etag: None })
        };
        let targets = keys.iter().enumerate().map(target).collect::<Result<_, Failure>>()?;
        Ok(Some((queue, targets)))
    }
}

/// Returns the single task that a request is about, and its bucket.
///
/// # Errors
/// If it names no task, or names it in two ways.
pub(super) fn one(id: &str, queue: &str, key: &str) -> Result<(BucketId, Which), Failure> {
    if key.is_empty() && queue.is_empty() {
        let id = task_id(id, "id")?;
        return Ok((id.bucket(), Which::Id(id)));
    }
    if !id.is_empty() {
        let what = "give either the id, or queue and key, but not both";
        return Err(Failure::invalid("id", reason::FIELD_INVALID, what));
    }
    let queue = queue_name(queue, "queue")?;
    check(key, format_args!("key"))?;
    Ok((BucketId::of(&queue), Which::Key { queue, key: key.to_owned() }))
}

fn check(key: &str, field: std::fmt::Arguments<'_>) -> Result<(), Failure> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        let what = format_args!("has {} bytes; a key has 1 to {KEY_BYTES_MAX}", key.len());
        return Err(Failure::invalid(&field.to_string(), reason::FIELD_INVALID, what));
    }
    Ok(())
}
