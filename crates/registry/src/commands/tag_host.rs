//! The command TagHost: an operator sets or removes tags of a host. Replicas move if their placements need that.
//!
//! From then on, the tags in the host's configuration are ignored. Otherwise its next restart would undo the change.

use z4_types::HostId;

use crate::command::check;
use crate::placement::HostTags;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn tag_host(
        &mut self,
        host: &HostId,
        set: &HostTags,
        remove: &[String],
    ) -> Result<(), RegistryRefusal> {
        let host = self.member_mut(host)?;
        host.tags.retain(|key, _| !remove.contains(key));
        host.tags.extend(set.clone());
        host.tagged_by_operator = true;
        check::tags(&host.tags)
    }
}
