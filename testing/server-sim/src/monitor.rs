//! Checks liveness and honesty while the workload runs (P17, P18).
//!
//! A queue is *stalled* while it has a task that could run, and none of its tasks completes. Each tenant has its own
//! queues, so a tenant that starves shows as a stall, however busy the others are.
//!
//! - While a healthy majority exists, no stall lasts longer than [`STALL_MAX`], counted from the latest disturbance.
//! - During an outage, a longer stall is allowed, but `status` must not be green on any host.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use crate::cluster::status_problems;
use crate::workload::Workload;
use crate::world::{count, elapsed};

/// A new leader lets old leases run for ten more seconds. The rest is for noticing the fault, and for the election.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(18);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct ProgressMonitor {
    disturbed_at: Cell<Duration>,
    /// The steps so far, for the failure message.
    disturbances: RefCell<Vec<&'static str>>,
    is_outage: Cell<bool>,
    /// Parts of warnings that may outlast their fault.
    lingering_warnings: RefCell<Vec<&'static str>>,
}

impl ProgressMonitor {
    pub(crate) fn start(workload: &Rc<Workload>) -> Rc<Self> {
        let monitor = Rc::<Self>::default();
        tokio::task::spawn_local(Rc::clone(&monitor).watch(Rc::clone(workload)));
        monitor
    }

    /// Gives the cluster time to react to a new event.
    pub(crate) fn disturbed_by(&self, step: &'static str) {
        self.disturbed_at.set(elapsed());
        self.disturbances.borrow_mut().push(step);
        self.disturbances.borrow_mut().dedup();
    }

    /// Says whether the cluster lacks a healthy majority.
    pub(crate) fn set_outage(&self, is_outage: bool) {
        self.disturbed_at.set(elapsed());
        self.is_outage.set(is_outage);
    }

    /// Lets `status` still show a warning that contains `text` at the end of the run.
    pub(crate) fn allow_warning(&self, text: &'static str) {
        self.lingering_warnings.borrow_mut().push(text);
    }

    pub(crate) fn may_linger(&self, warning: &str) -> bool {
        self.lingering_warnings.borrow().iter().any(|text| warning.contains(text))
    }

    async fn watch(self: Rc<Self>, workload: Rc<Workload>) {
        count("status checked during a stall", 0);
        loop {
            sleep(CHECK_INTERVAL).await;
            let disturbed_at = self.disturbed_at.get();
            let Some((since, what)) = workload.ledger.longest_stall() else { continue };
            if elapsed().saturating_sub(since.max(disturbed_at)) <= STALL_MAX {
                continue;
            }

            let is_outage = self.is_outage.get();
            let server = workload.cluster.any_server();
            let problems = status_problems(&server).await;
            let stall =
                format!("{what} has stalled since {since:.1?}, after {:?}", self.disturbances.borrow());
            assert!(
                is_outage,
                "P17: despite a healthy majority, {stall}; status on {} says {problems:?}",
                server.name()
            );

            let has_outage_ended = self.disturbed_at.get() != disturbed_at;
            assert!(
                !problems.is_empty() || has_outage_ended,
                "P17: status is green on {}, but {stall}",
                server.name()
            );
            count("status checked during a stall", 1);
        }
    }
}
