//! Makes random service calls that the other clients do not make, on queues that the ledger does not track.
//!
//! It has no model, because the tests of the state machines have one. It checks what must hold for every call under any
//! fault: the call ends within its deadline, nothing panics, and no error is an internal one.

mod admin;
mod queues;
mod tasks;

use std::cell::RefCell;

use futures_util::future::{LocalBoxFuture, join_all};
use tokio::time::sleep;
use z4_service::CallContext;
use z4_types::{ErrorKind, Failure, QueueName, TaskId};

use super::{NEIGHBOUR, queue};
use crate::cluster::{ATTEMPT_TIMEOUT, Cluster};
use crate::server::{ADMIN, call};
use crate::world::{below, count, millis, pick};

const CLIENTS: usize = 4;
const PROBES_PER_CLIENT: usize = 15;

/// A few related calls.
#[derive(Clone, Copy)]
struct Probe {
    name: &'static str,
    body: for<'a> fn(CallContext<'a>, &'a Sandbox) -> LocalBoxFuture<'a, Result<(), Failure>>,
}

macro_rules! probes {
    ($($body:ident),* $(,)?) => {
        &[$(Probe { name: concat!("call: ", stringify!($body)), body: |call, sandbox| Box::pin($body(call, sandbox)) }),*]
    };
}
use probes;

/// The queues and tasks that all probes share, so that they get in each other's way.
#[derive(Default)]
struct Sandbox {
    tasks: RefCell<Vec<TaskId>>,
}

pub(crate) async fn explore(cluster: &Cluster) {
    let of_tenant = tasks::PROBES.iter().chain(queues::PROBES).map(|probe| (NEIGHBOUR, *probe));
    let probes = Vec::from_iter(of_tenant.chain(admin::PROBES.iter().map(|probe| (ADMIN, *probe))));
    let sandbox = Sandbox::default();

    let client = async || {
        for _ in 0..PROBES_PER_CLIENT {
            let (user, probe) = pick(&probes);
            let result = cluster
                .any_server()
                .call(probe.name, user, ATTEMPT_TIMEOUT, call!(|call| (probe.body)(call, &sandbox).await))
                .await;
            count(probe.name, result.is_ok().into());
            if let Err(failure) = result {
                assert!(
                    failure.kind != ErrorKind::Internal,
                    "`{}` has an internal error: {failure:?}",
                    probe.name
                );
            }
            sleep(millis(0..300)).await;
        }
    };
    join_all([(); CLIENTS].map(|()| client())).await;
}

impl Sandbox {
    fn queue(&self) -> QueueName {
        queue(&format!("{NEIGHBOUR}/sandbox-{}", below(3)))
    }

    fn earlier_task(&self) -> Option<TaskId> {
        let tasks = self.tasks.borrow();
        (!tasks.is_empty()).then(|| pick(&tasks))
    }
}
