//! A purge or a cancel by filter that can be undone (ADR-0043).
//!
//! We go through the tasks twice. The first time only notes their ids and their dependents, for the preview. The second
//! time saves and removes them page by page (`sweep.rs`), and passes over everything that the first has not seen. So it
//! does not matter how long a person thinks about the question, or what producers and workers do meanwhile.
//!
//! # Caveats
//! - The ids are in memory, 16 bytes for each task.

mod pending;
mod sweep;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use z4_client::{Client, Error, ErrorKind, PurgeState, TaskId};
use z4_proto::removals::DependentGraph;
use z4_proto::v1::{Follower, PlanRemovalRequest};

use super::queue_purge::ALL_STATES;
use crate::confirmation::{ConfirmOptions, Preview, some_of, warn_of_nothing};
use crate::failure::Failure;
use crate::output::{self, Progress, Text, things};
use crate::session::Session;
use crate::undo::{UndoFile, UndoOptions};
use pending::PendingRemoval;
use sweep::Sweep;

const NO_PAYLOADS: &str = "you do not have permission to read the payloads";

/// Which tasks to remove.
pub(super) struct Removal {
    pub(super) queue: String,
    /// The states to purge. Empty for a cancel.
    pub(super) states: Vec<PurgeState>,
    /// The filter of a cancel.
    pub(super) filter: String,
}

/// What the preview names. Nothing else is removed.
#[derive(Default)]
struct Plan {
    /// Sorted.
    ids: Vec<TaskId>,
    /// The other tasks that are cancelled with them, by id.
    dependents: BTreeMap<String, Follower>,
    /// The tasks that stop waiting for them.
    released: BTreeSet<String>,
    bytes: u64,
    exportable: bool,
    has_batch_members: bool,
    /// Lists the tasks again, without newer ones.
    request: PlanRemovalRequest,
    reserved_keys_token: String,
}

/// How many tasks a command has removed.
#[derive(Default)]
struct Tally {
    removed: u64,
    dependents: u64,
}

impl Removal {
    /// Shows the preview, asks, and then saves and removes the tasks.
    pub(super) async fn run(
        &self,
        z4: &Session,
        consent: ConfirmOptions,
        saving: &UndoOptions,
    ) -> Result<(), Failure> {
        let mut preview = Preview::of(z4).await?;
        let client = z4.patient_client()?;
        let plan = Plan::of(&client, self).await?;
        let bytes = plan.exportable.then_some(plan.bytes);

        self.describe(plan.ids.len() as u64, &mut preview);
        let pending = if self.states.len() == ALL_STATES.len() {
            PendingRemoval::plan(&z4.client, &self.queue, plan.exportable && !saving.no_save, &mut preview)
                .await
        } else {
            PendingRemoval::default()
        };
        let count = plan.ids.len() as u64 + pending.count();
        self.summarize(count, &mut preview);
        describe_dependents(&plan.dependents, plan.released.len(), &mut preview);
        if plan.has_batch_members {
            preview.line(
                "caution",
                Text::warn(
                    "a closed batch may finish without its on_success callback; the undo cannot reopen it",
                ),
            );
        }
        let path = if count == 0 {
            None
        } else {
            saving.choose(&self.queue, bytes.ok_or(NO_PAYLOADS), &mut preview)?
        };
        let verb = if self.is_purge() { "Purge" } else { "Cancel" };
        if !preview.agreed(z4, consent, &format!("{verb} {} of {}?", things(count, "task"), self.queue))? {
            return Ok(());
        }

        let mut file = path.map(UndoFile::create).transpose()?;
        let mut tally = Tally::default();
        let mut done = pending.run(&client, file.as_mut(), &mut tally.removed).await;
        if done.is_ok() {
            done = Sweep::new(&client, self, &plan, file.as_mut(), &mut tally).run().await;
        }

        // Also after a failure, the user must learn how to get back what is gone.
        let saved = file.and_then(|file| file.finish(z4));
        if done.is_err() && tally.removed > 0 {
            output::talk(format_args!("{} {} before it failed", things(tally.removed, "task"), self.done()));
        }
        done?;
        self.report(z4, count, &tally, saved)
    }

    fn is_purge(&self) -> bool {
        !self.states.is_empty()
    }

