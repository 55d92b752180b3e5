//! The commands SetReplication and AutomateReplication, which say how many voters each shard should have. With fewer
//! hosts there are fewer voters.

use crate::command::check;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn set_replication(&mut self, replication: u32) -> Result<(), RegistryRefusal> {
        check::replication(replication)?;
        self.replication = replication;
        self.is_replication_automatic = false;
        Ok(())
    }

    pub(crate) fn automate_replication(&mut self, founded_with: Option<u32>) {
        // A founder that restarts sees the first states of the registry again. It must not undo an operator's choice.
        if founded_with.is_none_or(|voters| self.is_new() && voters == self.replication) {
            self.is_replication_automatic = true;
        }
    }

    /// Returns whether the hosts have not agreed on their first cluster version yet.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.upgrade.current.number == 0
    }
}
