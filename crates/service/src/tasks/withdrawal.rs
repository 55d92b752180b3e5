//! Removes tasks that are on their way to a queue, and tells exactly which of them will never arrive (ADR-0043).
//!
//! We compete with the source's own sender, by the rules of `hand_over.rs` in `z4-tasks`. The destination's receipt
//! gives each row to only one of us.

use z4_access::{Resource, Verb};
use z4_host::Idempotency;
use z4_tasks::command::{Command, ErasureTarget};
use z4_tasks::{HandOverWithdrawal, SourceRowId};
use z4_types::values::things;
use z4_types::{BucketId, ClusterVersion, Failure, Millis, QueueName, TaskId};

use super::TaskApi;
use super::removal::check_count;
use crate::call::CallContext;
use crate::rpc::{Proposal, Rpc, outcome};

/// How often we try to overtake a busy sender. The first try usually only learns the receipt's version.
const TRIES_MAX: usize = 8;

/// The bucket that stores the targets, and the queue that they are on their way to.
type TargetQuery = (BucketId, QueueName, Vec<ErasureTarget>);

pub(super) static WITHDRAWABLE: Rpc<TargetQuery, Vec<Option<SourceRowId>>> =
    Rpc::new("tasks.withdrawable", |context, (source, queue, ids)| {
        Box::pin(context.view(source.into(), move |rows, _| Ok(z4_tasks::withdrawable(rows, &queue, &ids)?)))
    });

impl TaskApi<'_> {
    /// Removes follow-ups for `queue` that have not arrived and are in no batch. Returns for each of the first `rows`
    /// whether it was removed. Only after `OutcomeUnknown` can a failed call have removed any.
    pub async fn withdraw(self, queue: &QueueName, rows: &[SourceRowId]) -> Result<Vec<bool>, Failure> {
        self.0.authorize(Verb::Change, Resource::Queue(queue.as_str()))?;
        check_count(rows.len())?;
        self.0.require_version(ClusterVersion::THIRD, "removing pending tasks").await?;

        let source_of = |row: &SourceRowId| TaskId::new(Millis(0), ErasureTarget::Outgoing(*row).queue(), 0);
        let Some(rows) = rows.chunk_by(|one, next| source_of(one) == source_of(next)).next() else {
            return Ok(Vec::new());
        };
        let source = source_of(&rows[0]);
        self.0.authorize_tasks(&[Verb::Change], std::iter::once(source)).await?;

        let text = format!("purge {} for queue {queue}", things(rows.len() as u64, "pending follow-up"));
        let removal = async {
            let targets = rows.iter().copied().map(ErasureTarget::Outgoing).collect();
            let withdrawn = compete(self.0, source.bucket(), queue, targets).await?;
            let rows = Vec::from_iter(withdrawn.iter().flatten().copied());
            if !rows.is_empty() {
                _ = forget(self.0, source.bucket(), rows).await;
            }
            Ok(withdrawn.iter().map(Option::is_some).collect())
        };
        self.0.audited("queue-purged", text, removal).await
    }
}

/// Takes the first `targets` away from the sender of `source`, and returns the rows of those that will never arrive in
/// `queue`. The caller deletes them at the source. If it doesn't, the sender does when it sees the receipt.
pub(super) async fn compete(
    call: CallContext<'_>,
    source: BucketId,
    queue: &QueueName,
    targets: Vec<ErasureTarget>,
) -> Result<Vec<Option<SourceRowId>>, Failure> {
    let mut version = 0;
    for _ in 0..TRIES_MAX {
        let answers = call.ask(source, &WITHDRAWABLE, (source, queue.clone(), targets.clone())).await?;
        let rows = Vec::from_iter(answers.iter().flatten().copied());
        if rows.is_empty() {
            return Ok(answers);
        }

        let request = call.handle().router().local.request_id();
        let withdrawal = HandOverWithdrawal { source, version, queue: queue.clone(), rows, request };
        let proposal = Proposal::own(&Command::Withdraw(withdrawal));
        match call.propose(BucketId::of(queue), Idempotency::Safe, proposal, outcome!(Withdrawn)).await? {
            Ok(()) => return Ok(answers),
            Err(receipt) => {
                forget(call, source, receipt.rows).await?;
                version = receipt.version;
            }
        }
    }
    Ok(vec![None; targets.len()])
}

async fn forget(call: CallContext<'_>, source: BucketId, rows: Vec<SourceRowId>) -> Result<(), Failure> {
    let proposal = Proposal::own(&Command::ForgetOutgoing(source, rows));
    call.propose(source, Idempotency::Safe, proposal, outcome!(Changed)).await.map(drop)
}
