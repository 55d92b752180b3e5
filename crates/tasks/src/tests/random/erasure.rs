//! Generates erasures, and checks that they leave nothing of their tasks.

use z4_machine::ReadExt as _;
use z4_types::{BucketId, ClusterVersion, QueueName};

use super::cluster::Cluster;
use crate::command::{Command, EraseTasks, ErasureTarget};
use crate::outcome::CommandOutcome;
use crate::reads::queue_number;
use crate::rows::key;

/// The first letters of the rows with a task's body, state, result and attempts.
const CONTENT_ROWS: &[u8] = b"BDTRb";

impl Cluster<'_> {
    pub(super) fn erase(&mut self, queue: QueueName) -> Option<Command> {
        if self.version < ClusterVersion::THIRD {
            return None;
        }

        let pending =
            crate::pending_tasks(&self.replica_of(&queue).store, BucketId::of(&queue), &[], usize::MAX);
        let mut targets: Vec<_> = pending.expect("reads").tasks.iter().map(|task| task.target).collect();
        targets
            .extend(self.tasks().filter(|task| task.queue == queue).map(|task| ErasureTarget::Task(task.id)));
        targets.retain(|_| self.case.one_in(3));

        // This one may be a duplicate, gone, or in another queue.
        targets.push(ErasureTarget::Task(self.id()));
        Some(Command::Erase(EraseTasks { queue, targets, next_event: 0 }))
    }

    /// Checks an entry that ends with an erasure. After any other command, a task could have been imported again.
    pub(super) fn check_erasure(&self, commands: &[Command], outcomes: &[CommandOutcome]) {
        let ([.., Command::Erase(erase)], [.., CommandOutcome::Erased(Ok(progress))]) = (commands, outcomes)
        else {
            return;
        };
        let store = &self.replica_of(&erase.queue).store;
        let queue = queue_number(store, &erase.queue).expect("reads");

        let handled = erase.targets[..progress.handled as usize].iter().filter_map(|target| target.task());
        for id in handled.filter(|id| Some(id.queue()) == queue) {
            for prefix in CONTENT_ROWS.iter().map(|letter| key::of_task(*letter, id)) {
                let end = [&prefix[..], &[u8::MAX]].concat();
                store.try_scan(&prefix, &end, |_, _| panic!("an erased task has left a row")).expect("reads");
            }
        }
    }
}
