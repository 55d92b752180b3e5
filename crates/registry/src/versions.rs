//! The versions of formats and of state machines: what each host can run, and what the cluster uses (ADR-0039).
//!
//! # Not here
//! - When they rise: `commands/upgrade.rs`.

use std::collections::BTreeMap;

use z4_types::{ClusterVersion, Millis, ShardKind};

/// A cluster version, and a version for each kind of machine. What is missing or 0 counts as 1.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FormatVersions {
    /// The number of the cluster version. This program need not know it.
    pub number: u32,
    /// The first release that can run it.
    pub release: String,
    /// The versions of the state machines.
    pub machines: BTreeMap<ShardKind, u32>,
}

/// What a host has said about its program. All is empty until then.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProgramVersions {
    /// Its release of z4.
    pub release: String,
    /// The newest versions that it can run.
    pub newest: FormatVersions,
    /// When the host first reported these versions.
    pub since: Millis,
    /// The versions that a program must support to open the host's directories.
    pub required: FormatVersions,
}

/// The versions of a cluster. Invariant: none ever falls.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UpgradeState {
    /// What shards write. Invariant: all hosts have recorded it in their directories.
    pub current: FormatVersions,
    /// What hosts must record in their directories. Invariant: it covers `current`.
    pub wanted: FormatVersions,
    /// Whether upgrades wait for an operator.
    pub is_held: bool,
}

impl FormatVersions {
    /// Returns these versions.
    #[must_use]
    pub fn new(cluster: ClusterVersion, machines: BTreeMap<ShardKind, u32>) -> Self {
        Self { number: cluster.number().into(), release: cluster.release().into(), machines }
    }

    /// Returns the oldest versions that this program runs with.
    #[must_use]
    pub fn oldest() -> Self {
        Self::new(ClusterVersion::OLDEST, BTreeMap::new())
    }

    /// Returns the cluster version, or the first one if this program does not know it.
    #[must_use]
    pub fn cluster(&self) -> ClusterVersion {
        ClusterVersion::new(self.number).unwrap_or_default()
    }

    /// Returns the version of a machine. That of the registry is the cluster version.
    #[must_use]
    pub fn of(&self, kind: ShardKind) -> u32 {
        if kind == ShardKind::REGISTRY {
            self.number.max(1)
        } else {
            self.machines.get(&kind).copied().unwrap_or(1)
        }
    }

    /// Returns whether no version of `other` is higher.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.number.max(1) >= other.number
            && other.machines.iter().all(|(kind, version)| self.of(*kind) >= *version)
    }

    /// Checks that a program with these versions can run `required`. Only its own state machines are checked.
    ///
    /// # Errors
    /// If the program is too old. The text says which one to use, such as "z4 0.2.0 or later".
    pub fn can_run(&self, required: &Self) -> Result<(), String> {
        if self.number.max(1) < required.number {
            return Err(format!("z4 {} or later", required.release));
        }
        match self.machines.iter().find(|(kind, version)| **version < required.of(**kind)) {
            Some((kind, _)) => {
                Err(format!("a build with version {} of the state machine {kind}", required.of(*kind)))
            }
            None => Ok(()),
        }
    }

    /// Raises every version that is higher in `other`.
    pub fn raise(&mut self, other: &Self) {
        if self.number < other.number {
            (self.number, self.release) = (other.number, other.release.clone());
        }
        for (kind, version) in &other.machines {
            self.machines.insert(*kind, self.of(*kind).max(*version));
        }
    }
}
