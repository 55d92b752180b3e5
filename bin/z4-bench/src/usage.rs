//! How much memory, CPU time and disk space the measured processes use, as Linux reports it.

use std::fs;
use std::path::Path;

/// Clock ticks per second in `/proc/PID/stat`: 100 on every Linux architecture that Rust supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// Memory used by a process, bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Memory {
    /// The memory that the process uses at the moment.
    pub(crate) now: u64,
    /// The most memory that the process has used so far.
    pub(crate) peak: u64,
}

/// Returns how much memory a process uses, or zeros if it has ended.
pub(crate) fn memory(pid: u32) -> Memory {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    Memory { now: status_bytes(&text, "VmRSS:"), peak: status_bytes(&text, "VmHWM:") }
}

/// Returns how much CPU time a process has used, seconds, or zero if it has ended.
pub(crate) fn cpu_seconds(pid: u32) -> f64 {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat_cpu_seconds(&text).unwrap_or_default()
}

/// Returns how much CPU time the threads of this process that have this `name` have used, seconds.
pub(crate) fn own_threads_cpu_seconds(name: &str) -> f64 {
    let (threads, name) =
        (fs::read_dir("/proc/self/task").into_iter().flatten().flatten(), format!("({name})"));
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    stats.filter(|stat| stat.contains(&name)).filter_map(|stat| stat_cpu_seconds(&stat)).sum()
}

/// Returns how much disk space the files in `dir` take, bytes. Holes in files do not count.
pub(crate) fn disk_bytes(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;

    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => disk_bytes(&entry.path()),
        // `st_blocks` counts units of 512 bytes, whatever block size the file system has.
        Ok(meta) => meta.blocks() * 512,
        Err(_) => 0,
    });
    sizes.sum()
}

fn status_bytes(status: &str, key: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
    line.split_whitespace().next().and_then(|kib| kib.parse::<u64>().ok()).unwrap_or_default() * 1024
}

/// Returns the CPU time in the text of `/proc/PID/stat`: user time plus system time (fields 14 and 15). Fields are
/// counted after the process name, because that may contain spaces and brackets.
fn stat_cpu_seconds(stat: &str) -> Option<f64> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_figures_are_read_whatever_the_program_is_called() {
        assert_eq!(status_bytes("Name:\tz4\nVmHWM:\t  2048 kB\nVmRSS:\t    12 kB\n", "VmRSS:"), 12 * 1024);
        let stat = "77 (a b) c) S 1 77 77 0 -1 4194304 100 0 0 0 150 50 0 0 20 0 4 0 100 1 1";
        assert_eq!(stat_cpu_seconds(stat), Some(2.0));
        assert_eq!(stat_cpu_seconds(""), None);
    }
}
