//! The queues of a handler, as names and patterns, and how the queues that match are shared among handlers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use z4_access::{GrantTarget, Resource, TargetKind, Verb};
use z4_types::{Failure, QueueName};
use z4_worker::SubscriptionPriority;

use crate::session::Session;

/// Where the tasks of a handler come from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueSources {
    /// The queues that are given by name.
    pub named: BTreeMap<QueueName, SubscriptionPriority>,
    /// The patterns, each without its `*`.
    pub patterns: BTreeMap<String, SubscriptionPriority>,
}

impl QueueSources {
    pub(super) fn count(&self) -> usize {
        self.named.len() + self.patterns.len()
    }

    pub(super) fn has_patterns(&self) -> bool {
        !self.patterns.is_empty()
    }

    pub(super) fn may_have_several_queues(&self) -> bool {
        self.has_patterns() || self.named.len() > 1
    }

    /// Returns one of the patterns, as the worker has written it.
    pub(super) fn any_pattern(&self) -> Option<QueueName> {
        QueueName::new(&format!("{}*", self.patterns.keys().next()?)).ok()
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

    /// Returns the shortest pattern that is longer than `prefix` and matches a queue, without its `*`.
    fn nested_prefix<'a>(&self, prefix: &str, name: &'a str) -> Option<&'a str> {
        let mut prefixes = name.match_indices('/').map(|(at, _)| &name[..=at]);
        prefixes.find(|each| each.len() > prefix.len() && self.patterns.contains_key(*each))
    }
}

/// Returns the queues of each handler, and whether some that match were left out.
///
/// At most `room` matching queues are assigned, round-robin among the patterns, so that a broad pattern cannot starve
/// the others. Every queue gets one handler before any gets a second. Any message from a worker can trigger this, so it
/// must be cheap: a pattern scans only its own range of names, and the first round removes each queue that it assigns.
pub(super) fn share_queues(
    handlers: &[&QueueSources],
    found: Option<&BTreeSet<QueueName>>,
    mut room: usize,
) -> (Vec<BTreeMap<QueueName, SubscriptionPriority>>, bool) {
    let mut shares = Vec::from_iter(handlers.iter().map(|sources| sources.named.clone()));

    for allows_second_handler in [false, true] {
        let mut candidates =
            BTreeMap::from_iter(found.into_iter().flatten().map(|queue| (queue.as_str(), queue)));

        // Each turn has a handler, one of its prefixes, and the name at which that pattern goes on.
        let mut turns = VecDeque::new();
        for (handler, sources) in handlers.iter().enumerate() {
            turns.extend(sources.patterns.keys().map(|prefix| (handler, prefix.as_str(), prefix.clone())));
        }

        while let Some((handler, prefix, start)) = turns.pop_front() {
            let rest = candidates.range::<str, _>((Bound::Included(start.as_str()), Bound::Unbounded));
            let mut matching = rest.take_while(|(name, _)| name.starts_with(prefix));
            let Some((&name, &queue)) = matching.find(|(_, queue)| !shares[handler].contains_key(**queue))
            else {
                continue;
            };

            // The queues of a longer pattern have their own turns. `0` follows `/`, so this skips exactly those.
            let sources = handlers[handler];
            if let Some(longer) = sources.nested_prefix(prefix, name) {
                turns.push_front((handler, prefix, format!("{}0", &longer[..longer.len() - 1])));
                continue;
            }
            if room == 0 {
                return (shares, true);
            }

            room -= 1;
            if !allows_second_handler {
                candidates.remove(name);
            }
            shares[handler].insert(queue.clone(), sources.patterns[prefix]);
            turns.push_back((handler, prefix, name.to_owned()));
        }
    }
    (shares, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shares room for four of these queues, and returns the names that each handler gets.
    fn shared(handlers: &[&[&str]]) -> Vec<String> {
        let found = ["a/1", "a/2", "a/3", "a/4", "z/1"].map(|name| QueueName::new(name).expect("is valid"));
        let sources = Vec::from_iter(handlers.iter().map(|prefixes| QueueSources {
            named: BTreeMap::new(),
            patterns: prefixes.iter().map(|prefix| ((*prefix).to_owned(), Default::default())).collect(),
        }));

        let (shares, is_cut) = share_queues(&Vec::from_iter(&sources), Some(&found.into()), 4);
        assert!(is_cut);
        shares.iter().map(|share| Vec::from_iter(share.keys().map(QueueName::as_str)).join(" ")).collect()
    }

    #[test]
    fn no_pattern_starves_another() {
        assert_eq!(shared(&[&["a/"], &["z/"]]), ["a/1 a/2 a/3", "z/1"]);
        assert_eq!(shared(&[&["a/", "z/"]]), ["a/1 a/2 a/3 z/1"]);
        assert_eq!(shared(&[&["", "a/"]]), ["a/1 a/2 a/3 z/1"]);
    }

    #[test]
    fn each_queue_gets_one_handler_before_any_gets_two() {
        assert_eq!(shared(&[&["a/"], &["a/"]]), ["a/1 a/3", "a/2 a/4"]);
    }
}
