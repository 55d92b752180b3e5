//! `task push --lines` and `--repeat N`: many tasks, in batches.
//!
//! One thread reads lines and makes batches of a thousand. Several batches are on their way at the same time, so that
//! the server always has one to work on. On a slow link they would all time out together, so their number starts at
//! one, and grows only while they are answered quickly.
//!
//! **If it is interrupted.** Each batch has a request ID: that of the whole push, and the number of its first line. The
//! server remembers these for ten minutes, so a batch that is sent again creates nothing twice. When the push ends
//! early, by Ctrl-C or because the server is gone, it says how to go on: `--skip N` leaves out the lines that were
//! answered, and `--request-id ID` makes sure that those few whose answers were lost are not pushed twice. For that,
//! batches must end at the same lines each time: where, depends on the lines alone.
//!
//! **What is printed.** The IDs, if somebody reads them from a pipe or file. On a terminal, 100,000 IDs
//! would help nobody, so we print only how many tasks were pushed.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal as _, stdout};
use std::time::Duration;

use futures_util::future::OptionFuture;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;
use z4_client::{Client, Error, ErrorKind, NewTask, TaskId};
use z4_proto::reason;
use z4_types::limits::PAYLOAD_BYTES_MAX;

use super::push::{payload, template};
use super::stop_signals::{Signals, at, retry_timeout};
use crate::args::Push;
use crate::failure::{Failure, code_of};
use crate::output::{self, Progress, TextTone, things};
use crate::session::Session;

/// A batch is full when it has this many tasks, or [`BATCH_BYTES`] of payloads and labels. That passes a slow link
/// before its call times out.
const BATCH_TASKS: usize = 1_000;
const BATCH_BYTES: usize = 256 << 10;
/// How many batches can be on their way to the server at the same time.
const WINDOW_MAX: usize = 8;
/// A batch that takes longer than this halves the window.
const QUICK_MAX: Duration = Duration::from_secs(1);
/// At most this many failed lines are reported; further errors would say the same.
const ERRORS_SHOWN: u64 = 10;
/// Pause before a batch is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a batch that may have been created is repeated. The server knows its request ID for ten minutes.
const REPEAT_MAX: Duration = Duration::from_secs(9 * 60);

/// Lines that are pushed with one request.
#[derive(Debug, Default, PartialEq, Eq)]
struct Batch {
    /// Line number of the first line in the file, counted from 0. Empty lines count as well.
    first: u64,
    /// Number of the line after the last line of the batch.
    end: u64,
    /// The lines, each with its line number.
    lines: Vec<(u64, Vec<u8>)>,
    /// How many bytes of the file were read up to the end of this batch.
    read: u64,
}

/// A batch that was sent and may not be answered yet.
struct Sent {
    end: u64,
    read: u64,
    /// The line number of each task in the batch.
    numbers: Vec<u64>,
    sent_at: Instant,
    answer: JoinHandle<Result<Answers, Error>>,
}

/// The outcome for each task of a batch.
type Answers = Vec<Result<TaskId, Error>>;

