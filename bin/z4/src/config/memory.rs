//! The default for `Z4_MEMORY`: a part of what the machine or the container has. Also checks that a container
//! is large enough.
//!
//! The rest is for the system's cache of our files. A machine may also run other programs, so we take less of it.

use z4_env::platform;
use z4_host::SizeLimits;

/// With less, a host would have too few connections to be useful.
pub(super) const LEAST_BYTES: usize = 256 << 20;
/// The default where the system does not say, as without `/proc`.
const UNKNOWN_BYTES: usize = 2 << 30;

/// A smaller container cannot hold the largest requests beside the program and its smallest working set.
const CONTAINER_BYTES_MIN: u64 = 192 << 20;
/// A smaller container survives steady load, but not a burst that fills several pools at once.
const CONTAINER_BYTES_RECOMMENDED: u64 = 512 << 20;
/// A checkpoint starts when the working set takes this fraction of the memory. Two working sets can exist at a time.
const CHECKPOINT_ONE_IN: usize = 12;

/// Checks that a host with this `Z4_MEMORY` fits into its container. Returns a warning if it may not.
///
/// # Errors
/// If the host would be killed under load, and then again whenever it replays its log.
pub(crate) fn check_container(limit: Option<u64>, memory_bytes: usize) -> Result<Option<String>, String> {
    let Some(limit) = limit else { return Ok(None) };
    let container = format!("the container has only {} MiB of memory", limit >> 20);
    let advice = format!("raise the container's limit to {} MiB or more", CONTAINER_BYTES_RECOMMENDED >> 20);

    if limit < CONTAINER_BYTES_MIN {
        Err(format!("{container}, and z4 needs at least {} MiB; {advice}", CONTAINER_BYTES_MIN >> 20))
    } else if limit < CONTAINER_BYTES_RECOMMENDED {
        Ok(Some(format!("{container}; {advice}")))
    } else if limit < memory_bytes as u64 {
        Ok(Some(format!(
            "{container}, but Z4_MEMORY is {} MiB; lower or unset Z4_MEMORY",
            memory_bytes >> 20
        )))
    } else {
        Ok(None)
    }
}

/// Shrinks the working set of a host with little memory. Its checkpoints become smaller and more frequent.
pub(super) fn fit_working_set(sizes: &mut SizeLimits, container: Option<u64>) {
    let usable = container.and_then(|limit| usize::try_from(limit / 4 * 3).ok()).unwrap_or(usize::MAX);
    let checkpoint_bytes = sizes.memory_bytes.min(usable) / CHECKPOINT_ONE_IN;
    if checkpoint_bytes < sizes.driver.checkpoint_bytes {
        sizes.driver.checkpoint_bytes = checkpoint_bytes;
        sizes.driver.stall_bytes = checkpoint_bytes / 4 * 5;
    }
}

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
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_small_container_is_refused_or_gets_a_warning() {
        let check = |limit: u64, memory: usize| check_container(Some(limit << 20), memory << 20);
        assert!(check(128, 256).is_err());
        assert_matches!(check(256, 256), Ok(Some(warning)) if warning.contains("raise"));
        assert_matches!(check(1_024, 2_048), Ok(Some(warning)) if warning.contains("unset Z4_MEMORY"));
        assert_eq!(check(512, 384), Ok(None));
    }

    #[test]
    fn the_working_set_shrinks_only_in_containers_below_one_gib() {
        let checkpoint_mib = |limit: u64| {
            let mut sizes = SizeLimits::default();
            fit_working_set(&mut sizes, Some(limit << 20));
            sizes.driver.checkpoint_bytes >> 20
        };
        assert_eq!([256, 1_024, 4_096].map(checkpoint_mib), [16, 64, 64]);
    }

    #[test]
    fn the_limit_of_a_container_comes_before_the_memory_of_its_machine() {
        let mib = |container| share_of(Some(16 << 30), container) >> 20;
        assert_eq!(mib(None), 8_192);
        assert_eq!(mib(Some(1 << 30)), 768);
        assert_eq!(mib(Some(9_223_372_036_854_771_712)), 8_192, "this means no limit in cgroups v1");
    }
}
