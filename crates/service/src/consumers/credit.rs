//! Keeps a consumer's credit from piling up on its way to the shard.
//!
//! A client may send credit for a single byte as often as it likes, and nothing answers it. So we pass on a limited
//! number of grants, and then add up the further ones until the shard's driver has caught up.

/// How many grants may be in the driver's inbox. A healthy driver catches up long before the next one matters.
const GRANTS_IN_FLIGHT_MAX: u32 = 256;

/// Credit for tasks, and for bytes.
pub(super) type Grant = (u32, u64);

/// The credit of one consumer that the driver may not have read yet.
#[derive(Debug, Default)]
pub(super) struct CreditBacklog {
    in_flight: u32,
    /// The sum of the grants that wait for the driver to catch up.
    held_back: Grant,
}

/// What to do with a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GrantAction {
    Send,
    /// Send it, wait for the driver, and then call [`CreditBacklog::caught_up`].
    SendAndWait,
    HoldBack,
}

impl CreditBacklog {
    pub(super) fn add(&mut self, grant: Grant) -> GrantAction {
        if self.in_flight == GRANTS_IN_FLIGHT_MAX {
            self.held_back = sum(self.held_back, grant);
            return GrantAction::HoldBack;
        }
        self.in_flight += 1;
        if self.in_flight == GRANTS_IN_FLIGHT_MAX { GrantAction::SendAndWait } else { GrantAction::Send }
    }

    /// Notes that the driver has read all grants, and returns the credit that was held back.
    pub(super) fn caught_up(&mut self) -> Grant {
        std::mem::take(self).held_back
    }
}

pub(super) fn sum((tasks, bytes): Grant, (more_tasks, more_bytes): Grant) -> Grant {
    (tasks.saturating_add(more_tasks), bytes.saturating_add(more_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p10_grants_are_added_up_while_the_driver_is_behind() {
        let mut backlog = CreditBacklog::default();
        let mut sent = Vec::from_iter((0..GRANTS_IN_FLIGHT_MAX + 1_000).map(|_| backlog.add((1, 2))));
        sent.retain(|action| *action != GrantAction::HoldBack);
        assert_eq!(sent.len(), GRANTS_IN_FLIGHT_MAX as usize);
        assert_eq!(sent.last(), Some(&GrantAction::SendAndWait));

        assert_eq!(backlog.caught_up(), (1_000, 2_000));
        assert_eq!(backlog.add((1, 2)), GrantAction::Send);
    }
}
