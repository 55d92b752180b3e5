//! The leases that a subscription holds, when each has to be extended, and the progress that goes with the extension.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use z4_types::{LeaseToken, TaskId};

use super::outbox::Outbox;
use crate::{Settlement, Task, Verdict};

/// A task that the subscription holds.
struct Held {
    id: TaskId,
    bytes: i64,
    /// When to extend the lease of the task. `extensions` lists the task with the same time.
    extend_at: Instant,
    /// Whether an extension of the lease is in the outbox already.
    extending: bool,
    /// The latest progress that was not sent yet.
    progress: Option<String>,
}

/// The leases of one subscription.
pub(super) struct Leases {
    /// How long a lease lasts. The server tells it when the stream is opened.
    pub(super) duration: Duration,
    held: BTreeMap<LeaseToken, Held>,
    /// How many payload bytes the tasks in `held` have.
    bytes: i64,
    /// When to extend each lease. Invariant: the set has each task in `held` once, and no others.
    extensions: BTreeSet<(Instant, LeaseToken)>,
}

impl Leases {
    pub(super) fn new(duration: Duration) -> Self {
        Self { duration, held: BTreeMap::new(), bytes: 0, extensions: BTreeSet::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn bytes(&self) -> i64 {
        self.bytes
    }

    pub(super) fn tokens(&self) -> impl Iterator<Item = LeaseToken> {
        self.held.keys().copied()
    }

    /// Returns when the next lease has to be extended.
    pub(super) fn timer(&self) -> Option<Instant> {
        self.extensions.first().map(|(at, _)| *at)
    }

    /// Adds a task that has just arrived with a payload of `bytes`.
    pub(super) fn add(&mut self, task: &Task, bytes: i64, now: Instant) {
        let begun_after =
            if task.has_time_limit { Duration::from_millis(z4_worker::BEGUN_AFTER.0) } else { Duration::MAX };
        let extend_at = now + begun_after.min(self.duration / 2);
        self.held
            .insert(task.token, Held { id: task.id, bytes, extend_at, extending: false, progress: None });
        self.bytes += bytes;
        self.extensions.insert((extend_at, task.token));
    }

    /// Forgets a lease, and returns its task if we have held it.
    pub(super) fn remove(&mut self, token: LeaseToken) -> Option<TaskId> {
        let held = self.held.remove(&token)?;
        self.bytes -= held.bytes;
        self.extensions.remove(&(held.extend_at, token));
        Some(held.id)
    }

    /// Extends leases when half of their time has passed, so that there is time for a second attempt.
    pub(super) fn extend_due(&mut self, now: Instant, outbox: &mut Outbox) {
        while let Some(&(at, token)) = self.extensions.first()
            && at <= now
        {
            self.extensions.pop_first();
            let held = self.held.get_mut(&token).expect("extensions are removed with their task");
            held.extend_at = now + self.duration / 2;
            self.extensions.insert((held.extend_at, token));
            held.extend(token, self.duration, outbox);
        }
    }

    /// Extends all leases. The refusals tell us which have ended while we had no stream.
    pub(super) fn extend_all(&mut self, outbox: &mut Outbox) {
        for (token, held) in &mut self.held {
            held.extend(*token, self.duration, outbox);
        }
    }

    /// Sends progress now, or when the extension that is on its way is answered.
    pub(super) fn report(&mut self, token: LeaseToken, progress: String, outbox: &mut Outbox) {
        if let Some(held) = self.held.get_mut(&token) {
            held.progress = Some(progress);
            held.extend(token, self.duration, outbox);
        }
    }

    /// Notes that an extension was answered, or need not be waited for, and sends the progress that has come since.
    pub(super) fn extended(&mut self, token: LeaseToken, outbox: &mut Outbox) {
        let Some(held) = self.held.get_mut(&token) else { return };
        held.extending = false;
        if held.progress.is_some() {
            held.extend(token, self.duration, outbox);
        }
    }
}

impl Held {
    /// If the server does not answer, only one extension waits for each lease.
    fn extend(&mut self, token: LeaseToken, lease: Duration, outbox: &mut Outbox) {
        if !std::mem::replace(&mut self.extending, true) {
            let verdict = match self.progress.take() {
                Some(progress) => Verdict::ExtendWith { lease, progress },
                None => Verdict::Extend { lease },
            };
            outbox.push(Settlement::new(self.id, token, verdict));
        }
    }
}

#[cfg(test)]
mod tests {
    use z4_proto::v1;

    use super::*;

    /// A task that runs for long must not keep data about the many short tasks that came after it in memory
    /// (promise P10).
    #[test]
    fn p10_only_held_leases_are_extended_and_only_once_at_a_time() {
        let (mut leases, mut outbox) = (Leases::new(Duration::from_secs(1)), Outbox::default());
        let now = Instant::now();
        for token in 0..100 {
            let task = v1::LeasedTask { id: TaskId(token.into()).to_string(), token, ..Default::default() };
            leases.add(&Task::from_pb(task, &"q".into()).expect("a task"), 0, now);
        }
        for token in 1..100 {
            leases.remove(LeaseToken(token));
        }
        // The server never answers.
        for round in 1..10 {
            leases.extend_due(now + leases.duration * round, &mut outbox);
            leases.report(LeaseToken(0), round.to_string(), &mut outbox);
        }
        assert_eq!((leases.extensions.len(), outbox.waiting()), (1, 1));
        leases.extended(LeaseToken(0), &mut outbox);
        let (_, words) = outbox.next(1, 1, now).expect("a frame");
        assert!(
            matches!(&words[1].verdict, Some(v1::settlement::Verdict::Extend(last)) if last.progress == "9")
        );
    }
}
