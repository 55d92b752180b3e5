//! `consume --exec CMD`: runs a command for each task.
//!
//! `sh` runs the command. It reads the payload on its standard input and finds the task's fields in its environment. If
//! it ends with exit code 0, the task is done, and its output is kept as the result if the queue keeps finished tasks.
//! With any other exit code the task has failed. The last lines of stderr are the reason; they are also shown as they
//! come. The lease is extended while the command runs.
//!
//! If the shell cannot find or run the command, it ends with 127 or 126. That is a typing error and no failure of the
//! task. So the task is given back and `consume` ends, before it has used up the attempts of every task in the queue.
//!
//! Ctrl-C and SIGTERM let running commands finish and take no more tasks. The second one ends the commands and gives
//! their tasks back. Commands run in process groups of their own, so that the terminal's Ctrl-C does not reach them
//! directly.
//!
//! # Caveats
//! - If no host can be reached for long enough, the lease is lost and the task is delivered to somebody else while the
//!   command still runs. Z4_TASK_TOKEN grows with each delivery, which tells the newer one from the older one.

use std::io::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use z4_client::{Client, Consumer, HandlerError, Task};
use z4_types::limits::{REASON_BYTES_MAX, RESULT_BYTES_MAX};

use super::follow::{Signals, at};
use crate::args::Consume;
use crate::failure::Failure;
use crate::output;
use crate::time::format_time;

/// The exit codes with which a shell reports that it cannot run a command: 126 if the file is not a program, 127 if
/// it was not found.
const NOT_RUN: [i32; 2] = [126, 127];
/// How long a command has to end after SIGTERM before it is killed.
const END_GRACE: Duration = Duration::from_secs(5);
/// How long we wait for the rest of a command's output after it has ended. Background processes that it has
/// started may keep the output open for ever.
const OUTPUT_GRACE: Duration = Duration::from_millis(500);
/// How long commands may continue after the first signal: practically without limit.
const DRAIN_MAX: Duration = Duration::from_secs(24 * 3_600);

/// State that the running commands share with `consume`.
struct Work {
    command: String,
    /// Set to true to end all running commands.
    cut_short: watch::Sender<bool>,
    /// How many commands are running, and when that number changed last.
    running: watch::Sender<(usize, Instant)>,
    /// Set if commands cannot be run at all, with the reason.
    broken: watch::Sender<Option<String>>,
}

pub(super) async fn run(client: &Client, consume: &Consume, command: &str) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    // Fails at once if the address is wrong. From then on, we wait for a host that goes away.
    client.ping().await?;
    let work = Arc::new(Work {
        command: command.to_owned(),
        cut_short: watch::Sender::new(false),
        running: watch::Sender::new((0, Instant::now())),
        broken: watch::Sender::new(None),
    });
    let mut builder = client
        .consumer(&consume.queue)
        .name(consume.name.clone())
        .concurrency(consume.parallel)
        // Takes no task that has to wait here while another consumer could run it.
        .credit(u32::try_from(consume.parallel).unwrap_or(u32::MAX))
        .drain_timeout(DRAIN_MAX);
    if let Some(count) = consume.count {
        builder = builder.total(count);
    }
    let handler = Arc::clone(&work);
    let consumer = builder.run(move |task| {
        let work = Arc::clone(&handler);
        async move { work.execute(task).await }
    })?;
    let (mut broken, mut running) = (work.broken.subscribe(), work.running.subscribe());
    tokio::select! {
        biased;
        () = signals.stop() => {}
        _ = broken.wait_for(Option::is_some) => {}
        () = consumer.ended() => {}
        () = idle(&mut running, consume.idle) => {}
    }
    finish(&work, consumer, &mut signals).await?;
    let broken = broken.borrow().clone();
    broken.map_or(Ok(()), |why| Err(Failure::Failed(why)))
}

/// Waits until the running commands have finished. A second signal (such as Ctrl-C) ends them.
async fn finish(work: &Work, consumer: Consumer, signals: &mut Signals) -> Result<(), Failure> {
    let mut drained = std::pin::pin!(consumer.drain());
    let counts = tokio::select! {
        counts = &mut drained => counts?,
        () = signals.stop_again() => {
            work.cut_short.send_replace(true);
            drained.await?
        }
    };
    if counts.unsettled > 0 {
        let tasks = output::things(counts.unsettled, "task");
        output::talk(format_args!("{tasks} may come again: the server did not confirm what became of them"));
        return Err(Failure::Partly(6));
    }
    Ok(())
}

