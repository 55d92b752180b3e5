//! `consume QUEUE…`: runs a consumer until there is a reason to end. Its handler prints the task (`consume_print.rs`),
//! or runs a command (`exec.rs`).
//!
//! Ctrl-C and SIGTERM are heard at every step. The first one takes no more tasks, and gives back those that have not
//! begun. The second one ends running commands. Without commands, it ends the program without waiting for answers.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use z4_client::{
    Client, ConnectionState, Consumer, ConsumerBuilder, ConsumerCounts, Error, ErrorKind, HandlerError,
    HandlerOutput, HandlerSuccess, NewTask, Task,
};
use z4_proto::reason;
use z4_types::limits::RESULT_BYTES_MAX;

use super::consume_print::Printer;
use super::exec::{Commands, Stdout, ensure_open_files_limit};
use super::push::task_for_each_line;
use super::stop_signals::{Signals, at, reader_gone, retry_timeout};
use crate::args::Consume;
use crate::failure::Failure;
use crate::output;
use crate::session::Session;

/// How many tasks are held at most for printing: enough to keep the connection busy.
const PRINT_HELD: u32 = 100;
/// How long commands may continue after the first signal: practically without limit.
const DRAIN_MAX: Duration = Duration::from_secs(24 * 3_600);

/// How many handlers are running, and when that number changed last, if it ever has.
type Activity = watch::Sender<(usize, Option<Instant>)>;

pub(super) async fn run(z4: &Session, consume: Consume) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    match &consume.exec {
        Some(command) => {
            let writer = output::messages::WriterThread::start()?;
            let ended = exec(z4, &consume, command, &mut signals).await;
            writer.finish(signals.stop()).await;
            ended
        }
        None => print(z4, &consume, &mut signals).await,
    }
}

fn builder(client: &Client, consume: &Consume) -> Result<ConsumerBuilder, Failure> {
    let (queues, weights) = (&consume.queues, &consume.weights);
    if !weights.is_empty() && weights.len() != queues.len() {
        let what = format!(
            "--weights needs one number for each queue: give {}, not {}",
            queues.len(),
            weights.len()
        );
        return Err(Failure::Usage(what));
    }
    let mut builder = client.consumer(&queues[0]).weight(weights.first().copied().unwrap_or(1));
    for (index, queue) in queues.iter().enumerate().skip(1) {
        builder = match weights.get(index) {
            Some(weight) => builder.and(queue).weight(*weight),
            None => builder.then(queue),
        };
    }
    let builder = builder.on_warning(|text| output::talk(format_args!("{text}")));
    Ok(builder.name(&consume.name))
}

async fn print(z4: &Session, consume: &Consume, signals: &mut Signals) -> Result<(), Failure> {
    let printer = Arc::new(Printer::new(consume, z4.timeout));
    // A line that was taken back has used up a part of the consumer's total, so another consumer makes up for it.
    loop {
        let taken_back = printer.taken_back();
        let was_stopped = print_total(z4, consume, &printer, signals).await?;
        let is_short = consume.count.is_some_and(|count| printer.printed() < count);
        if was_stopped || !is_short || printer.taken_back() == taken_back {
            return Ok(());
        }
    }
}

/// Runs one consumer for the tasks that are still to be printed. Returns whether a signal or the reader has stopped it.
async fn print_total(
    z4: &Session,
    consume: &Consume,
    printer: &Arc<Printer>,
    signals: &mut Signals,
) -> Result<bool, Failure> {
    let (handler, before) = (Arc::clone(printer), printer.printed());
    let total = consume.count.map_or(u64::MAX, |count| count - before);
    let builder = builder(&z4.client, consume)?.total(total).concurrency(1).credit(PRINT_HELD);
    let (consumer, activity) = start(builder, move |task| Arc::clone(&handler).print(task))?;
    let ended = tokio::select! {
        biased;
        () = signals.stop() => Ok(true),
        failure = printer.broken() => Err(failure),
        () = reader_gone() => Ok(true),
        ended = watch(z4, &consumer, &activity, consume.idle, Some(retry_timeout(z4.timeout))) => {
            ended?;
            Ok(false)
        }
    };
    let counts = tokio::select! {
        biased;
        () = signals.stop_again() => {
            printer.take_back();
            output::talk(format_args!(
                "stopped before all acks were confirmed; the last tasks may be delivered again"
            ));
            return Err(Failure::Partly(6));
        }
        counts = consumer.drain() => counts?,
    };
    confirmed(counts)?;
    let lost = (printer.printed() - before).saturating_sub(counts.acked + counts.failed);
    if lost > 0 {
        let tasks = output::things(lost, "task");
        let what = format_args!(
            "{tasks} printed but not acknowledged: cancelled in the meantime, or the lease had expired"
        );
        output::talk_of("warning", output::TextTone::Warn, what);
        return Err(Failure::Partly(4));
    }
    ended
}

/// Runs the command for a task. If there is a `queue`, the lines of its output become follow-ups there.
async fn execute(
    commands: Arc<Commands>,
    queue: Option<String>,
    task: Task,
) -> Result<HandlerSuccess, HandlerError> {
    let batch = task.batch();
    let printed = commands.execute(task).await?;

    let mut success = HandlerSuccess::new();
    if let Some(queue) = queue {
        for next in task_for_each_line(&printed) {
            success = success.follow_up(&queue, batch.into_iter().fold(next, NewTask::batch));
        }
    }

    // Only --follow-up allows output that is too large for a result. Nothing is lost: each line is now a task.
    Ok(if printed.len() > RESULT_BYTES_MAX { success } else { success.result(printed) })
}

