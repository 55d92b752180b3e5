//! What a removal takes with it, for `z4t` and the dashboard (ADR-0043).
//!
//! When a task is cancelled or purged, the tasks that wait for it are cancelled, and then those that wait for these.
//! `ListFollowers` answers one step of that. [`DependentGraph`] says what to ask next, and puts the answers together.
//! It does no IO, so that each tool can use its own client.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::TaskId;
use z4_types::limits::BATCH_TASKS_MAX;

use crate::v1::{Follower, ListFollowersRequest, ListFollowersResponse, PlannedTask};

// Names from 0.2.0, kept so that existing programs compile.
#[doc(hidden)]
pub use self::DependentGraph as Dependents;

/// Marks the line of a task in transit, which may have arrived instead of being removed. An import refuses such a line.
pub const UNCERTAIN: &str = "?";

/// Returns whether an exported line is a pending follow-up, or a dead task that is moving to another queue.
#[must_use]
pub fn is_in_transit(line: &str) -> bool {
    let Ok(task) = serde_json::from_str::<serde_json::Value>(line) else { return false };
    let id = task["id"].as_str().and_then(|id| id.parse::<TaskId>().ok());
    let is_follow_up = id.is_some_and(|id| id.queue() == TaskId::PENDING_QUEUE);
    is_follow_up || task["sent_to"].is_string() || task["moves_to_dead_letter_queue"] == true
}

/// All tasks that are cancelled together with some others.
#[derive(Debug, Default)]
pub struct DependentGraph {
    /// The dependents by id, without the tasks that we began with.
    pub cancelled: BTreeMap<String, Follower>,
    /// The tasks that wait for any of them, and run in spite of the failure.
    pub released: BTreeSet<String>,
    first: BTreeSet<String>,
    /// For each task, those that are cancelled directly with it.
    dependents: Edges,
    /// The same edges in the other direction.
    predecessors: Edges,
    /// For each task that runs in spite of a failure, the tasks that it waits for. It includes those of `first`.
    released_by: Edges,
    unasked: Vec<String>,
    request: ListFollowersRequest,
}

type Edges = BTreeMap<String, Vec<String>>;

impl DependentGraph {
    /// Begins with the tasks that would be removed.
    pub fn of(ids: impl IntoIterator<Item = String>) -> Self {
        let first = BTreeSet::from_iter(ids);
        Self { unasked: first.iter().cloned().collect(), first, ..Self::default() }
    }

    /// Returns the next request, or `None` if all dependents are known. Give its answer to [`DependentGraph::add`].
    pub fn next_request(&mut self) -> Option<ListFollowersRequest> {
        if self.request.page_token.is_empty() {
            self.request.ids = self.unasked.split_off(self.unasked.len().saturating_sub(BATCH_TASKS_MAX));
        }
        (!self.request.ids.is_empty()).then(|| self.request.clone())
    }

    /// Takes the answer to the last request.
    pub fn add(&mut self, answer: ListFollowersResponse) {
        self.request.page_token = answer.next_page_token;
        for dependent in answer.followers {
            let id = dependent.id.clone();
            if dependent.runs_after_failure {
                self.released_by.entry(id.clone()).or_default().push(dependent.waits_for);
                self.released.extend(Some(id).filter(|id| !self.first.contains(id)));
                continue;
            }

            self.dependents.entry(dependent.waits_for.clone()).or_default().push(id.clone());
            self.predecessors.entry(id.clone()).or_default().push(dependent.waits_for.clone());
            if self.first.contains(&id) || self.cancelled.contains_key(&id) {
                continue;
            }

            // We would be refused if we asked about a task of a hidden queue.
            if !dependent.queue.is_empty() {
                self.unasked.push(id.clone());
            }
            self.cancelled.insert(id, dependent);
        }
    }

    /// Returns the dependents that the caller may export, ordered by queue.
    #[must_use]
    pub fn exportable(&self) -> Vec<String> {
        let mut dependents = Vec::from_iter(self.cancelled.values().filter(|dependent| dependent.exportable));
        dependents.sort_by_key(|dependent| &dependent.queue);
        dependents.into_iter().map(|dependent| dependent.id.clone()).collect()
    }

    /// Returns `ids`, and all tasks that are cancelled with them.
    #[must_use]
    pub fn with_dependents(&self, ids: Vec<String>) -> BTreeSet<String> {
        reachable(&self.dependents, ids)
    }

    /// Returns `ids`, and all tasks whose removal would cancel one of them.
    #[must_use]
    pub fn with_predecessors(&self, ids: Vec<String>) -> BTreeSet<String> {
        reachable(&self.predecessors, ids)
    }

    /// Returns all tasks whose removal would let a dependent run that `must_not_run`.
    pub fn releasers(&self, must_not_run: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let guarded = self.released_by.iter().filter(|(id, _)| must_not_run(id));
        self.with_predecessors(guarded.flat_map(|(_, dependencies)| dependencies).cloned().collect())
    }

    /// Takes the next tasks to remove out of `tasks`. Removing them releases no dependent for which `must_not_run`
    /// returns true. If some tasks have to wait, dependents go first, so that an undo keeps the order of the rest.
    pub fn take_layer(
        &self,
        tasks: &mut Vec<PlannedTask>,
        must_not_run: impl Fn(&str) -> bool,
    ) -> Vec<PlannedTask> {
        let needed = self.releasers(must_not_run);
        let is_free = |task: &PlannedTask| !needed.contains(&task.id);
        let is_dependent = |task: &PlannedTask| {
            self.released_by.contains_key(&task.id) || self.predecessors.contains_key(&task.id)
        };

        let takes_only_dependents =
            !tasks.iter().all(is_free) && tasks.iter().any(|task| is_free(task) && is_dependent(task));
        tasks.extract_if(.., |task| is_free(task) && (is_dependent(task) || !takes_only_dependents)).collect()
    }
}

fn reachable(edges: &Edges, mut next: Vec<String>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    while let Some(id) = next.pop() {
        let neighbours = edges.get(&id);
        if found.insert(id) {
            next.extend(neighbours.into_iter().flatten().cloned());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_keep_the_order_of_the_tasks_that_depend_on_nothing() {
        let ids = ["cleanup", "step 1", "step 2"].map(str::to_owned);
        let mut graph = DependentGraph::of(ids.clone());
        let cleanup = Follower {
            id: ids[0].clone(),
            waits_for: ids[1].clone(),
            runs_after_failure: true,
            ..Follower::default()
        };
        graph.add(ListFollowersResponse { followers: vec![cleanup], ..Default::default() });

        let mut tasks = Vec::from(ids.map(|id| PlannedTask { id, ..PlannedTask::default() }));
        let mut take = |is_cleanup_left| {
            Vec::from_iter(graph.take_layer(&mut tasks, |_| is_cleanup_left).into_iter().map(|task| task.id))
        };
        assert_eq!(take(true), ["cleanup"]);
        assert_eq!(take(false), ["step 1", "step 2"]);
    }
}
