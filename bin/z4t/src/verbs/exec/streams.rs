//! What a command writes: its result on stdout, and its messages and progress on stderr.
//!
//! Both are read in the background, so the command has to wait only if nobody reads our own stderr. Stderr is shown as
//! it arrives, except for lines that begin with `z4-progress:`. These become the progress of the task.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Child;
use tokio::sync::watch;
use tokio::task::JoinSet;
use z4_client::Attempt;
use z4_types::limits::{PROGRESS_BYTES_MAX, STACK_TRACE_BYTES_MAX};

use crate::output::messages;

const PROGRESS: &[u8] = b"z4-progress:";

/// The output of one command. Dropping it ends the reading.
pub(super) struct Streams {
    kept: Arc<Mutex<CapturedOutput>>,
    stdout: JoinSet<()>,
    stderr: JoinSet<()>,
    /// Set when the rest of stderr is needed now, whether or not it can be shown.
    is_ending: watch::Sender<bool>,
}

#[derive(Default)]
struct CapturedOutput {
    /// The beginning of stdout, and how many bytes it has had in all.
    result: Vec<u8>,
    printed: usize,
    /// How many bytes `result` may have.
    result_max: usize,
    /// The end of stderr.
    said: Vec<u8>,
    /// The present line of stderr, as long as it may be a report of progress.
    line: Vec<u8>,
    /// Whether the present line is known to be an ordinary one.
    is_message: bool,
}

impl Streams {
    pub(super) fn read(child: &mut Child, attempt: Attempt, result_max: usize) -> Self {
        let kept = Arc::new(Mutex::new(CapturedOutput { result_max, ..CapturedOutput::default() }));
        let (mut stdout, mut stderr) = (JoinSet::new(), JoinSet::new());
        let is_ending = watch::Sender::new(false);
        stdout.spawn(read(child.stdout.take(), Arc::clone(&kept), None, CapturedOutput::stdout));
        stderr.spawn(read(
            child.stderr.take(),
            Arc::clone(&kept),
            Some(is_ending.subscribe()),
            move |kept, came| {
                messages::write(kept.stderr(came, |progress| attempt.progress(progress)));
            },
        ));
        Self { kept, stdout, stderr, is_ending }
    }

    /// Waits until all processes of the command have closed stdout.
    pub(super) async fn stdout_closed(&mut self) {
        self.stdout.join_next().await;
    }

    /// Waits until all processes of the command have closed their output.
    pub(super) async fn closed(&mut self) {
        self.is_ending.send_replace(true);
        self.stdout_closed().await;
        self.stderr.join_next().await;
    }

    /// Returns stdout, or its length if it is over the limit.
    pub(super) fn result(&self) -> Result<Vec<u8>, usize> {
        let mut kept = self.kept.lock();
        if kept.printed > kept.result_max { Err(kept.printed) } else { Ok(std::mem::take(&mut kept.result)) }
    }

    /// Returns the last lines of stderr, if there are any. If it was cut within a line, that line is left out.
    pub(super) fn last_lines(&self, bytes_max: usize) -> Option<String> {
        let kept = self.kept.lock();
        let text = String::from_utf8_lossy(&kept.said[kept.said.len().saturating_sub(bytes_max)..]);
        let text = match text.trim().split_once('\n') {
            Some((_, rest)) if kept.said.len() >= bytes_max => rest,
            _ => text.trim(),
        };
        (!text.is_empty()).then(|| text.to_owned())
    }
}

impl CapturedOutput {
    fn stdout(&mut self, came: &[u8]) {
        let room = self.result_max - self.result.len();
        self.result.extend_from_slice(&came[..room.min(came.len())]);
        self.printed = self.printed.saturating_add(came.len());
    }

    /// Takes the next bytes of stderr, and returns those to show. No bytes mean that stderr has ended.
    fn stderr(&mut self, came: &[u8], mut report: impl FnMut(&str)) -> Vec<u8> {
        let mut shown = Vec::new();
        for piece in came.split_inclusive(|byte| *byte == b'\n').chain(came.is_empty().then_some(came)) {
            let ends = piece.last().is_none_or(|byte| *byte == b'\n');
            self.line.extend_from_slice(piece);
            match self.line.strip_prefix(PROGRESS).filter(|_| !self.is_message) {
                Some(text) if ends => report(String::from_utf8_lossy(text).trim()),
                Some(_) => self.line.truncate(PROGRESS.len() + PROGRESS_BYTES_MAX),
                None if !self.is_message && !ends && PROGRESS.starts_with(&self.line) => {}
                None => {
                    shown.append(&mut self.line);
                    self.is_message = !ends;
                }
            }
            if ends {
                self.line.clear();
            }
        }
        self.said.extend_from_slice(&shown);
        self.said.drain(..self.said.len().saturating_sub(STACK_TRACE_BYTES_MAX));
        shown
    }
}

/// Reads a stream to its end. With `paced_until`, it keeps the pace of our own stderr until that is true.
async fn read(
    output: Option<impl AsyncRead + Unpin>,
    kept: Arc<Mutex<CapturedOutput>>,
    mut paced_until: Option<watch::Receiver<bool>>,
    take: impl Fn(&mut CapturedOutput, &[u8]),
) {
    let Some(mut output) = output else { return };
    let mut buffer = vec![0; 8 << 10];
    while let Ok(count @ 1..) = output.read(&mut buffer).await {
        take(&mut kept.lock(), &buffer[..count]);
        if let Some(is_ending) = &mut paced_until {
            tokio::select! {
                () = messages::room() => {}
                _ = is_ending.wait_for(|is_ending| *is_ending) => {}
            }
        }
    }
    take(&mut kept.lock(), &[]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_told_from_messages_wherever_the_output_is_split() {
        let text = b"one\nz4-progress: 1 of 2\nnot z4-progress: this\nz4\nz4-progress: 2 of 2\nz4-pro";
        for size in 1..text.len() {
            let (mut kept, mut reports, mut shown) = (CapturedOutput::default(), Vec::new(), Vec::new());
            for came in text.chunks(size).chain([&[][..]]) {
                shown.extend(kept.stderr(came, |progress| reports.push(progress.to_owned())));
            }
            assert_eq!(reports, ["1 of 2", "2 of 2"]);
            assert_eq!(shown, b"one\nnot z4-progress: this\nz4\nz4-pro");
            assert_eq!(kept.said, shown);
        }
    }
}
