//! How far long work is: a bar on a terminal, a line now and then elsewhere.
//!
//! Work that ends soon shows nothing: a bar that flickers past tells nobody anything.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::time::{Duration, Instant};

use super::{columns, count, cut, harmless, talk};

/// How long the work must take before the progress bar appears.
const QUIET: Duration = Duration::from_millis(300);
/// Time between two updates of the progress bar. If the output is not a terminal, a line is printed every
/// [`LINE_EVERY`] instead.
const BAR_EVERY: Duration = Duration::from_millis(100);
const LINE_EVERY: Duration = Duration::from_secs(10);
/// Width of the progress bar in characters.
const BAR: u64 = 20;
/// The escape codes that clear the current line of the terminal.
const CLEAR: &str = "\r\x1b[2K";

/// The progress of a long command, shown on stderr.
#[derive(Debug)]
pub(crate) struct Progress {
    /// What happens to the tasks, for the text in front of the bar: `pushed` or `purged`.
    word: &'static str,
    begun: Instant,
    next: Instant,
    has_bar: bool,
    is_drawn: bool,
}

impl Progress {
    pub(crate) fn new(word: &'static str) -> Self {
        let (begun, has_bar) = (Instant::now(), stderr().is_terminal());
        let next = begun + if has_bar { QUIET } else { LINE_EVERY };
        Self { word, begun, next, has_bar, is_drawn: false }
    }

    /// Updates the progress bar. `done` is the number of finished tasks, and `share` the finished part of the work,
    /// from 0 to 1, if it is known.
    pub(crate) fn at(&mut self, done: u64, share: Option<f64>) {
        let now = Instant::now();
        if now < self.next {
            return;
        }
        if self.has_bar {
            let rate = done as f64 / now.duration_since(self.begun).as_secs_f64().max(0.001);
            let text = format!("{}{} tasks, {} a second", bar(share), count(done), count(rate as u64));
            let _ = write!(stderr(), "{CLEAR}{} {text}", self.word);
            (self.next, self.is_drawn) = (now + BAR_EVERY, true);
        } else {
            talk(format_args!("{} {} tasks so far", self.word, count(done)));
            self.next = now + LINE_EVERY;
        }
    }

    /// Shows the current step of work that is not counted in tasks. `share` is as for [`Progress::at`].
    pub(crate) fn step(&mut self, step: &str, share: Option<f64>) {
        let now = Instant::now();
        if now < self.next {
            return;
        }
        if self.has_bar {
            // A line that wraps could not be cleared.
            let width = columns().unwrap_or(80).saturating_sub(1);
            let _ = write!(stderr(), "{CLEAR}{}", cut(&(bar(share) + &harmless(step)), width));
            (self.next, self.is_drawn) = (now + BAR_EVERY, true);
        } else {
            talk(format_args!("{step}"));
            self.next = now + LINE_EVERY;
        }
    }

    /// Removes the progress bar, so that other output can be printed.
    pub(crate) fn clear(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            let _ = write!(stderr(), "{CLEAR}");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

fn bar(share: Option<f64>) -> String {
    let Some(share) = share.map(|share| share.clamp(0.0, 1.0)) else { return String::new() };
    let full = (share * BAR as f64) as usize;
    format!("[{}{}] {:3.0}%  ", "#".repeat(full), ".".repeat(BAR as usize - full), share * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_is_as_long_as_the_work_is_done() {
        assert_eq!(bar(Some(0.43)), "[########............]  43%  ");
        assert_eq!(bar(Some(7.0)), "[####################] 100%  ");
        assert_eq!(bar(None), "");
    }
}
