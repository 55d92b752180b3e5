//! The producers and consumers of the shop.
//!
//! Business comes in waves of some minutes, so that the charts soon have a shape. All producers push on a common beat,
//! once a second. So many pushes share one write to the disk, which saves CPU time.

use std::f64::consts::TAU;
use std::mem::take;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use z4_client::{Client, Error, HandlerError, Task};
use z4_env::{Clock as _, RealClock};

use super::plan::{CHARGES, INVOICES, Queue, RECEIPTS};
use super::rng::DemoRng;
use super::{MINUTE, failure_modes, tasks};

/// The period in minutes and the height of each wave. The periods have no common rhythm, so the sum does not repeat.
const WAVES: [(f64, f64); 3] = [(3.1, 0.15), (11.0, 0.35), (47.0, 0.2)];
/// How many seconds the waves of a queue can be ahead of the others.
const WAVE_SHIFT_MAX: u64 = 90;
/// The time between two beats. It is a second, so a producer pushes `per_second` tasks on each.
const BEAT_MS: u64 = 1_000;
const SALE_EVERY: Duration = Duration::from_secs(4);
/// How often a long task reports its progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

/// Pushes the tasks of `queue`, for ever.
pub(super) async fn produce(client: Client, queue: &Queue, mut dice: DemoRng) {
    let (begin, shift) = (Instant::now(), Duration::from_secs(dice.number(0..WAVE_SHIFT_MAX)));
    let mut backlog = queue.backlog as usize;
    loop {
        sleep(until_beat(Duration::from_millis(BEAT_MS / 2))).await;
        let count = take(&mut backlog) + dice.about(queue.per_second * business(begin.elapsed() + shift));
        if count > 0 {
            let batch = (0..count).map(|_| (queue.task)(&mut dice)).collect();
            drop(client.create_batch(queue.name, batch).await);
        }
    }
}

/// Starts the workflow of a sale every few seconds, for ever.
pub(super) async fn sell(client: Client, mut dice: DemoRng) {
    loop {
        drop(sell_once(&client, &mut dice).await);
        sleep(SALE_EVERY).await;
    }
}

async fn sell_once(client: &Client, dice: &mut DemoRng) -> Result<(), Error> {
    let [charge, invoice, receipt] = tasks::sale(dice);
    // The card is charged when the parcel is packed. Until then, the other steps are blocked.
    let packing = MINUTE.mul_f64(0.25 + 8.0 * dice.fraction());
    let charge = client.create(CHARGES, charge.delay(packing)).await?;
    let invoice = client.create(INVOICES, invoice.after([charge])).await?;
    client.create(RECEIPTS, receipt.after([invoice])).await.map(drop)
}

/// Pretends to do a task of `queue`.
pub(super) async fn work(queue: &Queue, task: Task) -> Result<Option<Vec<u8>>, HandlerError> {
    // The id decides, so a task has the same trouble in each attempt.
    let mut dice = DemoRng::new((task.id.0 >> 64) as u64 ^ task.id.0 as u64);
    let trouble = queue.troubles.iter().find(|trouble| trouble.hits(&task.payload, dice.fraction()));
    if let Some(line) = failure_modes::log(&task.payload) {
        task.attempt.log(line);
    }

    let mut dice = DemoRng::new(dice.number(0..1 << 32) + u64::from(task.deliveries));
    let time = run_time(queue, &mut dice);
    tokio::select! {
        () = spend(time, queue.steps, &task) => {}
        _ = task.attempt.stopped() => return Err(HandlerError::give_back()),
    }
    match trouble {
        Some(trouble) if task.deliveries <= trouble.failures => {
            let (error, trace) = trouble.report(&task.payload);
            Err(HandlerError::new(error).stack_trace(trace))
        }
        _ => Ok(queue.result.map(|result| result(&mut dice).into_bytes())),
    }
}

/// Returns how long an attempt takes. As in real programs, most are quick and a few are slow.
pub(super) fn run_time(queue: &Queue, dice: &mut DemoRng) -> Duration {
    let spread = Duration::from_millis(queue.work_ms.end - queue.work_ms.start);
    Duration::from_millis(queue.work_ms.start) + spread.mul_f64(dice.fraction() * dice.fraction().powi(2))
}

/// Lets `time` pass, and reports `steps` as the progress of `task`.
async fn spend(time: Duration, steps: &[&str], task: &Task) {
    if steps.is_empty() {
        return sleep(time).await;
    }
    let reports = time.div_duration_f64(PROGRESS_EVERY) as usize;
    for done in 0..reports {
        task.attempt.progress(format_args!(
            "{} %: {}",
            100 * done / reports,
            steps[steps.len() * done / reports]
        ));
        sleep(PROGRESS_EVERY).await;
    }
}

/// Returns how long it is until the first beat that is at least `time` away.
fn until_beat(time: Duration) -> Duration {
    let now_ms = RealClock::new().wall().0;
    Duration::from_millis((now_ms + time.as_millis() as u64).next_multiple_of(BEAT_MS) - now_ms)
}

/// Returns how busy the shop is at a time after its opening. The average is 1.
pub(super) fn business(time: Duration) -> f64 {
    let minutes = time.div_duration_f64(MINUTE);
    1.0 + WAVES.iter().map(|(period, height)| height * (TAU * minutes / period).sin()).sum::<f64>()
}
