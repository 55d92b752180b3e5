//! When healthy work may wait for a *suspect*, a task that was interrupted twice in a row.
//!
//! To find out whether a suspect crashes its process, we run it alone. The simplest way is to begin nothing else until
//! it has ended. But most suspects are healthy tasks that have met two deployments, and they and their neighbours may
//! run for an hour.
//!
//! So a pool *objects* to isolation while one of its handlers has been running for two seconds, and for a moment after
//! each isolated task. While any pool of the process objects, all work goes on, and suspects wait without a slot. A
//! suspect that finds no chance for a minute runs beside the others. One that is about to expire gets only one chance.
//!
//! A culprit could hide behind both limits. So they grow with each further interruption.
//!
//! Sources: ADR-0054.

use std::collections::BTreeMap;

use z4_types::limits::INTERRUPTIONS_TO_ISOLATE;
use z4_types::{DurationMs, Millis, TaskId};

/// A handler that has been running for this long may go on for much longer, so nobody waits for its end.
pub(crate) const LONG_RUN: DurationMs = DurationMs(2_000);
/// How long a suspect waits for a chance to run alone, before it runs beside others.
const ISOLATION_WAIT_MAX: DurationMs = DurationMs(60_000);
/// A suspect that has waited this long is given back, because another worker may be idle.
pub(crate) const SUSPECT_HOLD_MAX: DurationMs = DurationMs(2_000);
/// The longest turn of other tasks between two suspects. That is enough to ask for tasks and to get them.
const REST_MAX: DurationMs = DurationMs(500);
/// By this factor, a suspect's limits grow with each further interruption.
const GROWTH: u64 = 4;
/// They grow at most so often. That makes a day and a half of [`LONG_RUN`].
const GROWTHS_MAX: u32 = 8;
/// How many suspects a pool remembers. One that it forgets only waits longer.
const KNOWN_MAX: usize = 4_096;

/// How long a pool has known a suspect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SuspectAge {
    NotYet,
    AWhile,
    TooLong,
}

/// The times that one pool keeps for isolation.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    /// When the running handlers become long ones, and how many at each time.
    long_at: BTreeMap<Millis, u32>,
    /// Since when a suspect of this pool has the process for itself.
    since: Option<Millis>,
    rest_until: Millis,
    /// When each suspect first came with this number of interruptions.
    known: BTreeMap<(TaskId, u32), Millis>,
}

impl Isolation {
    /// Notes that a handler has begun, which is a long one from `long_at` on.
    pub(crate) fn begun(&mut self, long_at: Millis) {
        *self.long_at.entry(long_at).or_default() += 1;
    }

    /// Notes that such a handler has ended.
    pub(crate) fn ended(&mut self, long_at: Millis) {
        let count = self.long_at.get_mut(&long_at).expect("each run was entered when it began");
        *count -= 1;
        if *count == 0 {
            self.long_at.remove(&long_at);
        }
    }

    /// Notes whether a suspect has the process for itself. Afterwards, the other tasks get as much time as it has had.
    pub(crate) fn set_isolated(&mut self, is_isolated: bool, now: Millis) {
        if is_isolated {
            self.since.get_or_insert(now);
        } else if let Some(since) = self.since.take() {
            self.rest_until = now + now.since(since).min(REST_MAX);
        }
    }

    /// Notes that a suspect was delivered.
    pub(crate) fn met(&mut self, id: TaskId, interruptions: u32, now: Millis) -> SuspectAge {
        if let Some(first) = self.known.get(&(id, interruptions)) {
            let is_over = *first + isolation_wait(interruptions) <= now;
            return if is_over { SuspectAge::TooLong } else { SuspectAge::AWhile };
        }

        if self.known.len() == KNOWN_MAX {
            // Most of them have run elsewhere long ago.
            self.known.clear();
        }
        self.known.insert((id, interruptions), now);
        SuspectAge::NotYet
    }

    pub(crate) fn has_long_run(&self, now: Millis) -> bool {
        self.long_at.keys().next().is_some_and(|at| *at <= now)
    }

    /// Returns whether no task of the process should wait for a suspect now.
    pub(crate) fn objects(&self, now: Millis) -> bool {
        self.has_long_run(now) || now < self.rest_until
    }

    /// Returns when [`Isolation::objects`] may next change by itself.
    pub(crate) fn timer(&self, now: Millis) -> Option<Millis> {
        self.long_at.keys().take(1).copied().chain([self.rest_until]).filter(|at| now < *at).min()
    }
}

/// Returns how long a task with so many interruptions in a row waits to run alone, before it runs beside others.
#[must_use]
pub fn isolation_wait(interruptions: u32) -> DurationMs {
    grown(ISOLATION_WAIT_MAX, interruptions)
}

/// Returns a limit for a suspect with so many interruptions.
pub(crate) fn grown(limit: DurationMs, interruptions: u32) -> DurationMs {
    let growths = interruptions.saturating_sub(INTERRUPTIONS_TO_ISOLATE.into()).min(GROWTHS_MAX);
    DurationMs(limit.0 * GROWTH.pow(growths))
}