pub(super) async fn run(z4: &Session, push: Push) -> Result<(), Failure> {
    let template = template(&push, Vec::new())?;
    let mut signals = Signals::listen()?;
    let (batches, total) = source(&push)?;
    let request_id = push.request_id.clone().unwrap_or_else(z4_client::request_id);
    let mut work = Work {
        z4,
        batches: Some(batches),
        read_failure: None,
        template,
        queue: push.queue.clone(),
        request_id,
        sent: VecDeque::new(),
        window: 1,
        // Concurrent batches can overtake each other, and a group may be serial.
        window_max: if push.group.is_some() { 1 } else { WINDOW_MAX },
        known: false,
    };
    let prints = !stdout().is_terminal() || z4.is_json();
    let mut tally = Tally { total, pushed: 0, failed: 0, worst: 0, answered: push.skip, prints };
    let mut progress = Progress::new("pushed");
    let end = loop {
        let (sent, answers) = tokio::select! {
            biased;
            () = signals.stop() => break Err(None),
            next = work.next_answered() => match next {
                Ok(Some(answered)) => answered,
                Ok(None) => break Ok(()),
                Err(error) => break Err(Some(error)),
            },
        };
        let ids = tally.take(z4, &sent.numbers, answers, &mut progress);
        tally.answered = sent.end;

        // One write for each batch, since one for each line would take longer than the push. It may block.
        let printed = tokio::select! {
            biased;
            () = signals.stop() => break Err(None),
            printed = spawn_blocking(move || output::write(ids.as_bytes())) => printed,
        };
        if let Err(failure) = printed.map_err(|panic| Failure::Failed(panic.to_string()))? {
            break Err(Some(failure));
        }
        progress.at(tally.pushed, tally.total.map(|total| sent.read as f64 / total.max(1) as f64));
    };
    progress.clear();
    tally.tell(z4, &push)?;
    match end {
        Ok(()) if tally.failed == 0 => Ok(()),
        Ok(()) => Err(Failure::Partly(tally.worst)),
        Err(why) => {
            if let Some(why) = &why {
                output::talk_of("error", TextTone::Bad, why);
            }
            let is_in_doubt =
                matches!(&why, Some(Failure::Api(error)) if error.kind() == ErrorKind::OutcomeUnknown);
            if work.known || is_in_doubt || why.is_none() {
                let uncounted_for = work.sent.front().map_or(Duration::ZERO, |sent| sent.sent_at.elapsed());
                let uncounted: u64 = work.sent.iter().map(|sent| sent.numbers.len() as u64).sum();
                let mut said = format!("not all {} were pushed", if push.lines { "lines" } else { "tasks" });
                if uncounted > 0 {
                    said += &format!(", but up to {} more may have been", output::count(uncounted));
                }
                if push.lines {
                    let is_repeat = push.request_id.is_some();
                    said += &resume_advice(tally.answered, &work.request_id, uncounted_for, is_repeat);
                }
                output::talk(format_args!("{said}"));
            }
            Err(Failure::Partly(why.map_or(1, |why| why.code())))
        }
    }
}

/// Tells the user how to resume after `skip` lines. The oldest uncounted batch was sent `uncounted_for` ago. If
/// `is_repeat` is set, a previous run may have sent it even earlier.
fn resume_advice(skip: u64, request_id: &str, uncounted_for: Duration, is_repeat: bool) -> String {
    let minutes = REPEAT_MAX.saturating_sub(uncounted_for).as_secs() / 60;
    if minutes == 0 {
        return "; check the queue first, because a repeat could now push those twice".to_owned();
    }

    let within = things(minutes, "minute");
    let earlier = if is_repeat { " (or sooner: the deadline of an earlier run still applies)" } else { "" };
    format!(
        "; to continue, repeat the command within {within}{earlier}, with the same input and these options:\n  \
         --skip {skip} --request-id {request_id}"
    )
}

/// Sends batches, several at a time, and returns their results in order.
struct Work<'a> {
    z4: &'a Session,
    /// The input, until it has ended or failed.
    batches: Option<Batches>,
    /// An input error, which we report once all sent batches have been answered.
    read_failure: Option<Failure>,
    /// The template for all tasks: a task with all its options, but without a payload.
    template: NewTask,
    queue: String,
    request_id: String,
    /// The batches that were sent but not counted yet, oldest first.
    sent: VecDeque<Sent>,
    /// How many batches can be on their way now.
    window: usize,
    window_max: usize,
    /// Whether the server has answered before. If so, we wait for it when it does not answer for a while.
    known: bool,
}

