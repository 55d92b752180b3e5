//! The lines of scripts that look at the work: `forecast`, `failures`, `attempts` and `newest`.

use z4_types::{DurationMs, Millis};

use super::Runner;
use super::line::Line;
use super::numbers::number;
use crate::command::{AttemptOutput, AttemptReport};
use crate::{DueForecast, FailureCount, ForecastPeriods, coming_due, failures};

impl Line<'_> {
    pub(super) fn report(&self) -> AttemptReport {
        let [stack_trace, log] =
            ["trace", "log"].map(|key| self.values.get(key).copied().unwrap_or("").to_owned());
        let output = AttemptOutput { cause: None, stack_trace, log };
        AttemptReport {
            run_micros: self.number("ran").unwrap_or(0),
            output: (output != AttemptOutput::default()).then(|| output.into()),
        }
    }
}

impl Runner {
    pub(super) fn attempts(&mut self, line: &Line<'_>) {
        self.say(format_args!("attempts of task {}", line.about[0]));
        for attempt in crate::attempts(&self.store, self.id(line.about[0])).expect("reads") {
            let crate::AttemptInfo { number, started_at, run_micros, consumer, outcome, .. } = attempt;
            let texts = [attempt.error, attempt.stack_trace, attempt.log];
            self.say(format_args!(
                "- {number} {outcome:?} at={} ran={run_micros:?} by={consumer} {texts:?}",
                started_at.0
            ));
        }
    }

    /// Prints all tasks of a queue in pages of three, the newest first.
    pub(super) fn newest(&mut self, line: &Line<'_>) {
        let all = crate::ListFilter { states: z4_types::TaskStates::ALL, ..crate::ListFilter::OPEN };
        let mut pages = Vec::new();
        let mut after = None;
        while after.is_some() || pages.is_empty() {
            let page = crate::list_newest(&self.store, &line.queue(), all, after.as_ref(), 3).expect("reads");
            pages.push(
                Vec::from_iter(page.tasks.iter().map(|task| format!("{} {}", number(task.id), task.state)))
                    .join(", "),
            );
            after = page.next;
        }
        self.say(format_args!("{}: [{}]", line.queue(), pages.join(" | ")));
    }

    pub(super) fn forecast(&mut self, line: &Line<'_>) {
        let [from, period, count] =
            ["from", "period", "count"].map(|key| line.number(key).expect("is given"));
        let periods = ForecastPeriods::new(Millis(from), DurationMs(period), count as u32);
        match coming_due(&self.store, &line.queue(), periods, Millis(self.clock)).expect("reads") {
            Some(DueForecast { due, periods, later, .. }) => {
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
