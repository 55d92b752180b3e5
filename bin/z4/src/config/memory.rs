//! The default for `Z4_MEMORY`: a part of what the machine or the container has.
//!
//! The rest is for the system's cache of our files. A machine may also run other programs, so we take less of it.

use z4_env::platform;

/// With less, a host would have too few connections to be useful.
pub(super) const LEAST_BYTES: usize = 256 << 20;
/// The default where the system does not say, as without `/proc`.
const UNKNOWN_BYTES: usize = 2 << 30;

pub(super) fn default_bytes() -> usize {
    share_of(platform::machine_memory_bytes(), platform::container_memory_bytes())
}

fn share_of(machine: Option<u64>, container: Option<u64>) -> usize {
    let container = container.filter(|limit| machine.is_none_or(|machine| *limit < machine));
    let bytes = container.map(|limit| limit / 4 * 3).or(machine.map(|all| all / 2));
    bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(UNKNOWN_BYTES).max(LEAST_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_container_comes_before_the_memory_of_its_machine() {
        let mib = |container| share_of(Some(16 << 30), container) >> 20;
        assert_eq!(mib(None), 8_192);
        assert_eq!(mib(Some(1 << 30)), 768);
        assert_eq!(mib(Some(9_223_372_036_854_771_712)), 8_192, "this means no limit in cgroups v1");
    }
}
