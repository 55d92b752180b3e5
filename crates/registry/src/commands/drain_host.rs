//! The command DrainHost: moves all replicas away from a host, for example before maintenance. The host stays a
//! member and keeps receiving the registry.

use z4_types::HostId;

use crate::host::HostStatus;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn drain_host(&mut self, host: &HostId) -> Result<(), RegistryRefusal> {
        // The `undrain` that follows would give it votes.
        if self.member_mut(host)?.is_standby() {
            return Err(RegistryRefusal::Invalid(format!(
                "host {host} belongs to the standby, so it needs no draining; just stop it, or remove it"
            )));
        }
        self.require_another_active(host)?;
        self.member_mut(host)?.status = HostStatus::Draining;
        self.require_other_places(host)?;
        let mut affected = self.shards.iter().filter(|shard| shard.voters().any(|voter| voter.host == *host));
        affected.try_for_each(|shard| self.require_working_voters(shard))
    }
}
