//! The lines of scripts that count many tasks: `forecast` and `failures`.

use z4_types::{Duration, Millis};

use super::Runner;
use super::line::Line;
use super::numbers::number;
use crate::{ComingDue, FailureCount, Periods, coming_due, failures};

impl Runner {
    pub(super) fn forecast(&mut self, line: &Line<'_>) {
        let [from, period, count] =
            ["from", "period", "count"].map(|key| line.number(key).expect("is given"));
        let periods = Periods::new(Millis(from), Duration(period), count as u32);
        match coming_due(&self.store, &line.queue(), periods, Millis(self.clock)).expect("reads") {
            Some(ComingDue { due, periods, later, .. }) => {
                self.say(format_args!("due={due} {periods:?} later={later}"))
            }
            None => self.say("no such queue"),
        }
    }

    pub(super) fn failures(&mut self, line: &Line<'_>) {
        let [errors, tasks] = ["errors", "tasks"].map(|key| line.number(key).unwrap_or(100) as usize);
        let Some(found) = failures(&self.store, &line.queue(), errors, tasks).expect("reads") else {
            return self.say("no such queue");
        };
        self.say(format_args!(
            "counted={} read={} sample={}",
            found.counted, found.tasks_read, found.is_sample
        ));
        for FailureCount { error, dead, retrying, example, .. } in found.errors {
            self.say(format_args!(
                "- {error:?} dead={dead} retrying={retrying} such as task {}",
                number(example)
            ));
        }
    }
}
