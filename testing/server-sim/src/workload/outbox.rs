//! An outbox table in memory, with two relays that race. Each committed row must become exactly one task (P20).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use z4_service::{Admitted, HandOverRelay, Session, SourceRows};
use z4_tasks::command::FollowUp;
use z4_tasks::{HandOverSource, SourceCleanup, SourceRow, SourceRowId};
use z4_types::{DurationMs, Failure, QueueName};

use super::ledger::TaskPlan;
use super::{FOLLOW_UPS, JOBS, Workload, tenant_of};
use crate::cluster::eventually;
use crate::world::{millis, pick, random};

type Table = Arc<Mutex<BTreeMap<SourceRowId, SourceRow>>>;

/// One relay's connection to the database.
struct TableConnection {
    table: Table,
    session: Session,
}

/// Commits some rows, and relays them until the table is empty.
pub(crate) async fn relay_outbox(workload: &Workload) {
    let table = Table::default();
    let application = async {
        for _ in 0..20 {
            let number = workload.ledger.add(pick(&[JOBS, FOLLOW_UPS]), TaskPlan::default());
            let FollowUp { queue, task } = workload.ledger.request(number);
            // Transactions commit out of order.
            let id = SourceRowId { number: random(), tag: 0 };
            table.lock().insert(id, SourceRow { id, queue, task });
            sleep(millis(0..300)).await;
        }
        eventually("the outbox is empty", async || match table.lock().len() {
            0 => Ok(()),
            rows => Err(format!("P20: {rows} rows are left")),
        })
        .await;
    };
    tokio::select! {
        () = application => {}
        () = keep_relaying(workload, &table) => {}
        () = keep_relaying(workload, &table) => {}
    }
}

/// Runs one short-lived relay after another, each on a random host.
async fn keep_relaying(workload: &Workload, table: &Table) {
    loop {
        let server = workload.cluster.any_server();
        let relay = server.connect(tenant_of(JOBS), |session| Box::pin(relay(session, Arc::clone(table))));
        _ = timeout(millis(0..8_000), relay).await;
        sleep(millis(50..300)).await;
    }
}

async fn relay(session: Session, table: Table) -> Result<(), Failure> {
    let mut relay = HandOverRelay::new(session.clone(), HandOverSource::Outbox(1));
    let mut rows = TableConnection { table, session };
    loop {
        relay.round(&mut rows).await?;
    }
}

impl SourceRows for TableConnection {
    async fn clean_up(&mut self, cleanup: SourceCleanup) -> Result<(), Failure> {
        sleep(millis(0..100)).await;
        self.table.lock().retain(|id, _| !cleanup.taken.contains(id));
        Ok(())
    }

    async fn select(&mut self, skipped: BTreeSet<QueueName>) -> Result<Vec<Admitted<SourceRow>>, Failure> {
        let rows = Vec::from_iter(
            self.table.lock().values().filter(|row| !skipped.contains(&row.queue)).take(3).cloned(),
        );
        // The other relay can make these rows outdated meanwhile.
        sleep(millis(1..200)).await;
        rows.into_iter().map(|row| self.session.admit_outbox_row(row, DurationMs(0))).collect()
    }
}