impl Work<'_> {
    /// Sends batches until the oldest one is answered, and returns that. `None`: there are no more batches.
    ///
    /// We return an answer even while the input is blocked. Otherwise the batch's request ID could expire before we
    /// count the batch.
    async fn next_answered(&mut self) -> Result<Option<(Sent, Answers)>, Failure> {
        loop {
            let has_room = self.sent.len() < self.window;
            let answer = OptionFuture::from(self.sent.front_mut().map(|oldest| &mut oldest.answer));
            let input = OptionFuture::from(self.batches.as_mut().filter(|_| has_room).map(Batches::recv));

            tokio::select! {
                biased;
                Some(batch) = input => match batch {
                    Some(Ok(batch)) => self.sent.push_back(self.send(batch)),
                    ended => (self.batches, self.read_failure) = (None, ended.and_then(Result::err)),
                },
                Some(answer) = answer => {
                    let answers = answer.map_err(|panic| Failure::Failed(panic.to_string()))?;
                    let answers = answers.map_err(Failure::Api)?;
                    let sent = self.sent.pop_front().expect("it was answered");
                    self.known = true;
                    self.window = next_window(self.window, sent.sent_at.elapsed()).min(self.window_max);
                    return Ok(Some((sent, answers)));
                }
                else => return self.read_failure.take().map_or(Ok(None), Err),
            }
        }
    }

    fn send(&self, batch: Batch) -> Sent {
        let Batch { first, end, lines, read } = batch;
        let request_id = format!("{}/{first}", self.request_id);

        // A huge line would fail its whole batch. Once it is edited, later batches would get other request IDs.
        let (lines, too_large): (Vec<_>, Vec<_>) =
            lines.into_iter().partition(|(_, line)| line.len() <= PAYLOAD_BYTES_MAX);
        let numbers = lines.iter().chain(&too_large).map(|(number, _)| *number).collect();
        let refusals = Vec::from_iter(too_large.iter().map(|(_, line)| Err(payload_too_large(line.len()))));

        let tasks = lines.into_iter().map(|(_, line)| self.template.clone().payload(line)).collect();
        let retry_timeout = self.known.then(|| retry_timeout(self.z4.timeout));
        let sending = create(self.z4.client.clone(), self.queue.clone(), tasks, request_id, retry_timeout);
        let answer = tokio::spawn(async move { Ok(sending.await?.into_iter().chain(refusals).collect()) });
        Sent { end, read, numbers, sent_at: Instant::now(), answer }
    }
}

fn payload_too_large(bytes: usize) -> Error {
    let what = format!("the payload has {bytes} bytes, and the limit is 1 MiB; push a reference to it");
    z4_types::Failure::new(ErrorKind::Invalid, reason::PAYLOAD_TOO_LARGE, what).into()
}

/// Returns the window after a batch that took `elapsed`: additive increase and multiplicative decrease, as in TCP.
fn next_window(window: usize, elapsed: Duration) -> usize {
    if elapsed <= QUICK_MAX { WINDOW_MAX.min(window + 1) } else { window.div_ceil(2) }
}

/// Creates the tasks of a batch. If the server is down or overloaded, tries again for as long as `retry_timeout` says.
async fn create(
    client: Client,
    queue: String,
    tasks: Vec<NewTask>,
    request_id: String,
    retry_timeout: Option<Duration>,
) -> Result<Answers, Error> {
    if tasks.is_empty() {
        return Ok(Vec::new());
    }

    let until = Instant::now() + retry_timeout.unwrap_or_default();
    // The first error after which the tasks may exist, and when to give up because of it.
    let mut doubt: Option<(Error, Instant)> = None;
    loop {
        let sent_at = Instant::now();
        let answer = tokio::select! {
            biased;
            () = at(doubt.as_ref().map(|(_, give_up_at)| *give_up_at)) => {
                return Err(doubt.expect("it has set the timer").0);
            }
            answer = client.create_batch_once(&queue, tasks.clone(), request_id.clone()) => answer,
        };
        match answer {
            Err(error) if error.is_retryable() && Instant::now() < until => {
                tokio::time::sleep(error.retry_after().unwrap_or_default().max(RETRY_PAUSE)).await;
                if error.kind() == ErrorKind::OutcomeUnknown {
                    doubt.get_or_insert((error, sent_at + REPEAT_MAX));
                }
            }
            answer => return answer,
        }
    }
}