    /// Returns the word for the result, which is also its name in JSON.
    fn done(&self) -> &'static str {
        if self.is_purge() { "purged" } else { "cancelled" }
    }

    fn describe(&self, count: u64, preview: &mut Preview) {
        let name = |state: &PurgeState| state.as_str_name().trim_start_matches("PURGE_STATE_").to_lowercase();
        let which = if self.is_purge() { some_of(self.states.iter().map(name)) } else { self.filter.clone() };
        preview.line("removes", format!("{} of {} ({which})", things(count, "task"), self.queue));
        if self.states.contains(&PurgeState::Finished) {
            preview.line("frees", "the keys that finished tasks still reserve");
        }
    }

    fn summarize(&self, count: u64, preview: &mut Preview) {
        preview.fact("queue", self.queue.as_str());
        preview.fact(self.done(), count);
        preview.fact("skipped", 0);
        preview.dry_result = Some(format!("{} would be {}", things(count, "task"), self.done()));
        // Unlike a cancel, a purge takes everything if an option is forgotten.
        preview.needs_yes = self.is_purge();
    }

    fn report(&self, z4: &Session, count: u64, tally: &Tally, saved: Option<String>) -> Result<(), Failure> {
        let skipped = count.saturating_sub(tally.removed);
        if count == 0 && tally.removed == 0 {
            warn_of_nothing(&self.queue);
        }
        if z4.is_json() {
            return output::json(&json!({
                "queue": self.queue, self.done(): tally.removed, "skipped": skipped, "dry_run": false,
                "followers": tally.dependents, "undo_file": saved,
            }));
        }

        if tally.dependents > 0 {
            output::talk(format_args!("{} cancelled too", things(tally.dependents, "dependent")));
        }
        if skipped > 0 {
            output::talk(format_args!("skipped: {} that changed in the meantime", things(skipped, "task")));
        }
        output::line(format_args!("{} {}", things(tally.removed, "task"), self.done()))
    }
}

impl Plan {
    async fn of(client: &Client, removal: &Removal) -> Result<Self, Error> {
        let request = PlanRemovalRequest {
            queue: removal.queue.clone(),
            states: removal.states.iter().map(|state| *state as i32).collect(),
            filter: removal.filter.clone(),
            ..Default::default()
        };
        let mut plan = Self { request, ..Self::default() };
        let mut cancelled = BTreeMap::new();
        let mut released = BTreeSet::new();
        let mut progress = Progress::new("counted");
        loop {
            let page = client.plan_removal(plan.request.clone()).await?;
            plan.ids.extend(page.tasks.iter().filter_map(|task| task.id.parse::<TaskId>().ok()));
            plan.bytes += page.bytes;
            plan.exportable = page.exportable;
            plan.has_batch_members |= page.has_batch_members;
            plan.reserved_keys_token = page.reserved_keys_token;
            progress.at(plan.ids.len() as u64, None);

            let found = dependents(client, page.tasks.into_iter().map(|task| task.id)).await?;
            cancelled.extend(found.cancelled);
            released.extend(found.released);

            plan.request.before = page.before;
            plan.request.page_token = page.next_page_token;
            if plan.request.page_token.is_empty() {
                break;
            }
        }
        progress.clear();

        // A task that changes while we list can be on two pages.
        plan.ids.sort_unstable();
        plan.ids.dedup();
        cancelled.retain(|id, _| !plan.selects(id));
        released.retain(|id| !plan.selects(id) && !cancelled.contains_key(id));
        Ok(Self { dependents: cancelled, released, ..plan })
    }

    fn selects(&self, id: &str) -> bool {
        id.parse().is_ok_and(|id| self.ids.binary_search(&id).is_ok())
    }
}

/// Returns all tasks that are cancelled together with `ids`.
pub(super) async fn dependents(
    client: &Client,
    ids: impl IntoIterator<Item = String>,
) -> Result<DependentGraph, Error> {
    let mut dependents = DependentGraph::of(ids);
    while let Some(request) = dependents.next_request() {
        dependents.add(client.list_followers(request).await?);
    }
    Ok(dependents)
}

/// Adds the dependents that are `cancelled` to a preview, and the number of those that run instead.
pub(super) fn describe_dependents(
    cancelled: &BTreeMap<String, Follower>,
    released: usize,
    preview: &mut Preview,
) {
    let mut counts = BTreeMap::<(&str, bool), u64>::new();
    for dependent in cancelled.values() {
        *counts.entry((&dependent.queue, dependent.exportable)).or_default() += 1;
    }

    for ((queue, exportable), count) in counts {
        let place =
            if queue.is_empty() { "queues that you cannot access, and their dependents" } else { queue };
        let unsaved = if exportable { String::new() } else { format!("; not saved, because {NO_PAYLOADS}") };
        preview.line("cancels", Text::warn(format!("{} in {place}{unsaved}", things(count, "dependent"))));
    }
    if released > 0 {
        preview.line("unblocks", format!("{} with --on-failure run", things(released as u64, "dependent")));
    }
    preview.fact("followers", cancelled.len());
}

/// Returns whether a `RemoveTasks` call that failed may still have removed tasks. Otherwise their lines must leave the
/// undo file, or an undo would duplicate them.
fn may_have_removed(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::OutcomeUnknown | ErrorKind::Internal)
}

fn warn_of_doubt(count: usize) {
    let what = format!("up to {} may have been removed", things(count as u64, "more task"));
    output::talk_of("warning", output::TextTone::Warn, what);
}
