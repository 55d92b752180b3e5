//! The part of `purge --all` that removes the follow-ups on their way to the queue.
//!
//! They go before the queue's tasks, because they would arrive as soon as it has room.
//!
//! # Invariants
//! - A follow-up that arrives while it is being removed stays in the queue, and is struck out of the undo file.

use std::collections::{BTreeMap, BTreeSet};

use z4_client::{Client, ErrorKind, PurgeState};
use z4_proto::v1::{ListPendingTasksRequest, PendingTask, PlannedTask, RemoveTasksRequest};
use z4_types::reason;

use super::{may_have_removed, warn_of_doubt};
use crate::confirmation::Preview;
use crate::failure::Failure;
use crate::output::{self, Text, things};
use crate::undo::UndoFile;
use crate::verbs::queue_purge::ALL_STATES;
use crate::verbs::{queue_pending, task_erase};

/// The pending tasks that the preview has named for removal.
#[derive(Default)]
pub(super) struct PendingRemoval {
    queue: String,
    ids: BTreeSet<String>,
}

impl PendingRemoval {
    /// Chooses the tasks, and adds to the preview which of them go and which stay.
    pub(super) async fn plan(client: &Client, queue: &str, can_undo: bool, preview: &mut Preview) -> Self {
        let mut removal = Self { queue: queue.to_owned(), ids: BTreeSet::new() };
        let tasks = match queue_pending::list(client, queue).await {
            Ok(tasks) => tasks,
            Err(error)
                if error.kind() == ErrorKind::Unsupported || error.reason() == reason::UPGRADE_NEEDED =>
            {
                return removal;
            }
            // The list needs all shards, but a purge must work while another shard is down.
            Err(error) => {
                preview.line(
                    "keeps",
                    Text::warn(format!("any pending follow-ups, which cannot be listed: {error}")),
                );
                return removal;
            }
        };

        let mut counts = BTreeMap::<(&str, String), u64>::new();
        for task in tasks {
            let line = if task.destination != queue {
                ("keeps", format!("for {}; purge that queue to remove them", task.destination))
            } else if can_undo && !task.batch.is_empty() {
                // An undo could not put them back into their batches (P22).
                ("keeps", "in batches; cancel the batches, or use --no-save".to_owned())
            } else {
                removal.ids.insert(task.id);
                ("removes", format!("from {}", task.source))
            };
            *counts.entry(line).or_default() += 1;
        }
        for ((verb, which), count) in counts {
            preview.line(verb, format!("{} {which}", things(count, "pending follow-up")));
        }
        removal
    }

    pub(super) fn count(&self) -> u64 {
        self.ids.len() as u64
    }

    /// Saves and removes the tasks that are still pending, and adds them to `removed`.
    pub(super) async fn run(
        &self,
        client: &Client,
        mut file: Option<&mut UndoFile>,
        removed: &mut u64,
    ) -> Result<(), Failure> {
        let mut page_token = (!self.ids.is_empty()).then(String::new);
        while let Some(token) = page_token {
            let request = ListPendingTasksRequest {
                queue: self.queue.clone(),
                export: file.is_some(),
                page_token: token,
            };
            let mut page = client.list_pending_tasks(request).await?;
            page.tasks.retain(|task| self.ids.contains(&task.id));

            for tasks in page.tasks.chunk_by(|one, other| one.source == other.source) {
                let source = &tasks[0].source;
                let done = if let Some(file) = &mut file {
                    self.save_and_remove(client, file, tasks, removed).await
                } else {
                    // Only an erasure can take a follow-up out of its batch.
                    let ids = tasks.iter().map(|task| task.id.clone()).collect();
                    let erased = task_erase::erase_ids(client, source, ids).await;
                    erased.map(|erased| *removed += erased).map_err(Failure::from)
                };
                match done {
                    Err(Failure::Api(error)) if error.kind() == ErrorKind::Denied => {
                        output::talk(format_args!("the follow-ups from {source} were not removed: {error}"));
                    }
                    done => done?,
                }
            }
            page_token = Some(page.next_page_token).filter(|token| !token.is_empty());
        }
        Ok(())
    }

    /// Confirms exactly those lines of the file whose tasks are known to never arrive.
    async fn save_and_remove(
        &self,
        client: &Client,
        file: &mut UndoFile,
        mut tasks: &[PendingTask],
        removed: &mut u64,
    ) -> Result<(), Failure> {
        let mut places =
            file.append(&Vec::from_iter(tasks.iter().map(|task| task.line.clone())))?.into_iter();
        while !tasks.is_empty() {
            let request = RemoveTasksRequest {
                queue: self.queue.clone(),
                states: ALL_STATES.into_iter().map(|state| PurgeState::from(state) as i32).collect(),
                filter: String::new(),
                tasks: tasks
                    .iter()
                    .map(|task| PlannedTask { id: task.id.clone(), etag: String::new() })
                    .collect(),
            };
            let answers = match client.remove_tasks(request).await {
                Ok(response) => response.removed,
                Err(error) if !may_have_removed(&error) => {
                    places.try_for_each(|place| file.strike_out(place))?;
                    return Err(error.into());
                }
                Err(error) => {
                    warn_of_doubt(tasks.len());
                    return Err(error.into());
                }
            };

            tasks = tasks.get(answers.len()..).unwrap_or_default();
            for (is_removed, place) in answers.into_iter().zip(&mut places) {
                if is_removed {
                    *removed += 1;
                    file.confirm(place)?;
                } else {
                    file.strike_out(place)?;
                }
            }
        }
        Ok(())
    }
}
