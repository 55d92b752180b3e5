//! Says what was in rows that are lost, and which commands would need them.
//!
//! # Not here
//! - Going on without them: `salvage.rs`.

use std::collections::BTreeSet;
use std::ops::Range;

use z4_types::{BucketId, TaskId};

use crate::codec::change_of_tasks;
use crate::command::{Command, TargetTask, TaskRef};
use crate::lifecycle::index::state_row;
use crate::rows::key;
use crate::rows::prefetch::load_tasks;
use crate::workflow::unique_keys::holder;
use crate::{ReplicaFault, RowReader, TaskMachine};

/// How many queues are named.
const NAMED_MAX: usize = 5;
/// In a probe, a task counts once more for each so many bytes. Reading them takes as long as finding it.
const TASK_BYTES: usize = 8 << 10;

impl TaskMachine {
    /// Reads the tasks that an encoded command would change. An entry that meets lost rows stops the whole shard, so a
    /// leader tries this before it proposes a purge, a cancel, an import or a similar change.
    ///
    /// Stops after `tasks_max` tasks, and returns how many it has read. A large task counts as several.
    ///
    /// # Errors
    /// If storage fails.
    pub fn probe(
        &self,
        store: &dyn RowReader,
        encoded: &[u8],
        tasks_max: usize,
    ) -> Result<usize, ReplicaFault> {
        let Some(command) = change_of_tasks(encoded) else { return Ok(0) };
        let bucket = |queue| self.bucket(BucketId::of(queue));
        let mut ids = match &command {
            Command::Purge(purge) => {
                bucket(&purge.queue).map_or(Ok(Vec::new()), |bucket| bucket.purged_by(store, purge))?
            }
            Command::Cancel(ids) => ids.clone(),
            Command::Erase(erase) => erase.targets.iter().filter_map(|target| target.task()).collect(),
            Command::CancelIf(targets) | Command::PurgeIf(targets) | Command::RunNow(targets) => {
                self.ids_of(store, targets.iter().take(tasks_max))?
            }
            Command::Redrive(targets) => {
                self.ids_of(store, targets.iter().take(tasks_max).map(|(target, _)| target))?
            }
            Command::UpdateTask(update) => self.ids_of(store, [&update.target])?,
            Command::Import(import) => {
                let queue = bucket(&import.queue).and_then(|bucket| bucket.named(import.queue.as_str()));
                let here =
                    |id: TaskId| queue.map(|(number, _)| TaskId::new(id.created_at(), number, id.counter()));
                import.tasks.iter().filter_map(|(_, past)| here(past.id)).collect()
            }
            _ => Vec::new(),
        };

        // With damaged rows there is no `tasks_max`, and a command can name one large task thousands of times.
        let mut seen = BTreeSet::new();
        ids.retain(|id| tasks_max < usize::MAX || seen.insert(*id));

        // If the disk was known to be cold, `prefetch` has read the tasks that the command names.
        let mut is_loaded = store.is_cold() && !matches!(command, Command::Purge(_) | Command::Import(_));
        let mut tasks = 0;
        for (at, &id) in ids.iter().enumerate() {
            if tasks >= tasks_max {
                break;
            }
            if !is_loaded && store.is_cold() {
                load_tasks(store, &ids[at..ids.len().min(tasks_max)], |id| self.bucket(id));
                is_loaded = true;
            }

            state_row(store, id)?;
            tasks += 1 + store.get(&key::body(id))?.map_or(0, |body| body.len() / TASK_BYTES);
        }
        Ok(tasks)
    }

    fn ids_of<'t>(
        &self,
        store: &dyn RowReader,
        targets: impl IntoIterator<Item = &'t TargetTask>,
    ) -> Result<Vec<TaskId>, ReplicaFault> {
        let mut ids = Vec::new();
        for target in targets {
            match &target.which {
                TaskRef::Id(id) => ids.push(*id),
                TaskRef::Key { queue, key } => {
                    if let Some((number, _)) =
                        self.bucket(BucketId::of(queue)).and_then(|bucket| bucket.named(queue.as_str()))
                    {
                        ids.extend(holder(store, number, key)?.map(|holder| holder.id));
                    }
                }
            }
        }
        Ok(ids)
    }

    /// Names the tasks or the queues that may have had rows with these keys.
    #[must_use]
    pub fn describe(&self, gaps: &[Range<Vec<u8>>]) -> String {
        let body = |key: &[u8]| key::read_by_queue(key, 1).ok().filter(|_| key[0] == b'B');
        if let [gap] = gaps
            && let (Some(first), Some(last)) = (body(&gap.start), body(&gap.end))
            && let Some((queue, _)) = self.queue_of(last).filter(|_| first.queue() == last.queue())
        {
            return format!("the tasks of queue {queue} from {first} to {last}");
        }
        let is_hit = |[from, to]: [[u8; 3]; 2]| {
            gaps.iter().any(|gap| gap.start[..] < to[..] && from[..] < gap.end[..])
        };
        let hit = self.queues().into_iter().filter(|(name, _)| key::ranges(BucketId::of(name)).any(is_hit));
        let names: Vec<&str> = hit.map(|(name, _)| name.as_str()).collect();
        match names.len() {
            0 => "some rows of its queues".to_owned(),
            1..=NAMED_MAX => format!("some rows of the queues {}", names.join(", ")),
            all => format!(
                "some rows of the queues {} and {} more",
                names[..NAMED_MAX].join(", "),
                all - NAMED_MAX
            ),
        }
    }
}
