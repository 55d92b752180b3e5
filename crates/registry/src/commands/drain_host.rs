//! The commands DrainHost and DrainHosts: move all replicas away from hosts, for example before maintenance. The hosts
//! stay members and keep receiving the registry.

use z4_types::HostId;

use crate::host::HostStatus;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn drain_hosts(&mut self, hosts: &[HostId]) -> Result<(), RegistryRefusal> {
        for host in hosts {
            // The `undrain` that follows would give it votes.
            if self.member_mut(host)?.is_standby() {
                return Err(RegistryRefusal::Invalid(format!(
                    "host {host} belongs to the standby, so it needs no draining; just stop it, or remove it"
                )));
            }
            self.require_another_active(host)?;
            self.member_mut(host)?.status = HostStatus::Draining;
        }

        hosts.iter().try_for_each(|host| self.require_other_places(host))?;
        self.require_working_voters_without(hosts)
    }
}
