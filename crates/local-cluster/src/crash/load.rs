//! The load of a crash test: producers and consumers that use the client library, as a user's program would.
//!
//! A producer has several batches under way. If one gets no answer, the library repeats it with the same request id. A
//! consumer records what it gets, acks it, and waits for the OK. If its stream breaks before that, it repeats the acks
//! at the next server. For tasks that were already acked, the answer is then `TASK_NOT_FOUND`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::Instant;
use z4_client::{
    Client, Error, ErrorKind, LeaseToken, Millis, NewTask, Producer, PullOptions, PullStream, Settlement,
    Task, Verdict,
};
use z4_env::{Clock as _, RealClock, Rng as _, SeededRng};

use super::ledger::{Delivery, Ledger};
use super::report::Violation;

/// There is one producer and one consumer for each queue, but at least this many of each.
const WORKERS_MIN: usize = 4;
/// How many batches a producer sends without waiting for answers.
const WINDOW: usize = 8;
/// How long a push is repeated. This is shorter than the ten minutes for which servers remember a request id.
const PUSH_MAX: Duration = Duration::from_secs(300);
/// The shortest delay of a delayed task, milliseconds. It should be stored before it is due.
const DELAY_MS_MIN: u64 = 500;
/// How many tasks a consumer can hold at a time. A crash interrupts at most these.
const CREDIT: u32 = 500;
const PAYLOAD_BYTES: usize = 200;
/// A lease that runs out counts as a failed attempt, and no task should become dead because of that.
const MAX_ATTEMPTS: u32 = 1_000;
/// The pause after a stream has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// After each batch, a paced producer multiplies its rate by `SLOW_DOWN` if deliveries are late, or else by `SPEED_UP`.
/// One slowdown cancels out about twelve speedups.
const SLOW_DOWN: f64 = 0.7;
const SPEED_UP: f64 = 1.03;
/// The lowest total rate of paced producers, in tasks per second. On a slow disk, deliveries are late however little we
/// push, so the rate needs a floor. Producers still pause while the consumers have a backlog.
const PACED_RATE_MIN: f64 = 2_500.0;

/// What the producers and consumers do.
#[derive(Debug, Clone)]
pub struct LoadConfig {
    /// The names of the queues. There must be at least one.
    pub queues: Vec<String>,
    /// How many tasks to push in total.
    pub tasks: u64,
    /// How many tasks to push per second. Producers that were held up catch up afterwards.
    pub rate: f64,
    /// Whether producers slow down when deliveries are late or consumers fall behind. They don't make up for it later.
    pub is_paced: bool,
    /// The largest number of tasks in a push.
    pub batch_max: u64,
    /// Half of the tasks are due at once. The others are delayed by half a second and a random part of this.
    pub delay: Duration,
    /// The duration of the leases.
    pub lease: Duration,
    /// Whether consumers let one lease in a hundred run out, and give one task in a hundred back.
    pub careless: bool,
    /// The seed for sizes, delays and careless consumers.
    pub seed: u64,
}

impl LoadConfig {
    /// Returns a light load that goes on until it is stopped.
    #[must_use]
    pub fn light(seed: u64) -> Self {
        let (queues, some) =
            (["alpha", "bravo", "charlie", "delta"].map(String::from).into(), Duration::from_secs(5));
        Self {
            queues,
            tasks: u64::MAX,
            rate: 500.0,
            is_paced: false,
            batch_max: 40,
            delay: some,
            lease: some,
            careless: true,
            seed,
        }
    }
}

/// What all producers and consumers share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) load: LoadConfig,
    pub(super) client: Client,
    ledger: Mutex<Ledger>,
    clock: RealClock,
}

