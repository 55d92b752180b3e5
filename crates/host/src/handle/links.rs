//! Creates tasks that wait for tasks of other buckets: first the links, then the tasks (ADR-0026).

use std::collections::BTreeSet;
use std::sync::Arc;

use z4_tasks::command::NewTask;
use z4_tasks::outcome::{Made, Outcome};
use z4_tasks::with_standings;
use z4_types::limits::BATCH_LINKS_MAX;
use z4_types::{BucketId, QueueName, TaskId};

use super::{Each, Handle};
use crate::cluster::Cluster;
use crate::error::{Error, RETRY_AFTER};
use crate::shard::TaskProposal;

/// How often a create gets new links. It needs them only if one of its predecessors has ended meanwhile.
const ATTEMPTS: u32 = 16;

/// Returns the tasks of other buckets that these new tasks wait for.
pub(super) fn predecessors_elsewhere(queue: &QueueName, tasks: &[NewTask]) -> BTreeSet<TaskId> {
    let bucket = BucketId::of(queue);
    tasks.iter().flat_map(|task| &task.after).filter(|id| id.bucket() != bucket).copied().collect()
}

impl Handle {
    /// Proposes an encoded create, together with links to `predecessors`. `due_now` is as in [`TaskProposal`].
    pub(super) async fn create_linked(
        &self,
        cluster: &Arc<Cluster>,
        due_now: (QueueName, u32),
        create: &[u8],
        predecessors: BTreeSet<TaskId>,
    ) -> Result<Each<Made>, Error> {
        if predecessors.len() > BATCH_LINKS_MAX {
            return Err(Error::BadCall(format!(
                "the batch waits for {} tasks of other queues, but the limit is {BATCH_LINKS_MAX}; send smaller batches",
                predecessors.len()
            )));
        }
        let take = |outcome| match outcome {
            Outcome::Created(made) => Some(Some(made)),
            Outcome::LinksTooOld => Some(None),
            _ => None,
        };
        for _ in 0..ATTEMPTS {
            let standings = cluster.link(BucketId::of(&due_now.0), &predecessors).await?;
            let encoded = with_standings(create, &standings);
            // The batch was admitted already. So its copy is counted, but never refused.
            let (permit, shard) = (self.shared.budget.take_always(encoded.len()), self.shard_of(&due_now.0));
            let due_now = Some(due_now.clone());
            let proposal = |reply| TaskProposal { encoded, grows: true, due_now, reply, permit };
            if let Some(made) = self.ask(shard, take, proposal).await? {
                return Ok(made);
            }
        }
        Err(Error::Overloaded(RETRY_AFTER))
    }
}
