//! The command RemoveHost: a host leaves the cluster for good. New replicas are placed on other hosts. The
//! old ones leave when the new ones have caught up.
//!
//! Removing a removed host changes nothing, so the caller can repeat the command if the answer was lost.
//!
//! The host's replica of the registry leaves last. So a host that was offline learns that it has been removed. The
//! registry keeps the host's name and the instance id of its directory as a tombstone. [`Registry::admit`] says
//! how long other hosts still listen to it.

use z4_types::{ClusterVersion, HostId};

use crate::host::HostStatus;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn remove_host(&mut self, host: &HostId) -> Result<(), RegistryRefusal> {
        if self.host(host).is_some_and(|known| !known.is_member()) {
            return Ok(());
        }
        let is_up = self.member_mut(host)?.is_up();
        self.require_another_active(host)?;
        self.member_mut(host)?.status = HostStatus::Removed;
        self.require_other_places(host)?;

        // A host that is down helps no majority, so its removal cannot cost one.
        if is_up && self.has_version(ClusterVersion::THIRD) {
            self.require_working_voters_without(std::slice::from_ref(host))?;
        }
        Ok(())
    }
}
