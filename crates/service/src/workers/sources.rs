//! The queues of a handler, as names and patterns, and the search for the queues that match.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use z4_access::{GrantTarget, Resource, TargetKind, Verb};
use z4_types::{Failure, QueueName};
use z4_worker::SubscriptionPriority;

use super::WORKER_QUEUES_MAX;
use crate::session::Session;

/// Where the tasks of a handler come from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueSources {
    /// The queues that are given by name.
    pub named: BTreeMap<QueueName, SubscriptionPriority>,
    /// The patterns, each without its `*`.
    pub patterns: BTreeMap<String, SubscriptionPriority>,
}

/// The result of a search.
#[derive(Default)]
pub(super) struct MatchedQueues {
    pub(super) queues: BTreeSet<QueueName>,
    /// Whether all shards have answered.
    pub(super) is_complete: bool,
}

impl QueueSources {
    pub(super) fn count(&self) -> usize {
        self.named.len() + self.patterns.len()
    }

    pub(super) fn has_patterns(&self) -> bool {
        !self.patterns.is_empty()
    }

    /// Checks the names. A pattern only finds the queues that are allowed, so it is enough if it can find any.
    pub(super) fn authorize(&self, session: &Session) -> Result<(), Failure> {
        let call = session.call();
        let allowed = session.allowed_names(Verb::Consume, TargetKind::Queues)?;
        for pattern in self.patterns.keys().map(|prefix| format!("{prefix}*")) {
            if allowed
                .intersection(&GrantTarget::Queues(pattern.as_str().into()).names(TargetKind::Queues))
                .is_empty()
            {
                call.authorize(Verb::Consume, Resource::Queues(&pattern))?;
            }
        }
        self.named.keys().try_for_each(|queue| call.authorize(Verb::Consume, Resource::Queue(queue.as_str())))
    }

    /// Returns those of `queues` that are not named but match a pattern, each with the share of its longest one.
    pub(super) fn matching<'a>(
        &self,
        queues: impl Iterator<Item = &'a QueueName>,
    ) -> impl Iterator<Item = (QueueName, SubscriptionPriority)> {
        let unnamed =
            queues.take_while(|_| self.has_patterns()).filter(|queue| !self.named.contains_key(*queue));
        unnamed.filter_map(|queue| {
            let name = queue.as_str();
            let mut prefixes = name.rmatch_indices('/').map(|(at, _)| &name[..=at]).chain([""]);
            let share = prefixes.find_map(|prefix| self.patterns.get(prefix))?;
            Some((queue.clone(), *share))
        })
    }
}

/// Waits for `pause`, and returns the queues with these prefixes that the caller may consume. It stops when there are
/// more than a worker can have.
pub(super) async fn search(
    session: Session,
    prefixes: BTreeSet<String>,
    pause: Duration,
) -> Result<MatchedQueues, Failure> {
    tokio::time::sleep(pause).await;

    let mut found = MatchedQueues { queues: BTreeSet::new(), is_complete: true };
    for prefix in &prefixes {
        let mut page_token = String::new();
        while found.queues.len() <= WORKER_QUEUES_MAX {
            let page = session.call().queues().consumable(prefix, &page_token).await?;
            found.is_complete &= page.without_leader.is_empty();
            found.queues.extend(page.queues.into_iter().map(|(queue, ..)| queue));

            page_token = page.next_page_token;
            if page_token.is_empty() {
                break;
            }
        }
    }
    Ok(found)
}