/// Counts the results of the batches so far.
struct Tally {
    /// The size of the file in bytes, if it is known.
    total: Option<u64>,
    pushed: u64,
    failed: u64,
    /// The exit code for the worst failure so far.
    worst: u8,
    /// Number of lines from the start of the file that need not be pushed again.
    answered: u64,
    /// Whether the IDs are printed.
    prints: bool,
}

impl Tally {
    /// Counts the answers to a batch, and returns the IDs to print.
    fn take(&mut self, z4: &Session, numbers: &[u64], answers: Answers, progress: &mut Progress) -> String {
        let mut ids = String::new();
        for (number, answer) in numbers.iter().zip(answers) {
            match answer {
                Ok(id) => {
                    self.pushed += 1;
                    if self.prints && z4.is_json() {
                        ids.push_str(&format!("{}\n", json!({ "id": id.to_string() })));
                    } else if self.prints {
                        ids.push_str(&format!("{id}\n"));
                    }
                }
                Err(error) => {
                    self.failed += 1;
                    self.worst = self.worst.max(code_of(&error));
                    if self.failed <= ERRORS_SHOWN {
                        progress.clear();
                        output::talk_of("error", TextTone::Bad, format_args!("line {}: {error}", number + 1));
                    }
                }
            }
        }
        ids
    }

    fn tell(&self, z4: &Session, push: &Push) -> Result<(), Failure> {
        if self.failed > ERRORS_SHOWN {
            output::talk(format_args!("and {} more failed", output::count(self.failed - ERRORS_SHOWN)));
        }
        let said = format!("pushed {} to {}", things(self.pushed, "task"), push.queue);
        if z4.is_json() || !stdout().is_terminal() {
            output::talk(format_args!("{said}"));
            return Ok(());
        }
        output::line(said)
    }
}

type Batches = mpsc::Receiver<Result<Batch, Failure>>;

/// Returns the batches to push, and the total size of the input in bytes, if it is known.
fn source(push: &Push) -> Result<(Batches, Option<u64>), Failure> {
    let (sender, batches) = mpsc::channel(2);
    let label_bytes = push.meta.iter().map(|(key, value)| key.len() + value.len()).sum();
    if !push.lines {
        let (line, count) = (payload(&push.payload)?, push.repeat);
        spawn_blocking(move || {
            let lines = (0..count).map(|_| Ok(line.clone()));
            batch(lines, 0, 1, label_bytes, |batch| sender.blocking_send(batch).is_ok());
        });
        return Ok((batches, Some(count)));
    }
    let skip = push.skip;
    let (input, total): (Box<dyn BufRead + Send>, _) = match push.payload.strip_prefix('@') {
        _ if push.payload == "-" => (Box::new(BufReader::new(std::io::stdin())), None),
        Some(path) => {
            let opened = File::open(path).and_then(|file| Ok((file.metadata()?.len(), file)));
            let (length, file) =
                opened.map_err(|error| Failure::Failed(format!("cannot read {path}: {error}")))?;
            (Box::new(BufReader::with_capacity(1 << 16, file)), Some(length))
        }
        None if std::path::Path::new(&push.payload).is_file() => {
            let what = format!("to push the lines of a file, write an @ before its name: @{}", push.payload);
            return Err(Failure::Usage(what));
        }
        None => (Box::new(std::io::Cursor::new(push.payload.clone())), None),
    };
    spawn_blocking(move || {
        batch(lines(input), skip, 0, label_bytes, |batch| sender.blocking_send(batch).is_ok())
    });
    Ok((batches, total))
}

/// Reads lines without their ends, `\n` or `\r\n`.
fn lines(mut input: Box<dyn BufRead + Send>) -> impl Iterator<Item = Result<Vec<u8>, Failure>> {
    std::iter::from_fn(move || {
        let mut line = Vec::new();
        match input.read_until(b'\n', &mut line) {
            Ok(0) => None,
            Ok(_) => Some(Ok(line)),
            Err(error) => Some(Err(Failure::Failed(format!("cannot read the lines: {error}")))),
        }
    })
}

