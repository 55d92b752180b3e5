//! Which formats may be written (ADR-0039).

use std::sync::Arc;

/// For each cluster version from 1 on, the first release that can run it.
///
/// All changes until the next release share one version. The first of them adds that release here (`docs/FORMATS.md`).
const RELEASES: &[&str] = &["0.1.0", "0.2.0", "0.3.0"];

/// A version of z4's own formats. A program reads all up to [`ClusterVersion::NEWEST`], and writes the one that its
/// cluster has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterVersion(u8);

/// Returns what the leader of a shard may propose now: the cluster version, and the version of the shard's machine.
pub type VersionGate = Arc<dyn Fn() -> (ClusterVersion, u32) + Send + Sync>;

impl ClusterVersion {
    /// The version of the first release.
    pub const FIRST: Self = Self(1);
    /// The version of release 0.2.0.
    pub const SECOND: Self = Self(2);
    /// The version of release 0.3.0. Its formats may change until that release.
    pub const THIRD: Self = Self(3);
    /// The oldest version that a cluster may have: that of the previous release (ADR-0069). Rows, log entries and
    /// backups of older versions can still be read.
    pub const OLDEST: Self = Self::SECOND;
    /// The newest version that this program knows.
    pub const NEWEST: Self = Self(RELEASES.len() as u8);

    /// Returns the version with this number, if this program knows it.
    #[must_use]
    pub fn new(number: impl TryInto<u8>) -> Option<Self> {
        number.try_into().ok().map(Self).filter(|version| (Self::FIRST..=Self::NEWEST).contains(version))
    }

    /// Returns the number of the version.
    #[must_use]
    pub fn number(self) -> u8 {
        self.0
    }

    /// Returns the first release that can run this version.
    #[must_use]
    pub fn release(self) -> &'static str {
        RELEASES[usize::from(self.0) - 1]
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(release: &str) -> Vec<u32> {
        release.split(['.', '-']).map_while(|part| part.parse().ok()).collect()
    }

    #[test]
    fn all_changes_until_the_next_release_share_one_cluster_version() {
        let own = numbers(env!("CARGO_PKG_VERSION"));
        let unreleased = RELEASES.iter().filter(|release| numbers(release) > own).count();
        let has_one_each = RELEASES.is_sorted_by(|a, b| numbers(a) < numbers(b));
        assert!(
            unreleased <= 1 && has_one_each,
            "the next release has a cluster version already; use that one"
        );
    }
}
