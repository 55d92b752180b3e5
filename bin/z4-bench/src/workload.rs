//! Work that is written once, and runs on z4 and on its peers: a backlog is pushed and drained, callers push single
//! tasks, and tasks go from push to consumer at a fixed rate.
//!
//! Each producer and consumer has its own connection, and one call at a time, as the processes of an application have.

pub(crate) mod generated;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use z4_proto::v1::NewTask;

use crate::load_streams::{TIMEOUT, now_ns};
use crate::report::{Micros, micros, record};
use crate::schedule::Schedule;
use crate::sync::all_times;
use crate::task_shape::TaskShape;

/// The most tasks in a call, and the most bytes of their payloads.
pub(crate) const CALL_TASKS: usize = 100;
const CALL_BYTES: usize = 1 << 20;

/// A connection that adds tasks to one queue.
pub(crate) trait Producer: Send + 'static {
    /// Returns when the server says that the tasks are on its disk.
    fn push(&mut self, tasks: Vec<NewTask>) -> impl Future<Output = Result<()>> + Send;
}

/// A connection that takes tasks from one queue.
pub(crate) trait Consumer: Send + 'static {
    /// Acks the tasks of the last call, and waits for up to [`CALL_TASKS`] more. Returns their payloads.
    fn next(&mut self) -> impl Future<Output = Result<Vec<Bytes>>> + Send;
}

/// Opens `count` connections.
pub(crate) async fn several<T>(count: usize, connect: impl AsyncFn() -> Result<T>) -> Result<Vec<T>> {
    let mut all = Vec::new();
    for _ in 0..count {
        all.push(connect().await?);
    }
    Ok(all)
}

/// Pushes `total` tasks as fast as possible, and gives the producers back.
pub(crate) async fn push<P: Producer>(producers: Vec<P>, shape: TaskShape, total: u64) -> Result<Vec<P>> {
    let call = CALL_TASKS.min(CALL_BYTES / shape.payload_bytes()) as u64;
    let begun = Arc::new(AtomicU64::new(0));
    let mut running = JoinSet::new();
    for (seed, mut producer) in (1..).zip(producers) {
        let begun = Arc::clone(&begun);
        running.spawn(async move {
            let mut maker = shape.maker(seed);
            while let left @ 1.. = total.saturating_sub(begun.fetch_add(call, Relaxed)) {
                producer.push((0..left.min(call)).map(|_| maker.task()).collect()).await?;
            }
            Ok(producer)
        });
    }
    running.join_all().await.into_iter().collect()
}

/// Consumes until `goes_on` returns false. That gets the payloads of each delivery, and when it came by [`now_ns`].
pub(crate) async fn consume(
    consumers: Vec<impl Consumer>,
    mut goes_on: impl FnMut(&[Bytes], u64) -> bool,
) -> Result<()> {
    let (sender, mut deliveries) = mpsc::unbounded_channel();
    let mut running = JoinSet::new();
    for mut consumer in consumers {
        let sender = sender.clone();
        running.spawn(async move {
            loop {
                let delivery = consumer.next().await;
                let has_failed = delivery.is_err();
                if sender.send((delivery, now_ns())).is_err() || has_failed {
                    return;
                }
            }
        });
    }

    while let Ok(Some((payloads, at))) = tokio::time::timeout(TIMEOUT, deliveries.recv()).await {
        if !goes_on(&payloads?, at) {
            return Ok(());
        }
    }
    bail!("tasks are missing: none was delivered for {TIMEOUT:?}")
}

/// Consumes `total` tasks as fast as possible.
pub(crate) async fn drain(consumers: Vec<impl Consumer>, total: u64) -> Result<()> {
    let mut taken = 0;
    consume(consumers, |payloads, _| {
        taken += payloads.len() as u64;
        taken < total
    })
    .await
}

/// Lets each producer push one bare task after the other. Returns how long the calls took.
pub(crate) async fn push_singly(producers: Vec<impl Producer>, time: Duration) -> Result<Micros> {
    let end = Instant::now() + time;
    let mut running = JoinSet::new();
    for (seed, mut producer) in (1..).zip(producers) {
        running.spawn(async move {
            let mut maker = TaskShape::Bare.maker(seed);
            let mut times = micros();
            while let Some(began) = Some(Instant::now()).filter(|now| *now < end) {
                producer.push(vec![maker.task()]).await?;
                record(&mut times, began.elapsed());
            }
            Ok(times)
        });
    }
    all_times(running).await
}

/// Pushes `total` bare tasks, `rate` a second, with the producers in turn. Each payload begins with the time for which
/// its push was planned. Returns how long after that the answers came.
pub(crate) async fn push_paced(producers: Vec<impl Producer>, rate: u64, total: u64) -> Result<Micros> {
    let mut running = JoinSet::new();
    let mut orders = Vec::new();
    for mut producer in producers {
        let (order, mut planned) = mpsc::unbounded_channel::<u64>();
        orders.push(order);
        running.spawn(async move {
            let mut times = micros();
            while let Some(at) = planned.recv().await {
                let mut payload = at.to_le_bytes().to_vec();
                payload.resize(TaskShape::Bare.payload_bytes(), b'x');
                producer.push(vec![NewTask { payload: payload.into(), ..NewTask::default() }]).await?;
                record(&mut times, Duration::from_nanos(now_ns() - at));
            }
            Ok(times)
        });
    }

    // The runtime's timers are only accurate to a millisecond.
    std::thread::spawn(move || {
        let schedule = Schedule::new(now_ns(), rate);
        (0..total).zip(orders.iter().cycle()).try_for_each(|(n, order)| order.send(schedule.wait_for(n)))
    });
    all_times(running).await
}

/// Returns how long tasks take from their planned push to a consumer. One more second at the start does not count.
pub(crate) async fn push_to_consumer(
    producers: Vec<impl Producer>,
    consumers: Vec<impl Consumer>,
    rate: u64,
    seconds: u64,
) -> Result<Micros> {
    let total = rate * (seconds + 1);
    let mut times = micros();
    let mut taken = 0;
    let consuming = consume(consumers, |payloads, at| {
        for planned in payloads.iter().filter_map(|payload| payload.first_chunk()) {
            taken += 1;
            if taken > rate {
                record(&mut times, Duration::from_nanos(at - u64::from_le_bytes(*planned)));
            }
        }
        taken < total
    });
    tokio::try_join!(consuming, push_paced(producers, rate, total)).context("push to consumer")?;
    Ok(times)
}
