//! Sends the outgoing rows of a bucket: follow-ups, callbacks and dead letters (ADR-0057).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use z4_host::Idempotency;
use z4_tasks::command::Command;
use z4_tasks::{HandOverSource, SourceCleanup, SourceRow, SourceRowId};
use z4_types::{Failure, QueueName};

use super::jobs::{Job, RETRY};
use crate::admission::{Admitted, outgoing_rows};
use crate::hand_over::{HandOverRelay, NextHandOverRound, SourceRows};
use crate::rpc::{Proposal, outcome};

/// How often we look while queues are slow or full.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often the log says why rows wait.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

struct Outgoing {
    job: Job,
    /// The last row of the last select.
    last: Option<SourceRowId>,
}

pub(super) async fn send(job: Job) {
    let mut hand_over = HandOverRelay::new(job.session.clone(), HandOverSource::Bucket(job.bucket));
    let turns = Arc::clone(&job.turns);
    let mut rows = Outgoing { job, last: None };
    let mut quiet_since = Instant::now();
    loop {
        let turn = turns.acquire().await;
        let next = hand_over.round(&mut rows).await;
        drop(turn);

        if quiet_since.elapsed() > WARNING_INTERVAL {
            quiet_since = Instant::now();
            if let Some(error) = next.clone().err().or(hand_over.obstacle.take().map(|(_, failure)| failure))
            {
                tracing::warn!(bucket = %rows.job.bucket, %error, "follow-ups or dead letters have to wait");
            }
        }

        match next {
            Ok(NextHandOverRound::Now) => {}
            Ok(NextHandOverRound::Soon) => _ = rows.job.wait(Some(POLL_INTERVAL)).await,
            Ok(NextHandOverRound::Idle) => {
                rows.job.wait(None).await;
                quiet_since = Instant::now();
            }
            Err(_) => sleep(RETRY).await,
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
