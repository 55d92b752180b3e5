//! The commands SetLiveness and SetGrace: hosts that fail, and how long the cluster waits for them.
//!
//! The registry has no clock and hears no heartbeats. The controller of the host that leads shard 0 has both, and
//! reports what it finds. One command can name several hosts. So when a whole zone fails, the plan learns of all its
//! hosts at once.

use z4_types::HostId;

use crate::host::HostLiveness;
use crate::limits::GRACE_MS_MAX;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn set_liveness(&mut self, reports: &[(HostId, HostLiveness)]) -> Result<(), RegistryRefusal> {
        let may_lose = !self.is_majority_missing();
        for (id, liveness) in reports {
            let host = self
                .hosts
                .iter_mut()
                .find(|host| host.id == *id)
                .ok_or_else(|| RegistryRefusal::NotFound(id.clone()))?;
            // A report can be late. A host that has come back meanwhile must get a whole new grace.
            let follows = match liveness {
                HostLiveness::Up => true,
                HostLiveness::Missing => host.is_up(),
                HostLiveness::Lost => host.liveness == HostLiveness::Missing && may_lose,
            };
            if follows {
                host.liveness = *liveness;
            }
        }
        Ok(())
    }

    pub(crate) fn set_grace(&mut self, grace_ms: u64) -> Result<(), RegistryRefusal> {
        if grace_ms > GRACE_MS_MAX {
            return Err(RegistryRefusal::Invalid("the grace can be at most 365 days".into()));
        }
        self.grace_ms = grace_ms;
        Ok(())
    }
}
