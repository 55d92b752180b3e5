//! What a caller may see of the tables.
//!
//! The simplest way would be to remove rows from the result. But a statement could still count them, join them, or fail
//! because of them. So the caller's rights travel with each request for a page, and what is hidden never gets into one.
//! For the engine, such rows do not exist, and such payloads are NULL.
//!
//! | a scan of | needs | otherwise |
//! |---|---|---|
//! | a queue that the statement names | `read` on it | error 1142, whether the queue exists or not |
//! | all queues, a task by its id, or keys | `read` on some queue or key | error 1142. Rows of other queues and keys are left out |
//! | `payload` and `result` | `read-payloads` on the row's queue | NULL |
//! | `hosts`, `shards` and `replicas` | `monitor` on the cluster | error 1142 |
//!
//! # Not here
//! - The list of connections: `processes.rs`.

use z4_service::{NameSet, Resource, Session, TargetKind, Verb};
use z4_sql::{ScanBounds, ScanRequest, Table};
use z4_types::{Failure, QueueName};

use crate::pb::{Keys, ReadRequest, Sight};

/// Checks that `caller` may make a scan, and returns what it may see of the rows. `None` stands for everything.
pub(crate) fn of(caller: &Session, scan: &ScanRequest) -> Result<Option<Sight>, Failure> {
    let realm = match scan.table {
        Table::Processlist => return caller.require_login().map(|()| None),
        Table::Hosts | Table::Shards | Table::Replicas => {
            return caller.authorize(Verb::Monitor, Resource::Cluster).map(|()| None);
        }
        Table::Kv => TargetKind::Keys,
        Table::Tasks
        | Table::AllTasks
        | Table::Queues
        | Table::Groups
        | Table::Schedules
        | Table::Slots
        | Table::Events
        | Table::Consumers => TargetKind::Queues,
    };
    // For a name that is not valid, nothing is read.
    if let ScanBounds::Queue(queue) | ScanBounds::Times { queue, .. } | ScanBounds::TaskKey { queue, .. } =
        &scan.bounds
        && QueueName::new(queue).is_ok()
    {
        caller.authorize(Verb::Read, Resource::Queue(queue))?;
    }
    let rows = caller.allowed_names(Verb::Read, realm)?;
    // To ask for the names at once would count as a refusal if there are none.
    let payloads = if caller.allows(Verb::ReadPayloads, Resource::Any(TargetKind::Queues)) {
        caller.allowed_names(Verb::ReadPayloads, TargetKind::Queues)?
    } else {
        NameSet::default()
    };
    let hides = !rows.is_all() || !payloads.is_all();
    Ok(hides.then(|| Sight { rows: ranges(&rows), payloads: ranges(&payloads) }))
}

impl ReadRequest {
    /// Returns the queues or the keys whose rows the page may have.
    pub(crate) fn shown(&self) -> NameSet {
        self.sight.as_ref().map_or_else(NameSet::all, |sight| names(&sight.rows))
    }

    /// Returns whether the page may have rows of `queue`.
    pub(crate) fn shows(&self, queue: &QueueName) -> bool {
        self.sight.as_ref().is_none_or(|sight| names(&sight.rows).contains(queue.as_str().as_bytes()))
    }

    /// Returns whether the page may have the payloads and results in `queue`.
    pub(crate) fn shows_payloads(&self, queue: &QueueName) -> bool {
        self.sight.as_ref().is_none_or(|sight| names(&sight.payloads).contains(queue.as_str().as_bytes()))
    }
}

pub(crate) fn names(ranges: &[Keys]) -> NameSet {
    ranges
        .iter()
        .map(|Keys { from, to }| (from.clone(), Some(to.clone()).filter(|to| !to.is_empty())))
        .collect()
}

fn ranges(names: &NameSet) -> Vec<Keys> {
    names.ranges().iter().cloned().map(|(from, to)| Keys { from, to: to.unwrap_or_default() }).collect()
}
