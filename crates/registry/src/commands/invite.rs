//! Invite: a host may join when it starts. So far only its address is known.
//!
//! The host that leads the registry looks for invited hosts, and adds each one as soon as it answers. Then its
//! invitation is removed.

use crate::command::check;
use crate::limits::INVITATIONS_MAX;
use crate::refusal::RegistryRefusal;
use crate::registry::{HostInvitation, Registry};

impl Registry {
    pub(crate) fn invite(&mut self, address: &str, learner: bool) -> Result<(), RegistryRefusal> {
        check::address(address)?;
        if let Some(host) = self.members().find(|host| host.address == address) {
            return Err(RegistryRefusal::AddressInUse { address: address.to_owned(), host: host.id.clone() });
        }
        match self.invited.binary_search_by(|invited| (*invited.address).cmp(address)) {
            Ok(at) => self.invited[at].learner = learner,
            Err(_) if self.invited.len() == INVITATIONS_MAX => {
                let what = format!(
                    "{INVITATIONS_MAX} hosts are invited and have not started yet; start or withdraw some"
                );
                return Err(RegistryRefusal::Invalid(what));
            }
            Err(at) => self.invited.insert(at, HostInvitation { address: address.to_owned(), learner }),
        }
        Ok(())
    }

    /// Removes the invitation for the host at `address`, if there is one.
    pub(crate) fn withdraw(&mut self, address: &str) {
        self.invited.retain(|invited| invited.address != address);
    }
}
