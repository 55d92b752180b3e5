//! Checks the values in commands. The registry keeps them for ever and prints them, so they must be short and readable.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{HostId, ShardKind};

use crate::limits::{DOORS_MAX, KINDS_MAX, POLICY_BYTES_MAX, REPLICATION_MAX, TAGS_MAX, TEXT_BYTES_MAX};
use crate::refusal::RegistryRefusal;

/// Checks that a host's id can be written into the `HOST` file as it is.
pub(crate) fn host(host: &HostId) -> Result<(), RegistryRefusal> {
    text("a host id", &host.0)?;
    if host.0.is_empty() || host.0.trim() != host.0 {
        return Err(invalid("a host id cannot be empty, and cannot begin or end with a space".into()));
    }
    Ok(())
}

/// Checks the kind and name of a new shard.
pub(crate) fn shard(kind: ShardKind, name: &str) -> Result<(), RegistryRefusal> {
    if kind == ShardKind::REGISTRY {
        return Err(invalid("a cluster has only one registry: choose another kind of shard".into()));
    }
    text("the name of a shard", name)?;
    if name.parse::<u32>().is_ok() {
        return Err(invalid(format!(
            "the name {name} would be mistaken for the number of a shard; add a letter"
        )));
    }
    if name.is_empty() || name.trim() != name {
        return Err(invalid(
            "the name of a shard cannot be empty, and cannot begin or end with a space".into(),
        ));
    }
    Ok(())
}

/// Checks that an address has the form host:port.
pub(crate) fn address(address: &str) -> Result<(), RegistryRefusal> {
    text("an address", address)?;
    match address.rsplit_once(':') {
        Some((name, port))
            if !name.is_empty() && !name.contains(char::is_whitespace) && port.parse::<u16>().is_ok() =>
        {
            Ok(())
        }
        _ => Err(invalid(format!("{address:?} is not an address: write host:port, as in peer2:6356"))),
    }
}

/// Checks the names and addresses of a host's client APIs.
pub(crate) fn doors(doors: &BTreeMap<String, String>) -> Result<(), RegistryRefusal> {
    if doors.len() > DOORS_MAX {
        return Err(invalid(format!("a host can have {DOORS_MAX} doors, but this one has {}", doors.len())));
    }
    doors.iter().try_for_each(|(name, at)| text("the name of a door", name).and(address(at)))
}

/// Checks the number and the length of a host's tags.
pub(crate) fn tags(tags: &BTreeMap<String, String>) -> Result<(), RegistryRefusal> {
    if tags.len() > TAGS_MAX {
        return Err(invalid(format!("a host can have {TAGS_MAX} tags, but this one has {}", tags.len())));
    }
    tags.iter()
        .try_for_each(|(key, value)| word("the key of a tag", key).and(word("the value of a tag", value)))
}

/// Checks the number of kinds that a host announces.
pub(crate) fn kinds(kinds: &BTreeSet<ShardKind>) -> Result<(), RegistryRefusal> {
    if kinds.len() > KINDS_MAX {
        return Err(invalid(format!("a host can run {KINDS_MAX} kinds of shards, not {}", kinds.len())));
    }
    Ok(())
}

/// Checks a text that is written as a part of `key=value,key=value`.
pub(crate) fn word(what: &str, word: &str) -> Result<(), RegistryRefusal> {
    text(what, word)?;
    if word.is_empty() || word.contains(['=', ',']) {
        return Err(invalid(format!("{what} cannot be empty or contain '=' or ',': {word:?}")));
    }
    Ok(())
}

/// Checks the instance id of a data directory. Zero stands for "not known yet", so no directory has it.
pub(crate) fn instance(instance: u64) -> Result<(), RegistryRefusal> {
    if instance == 0 { Err(invalid("an instance number cannot be 0".into())) } else { Ok(()) }
}

/// Checks the number of voters per shard.
pub(crate) fn replication(replication: u32) -> Result<(), RegistryRefusal> {
    if (1..=REPLICATION_MAX).contains(&replication) {
        return Ok(());
    }
    Err(invalid(format!("replication must be 1 to {REPLICATION_MAX}, not {replication}; use an odd number")))
}

/// Checks the pattern and the size of a policy's settings. The client API has checked the form of the pattern
/// already.
pub(crate) fn policy(pattern: &str, settings: &[u8]) -> Result<(), RegistryRefusal> {
    text("a pattern", pattern)?;
    if pattern.is_empty() {
        return Err(invalid("a pattern cannot be empty; use `*` for all queues".into()));
    }
    if settings.len() > POLICY_BYTES_MAX {
        return Err(invalid(format!(
            "settings can have {POLICY_BYTES_MAX} bytes, but these have {}",
            settings.len()
        )));
    }
    Ok(())
}

fn text(what: &str, text: &str) -> Result<(), RegistryRefusal> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(invalid(format!(
            "{what} can have {TEXT_BYTES_MAX} bytes, but this one has {}",
            text.len()
        )));
    }
    if text.chars().any(char::is_control) {
        return Err(invalid(format!("{what} cannot contain control characters: {text:?}")));
    }
    Ok(())
}

fn invalid(text: String) -> RegistryRefusal {
    RegistryRefusal::Invalid(text)
}
