//! Events: if a queue keeps events, they tell everything that happens to its tasks, and nothing else.

use z4_tasks::{EventFilter, EventStart, ReadEventsResult, RowReader};
use z4_types::QueueName;

use super::TaskOracle;
use crate::checks::{CheckResult, ensure};
use crate::report::CoverageCounts;

/// How many events of a queue are read after each entry. No entry causes that many.
const PAGE: usize = 100_000;

impl TaskOracle {
    /// Compares the new events of a queue with what happened in the current log entry.
    pub(super) fn compare_events(
        &mut self,
        rows: &dyn RowReader,
        name: &QueueName,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let Some(queue) = self.queues.get_mut(name) else { return Ok(()) };
        let read = |start| z4_tasks::events(rows, name, start, &EventFilter::default(), PAGE);
        let at = queue.events.map_or(EventStart::Now, EventStart::At);
        let page = match read(at).expect("rows in memory can be read") {
            ReadEventsResult::Page(page) => page,
            // Events were switched on or off, or this entry made more of them than are kept.
            _ => {
                queue.events = match read(EventStart::Now).expect("rows in memory can be read") {
                    ReadEventsResult::Page(page) => Some(page.next),
                    _ => None,
                };
                return Ok(());
            }
        };
        let followed = queue.events.replace(page.next).is_some();
        if !followed || queue.recount {
            return Ok(());
        }
        let mut told: Vec<_> = page.events.iter().map(|event| (event.kind, event.task)).collect();
        let mut known = self.expected_events.get(name).cloned().unwrap_or_default();
        // The order counts only for events of the same task. The sort is stable and keeps it.
        told.sort_by_key(|(_, task)| *task);
        known.sort_by_key(|(_, task)| *task);
        ensure!(
            told == known,
            "EVENT",
            "the events of queue {name} are {told:?}, but this happened: {known:?}"
        );
        if !told.is_empty() {
            reached.reach("events told everything");
        }
        Ok(())
    }
}
