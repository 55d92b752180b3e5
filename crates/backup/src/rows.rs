//! Looks into the rows of a backup: to cut them into requests, and to find the tasks of one queue.

use bytes::Bytes;
use z4_tasks::{ExportedSetup, MemoryStore, PauseInfo, RowStore as _, TaskMachine};
use z4_types::{BucketId, BucketSet, ByteReader, Failure, QueueName, ShardKind, TaskId};

use crate::{Backup, damaged};

pub(crate) const PIECE_BYTES: usize = 1 << 20;

pub(crate) fn row<'a>(rows: &mut ByteReader<'a>) -> Result<(&'a [u8], &'a [u8]), Failure> {
    rows.long_bytes("key")
        .and_then(|key| Ok((key, rows.long_bytes("value")?)))
        .map_err(|_| damaged("a row is malformed"))
}

/// Cuts rows into pieces of about a megabyte, none of which is empty.
///
/// # Errors
/// If they are malformed.
pub fn pieces(mut rows: Bytes) -> Result<Vec<Bytes>, Failure> {
    let mut pieces = Vec::new();
    while !rows.is_empty() {
        let mut read = ByteReader::new(&rows);
        while read.rest().len() > rows.len().saturating_sub(PIECE_BYTES) {
            row(&mut read)?;
        }
        let length = rows.len() - read.rest().len();
        pieces.push(rows.split_to(length));
    }
    Ok(pieces)
}

/// The tasks, settings and schedules that a queue has in a backup. They are all in memory.
pub struct SavedQueue {
    queue: QueueName,
    rows: MemoryStore,
    after: Option<TaskId>,
}

impl SavedQueue {
    /// Reads all task shards, and calls `progress` with the size of each part. None if there was no such queue.
    ///
    /// # Errors
    /// As [`Backup::read`].
    pub async fn find(
        backup: &Backup,
        queue: QueueName,
        mut progress: impl FnMut(u64),
    ) -> Result<Option<Self>, Failure> {
        let (bucket, mut found) = (BucketId::of(&queue), Vec::new());
        for shard in backup.manifest.shards.iter().filter(|shard| shard.kind == ShardKind::TASKS.as_str()) {
            let mut rows = MemoryStore::new();
            for part in &shard.parts {
                let bytes = backup.read(part).await?;
                let mut read = ByteReader::new(&bytes);
                while !read.rest().is_empty() {
                    let (key, value) = row(&mut read)?;
                    if z4_tasks::is_exported_row(key, bucket) {
                        rows.put(key, value);
                    }
                }
                progress(part.bytes);
            }
            // While a bucket moves, two shards have rows of it.
            let state = z4_tasks::move_state(&rows).map_err(damaged)?;
            let (_, complete) = state.claim(&BucketSet::from_iter([bucket]).without(&state.closed));
            if complete.contains(bucket) && z4_tasks::queue(&rows, &queue).map_err(damaged)?.is_some() {
                found.push((state.epoch(), rows));
            }
        }
        Ok(found.into_iter().max_by_key(|(epoch, _)| *epoch).map(|(_, rows)| Self {
            queue,
            rows,
            after: None,
        }))
    }

    /// Returns a line for the settings of the queue, and one for each group with settings and each schedule.
    ///
    /// # Errors
    /// If a row is malformed.
    pub fn setup_lines(&self) -> Result<Vec<String>, Failure> {
        let Self { queue, rows, .. } = self;
        let machine = TaskMachine::open(rows).map_err(damaged)?;
        let config = machine.config(queue).ok_or_else(|| damaged("the queue has no settings"))?;
        let mut lines = vec![ExportedSetup::of_queue(queue, config.settings)];

        let groups = machine.groups(queue, None, usize::MAX).into_iter().flat_map(|page| page.groups);
        lines.extend(groups.filter_map(|group| ExportedSetup::of_group(queue, group)));

        let mut after = None;
        loop {
            let page = z4_tasks::schedules(rows, queue, after.as_deref(), usize::MAX)
                .map_err(damaged)?
                .unwrap_or_default();
            let Some(last) = page.last() else { break };
            after = Some(last.name.clone());
            lines.extend(page.into_iter().map(ExportedSetup::of_schedule));
        }
        Ok(lines.iter().map(|line| serde_json::json!(line).to_string()).collect())
    }

    /// Returns the pause of the queue, if a person has made one.
    ///
    /// # Errors
    /// If a row is malformed.
    pub fn paused(&self) -> Result<Option<PauseInfo>, Failure> {
        let config = TaskMachine::open(&self.rows).map_err(damaged)?.config(&self.queue);
        Ok(config.and_then(|config| config.paused).filter(|paused| paused.until.is_none()))
    }

    /// Returns the next tasks as they would be exported, or None at the end. After that it begins again.
    ///
    /// # Errors
    /// If a row is malformed.
    pub fn next_lines(&mut self) -> Result<Option<Vec<String>>, Failure> {
        let lines = z4_tasks::export(&self.rows, &self.queue, self.after.take()).map_err(damaged)?;
        let Some(last) = lines.last() else { return Ok(None) };
        self.after = last.id.parse().ok();
        Ok(Some(lines.iter().map(|line| serde_json::to_string(line).expect("all keys are texts")).collect()))
    }
}
