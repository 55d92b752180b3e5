//! One task per call, one call at a time, like a web handler that enqueues a single job and waits for the OK.
//!
//! The callers share four connections, as the processes of one machine would.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use z4_proto::v1;
use z4_proto::v1::tasks_client::TasksClient;

use crate::Plan;
use crate::ceilings::{UNARY_ECHO_1, UNARY_ECHO_MANY};
use crate::link::connect_as;
use crate::login::Login;
use crate::report::{Micros, SERVER_CPU, Sample, micros, record};
use crate::target::Target;

const SECONDS_DEFAULT: u64 = 5;
const CONNECTIONS: usize = 4;

/// Lets `callers` create one task per call in `queue` for `time`. Returns the calls per second, and how long they took.
///
/// # Errors
/// If nobody is listening, or a call fails.
pub(crate) async fn load(
    address: &str,
    login: &Login,
    queue: &str,
    callers: usize,
    payload: usize,
    time: Duration,
) -> Result<(f64, Micros)> {
    let mut channels = Vec::new();
    for _ in 0..CONNECTIONS.min(callers) {
        channels.push(connect_as(address, login).await?);
    }
    let over = Arc::new(AtomicBool::new(false));
    let begin = Instant::now();
    let mut running = Vec::new();
    for caller in 0..callers {
        let mut client = TasksClient::new(channels[caller % channels.len()].clone());
        let (over, queue) = (Arc::clone(&over), queue.to_owned());
        let task = v1::NewTask { payload: vec![b'x'; payload].into(), ..v1::NewTask::default() };
        running.push(tokio::spawn(async move {
            let mut times = micros();
            while !over.load(Ordering::Relaxed) {
                let request = v1::CreateTaskRequest {
                    queue: queue.clone(),
                    task: Some(task.clone()),
                    request_id: z4_client::request_id(),
                };
                let since = Instant::now();
                client.create_task(request).await.context("create task")?;
                record(&mut times, since.elapsed());
            }
            anyhow::Ok(times)
        }));
    }
    tokio::time::sleep(time).await;
    over.store(true, Ordering::Relaxed);
    let mut times = micros();
    for caller in running {
        times.add(caller.await.context("a caller panicked")??)?;
    }
    Ok((times.len() as f64 / begin.elapsed().as_secs_f64(), times))
}

/// Measures calls that create one task each: first with many callers at the same time, then with a single one.
///
/// # Errors
/// If a call fails.
pub(crate) async fn run(plan: &Plan, target: &Target) -> Result<Vec<Sample>> {
    let time = Duration::from_secs(plan.seconds.unwrap_or(SECONDS_DEFAULT));
    let mut samples = Vec::new();
    for (callers, ceiling) in [(plan.callers, UNARY_ECHO_MANY), (1, UNARY_ECHO_1)] {
        let queue = target.queue("sync").await?;
        let cpu = target.cpu_seconds();
        let (rate, times) =
            load(target.address(), target.login(), &queue, callers, plan.payload, time).await?;
        let sample = Sample::new(format!("sync x{callers}"), rate, "calls/s")
            .detail(SERVER_CPU, (target.cpu_seconds() - cpu) * 1e6 / times.len() as f64);
        samples.push(sample.latency("call to OK", &times).ceiling(ceiling));
    }
    Ok(samples)
}
