//! The commands SetLiveness and SetGrace: hosts that fail, and how long the cluster waits for them.
//!
//! The registry has no clock and hears no heartbeats. The controller of the host that leads shard 0 has both, and
//! reports what it finds. One command can name several hosts. So when a whole zone fails, the plan learns of all its
//! hosts at once.

use z4_types::HostId;

use crate::host::Liveness;
use crate::limits::GRACE_MS_MAX;
use crate::refusal::Refusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn set_liveness(&mut self, reports: &[(HostId, Liveness)]) -> Result<(), Refusal> {
        let may_lose = !self.is_majority_missing();
        for (id, liveness) in reports {
            let host = self
                .hosts
                .iter_mut()
                .find(|host| host.id == *id)
                .ok_or_else(|| Refusal::NotFound(id.clone()))?;
            // A report can be late. A host that has come back meanwhile must get a whole new grace.
            let follows = match liveness {
                Liveness::Up => true,
                Liveness::Missing => host.is_up(),
                Liveness::Lost => host.liveness == Liveness::Missing && may_lose,
            };
            if follows {
                host.liveness = *liveness;
            }
        }
        Ok(())
    }

    pub(crate) fn set_grace(&mut self, grace_ms: u64) -> Result<(), Refusal> {
        if grace_ms > GRACE_MS_MAX {
            return Err(Refusal::Invalid("the grace can be at most 365 days".into()));
        }
        self.grace_ms = grace_ms;
        Ok(())
    }
}
