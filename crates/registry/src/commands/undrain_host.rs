//! The command UndrainHost: a drained host can have replicas again. If a replica is still leaving, the host gets
//! another one of the same shard only when that has left.

use z4_types::HostId;

use crate::host::HostStatus;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn undrain_host(&mut self, host: &HostId) -> Result<(), RegistryRefusal> {
        self.member_mut(host)?.status = HostStatus::Active;
        Ok(())
    }
}
