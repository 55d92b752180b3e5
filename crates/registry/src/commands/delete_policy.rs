//! The command DeletePolicy: deletes the settings of a pattern.

use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn delete_policy(&mut self, pattern: &str) -> Result<(), RegistryRefusal> {
        if self.policies.list.remove(pattern).is_none() {
            return Err(RegistryRefusal::NoPolicy(pattern.to_owned()));
        }
        self.policies.version += 1;
        Ok(())
    }
}