impl Shared {
    pub(super) fn new(load: LoadConfig, client: Client) -> Self {
        let clock = RealClock::new();
        Self { ledger: Mutex::new(Ledger::new(load.tasks, clock.wall())), load, client, clock }
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    pub(super) fn now(&self) -> Millis {
        self.clock.wall()
    }
}

/// Starts the workers. Producers end when all tasks are pushed; consumers run until they are aborted.
pub(super) fn spawn(shared: &Arc<Shared>) -> Result<JoinSet<()>> {
    let LoadConfig { queues, rate, lease, seed, .. } = &shared.load;
    let (count, rng, mut workers) = (queues.len().max(WORKERS_MIN), SeededRng::new(*seed), JoinSet::new());
    for (number, queue) in (1..).zip(queues.iter().cycle().take(count)) {
        let producer = shared.client.producer(queue).timeout(PUSH_MAX).build()?;
        workers.spawn(produce(Arc::clone(shared), producer, rate / count as f64, rng.fork(2 * number)));
        let consumer = Consumer {
            shared: Arc::clone(shared),
            pull: PullOptions {
                consumer: format!("worker-{number}"),
                lease: Some(*lease),
                tasks: CREDIT,
                ..PullOptions::new(queue)
            },
            rng: rng.fork(2 * number + 1),
            in_doubt: Vec::new(),
            dropped: Vec::new(),
        };
        workers.spawn(consumer.run());
    }
    Ok(workers)
}

/// Pushes `rate` tasks per second, and records the answers.
async fn produce(shared: Arc<Shared>, producer: Producer, rate: f64, mut rng: SeededRng) {
    let mut pushes = JoinSet::new();
    let mut next_push = Instant::now();
    let mut present_rate = rate;
    let rate_min = rate * (PACED_RATE_MIN / shared.load.rate).min(1.0);
    while !shared.ledger().is_closed() {
        let (numbers, tasks) = new_batch(&shared, &mut rng);
        next_push += Duration::from_secs_f64(numbers.len() as f64 / present_rate);
        let (recorder, producer) = (Arc::clone(&shared), producer.clone());
        pushes.spawn(async move {
            let answers = producer.push_batch(tasks).await;
            let (mut ledger, now) = (recorder.ledger(), recorder.now());
            for (number, answer) in numbers.into_iter().zip(answers) {
                match answer {
                    Ok(id) => ledger.pushed(number, id, now),
                    Err(error) => {
                        ledger.violated(Violation::Other, format!("push of task {number}: {error}"))
                    }
                }
            }
        });
        tokio::time::sleep_until(next_push).await;
        if pushes.len() == WINDOW {
            pushes.join_next().await;
        }

        if shared.load.is_paced {
            let is_overloaded = wait_for_consumers(&shared).await || shared.ledger().is_late(shared.now());
            let factor = if is_overloaded { SLOW_DOWN } else { SPEED_UP };
            present_rate = (present_rate * factor).clamp(rate_min, rate);
            next_push = Instant::now();
        }
    }
    pushes.join_all().await;
}

/// Waits while the consumers are behind, and returns whether they were.
async fn wait_for_consumers(shared: &Shared) -> bool {
    let mut has_waited = false;
    while shared.ledger().is_behind(shared.now()) {
        has_waited = true;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    has_waited
}

/// Returns some new tasks with their numbers, after it has recorded them.
fn new_batch(shared: &Shared, rng: &mut SeededRng) -> (Vec<u64>, Vec<NewTask>) {
    let (mut ledger, now, delay_ms) = (shared.ledger(), shared.now(), shared.load.delay.as_millis() as u64);
    let size = 1 + rng.below(shared.load.batch_max);
    let new_task = |_| {
        let due = rng.chance(1, 2).then(|| Millis(now.0 + DELAY_MS_MIN + rng.below(delay_ms + 1)));
        let number = ledger.add(due.unwrap_or_default())?;
        let task = NewTask::new(payload(number)).max_attempts(MAX_ATTEMPTS);
        Some((number, if let Some(due) = due { task.deliver_at(due) } else { task }))
    };
    (0..size).map_while(new_task).unzip()
}

struct Consumer {
    shared: Arc<Shared>,
    /// All streams use the same id. So when a new one says which tasks have arrived, the others are given back at once.
    pull: PullOptions,
    rng: SeededRng,
    /// The acks that have no answer yet, with the numbers of their tasks.
    in_doubt: Vec<(u64, Settlement)>,
    /// The leases from the last stream that we let run out.
    dropped: Vec<LeaseToken>,
}

impl Consumer {
    async fn run(mut self) {
        loop {
            match self.use_one_stream().await {
                Err(error) if !error.is_retryable() => {
                    let what = format!("consumer {}: {error}", self.pull.consumer);
                    return self.shared.ledger().violated(Violation::Other, what);
                }
                _ => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn use_one_stream(&mut self) -> Result<(), Error> {
        self.repeat_acks().await?;
        let held = self.in_doubt.iter().map(|(_, ack)| ack.token).chain(self.dropped.iter().copied());
        let (held, outages) = (Some(held.collect()), self.shared.ledger().outages());
        let mut stream = self.shared.client.pull(PullOptions { held, ..self.pull.clone() }).await?;
        self.dropped.clear();
        // Each dropped task uses up credit, which only a new stream brings back.
        while self.in_doubt.is_empty() && self.dropped.len() < CREDIT as usize / 2 {
            let Some(batch) = next_tasks(&mut stream).await? else { break };
            let settlements = self.receive(&batch, outages);
            stream.settle(&settlements, (batch.len() * PAYLOAD_BYTES) as u64).await?;
            stream.flush().await?;
            let refused = stream.take_refused();
            let (mut ledger, now) = (self.shared.ledger(), self.shared.now());
            self.in_doubt.retain(|(number, ack)| {
                let error = refused.iter().find(|(id, _)| *id == ack.id).map(|(_, error)| error);
                record_answer(&mut ledger, *number, ack.token, answer(error.map(Error::kind), false), now)
            });
        }
        Ok(())
    }

    /// Records the deliveries, and decides what to do with each task.
    fn receive(&mut self, batch: &[Task], outages: u32) -> Vec<Settlement> {
        let (mut ledger, at, mut settlements) = (self.shared.ledger(), self.shared.now(), Vec::new());
        // At the end, every task is acked, so that the queues become empty.
        let is_careless = self.shared.load.careless && !ledger.is_closed();
        for task in batch {
            let delivery = Delivery { id: task.id, token: task.token, nth: task.deliveries, outages, at };
            let Some(number) = ledger.delivered(number_in(&task.payload), delivery) else { continue };
            match is_careless.then(|| self.rng.below(100)) {
                Some(0) => self.dropped.push(task.token),
                Some(1) => settlements.push(task.settle(Verdict::Release { delay: Duration::ZERO })),
                _ => {
                    self.in_doubt.push((number, task.settle(Verdict::Ack)));
                    settlements.push(task.settle(Verdict::Ack));
                }
            }
        }
        settlements
    }

    /// Repeats the acks that had no answer yet when their stream broke.
    async fn repeat_acks(&mut self) -> Result<(), Error> {
        if self.in_doubt.is_empty() {
            return Ok(());
        }
        let acks: Vec<Settlement> = self.in_doubt.iter().map(|(_, ack)| ack.clone()).collect();
        let mut answers = self.shared.client.settle(&acks).await?.into_iter();
        let (mut ledger, now) = (self.shared.ledger(), self.shared.now());
        self.in_doubt.retain(|(number, ack)| {
            let error = answers.next().expect("one answer for each").err();
            record_answer(&mut ledger, *number, ack.token, answer(error.map(|error| error.kind()), true), now)
        });
        Ok(())
    }
}

/// Waits for tasks, and returns all that have arrived. Delayed tasks come in many small batches, and a consumer that
/// waited for its acks after each of them would fall behind.
async fn next_tasks(stream: &mut PullStream) -> Result<Option<Vec<Task>>, Error> {
    let Some(mut tasks) = stream.next_batch().await? else { return Ok(None) };
    loop {
        let more = tokio::select! {
            biased;
            batch = stream.next_batch() => batch?.unwrap_or_default(),
            () = std::future::ready(()) => Vec::new(),
        };
        if more.is_empty() {
            return Ok(Some(tasks));
        }
        tasks.extend(more);
    }
}

/// What the answer to an ack tells us.
#[derive(Debug, PartialEq, Eq)]
enum Ack {
    Counted,
    /// The task is gone. Only acks end tasks here, so ours that got no answer has counted, or that of another consumer.
    Gone,
    /// The task will come back, or another consumer has acked it. If neither is true, the ledger will find it lost.
    Refused,
    Unknown,
    /// The server should never answer like this.
    Failed(ErrorKind),
}

/// Interprets the answer to an ack. `error` is `None` for OK.
fn answer(error: Option<ErrorKind>, is_repeated: bool) -> Ack {
    match error {
        None => Ack::Counted,
        Some(ErrorKind::NotFound) if is_repeated => Ack::Gone,
        Some(ErrorKind::NotFound | ErrorKind::Conflict) => Ack::Refused,
        Some(ErrorKind::Unavailable | ErrorKind::Overloaded | ErrorKind::OutcomeUnknown) => Ack::Unknown,
        Some(kind) => Ack::Failed(kind),
    }
}

/// Records the answer to an ack. Returns true if the ack has to be repeated.
fn record_answer(ledger: &mut Ledger, number: u64, token: LeaseToken, answer: Ack, now: Millis) -> bool {
    match answer {
        Ack::Counted => ledger.ack_ok(number, token, now),
        Ack::Gone => ledger.acked(number, token, now),
        Ack::Failed(kind) => ledger.violated(Violation::Other, format!("ack of task {number}: {kind:?}")),
        Ack::Refused | Ack::Unknown => {}
    }
    answer == Ack::Unknown
}

/// Returns the payload of a task: its number, followed by bytes that are computed from it.
fn payload(number: u64) -> Vec<u8> {
    let (mut rng, mut bytes) = (SeededRng::new(number), Vec::with_capacity(PAYLOAD_BYTES));
    bytes.extend_from_slice(&number.to_le_bytes());
    while bytes.len() < PAYLOAD_BYTES {
        bytes.extend_from_slice(&rng.next_u64().to_le_bytes());
    }
    bytes
}

/// Returns the number in a payload, or `None` if any byte has changed.
fn number_in(bytes: &[u8]) -> Option<u64> {
    let number = u64::from_le_bytes(*bytes.first_chunk()?);
    (payload(number) == bytes).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_has_its_number_and_its_size() {
        assert_eq!(payload(70_000).len(), PAYLOAD_BYTES);
        assert_eq!(number_in(&payload(70_000)), Some(70_000));
    }

    #[test]
    fn a_payload_reveals_any_changed_byte() {
        for at in 0..PAYLOAD_BYTES {
            let mut bytes = payload(77);
            bytes[at] ^= 1;
            assert_eq!(number_in(&bytes), None, "byte {at}");
        }
        assert_eq!(number_in(b"short"), None);
    }

    #[test]
    fn a_missing_task_counts_as_acked_only_if_an_earlier_ack_had_no_answer() {
        assert_eq!(answer(Some(ErrorKind::NotFound), true), Ack::Gone);
        assert_eq!(answer(Some(ErrorKind::NotFound), false), Ack::Refused);
        assert_eq!(answer(Some(ErrorKind::Conflict), true), Ack::Refused);
        assert_eq!(answer(Some(ErrorKind::OutcomeUnknown), false), Ack::Unknown);
    }
}
