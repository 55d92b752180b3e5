//! Sends the outgoing rows of a bucket: follow-ups, callbacks and dead letters (ADR-0057).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use z4_host::{Idempotency, JobMonitor};
use z4_tasks::command::Command;
use z4_tasks::{HandOverSource, SourceCleanup, SourceRow, SourceRowId};
use z4_types::{Failure, QueueName};

use super::jobs::{Job, wait_until_released};
use crate::admission::{Admitted, outgoing_rows};
use crate::hand_over::{HandOverRelay, NextHandOverRound, SourceRows, is_outage};
use crate::rpc::{Proposal, outcome};

/// How often we look while queues are slow or full.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// An outage is over if no offer has failed for this long. That is more than an offer's timeout and back-off.
const OUTAGE_GAP: Duration = Duration::from_secs(5);

struct Outgoing {
    job: Job,
    /// The last row of the last select.
    last: Option<SourceRowId>,
}

pub(super) async fn send(job: Job, monitor: JobMonitor) {
    let mut hand_over = HandOverRelay::new(job.session.clone(), HandOverSource::Bucket(job.bucket));
    let turns = Arc::clone(&job.turns);
    let mut rows = Outgoing { job, last: None };
    let mut outage_until = Instant::now();
    loop {
        wait_until_released(&rows.job.session, &monitor).await;
        let turn = turns.acquire().await;
        let next = hand_over.round(&mut rows).await;
        drop(turn);

        // The job does not back off for a single target, because the others must go on.
        match hand_over.obstacle.take() {
            Some((queue, failure)) if is_outage(&failure) => {
                monitor.record_failure(&format_args!("cannot deliver to queue {queue}: {failure}"));
                outage_until = Instant::now() + OUTAGE_GAP;
            }
            Some((queue, failure)) => monitor.blocked(&format_args!("queue {queue}: {failure}")),
            None => {}
        }
        let is_working = next.is_ok() && outage_until <= Instant::now();
        if is_working || matches!(next, Ok(NextHandOverRound::Idle)) {
            monitor.succeeded();
        }

        match next {
            Ok(NextHandOverRound::Now) => {}
            Ok(NextHandOverRound::Soon) => _ = rows.job.wait(Some(POLL_INTERVAL)).await,
            Ok(NextHandOverRound::Idle) => _ = rows.job.wait(None).await,
            Err(failure) => monitor.failed(&failure).await,
        }
    }
}

impl SourceRows for Outgoing {
    async fn clean_up(&mut self, cleanup: SourceCleanup) -> Result<(), Failure> {
        let Job { session, bucket, .. } = &self.job;
        let forget = Proposal::own(&Command::ForgetOutgoing(*bucket, cleanup.taken));
        session.call().propose(*bucket, Idempotency::Safe, forget, outcome!(Changed)).await.map(drop)
    }

    async fn select(&mut self, skipped: BTreeSet<QueueName>) -> Result<Vec<Admitted<SourceRow>>, Failure> {
        let Self { job: Job { bucket, .. }, last } = *self;
        let rows = self.job.read(move |rows, now| outgoing_rows(rows, bucket, &skipped, last, now)).await?;
        self.last = rows.last().map(|row| row.id).or(last);
        Ok(rows)
    }
}
