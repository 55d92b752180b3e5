//! One task per call, one call at a time, like a web handler that enqueues a single job and waits for the OK.
//!
//! | result | who calls | who answers |
//! |---|---|---|
//! | `create` | our client library, one for all callers | z4 |
//! | `sync` | the client that tonic generates, as it comes, with four connections | z4 |
//! | `empty service` | the same | [`Echo`], which does nothing |
//! | `redis` | a lean client, with a connection for each caller | Redis, with `--redis` |
//!
//! All of them take turns within one run, so their ratios can be trusted more than their figures.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::task::JoinSet;
use z4_client::{Client, NewTask};
use z4_proto::v1;
use z4_proto::v1::tasks_client::TasksClient;

use crate::BenchOptions;
use crate::echo::Echo;
use crate::hardware_limits::{UNARY_ECHO_1, UNARY_ECHO_MANY};
use crate::load_streams::{Channel, connect_plainly};
use crate::login::Login;
use crate::redis::Redis;
use crate::report::{Micros, SERVER_CPU, Sample, micros, record};
use crate::target::Target;

const SECONDS_DEFAULT: u64 = 3;
/// The generated clients share this many connections, as the processes of one machine would.
const CONNECTIONS: usize = 4;

/// Somebody who creates one task at a time.
pub(crate) trait Caller: Send + 'static {
    fn push(&mut self, queue: &str, payload: &Bytes) -> impl Future<Output = Result<()>> + Send;
}

impl Caller for Client {
    async fn push(&mut self, queue: &str, payload: &Bytes) -> Result<()> {
        self.create(queue, NewTask::new(payload.clone())).await.map(drop).context("create task")
    }
}

impl Caller for TasksClient<Channel> {
    async fn push(&mut self, queue: &str, payload: &Bytes) -> Result<()> {
        let task = Some(v1::NewTask { payload: payload.clone(), ..v1::NewTask::default() });
        let request =
            v1::CreateTaskRequest { queue: queue.into(), task, request_id: z4_client::request_id() };
        self.create_task(request).await.map(drop).context("create task")
    }
}

/// How much is asked of a server.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) callers: usize,
    pub(crate) payload: usize,
    pub(crate) time: Duration,
}

impl Load {
    /// Measures the service that does nothing.
    ///
    /// # Errors
    /// If a call fails.
    pub(crate) async fn on_echo(self, name: &str, echo: &Echo) -> Result<Sample> {
        let callers = self.generated(&echo.address(), &Login::default()).await?;
        self.measure(name, callers, "echo", Echo::cpu_seconds).await
    }

    /// Returns callers with generated clients.
    async fn generated(self, address: &str, login: &Login) -> Result<Vec<TasksClient<Channel>>> {
        let mut clients = Vec::new();
        for _ in 0..CONNECTIONS.min(self.callers) {
            clients.push(TasksClient::new(connect_plainly(address, login).await?));
        }
        Ok(clients.into_iter().cycle().take(self.callers).collect())
    }

    /// Lets `callers` create tasks in `queue`. `cpu_seconds` returns the CPU time of their server.
    async fn measure(
        self,
        name: &str,
        callers: Vec<impl Caller>,
        queue: &str,
        cpu_seconds: impl Fn() -> f64,
    ) -> Result<Sample> {
        let (queue, payload) = (Arc::<str>::from(queue), Bytes::from(vec![b'x'; self.payload]));
        let (mut running, cpu, begin) = (JoinSet::new(), cpu_seconds(), Instant::now());
        for mut caller in callers {
            let (queue, payload) = (Arc::clone(&queue), payload.clone());
            running.spawn(async move {
                let mut times = micros();
                while begin.elapsed() < self.time {
                    let since = Instant::now();
                    caller.push(&queue, &payload).await?;
                    record(&mut times, since.elapsed());
                }
                Ok(times)
            });
        }
        let times = all_times(running).await.with_context(|| name.to_owned())?;
        let calls = times.len() as f64;
        let sample = Sample::new(name, calls / begin.elapsed().as_secs_f64(), "calls/s");
        Ok(sample.detail(SERVER_CPU, (cpu_seconds() - cpu) * 1e6 / calls).latency("call to OK", &times))
    }
}

/// Waits for all tasks, and adds up the times that they have measured.
///
/// # Errors
/// If one of them fails.
pub(crate) async fn all_times(mut running: JoinSet<Result<Micros>>) -> Result<Micros> {
    let mut times = micros();
    while let Some(ended) = running.join_next().await {
        times.add(ended??)?;
    }
    Ok(times)
}

/// Measures calls that create one task each: first with many callers at the same time, then with a single one.
///
/// # Errors
/// If a call fails, or Redis does not start.
pub(crate) async fn run(plan: &BenchOptions, target: &Target) -> Result<Vec<Sample>> {
    let time = Duration::from_secs(plan.seconds.unwrap_or(SECONDS_DEFAULT));
    let (echo, client) = (Echo::start(plan.payload)?, target.login().client(target.address())?);
    let redis = plan.redis.as_deref().zip(target.folder());
    let redis = redis.map(|(program, folder)| Redis::start(program, folder)).transpose()?;
    let (mut samples, cpu) = (Vec::new(), || target.cpu_seconds());
    for (callers, ceiling) in [(plan.callers, UNARY_ECHO_MANY), (1, UNARY_ECHO_1)] {
        let (load, name) =
            (Load { callers, payload: plan.payload, time }, |what| format!("{what} x{callers}"));
        let generated = load.generated(target.address(), target.login()).await?;
        let plain = load.measure(&name("sync"), generated, &target.queue("sync").await?, cpu).await?;
        let empty = load.on_echo(&name("empty service"), &echo).await?;
        let ratio = plain.cpu_ratio(&empty);
        samples.extend([plain.detail("server_cpu_times_empty", ratio).ceiling(ceiling), empty]);

        let clients = vec![client.clone(); callers];
        let ours = load.measure(&name("create"), clients, &target.queue("sync").await?, cpu).await?;
        let Some(redis) = &redis else {
            samples.push(ours);
            continue;
        };
        let connections = redis.connect(callers).await?;
        let theirs = load.measure(&name("redis: LPUSH"), connections, "sync", || redis.cpu_seconds()).await?;
        let ratio = ours.value / theirs.value;
        samples.extend([ours.detail("times_redis", ratio), theirs]);
    }
    Ok(samples)
}
