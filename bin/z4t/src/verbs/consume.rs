//! `consume QUEUE`: prints each task as a line of JSON and then acknowledges it; with --nack, it fails the task
//! instead.
//!
//! A line is written and flushed before its task is acknowledged. So after a crash a reader may see a task again, but
//! no task is acknowledged that nobody has seen. Lines go into a pipe one by one: the next is written when the last was
//! read. If the reader goes away, or on Ctrl-C, tasks that were not read are given back at once. A broken stream is
//! opened again, and acknowledgements that were not answered are sent again.
//!
//! Ctrl-C and SIGTERM are heard at every step: while a stream is being opened, and also while the reader does not read,
//! which is why another thread does the writing. The second Ctrl-C ends the program without waiting for answers.
//!
//! # Caveats
//! - If a reader is busy for more than a moment, several lines wait in its pipe. If it goes away then, their tasks were
//!   acknowledged all the same. `--count` never takes more tasks than it says, whatever the reader does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use z4_client::{Client, Error, Kind, Pull, PullStream, Settlement, Task, TaskId, Verdict};

use super::exec;
use super::follow::{Signals, at, has_read_line, patience, reader_gone};
use crate::args::Consume;
use crate::failure::{Failure, code_of};
use crate::output::{self, DeliveryJson};
use crate::session::Session;

/// How many tasks are held at a time: enough to keep the connection busy, but few, because they are delayed if
/// this program is killed.
const HELD: u32 = 100;
/// Pause between attempts to open the stream again.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);
/// How long we wait for a line that is being written when we are told to stop. If it takes longer, nobody is
/// reading our output.
const LINE_GRACE: Duration = Duration::from_millis(200);

/// Why `z4t consume` takes no more tasks from a stream.
enum End {
    /// The command is finished: it has taken enough tasks, was idle for long enough, or was told to stop.
    Done,
    /// The stream broke; open another one.
    Broken(Error),
}

pub(super) async fn run(z4: &Session, consume: Consume) -> Result<(), Failure> {
    let (client, timeout) = (&z4.client, z4.timeout);
    if let Some(command) = &consume.exec {
        return exec::run(client, &consume, command).await;
    }
    let mut signals = Signals::listen()?;
    let verdict = verdict(&consume);
    let mut verb = Verb { client, verdict, left: consume.count, idle: consume.idle, lost: 0 };
    let mut known = false;
    let mut unanswered: Vec<Settlement> = Vec::new();
    // One consumer ID for all streams, so that tasks which are printed and not yet acknowledged stay ours in between.
    let request = Pull { consumer: consume.name.clone(), tasks: HELD, ..Pull::new(&consume.queue) };
    while verb.left != Some(0) {
        let held = known.then(|| unanswered.iter().map(|word| word.token).collect());
        let pull = Pull { total: verb.left, held, ..request.clone() };
        let opened = tokio::select! {
            biased;
            () = signals.stop() => break,
            () = reader_gone() => break,
            opened = open(client, &pull, timeout, known) => opened,
        };
        let mut stream = opened?;
        known = true;
        let end = match verb.settle_again(std::mem::take(&mut unanswered), &mut signals).await {
            Ok(()) => verb.take(&mut stream, &mut signals).await,
            Err(failure) => Err(failure),
        };
        match end {
            Ok(End::Done) => {
                verb.finish(stream, &mut signals).await?;
                break;
            }
            Ok(End::Broken(error)) if error.is_retryable() => {
                output::talk(format_args!("{error}; connecting again"));
                verb.report(stream.take_refused());
                unanswered = left_over(stream);
            }
            Ok(End::Broken(error)) => return Err(error.into()),
            Err(failure) => {
                // Nobody reads any more. What was printed is acknowledged, the rest was given back.
                verb.finish(stream, &mut signals).await?;
                return Err(failure);
            }
        }
    }
    verb.settle_again(unanswered, &mut signals).await?;
    if verb.lost == 0 { Ok(()) } else { Err(Failure::Partly(4)) }
}

/// Returns what is reported to the server for each task that was printed: an acknowledgement, or the failure that
/// `--nack` asks for.
fn verdict(consume: &Consume) -> Verdict {
    match &consume.nack {
        None => Verdict::Ack,
        Some(reason) if consume.dead => Verdict::NackDead { reason: reason.clone() },
        Some(reason) => Verdict::Nack {
            delay: consume.retry_after,
            slow_group: consume.slow_group,
            reason: reason.clone(),
        },
    }
}

