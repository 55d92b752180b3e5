//! Producers with the default settings of our clients. During planned work on a cluster, none of their pushes may fail.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tokio::sync::watch;
use tokio::task::JoinSet;
use z4_client::{Client, NewTask};
use z4_testkit::crash::CrashTest;
use z4_testkit::{TIMEOUT, say};

use super::tools;

const QUEUE: &str = "steady";
const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Pushers {
    client: Client,
    stop: watch::Sender<bool>,
    /// Each returns how long its pushes took.
    running: JoinSet<Result<Vec<Duration>>>,
}

impl Pushers {
    /// Pushes with `client`, which keeps its connections, and with a new `z4t` for each task.
    pub(super) fn start(client: Client, z4t: impl Fn() -> Command + Send + 'static) -> Self {
        let mut this =
            Self { client: client.clone(), stop: watch::Sender::new(false), running: JoinSet::new() };
        this.repeat(move || {
            let client = client.clone();
            async move { Ok(client.create(QUEUE, NewTask::new("x")).await.map(drop)?) }
        });
        this.repeat(move || {
            let mut command = z4t();
            command.args(["task", "push", QUEUE, "x"]);
            async { tools::output(command).await.map(drop) }
        });
        this
    }

    fn repeat<F: Future<Output = Result<()>> + Send>(&mut self, push: impl Fn() -> F + Send + 'static) {
        let (stop, mut times) = (self.stop.subscribe(), Vec::new());
        self.running.spawn(async move {
            while !*stop.borrow() {
                let began = Instant::now();
                let pushed = push();
                pushed.await.inspect_err(|error| say!("a push has failed: {error:#}"))?;
                times.push(began.elapsed());
                tokio::time::sleep(PAUSE).await;
            }
            Ok(times)
        });
    }

    /// Stops the pushes and the `test` that has run beside them, and checks both.
    pub(super) async fn finish(self, test: CrashTest<'_>) -> Result<()> {
        self.stop.send_replace(true);
        test.stop_pushing();
        let report = test.finish(TIMEOUT, |_| {}).await?;
        ensure!(report.is_clean(), "promises were broken:\n{report}");
        let times = Result::<Vec<_>>::from_iter(self.running.join_all().await)?.concat();
        let (stored, slowest) =
            (self.client.get_queue(QUEUE).await?.waiting, times.iter().max().context("nothing was pushed")?);
        ensure!(stored == times.len() as u64, "{} pushes have made {stored} tasks", times.len());
        say!(
            "all {} tasks were acked; none of {stored} single pushes has failed, and the slowest took {slowest:.1?}",
            report.acked
        );
        Ok(())
    }
}