/// Puts lines into batches and passes each to `give`, until that returns false. For the progress, each line counts
/// as `weight` bytes, or as its length if `weight` is 0. Each task also has `label_bytes` of labels.
fn batch(
    lines: impl Iterator<Item = Result<Vec<u8>, Failure>>,
    skip: u64,
    weight: u64,
    label_bytes: usize,
    mut give: impl FnMut(Result<Batch, Failure>) -> bool,
) {
    let (mut next, mut bytes, mut read) = (Batch { first: skip, ..Batch::default() }, 0, 0);
    for (number, line) in (0..).zip(lines) {
        let mut line = match line {
            Ok(line) => line,
            Err(failure) => {
                give(Err(failure));
                return;
            }
        };
        read += if weight == 0 { line.len() as u64 } else { weight };
        if number < skip {
            continue;
        }
        if weight == 0 {
            let end = line.strip_suffix(b"\n").unwrap_or(&line);
            let length = end.strip_suffix(b"\r").unwrap_or(end).len();
            line.truncate(length);
        }
        (next.end, next.read) = (number + 1, read);
        if weight == 0 && line.trim_ascii().is_empty() {
            continue;
        }
        bytes += line.len() + label_bytes;
        next.lines.push((number, line));
        if next.lines.len() >= BATCH_TASKS || bytes >= BATCH_BYTES {
            let full = std::mem::replace(&mut next, Batch { first: number + 1, ..Batch::default() });
            bytes = 0;
            if !give(Ok(full)) {
                return;
            }
        }
    }
    if !next.lines.is_empty() {
        give(Ok(next));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batches(text: &str, skip: u64) -> Vec<Batch> {
        let mut found = Vec::new();
        let input: Box<dyn BufRead + Send> = Box::new(std::io::Cursor::new(text.to_owned()));
        batch(lines(input), skip, 0, 0, |batch| {
            found.push(batch.expect("readable"));
            true
        });
        found
    }

    #[test]
    fn lines_are_numbered_and_empty_ones_skipped() {
        let found = batches("one\r\n\n  \ntwo\nthree", 0);
        let expected = [(0, b"one".to_vec()), (3, b"two".to_vec()), (4, b"three".to_vec())];
        assert_eq!(found, [Batch { first: 0, end: 5, lines: expected.into(), read: 18 }]);
        assert_eq!(batches("\n\n", 0), []);
    }

    #[test]
    fn batches_that_share_a_slow_link_do_not_time_out() {
        let largest_window = |batch_time: Duration| {
            let next = |window: &usize| Some(next_window(*window, batch_time * *window as u32));
            std::iter::successors(Some(1), next).take(100).max()
        };
        assert_eq!(largest_window(Duration::from_millis(10)), Some(WINDOW_MAX));
        assert_eq!(largest_window(Duration::from_millis(900)), Some(2));
        assert_eq!(largest_window(Duration::from_secs(2)), Some(1));
    }

    #[test]
    fn the_time_to_resume_counts_from_the_oldest_uncounted_batch() {
        let advice = |seconds, is_repeat| resume_advice(1_000, "id", Duration::from_secs(seconds), is_repeat);
        assert!(advice(0, false).ends_with("--skip 1000 --request-id id"));
        assert!(advice(450, false).contains("within 1 minute,"));
        assert!(advice(0, true).contains("the deadline of an earlier run still applies"));
        assert!(!advice(660, false).contains("--request-id"));
    }

    /// The request ID of a batch contains the number of its first line. If a second run made other batches, the
    /// same request ID would stand for other lines.
    #[test]
    fn batches_end_at_the_same_lines_when_the_first_are_skipped() {
        let mut text = "small\n".repeat(2_500);
        text.push_str(&format!("{}\n", "x".repeat(BATCH_BYTES)).repeat(2));
        text.push_str("last");
        let all = batches(&text, 0);
        let firsts: Vec<u64> = all.iter().map(|batch| batch.first).collect();
        assert_eq!(firsts, [0, 1_000, 2_000, 2_501, 2_502]);
        for skipped in 1..all.len() {
            assert_eq!(batches(&text, all[skipped].first)[..], all[skipped..]);
        }
    }
}