async fn exec(z4: &Session, consume: &Consume, command: &str, signals: &mut Signals) -> Result<(), Failure> {
    let builder = builder(&z4.client, consume)?.total(consume.count.unwrap_or(u64::MAX));
    let commands_max = (consume.parallel as u64).min(consume.count.unwrap_or(u64::MAX));
    ensure_open_files_limit(commands_max)?;

    let stdout = if consume.follow_up.is_some() { Stdout::FollowUps } else { Stdout::Result };
    let commands = Arc::new(Commands::prepare(command, stdout, consume.stop_signal).await?);
    tokio::spawn(Arc::clone(&commands).follow_suspensions());
    let handler = Arc::clone(&commands);
    let follow_up = consume.follow_up.clone();
    // It takes no task in advance. Starting a command takes longer than fetching its task.
    let places = u32::try_from(consume.parallel).unwrap_or(u32::MAX);
    let builder = builder.concurrency(consume.parallel).credit(places).drain_timeout(DRAIN_MAX);
    let (consumer, activity) =
        start(builder, move |task| execute(Arc::clone(&handler), follow_up.clone(), task))?;
    let ended = tokio::select! {
        biased;
        () = signals.stop() => Ok(()),
        failure = commands.broken() => Err(failure),
        ended = watch(z4, &consumer, &activity, consume.idle, None) => Ok(ended?),
    };
    let mut drained = std::pin::pin!(consumer.drain());
    let counts = tokio::select! {
        counts = &mut drained => counts?,
        () = signals.stop_again() => {
            commands.cut_short();
            drained.await?
        }
    };
    confirmed(counts).and(ended)
}

/// Starts the consumer, and keeps track of when its handlers run.
fn start<F, D>(
    builder: ConsumerBuilder,
    handler: impl Fn(Task) -> F + Send + Sync + 'static,
) -> Result<(Consumer, Activity), Error>
where
    F: Future<Output = Result<D, HandlerError>> + Send + 'static,
    D: HandlerOutput,
{
    let activity = Activity::new((0, None));
    let shared = activity.clone();
    let consumer = builder.run(move |task| {
        let (busy, handled) = (Busy::begin(shared.clone()), handler(task));
        async move {
            let _busy = busy;
            handled.await
        }
    })?;
    Ok((consumer, activity))
}

/// Counts a handler for as long as it exists, even if it is cut off.
struct Busy(Activity);

impl Busy {
    fn begin(activity: Activity) -> Self {
        activity.send_modify(|state| *state = (state.0 + 1, Some(Instant::now())));
        Self(activity)
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.send_modify(|state| *state = (state.0 - 1, Some(Instant::now())));
    }
}

/// Waits until the consumer has ended, or has been connected without a task for `idle`.
///
/// # Errors
/// If it cannot connect. A host that has answered before may be restarting, so it is tried for as long as
/// `retry_timeout` says. One that has never answered is not: nobody wants to wait for a wrong address.
async fn watch(
    z4: &Session,
    consumer: &Consumer,
    activity: &Activity,
    idle: Option<Duration>,
    retry_timeout: Option<Duration>,
) -> Result<(), Error> {
    let (mut connection, mut activity) = (consumer.connection(), activity.subscribe());
    // Since when the streams have been open, or not open.
    let (mut is_open, mut since) = (false, Instant::now());
    let (mut known, mut said) = (false, String::new());
    loop {
        let state = connection.borrow_and_update().clone();
        if is_open != (state == ConnectionState::Open) {
            (is_open, since, known) = (!is_open, Instant::now(), true);
            said.clear();
        }
        if let ConnectionState::Broken(error) = &state {
            if !known && error.reason() == reason::UNREACHABLE {
                // This tries the other addresses too.
                z4.client.ping().await?;
            } else if said.is_empty() || (error.reason() == reason::OTHER_CLUSTER && said != error.reason()) {
                output::talk(format_args!("{error}; connecting again"));
                error.reason().clone_into(&mut said);
            }
        }
        let (running, changed_at) = *activity.borrow_and_update();
        // Some queues can work while others have no leader.
        known |= changed_at.is_some();
        let quiet_since = changed_at.map_or(since, |at| at.max(since));
        let idle_until = idle.filter(|_| is_open && running == 0).map(|idle| quiet_since + idle);
        let give_up = retry_timeout
            .filter(|_| !is_open && running == 0)
            .map(|longer| quiet_since + if known { longer } else { z4.timeout });
        tokio::select! {
            biased;
            () = consumer.ended() => return Ok(()),
            Ok(()) = connection.changed() => {}
            _ = activity.changed(), if idle.is_some() || !is_open => {}
            () = at(idle_until) => return Ok(()),
            () = at(give_up) => return Err(match state {
                ConnectionState::Broken(error) => error,
                _ => no_answer(z4),
            }),
        }
    }
}

/// Returns the error for hosts that have neither opened a stream nor refused it.
fn no_answer(z4: &Session) -> Error {
    let message = format!("no response from {} in time", z4.connection.url.addresses.join(" or "));
    z4_types::Failure::new(ErrorKind::Unavailable, reason::DEADLINE_EXCEEDED, message).into()
}

/// Fails if the server has not answered all settlements.
fn confirmed(counts: ConsumerCounts) -> Result<(), Failure> {
    if counts.unsettled == 0 {
        return Ok(());
    }
    let tasks = output::things(counts.unsettled, "task");
    output::talk(format_args!("{tasks} may be delivered again: the server did not confirm their outcome"));
    Err(Failure::Partly(6))
}