/// Waits until no command has run for as long as `limit`. Without a limit, waits for ever.
async fn idle(running: &mut watch::Receiver<(usize, Instant)>, limit: Option<Duration>) {
    loop {
        let (count, since) = *running.borrow_and_update();
        let until = limit.filter(|_| count == 0).map(|limit| since + limit);
        tokio::select! {
            () = at(until) => return,
            // Its other end lives as long as this command does.
            _ = running.changed() => {}
        }
    }
}

impl Work {
    async fn execute(&self, task: Task) -> Result<Option<Vec<u8>>, HandlerError> {
        if self.broken.borrow().is_some() {
            return Err(HandlerError::give_back());
        }
        self.count(1);
        let done = self.execute_one(&task).await;
        self.count(-1);
        done
    }

    fn count(&self, more: isize) {
        self.running.send_modify(|(count, since)| {
            (*count, *since) = (count.saturating_add_signed(more), Instant::now());
        });
    }

    async fn execute_one(&self, task: &Task) -> Result<Option<Vec<u8>>, HandlerError> {
        let mut child = match self.spawn(task) {
            Ok(child) => child,
            Err(error) => return self.cannot_run(format!("cannot run sh: {error}")),
        };
        let mut group = Group(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
        let (stdin, payload) = (child.stdin.take(), task.payload.clone());
        // A command that does not read its input has not failed.
        let feeding = tokio::spawn(async move {
            if let Some(mut stdin) = stdin {
                let _ = stdin.write_all(&payload).await;
            }
        });
        let out = Kept::of(child.stdout.take(), Keep::First(RESULT_BYTES_MAX));
        let err = Kept::of(child.stderr.take(), Keep::Last(REASON_BYTES_MAX));
        let status = tokio::select! {
            status = child.wait() => status,
            () = self.is_cut_short() => {
                end(&mut child, group.0.take()).await;
                return Err(HandlerError::give_back());
            }
        };
        group.0 = None;
        feeding.abort();
        let ((result, cut), (said, _)) = tokio::join!(out.take(), err.take());
        let status = status.map_err(|error| HandlerError::new(format!("cannot wait for it: {error}")))?;
        let id = task.id;
        if status.success() {
            if cut {
                let what = format_args!("the result of task {id} was cut after {RESULT_BYTES_MAX} bytes");
                output::talk_of("warning", output::Mark::Warn, what);
            }
            return Ok((!result.is_empty()).then_some(result));
        }
        let reason = last_lines(&said);
        if status.code().is_some_and(|code| NOT_RUN.contains(&code)) {
            return self.cannot_run(if reason.is_empty() { how(status) } else { reason });
        }
        output::talk(format_args!("task {id} failed: {}", how(status)));
        Err(HandlerError::new(if reason.is_empty() { how(status) } else { reason }))
    }

    fn spawn(&self, task: &Task) -> std::io::Result<Child> {
        Command::new("sh")
            .args(["-c", &self.command])
            .envs(fields(task))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
    }

    /// Gives the task back and ends `consume`, because the command could not be run for the next task either.
    fn cannot_run<T>(&self, why: String) -> Result<T, HandlerError> {
        self.broken.send_replace(Some(format!("the command cannot be run; the task was given back: {why}")));
        Err(HandlerError::give_back())
    }

    async fn is_cut_short(&self) {
        // We hold the other end.
        drop(self.cut_short.subscribe().wait_for(|cut| *cut).await);
    }
}

/// The processes of a running command. They get SIGTERM if its handler is cut off, which happens when the server refuses the consumer.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // It may have ended by itself.
            let _ = kill_process_group(group, Signal::TERM);
        }
    }
}

/// Ends a command and whatever it has started.
async fn end(child: &mut Child, group: Option<Pid>) {
    for signal in [Signal::TERM, Signal::KILL] {
        if let Some(group) = group {
            // It may have ended by itself.
            let _ = kill_process_group(group, signal);
        }
        if timeout(END_GRACE, child.wait()).await.is_ok() {
            return;
        }
    }
}

