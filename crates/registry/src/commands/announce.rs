//! The command Announce: a host has started, and tells the instance id of its data directory, its addresses,
//! its tags and the kinds of shards that it can run.
//!
//! The first directory that is announced for a host is recorded. Another directory is refused until the host has
//! been replaced (ReplaceHost). An empty disk has forgotten what the old one promised to others, so it must not
//! answer for it.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{HostId, ShardKind};

use crate::command::check;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn announce(
        &mut self,
        host: &HostId,
        instance: u64,
        address: &str,
        doors: &BTreeMap<String, String>,
        tags: &BTreeMap<String, String>,
        (kinds, secured): (&BTreeSet<ShardKind>, bool),
    ) -> Result<(), RegistryRefusal> {
        check::instance(instance)?;
        check::address(address)?;
        check::doors(doors)?;
        check::tags(tags)?;
        check::kinds(kinds)?;
        // This includes a removed host whose replicas are still leaving: others must know its current address.
        self.admit(host, instance)?;
        self.require_free(address, host)?;
        self.withdraw(address);
        let at = self.hosts.binary_search_by(|each| each.id.cmp(host)).expect("it was admitted");
        let known = &mut self.hosts[at];
        known.instance = instance;
        known.address = address.into();
        known.doors.clone_from(doors);
        known.kinds.clone_from(kinds);
        if !known.tagged_by_operator {
            known.tags.clone_from(tags);
        } else if !known.announced {
            // The operator has tagged the host right after adding it, and has not seen these tags.
            let both = tags.clone().into_iter().chain(known.tags.clone()).collect();
            if check::tags(&both).is_ok() {
                known.tags = both;
            }
        }
        (known.announced, known.secured) = (true, secured);
        if self.first_instance == 0 {
            self.first_instance = instance;
        }
        Ok(())
    }
}
