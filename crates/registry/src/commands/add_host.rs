//! The command AddHost: a host joins the cluster. Either an operator adds it, or the host asks by itself and names
//! the instance id of its data directory.
//!
//! A host that was invited uses up its invitation. The invitation can say that the host joins as a learner.
//!
//! A host that asks may have lost the answer, so it can ask again, and that changes nothing. A removed host can
//! come back under its old name with an empty directory, but only after its former replicas have left their
//! Raft groups. Until then the old directory may be needed to remove them.

use z4_types::{ClusterVersion, HostId};

use crate::command::check;
use crate::host::{HostRecord, HostStatus};
use crate::limits::HOSTS_MAX;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn add_host(
        &mut self,
        host: &HostId,
        address: &str,
        instance: Option<u64>,
    ) -> Result<(), RegistryRefusal> {
        check::host(host)?;
        check::address(address)?;
        instance.map_or(Ok(()), check::instance)?;
        let invited = self.invited.iter().find(|invited| invited.address == address);
        let learner = invited.is_some_and(|invited| invited.learner);
        self.withdraw(address);
        if self.host(host).is_none() && self.hosts.len() == HOSTS_MAX {
            self.forget_removed_host();
        }
        match self.hosts.binary_search_by(|each| each.id.cmp(host)) {
            Ok(at) if self.hosts[at].is_member() => self.ask_again(at, instance),
            Ok(at) => {
                self.require_free(address, host)?;
                self.come_back(at, address, instance)?;
                self.hosts[at].status = first_status(learner);
                Ok(())
            }
            Err(at) => {
                self.require_free(address, host)?;
                if self.hosts.len() == HOSTS_MAX {
                    return Err(RegistryRefusal::TooManyHosts(HOSTS_MAX));
                }
                let mut new = HostRecord::new(host.clone(), address);
                new.instance = instance.unwrap_or(0);
                new.status = first_status(learner);
                self.hosts.insert(at, new);
                Ok(())
            }
        }
    }

    /// Makes room for a new host. If the forgotten one ever starts again, it is refused like any unknown host.
    fn forget_removed_host(&mut self) {
        let is_gone = |host: &HostRecord| !host.is_member() && !self.holds_replicas(&host.id);
        if self.has_version(ClusterVersion::THIRD)
            && let Some(at) = self.hosts.iter().position(is_gone)
        {
            self.hosts.remove(at);
        }
    }

    fn ask_again(&mut self, at: usize, instance: Option<u64>) -> Result<(), RegistryRefusal> {
        let known = &mut self.hosts[at];
        let Some(instance) = instance else {
            return Err(RegistryRefusal::AlreadyMember {
                host: known.id.clone(),
                address: known.address.clone(),
            });
        };
        // An operator added the host before it came, or it asked earlier and the answer was lost.
        known.require_instance(instance)?;
        known.instance = instance;
        Ok(())
    }

    fn come_back(&mut self, at: usize, address: &str, instance: Option<u64>) -> Result<(), RegistryRefusal> {
        let id = self.hosts[at].id.clone();
        if instance.is_some_and(|instance| self.hosts[at].is_former(instance)) {
            return Err(RegistryRefusal::Removed(id));
        }
        if let Some(shard) = self.shards.iter().find(|shard| shard.on(&id).is_some()) {
            return Err(RegistryRefusal::StillMoving(shard.id));
        }
        let known = &mut self.hosts[at];
        known.retire_instance();
        *known = HostRecord { former: std::mem::take(&mut known.former), ..HostRecord::new(id, address) };
        known.instance = instance.unwrap_or(0);
        Ok(())
    }
}

fn first_status(learner: bool) -> HostStatus {
    if learner { HostStatus::Learner } else { HostStatus::Active }
}
