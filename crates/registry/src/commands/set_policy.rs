//! The command SetPolicy: sets the defaults for all queues whose names match a pattern.
//!
//! The registry keeps the list of these settings and counts its changes. Every task shard that has an older
//! version of the list is sent the new one.

use crate::command::check;
use crate::limits::POLICIES_BYTES_MAX;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn set_policy(&mut self, pattern: &str, settings: &[u8]) -> Result<(), RegistryRefusal> {
        check::policy(pattern, settings)?;
        let policies = &mut self.policies;
        if policies.list.get(pattern).is_some_and(|known| known == settings) {
            return Ok(());
        }
        policies.list.insert(pattern.to_owned(), settings.to_vec());
        let bytes: usize =
            policies.list.iter().map(|(pattern, settings)| pattern.len() + settings.len()).sum();
        if policies.list.len() > z4_types::limits::POLICIES_MAX || bytes > POLICIES_BYTES_MAX {
            return Err(RegistryRefusal::TooManyPolicies(policies.list.len() - 1));
        }
        policies.version += 1;
        Ok(())
    }
}
