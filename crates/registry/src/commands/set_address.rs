//! The command SetAddress: a member has new addresses. Nothing else changes.

use std::collections::BTreeMap;

use z4_types::HostId;

use crate::command::check;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn set_address(
        &mut self,
        host: &HostId,
        address: &str,
        doors: &BTreeMap<String, String>,
    ) -> Result<(), RegistryRefusal> {
        check::address(address)?;
        check::doors(doors)?;
        self.member_mut(host)?;
        self.require_free(address, host)?;
        self.withdraw(address);
        let member = self.member_mut(host)?;
        member.address = address.into();
        member.doors.clone_from(doors);
        Ok(())
    }
}
