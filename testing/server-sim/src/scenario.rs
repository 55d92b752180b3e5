//! The plot of one run: form a cluster, start the workload, take some steps, and check that all work finishes.

use std::rc::Rc;

use futures_util::future::{LocalBoxFuture, join};
use tokio::time::sleep;

use crate::cluster::{Cluster, ClusterOptions, eventually, status_problems};
use crate::monitor::ProgressMonitor;
use crate::workload::Workload;
use crate::world::{RunReport, below, count, millis, note, one_in, pick, simulate};
use crate::{copies, faults, membership, operations, orchestration, recovery};

/// What the steps of a run work on.
pub(crate) struct ScenarioContext {
    pub(crate) cluster: Rc<Cluster>,
    pub(crate) workload: Rc<Workload>,
    pub(crate) monitor: Rc<ProgressMonitor>,
    /// Whether the steps were chosen by name. Faults then always last long enough to judge progress.
    pub(crate) is_scripted: bool,
}

/// A fault or an operation. It cleans up after itself.
#[derive(Clone, Copy)]
pub(crate) struct ScenarioStep {
    pub(crate) name: &'static str,
    pub(crate) body: fn(&ScenarioContext) -> LocalBoxFuture<'_, ()>,
}

/// Lists async functions as [`ScenarioStep`]s with the same names.
macro_rules! steps {
    ($($body:ident),* $(,)?) => {
        &[$($crate::scenario::ScenarioStep { name: stringify!($body), body: |run| Box::pin($body(run)) }),*]
    };
}
pub(crate) use steps;

/// Returns the names of all faults, operations and disasters.
pub fn step_names() -> impl Iterator<Item = &'static str> {
    all_steps().map(|step| step.name)
}

/// Runs one seed, with the named `steps` or, if there are none, with random ones. A disaster ends the run.
///
/// # Panics
/// Panics if a step does not exist.
#[must_use]
pub fn run_seed(seed: u64, steps: &[&str], log_filter: Option<&str>) -> RunReport {
    let find = |name: &&str| {
        all_steps().find(|step| step.name == *name).unwrap_or_else(|| panic!("there is no step {name}"))
    };
    let steps = Vec::from_iter(steps.iter().map(find));
    simulate(seed, log_filter, || play(steps))
}

fn all_steps() -> impl Iterator<Item = ScenarioStep> {
    [
        faults::FAULTS,
        operations::ONLINE,
        operations::MAINTENANCE,
        orchestration::STEPS,
        membership::STEPS,
        copies::STEPS,
        recovery::DISASTERS,
        recovery::COSTLY,
    ]
    .concat()
    .into_iter()
}

async fn play(chosen: Vec<ScenarioStep>) {
    step_names().for_each(|name| count(name, 0));
    let options = ClusterOptions::random();
    note(format_args!("{options:?}"));
    let cluster = Cluster::form(options, "prod").await;
    let workload = Workload::start(&cluster).await;
    let run = ScenarioContext {
        monitor: ProgressMonitor::start(&workload),
        cluster,
        workload,
        is_scripted: !chosen.is_empty(),
    };

    let is_final = |step: &ScenarioStep| {
        recovery::DISASTERS.iter().chain(recovery::COSTLY).any(|last| last.name == step.name)
    };
    let mut last = chosen.iter().copied().find(is_final);
    for step in chosen.iter().take_while(|step| !is_final(step)) {
        run.take(*step).await;
        run.recover().await;
    }
    if chosen.is_empty() {
        for _ in 0..2 + below(2) {
            run.random_episode().await;
            run.recover().await;
        }
        last = one_in(3).then(|| pick(if one_in(20) { recovery::COSTLY } else { recovery::DISASTERS }));
    }

    run.finish().await;
    if let Some(disaster) = last {
        run.take(disaster).await;
    }
}

impl ScenarioContext {
    /// Takes at most one host out at a time, unless the step says otherwise, so that a healthy majority remains.
    async fn random_episode(&self) {
        match below(4) {
            0 => {
                self.take(pick(
                    &[operations::MAINTENANCE, orchestration::STEPS, membership::STEPS, copies::STEPS]
                        .concat(),
                ))
                .await
            }
            1 => self.take(pick(faults::FAULTS)).await,
            _ => _ = join(self.take(pick(faults::FAULTS)), self.take(pick(operations::ONLINE))).await,
        }
    }

    pub(crate) async fn take(&self, step: ScenarioStep) {
        sleep(millis(0..1_500)).await;
        note(format_args!("=== {} begins", step.name));
        self.monitor.disturbed_by(step.name);
        (step.body)(self).await;
        self.monitor.disturbed_by(step.name);
        note(format_args!("=== {} has ended", step.name));
        count(step.name, 1);
    }

    /// Waits until every host is healthy again, so that the next fault does not cost the majority.
    pub(crate) async fn recover(&self) {
        self.cluster.wait_until_settled().await;
        self.cluster.verify_replicas().await;
    }

    async fn finish(&self) {
        self.workload.drain().await;
        self.cluster.verify_replicas().await;
        let server = self.cluster.any_server();
        eventually("status is green", async || {
            let mut problems = status_problems(&server).await;
            problems.retain(|problem| !self.monitor.may_linger(problem));
            if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
        })
        .await;

        for server in self.cluster.servers() {
            note(format_args!(
                "the disk of {} has the digest {:x}",
                server.name(),
                server.disk.borrow().digest()
            ));
        }
    }
}
