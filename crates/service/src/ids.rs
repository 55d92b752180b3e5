//! Checks the queues of task ids, for users who may use only some queues. Ids can be guessed, so each one is checked.
//!
//! If this host does not know the queue of an id (`task_queues.rs`), it asks the leader.
//!
//! # Invariants
//! - An id in a forbidden queue and one that was never given out get the same refusal.

use std::collections::BTreeMap;

use z4_access::{Resource, TargetKind, UserRights, Verb};
use z4_types::{Failure, QueueName, RequestId, TaskId};

use crate::call::CallContext;
use crate::rpc::Rpc;

pub(crate) static QUEUE_OF: Rpc<TaskId, Option<(QueueName, u64)>> =
    Rpc::new("tasks.queue_of", |context, id| {
        Box::pin(async move {
            let found = context.read([id.bucket()], move |tasks| {
                Ok(tasks.shard.machine().queue_of(id).map(|(queue, next)| (queue.clone(), next)))
            });
            Ok(found.await?.1)
        })
    });

impl CallContext<'_> {
    /// Checks that the caller may do one of `verbs` to the queue of each task.
    ///
    /// # Errors
    /// `Unauthenticated` or `Denied`. Those of a read, if a leader has to be asked.
    pub async fn authorize_tasks(
        self,
        verbs: &[Verb],
        ids: impl Iterator<Item = TaskId> + Send,
    ) -> Result<(), Failure> {
        let account = self.session.account()?;
        let allows = |rights: &UserRights, resource: Resource<'_>| {
            verbs.iter().any(|verb| rights.allows(*verb, resource))
        };
        if allows(&account.rights, Resource::Queues("*")) {
            return Ok(());
        }
        // What holds for the newest id with a number also holds for the older ones.
        let mut newest = BTreeMap::<u32, TaskId>::new();
        for id in ids {
            let known = newest.entry(id.queue()).or_insert(id);
            *known = std::cmp::max_by_key(*known, id, |id| id.counter());
        }
        let facts = &self.service().0.task_queues;
        for (number, id) in newest {
            // An import can make a fact wrong. So we use it only where speed matters, for acks and for `after`, and
            // only the leader can refuse.
            let mut fact = facts.fact(id).filter(|(queue, _)| {
                verbs.contains(&Verb::Consume) && allows(&account.rights, Resource::Queue(queue.as_str()))
            });
            if fact.is_none() && allows(&account.rights, Resource::Any(TargetKind::Queues)) {
                fact = Box::pin(self.aside().ask(id.bucket(), &QUEUE_OF, id)).await?;
                fact.iter().for_each(|(queue, next)| facts.learn(number, queue, *next));
            }
            if !fact.is_some_and(|(queue, next)| {
                id.counter() < next && allows(&account.rights, Resource::Queue(queue.as_str()))
            }) {
                return Err(self.session.deny(
                    verbs[0],
                    TargetKind::Queues,
                    &format_args!("the queue of task {id}, if there is one"),
                ));
            }
        }
        Ok(())
    }

    /// Returns `queue` if its deliveries should be remembered, because this caller's acks are checked.
    pub(crate) fn checked_queue(self, queue: &QueueName) -> Option<QueueName> {
        (!self.session.allows(Verb::Consume, Resource::Queues("*"))).then(|| queue.clone())
    }
}

/// Returns the request id that stands for `name`. All queues of a bucket share these ids, so a caller who controls part
/// of the name must not be able to choose one.
pub(crate) fn derived_request_id(name: &str) -> RequestId {
    let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
    RequestId(u128::from_be_bytes(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes")))
}