struct Verb<'a> {
    client: &'a Client,
    /// What is reported to the server for each task that was printed.
    verdict: Verdict,
    /// How many more tasks to print. `None`: there is no limit.
    left: Option<u64>,
    idle: Option<Duration>,
    /// How many tasks were printed, but then their acknowledgement was refused.
    lost: u64,
}

impl Verb<'_> {
    /// Prints and acknowledges tasks until there is a reason to end.
    async fn take(&mut self, stream: &mut PullStream, signals: &mut Signals) -> Result<End, Failure> {
        // Idle means that the queue has no task. The time before the stream was open does not count, nor the time of a
        // slow reader.
        let mut idle_since = Instant::now();
        while self.left != Some(0) {
            let idle_until = self.idle.map(|idle| idle_since + idle);
            let batch = tokio::select! {
                biased;
                () = signals.stop() => return Ok(End::Done),
                batch = stream.next_batch() => batch,
                () = at(idle_until) => return Ok(End::Done),
                () = reader_gone() => return Ok(End::Done),
            };
            self.report(stream.take_refused());
            let batch: Arc<[Task]> = match batch {
                Ok(Some(batch)) => batch.into(),
                Ok(None) => return Ok(End::Broken(over())),
                Err(error) => return Ok(End::Broken(error)),
            };
            let (count, printed) = print(&batch, signals).await;
            idle_since = Instant::now();
            self.left = self.left.map(|left| left.saturating_sub(count as u64));
            let printed_ones = &batch[..count];
            let words: Vec<_> = printed_ones.iter().map(|task| task.settle(self.verdict.clone())).collect();
            let bytes = printed_ones.iter().map(|task| task.payload.len() as u64).sum();
            let acked = stream.settle(&words, bytes).await;
            match printed {
                Ok(Printed::All) => {}
                Ok(Printed::Stopped) => {
                    release(self.client, &batch[count..]).await;
                    // If the stream broke just now, the flush will notice and send the acknowledgements elsewhere.
                    return Ok(End::Done);
                }
                Err(failure) => {
                    release(self.client, &batch[count..]).await;
                    return Err(failure);
                }
            }
            if let Err(error) = acked {
                return Ok(End::Broken(error));
            }
        }
        Ok(End::Done)
    }

    /// Waits until the server has confirmed all acknowledgements, and gives back tasks that were still on their
    /// way. A second signal ends the wait.
    async fn finish(&mut self, stream: PullStream, signals: &mut Signals) -> Result<(), Failure> {
        tokio::select! {
            biased;
            () = signals.stop_again() => Err(cut_short()),
            finished = self.finish_in_order(stream) => finished,
        }
    }

    async fn finish_in_order(&mut self, mut stream: PullStream) -> Result<(), Failure> {
        if let Err(error) = stream.flush().await {
            if !error.is_retryable() {
                return Err(error.into());
            }
            self.report(stream.take_refused());
            return self.settle_left_over(left_over(stream)).await;
        }
        self.report(stream.take_refused());
        // The server gives back what was still on its way.
        if let Err(error) = stream.close().await {
            output::talk(format_args!("the stream did not end cleanly: {error}"));
        }
        Ok(())
    }

    /// Sends those acknowledgements again whose answers were lost. A second signal (such as Ctrl-C) stops this.
    async fn settle_again(&mut self, words: Vec<Settlement>, signals: &mut Signals) -> Result<(), Failure> {
        tokio::select! {
            biased;
            () = signals.stop_again() => Err(cut_short()),
            settled = self.settle_left_over(words) => settled,
        }
    }

    /// Sends acknowledgements on another connection. If the server had already handled one of them, the task no
    /// longer exists, which is fine.
    async fn settle_left_over(&mut self, words: Vec<Settlement>) -> Result<(), Failure> {
        if words.is_empty() {
            return Ok(());
        }
        let answers = self.client.settle(&words).await?;
        let printed =
            words.iter().zip(answers).filter(|(word, _)| !matches!(word.verdict, Verdict::Release { .. }));
        let refused = printed.filter_map(|(word, answer)| Some((word.id, answer.err()?)));
        self.report(refused.filter(|(_, error)| error.kind() != Kind::NotFound).collect());
        Ok(())
    }

    fn report(&mut self, refused: Vec<(TaskId, Error)>) {
        self.lost += refused.len() as u64;
        for (id, error) in refused {
            let what =
                format_args!("task {id} was printed, but not acknowledged, and may come again: {error}");
            output::talk_of("warning", output::Mark::Warn, what);
        }
    }
}

