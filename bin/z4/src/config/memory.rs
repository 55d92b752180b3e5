//! The default for `Z4_MEMORY`: a part of what the machine or the container has.
//!
//! The rest is for the system's cache of our files. A machine may also run other programs, so we take less of it.

use std::path::Path;

/// With less, a host would have too few connections to be useful.
pub(super) const LEAST_BYTES: usize = 256 << 20;
/// The default where the system does not say, as on macOS.
const UNKNOWN_BYTES: usize = 2 << 30;

pub(super) fn default_bytes() -> usize {
    from_files(|path| std::fs::read_to_string(path).unwrap_or_default())
}

fn from_files(read: impl Fn(&Path) -> String) -> usize {
    let machine = read("/proc/meminfo".as_ref()).lines().find_map(|line| {
        let kib: usize = line.strip_prefix("MemTotal:")?.trim_end_matches("kB").trim().parse().ok()?;
        Some(kib << 10)
    });
    let container = cgroup_limit(read).filter(|limit| machine.is_none_or(|machine| *limit < machine));
    let bytes = container.map(|limit| limit / 4 * 3).or(machine.map(|all| all / 2));
    bytes.unwrap_or(UNKNOWN_BYTES).max(LEAST_BYTES)
}

/// Returns the lowest limit of our cgroup and those above it, in either version of cgroups.
fn cgroup_limit(read: impl Fn(&Path) -> String) -> Option<usize> {
    let mut limits = Vec::new();
    for line in read("/proc/self/cgroup".as_ref()).lines() {
        let (root, group, file) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", group, "memory.max"),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", group, "memory.limit_in_bytes"),
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            limits.extend(read(&Path::new(root).join(group).join(file)).trim().parse::<usize>());
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_container_comes_before_the_memory_of_its_machine() {
        let mib = |cgroup: &str, file: &str, limit: &str| {
            let read = |path: &Path| match path.to_str().expect("is text") {
                "/proc/meminfo" => "MemTotal:       16777216 kB\nMemFree: 1 kB\n".to_owned(),
                "/proc/self/cgroup" => cgroup.to_owned(),
                path if path == format!("/sys/fs/cgroup/{file}") => format!("{limit}\n"),
                _ => String::new(),
            };
            from_files(read) >> 20
        };
        assert_eq!(mib("0::/", "memory.max", "max"), 8_192);
        assert_eq!(mib("0::/pod/z4", "pod/memory.max", "1073741824"), 768);
        assert_eq!(mib("4:memory:/docker/a", "memory/memory.limit_in_bytes", "1073741824"), 768);
        assert_eq!(mib("4:memory:/", "memory/memory.limit_in_bytes", "9223372036854771712"), 8_192);
    }
}