/// Returns the environment variables that describe the task to its command, such as `Z4_TASK_ID`.
fn fields(task: &Task) -> Vec<(String, String)> {
    let mut fields = vec![
        ("ID".to_owned(), task.id.to_string()),
        ("QUEUE".to_owned(), task.queue.to_string()),
        ("TOKEN".to_owned(), task.token.0.to_string()),
        ("DELIVERIES".to_owned(), task.deliveries.to_string()),
        ("FAILURES".to_owned(), task.failures.to_string()),
        ("PRIORITY".to_owned(), task.priority.to_string()),
        ("DELIVER_AT".to_owned(), format_time(task.deliver_at)),
        ("CREATED_AT".to_owned(), format_time(task.created_at)),
        ("KEY".to_owned(), task.key.clone().unwrap_or_default()),
        ("GROUP".to_owned(), task.group.clone().unwrap_or_default()),
        ("METADATA".to_owned(), serde_json::to_string(&task.metadata).unwrap_or_default()),
    ];
    let label = |(key, value): (&String, &String)| {
        (format!("META_{}", key.replace(|c: char| !c.is_ascii_alphanumeric(), "_")), value.clone())
    };
    fields.extend(task.metadata.iter().map(label));
    // A variable cannot have a zero byte. A label that has one is only in METADATA, where it is escaped.
    fields.retain(|(_, value)| !value.contains('\0'));
    fields.into_iter().map(|(name, value)| (format!("Z4_TASK_{name}"), value)).collect()
}

fn how(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (_, Some(signal)) => format!("ended by signal {signal}"),
        _ => status.to_string(),
    }
}

/// Returns the last lines of a command's error output. If it was cut within a line, that line is left out.
fn last_lines(said: &[u8]) -> String {
    let text = String::from_utf8_lossy(said);
    let text = text.trim();
    match text.split_once('\n') {
        // The first line has lost its beginning.
        Some((_, rest)) if said.len() >= REASON_BYTES_MAX => rest.to_owned(),
        _ => text.to_owned(),
    }
}

/// Which part of a command's output is kept, and how many bytes.
#[derive(Debug, Clone, Copy)]
enum Keep {
    First(usize),
    /// Keeps the last bytes. All of the output is also shown as it arrives.
    Last(usize),
}

/// The output of a command, of which we keep a part. All of it is read in the background, so that the command
/// never has to wait for us.
struct Kept {
    /// The part of the output that is kept, and whether there was more.
    part: Arc<Mutex<(Vec<u8>, bool)>>,
    reading: tokio::task::JoinHandle<()>,
}

impl Kept {
    fn of(output: Option<impl AsyncRead + Unpin + Send + 'static>, keep: Keep) -> Self {
        let part = Arc::new(Mutex::new((Vec::new(), false)));
        let reading = tokio::spawn(read(output, keep, Arc::clone(&part)));
        Self { part, reading }
    }

    async fn take(mut self) -> (Vec<u8>, bool) {
        if timeout(OUTPUT_GRACE, &mut self.reading).await.is_err() {
            self.reading.abort();
        }
        std::mem::take(&mut self.part.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

async fn read(output: Option<impl AsyncRead + Unpin>, keep: Keep, part: Arc<Mutex<(Vec<u8>, bool)>>) {
    let Some(mut output) = output else { return };
    let mut buffer = vec![0; 8 << 10];
    while let Ok(count @ 1..) = output.read(&mut buffer).await {
        let came = &buffer[..count];
        let mut part = part.lock().unwrap_or_else(PoisonError::into_inner);
        let (bytes, more) = &mut *part;
        match keep {
            Keep::First(most) => {
                let room = most - bytes.len();
                bytes.extend_from_slice(&came[..room.min(count)]);
                *more |= count > room;
            }
            Keep::Last(most) => {
                let _ = std::io::stderr().write_all(came);
                bytes.extend_from_slice(came);
                let old = bytes.len().saturating_sub(most);
                *more |= old > 0;
                bytes.drain(..old);
            }
        }
    }
}
