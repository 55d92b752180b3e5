//! Saves and removes the tasks of a plan, one page after the other.
//!
//! Each page is listed again, so that its etags and its dependents are only moments old. Its tasks and dependents are
//! synced to the file. Then the host removes those whose etags still hold, and we strike the others out of the file.
//!
//! # Invariants
//! - A line is struck out only if its task is certain to have stayed. If an answer is lost, the file keeps too much.
//! # Caveats
//! - A dependent that is pushed between the listing of a page and its removal is cancelled without being saved.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::Value;
use z4_client::Client;
use z4_proto::removals::DependentGraph;
use z4_proto::v1::{ExportTasksByIdRequest, PlanRemovalRequest, PlannedTask, RemoveTasksRequest};

use super::{Plan, Removal, Tally, dependents, may_have_removed, warn_of_doubt};
use crate::failure::Failure;
use crate::output::Progress;
use crate::undo::{SavedLine, UndoFile};

/// How many passes may remove nothing before we give up. Tasks keep changing while a worker fails on them.
const FRUITLESS_PASSES_MAX: usize = 5;
/// A host exports no more tasks than this in one call.
const EXPORT_TASKS: usize = 1_000;
/// How long we wait for a dependent to be cancelled, and how often we look. It usually takes milliseconds.
const DEPENDENTS_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A removal that is under way.
pub(super) struct Sweep<'a> {
    client: &'a Client,
    removal: &'a Removal,
    plan: &'a Plan,
    file: Option<&'a mut UndoFile>,
    tally: &'a mut Tally,
    /// The tasks that were cancelled as dependents. They are saved and counted, but a later page may list them again.
    followed: BTreeSet<String>,
    /// Whether this pass may have left something that another can remove.
    is_incomplete: bool,
}

impl<'a> Sweep<'a> {
    pub(super) fn new(
        client: &'a Client,
        removal: &'a Removal,
        plan: &'a Plan,
        file: Option<&'a mut UndoFile>,
        tally: &'a mut Tally,
    ) -> Self {
        Self { client, removal, plan, file, tally, followed: BTreeSet::new(), is_incomplete: false }
    }

    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let mut progress = Progress::new(self.removal.done());
        let mut fruitless_passes = 0;
        while fruitless_passes < FRUITLESS_PASSES_MAX {
            let removed_before = self.tally.removed;
            let passed = self.pass(&mut progress).await;
            progress.clear();
            passed?;
            if !std::mem::take(&mut self.is_incomplete) {
                break;
            }
            fruitless_passes += usize::from(self.tally.removed == removed_before);
        }