/// Warns that tasks may be delivered again, because we did not wait for the answers.
fn cut_short() -> Failure {
    output::talk(format_args!(
        "stopped before every acknowledgement was answered; the last tasks may come again"
    ));
    Failure::Partly(code_of(&over()))
}

enum Printed {
    All,
    /// A signal told us to stop before everything was printed.
    Stopped,
}

/// Prints tasks on another thread, so that we notice signals even if nobody reads our output. Returns how many of the
/// tasks were printed and read, counted from the first one.
async fn print(batch: &Arc<[Task]>, signals: &mut Signals) -> (usize, Result<Printed, Failure>) {
    let (count, stop) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let mut writing = spawn_blocking({
        let (batch, count, stop) = (Arc::clone(batch), Arc::clone(&count), Arc::clone(&stop));
        move || {
            for task in &*batch {
                if stop.load(SeqCst) {
                    return Ok(Printed::Stopped);
                }
                output::json(&DeliveryJson::new(task))?;
                if !has_read_line() {
                    return Err(Failure::Closed);
                }
                count.fetch_add(1, SeqCst);
            }
            Ok(Printed::All)
        }
    });
    let written = tokio::select! {
        written = &mut writing => Some(written),
        () = signals.stop() => {
            stop.store(true, SeqCst);
            timeout(LINE_GRACE, &mut writing).await.ok()
        }
    };
    let printed = match written {
        Some(Ok(result)) => result,
        Some(Err(panic)) => Err(Failure::Failed(format!("cannot write the output: {panic}"))),
        // The line is still in the pipe, so nobody has seen its task.
        None => Ok(Printed::Stopped),
    };
    (count.load(SeqCst), printed)
}

/// Opens the stream. A host that has answered before (`known`) may be restarting, so it is tried for longer. One that
/// has never answered is not: nobody wants to wait for a wrong address.
async fn open(client: &Client, pull: &Pull, timeout: Duration, known: bool) -> Result<PullStream, Error> {
    let until = Instant::now() + if known { patience(timeout) } else { timeout };
    let mut said = false;
    loop {
        let error = match client.pull(pull.clone()).await {
            Ok(stream) => return Ok(stream),
            Err(error) => error,
        };
        let nobody = error.reason() == z4_proto::reason::UNREACHABLE && !known;
        let pause = error.retry_after().unwrap_or_default().max(REOPEN_PAUSE);
        if nobody || !error.is_retryable() || Instant::now() + pause >= until {
            return Err(error);
        }
        if error.reason() == z4_proto::reason::OTHER_CLUSTER && !std::mem::replace(&mut said, true) {
            output::talk(format_args!("still trying: {error}"));
        }
        sleep(pause).await;
    }
}

fn over() -> Error {
    z4_types::Failure::new(Kind::Unavailable, z4_proto::reason::DRAINING, "the server has ended the stream")
        .into()
}

/// Returns what has to be sent on another connection: the acknowledgements that were not answered, and requests to
/// give back the tasks that were not read.
fn left_over(stream: PullStream) -> Vec<Settlement> {
    let (mut words, unread) = stream.into_parts();
    words.extend(unread.iter().map(|task| task.settle(Verdict::Release { delay: Duration::ZERO })));
    words
}

/// Gives tasks back. If that fails, they come back when their leases end, so a message is enough.
async fn release(client: &Client, tasks: &[Task]) {
    if tasks.is_empty() {
        return;
    }
    let words: Vec<_> =
        tasks.iter().map(|task| task.settle(Verdict::Release { delay: Duration::ZERO })).collect();
    if let Err(error) = client.settle(&words).await {
        let tasks = output::things(tasks.len() as u64, "task");
        output::talk(format_args!(
            "{tasks} could not be given back and will come again when the lease ends: {error}"
        ));
    }
}