        let Removal { queue, states, .. } = self.removal;
        let mut token = Some(self.plan.reserved_keys_token.clone()).filter(|token| !token.is_empty());
        while token.is_some() {
            token = self.client.purge_queue_part(queue, states, token.as_deref()).await?.next;
        }
        Ok(())
    }

    async fn pass(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        let mut request = self.plan.request.clone();
        loop {
            let mut page = self.client.plan_removal(request.clone()).await?;
            let mut seen = BTreeSet::new();
            page.tasks.retain(|task| self.plan.selects(&task.id) && seen.insert(task.id.clone()));
            self.page(page.tasks).await?;

            let removed = self.tally.removed;
            progress.at(removed, Some((removed as f64 / self.plan.ids.len().max(1) as f64).min(1.0)));
            if page.next_page_token.is_empty() {
                return Ok(());
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Removes dependents before their dependencies. A task with `--on-failure run` would otherwise be released, and
    /// could run or be saved without its dependencies. Tasks whose dependent is still there wait for the next pass.
    async fn page(&mut self, mut tasks: Vec<PlannedTask>) -> Result<(), Failure> {
        let of_page = dependents(self.client, ids_of(&tasks)).await?;
        if of_page.releasers(|id| self.plan.selects(id)).is_empty() {
            return self.layer(tasks, &of_page).await.map(drop);
        }

        let mut gone = BTreeSet::new();
        while !tasks.is_empty() {
            let layer = of_page.take_layer(&mut tasks, |id| self.plan.selects(id) && !gone.contains(id));
            if layer.is_empty() {
                self.is_incomplete = true;
                break;
            }

            // A long chain takes seconds. What we save and what we know about dependents must be only moments old.
            let of_layer = dependents(self.client, ids_of(&layer)).await?;
            gone.extend(self.layer(layer, &of_layer).await?);
        }
        Ok(())
    }

    /// Saves and removes tasks that release none of the others. Returns those that are gone, with their dependents.
    async fn layer(
        &mut self,
        mut tasks: Vec<PlannedTask>,
        dependents: &DependentGraph,
    ) -> Result<BTreeSet<String>, Failure> {
        // A task that has got a dependent since the preview stays, because the dependent would go with it.
        let is_new = |id: &&String| !self.plan.selects(id) && !self.plan.dependents.contains_key(*id);
        let spared =
            dependents.with_predecessors(dependents.cancelled.keys().filter(is_new).cloned().collect());
        tasks.retain(|task| !spared.contains(&task.id));

        let mut ids = Vec::from_iter(ids_of(&tasks).chain(dependents.exportable()));
        ids.retain(|id| !self.followed.contains(id));
        let mut places = BTreeMap::new();
        let mut removed = Vec::new();
        let saved = self.save(&ids, &mut places).await;
        let was_saved = saved.is_ok();
        let done = if was_saved { self.remove(&tasks, &mut removed).await } else { saved };

        let gone = dependents.with_dependents(removed.clone());
        self.count(&gone, &removed.into_iter().collect());
        let is_in_doubt = was_saved && matches!(&done, Err(Failure::Api(error)) if may_have_removed(error));
        if let Some(file) = &mut self.file {
            for (id, line) in places {
                if gone.contains(&id) {
                    file.confirm(line)?;
                } else if !is_in_doubt {
                    file.strike_out(line)?;
                }
            }
        }
        done?;

        let mut cancelled = dependents.exportable();
        cancelled.retain(|id| gone.contains(id));
        self.wait_until_cancelled(&cancelled).await?;
        Ok(gone)
    }

    /// Appends tasks to the file, and notes their `places` there.
    async fn save(
        &mut self,
        mut ids: &[String],
        places: &mut BTreeMap<String, SavedLine>,
    ) -> Result<(), Failure> {
        let Some(file) = &mut self.file else { return Ok(()) };
        while !ids.is_empty() {
            let lines = export_some(self.client, ids).await?;
            let answered = lines.len();
            let (found, lines): (Vec<_>, Vec<_>) =
                ids.iter().cloned().zip(lines).filter(|(_, line)| !line.is_empty()).unzip();
            places.extend(found.into_iter().zip(file.append(&lines)?));
            ids = &ids[answered..];
        }
        Ok(())
    }

    /// Removes the tasks that have not changed, and adds them to `removed`.
    async fn remove(&mut self, mut tasks: &[PlannedTask], removed: &mut Vec<String>) -> Result<(), Failure> {
        while !tasks.is_empty() {
            let PlanRemovalRequest { queue, states, filter, .. } = self.plan.request.clone();
            let request = RemoveTasksRequest { queue, states, filter, tasks: tasks.to_vec() };
            let answers = self.client.remove_tasks(request).await.inspect_err(|error| {
                if may_have_removed(error) {
                    warn_of_doubt(tasks.len());
                }
            })?;

            for (task, is_removed) in tasks.iter().zip(&answers.removed) {
                removed.extend(is_removed.then(|| task.id.clone()));
                self.is_incomplete |= !is_removed;
            }
            tasks = tasks.get(answers.removed.len()..).unwrap_or_default();
        }
        Ok(())
    }

    /// Counts the tasks that are `gone`. Those that were not `removed` directly have gone as dependents.
    fn count(&mut self, gone: &BTreeSet<String>, removed: &BTreeSet<String>) {
        for id in gone {
            if self.followed.contains(id) {
                continue;
            }
            let is_selected = self.plan.selects(id);
            self.tally.removed += u64::from(is_selected);
            self.tally.dependents += u64::from(!is_selected);

            if !removed.contains(id) {
                self.followed.insert(id.clone());
                // Its queue may keep it as cancelled, and a purge of everything must not leave that.
                self.is_incomplete |= is_selected;
            }
        }
    }

    /// Dependents are cancelled a moment after their tasks. An undo before that would find them, and then lose them.
    async fn wait_until_cancelled(&self, mut ids: &[String]) -> Result<(), Failure> {
        let is_blocked =
            |line: &str| serde_json::from_str::<Value>(line).is_ok_and(|task| task["state"] == "blocked");
        let mut advanced = Instant::now();
        while let Some(first) = ids.first() {
            let ended =
                export_some(self.client, ids).await?.iter().take_while(|line| !is_blocked(line)).count();
            if ended > 0 {
                ids = &ids[ended..];
                advanced = Instant::now();
            } else if advanced.elapsed() < DEPENDENTS_TIMEOUT {
                tokio::time::sleep(POLL_INTERVAL).await;
            } else {
                return Err(Failure::NotServing(format!(
                    "dependent task {first} is not cancelled yet; see `z4t status`"
                )));
            }
        }
        Ok(())
    }
}

fn ids_of(tasks: &[PlannedTask]) -> impl Iterator<Item = String> {
    tasks.iter().map(|task| task.id.clone())
}

/// Returns the lines of the first of these tasks. The line of a task that is gone is empty.
async fn export_some(client: &Client, ids: &[String]) -> Result<Vec<String>, Failure> {
    let request = ExportTasksByIdRequest { ids: ids.iter().take(EXPORT_TASKS).cloned().collect() };
    let mut lines = client.export_tasks_by_id(request).await?.lines;
    lines.truncate(ids.len());
    Ok(lines)
}
