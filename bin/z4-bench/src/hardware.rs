//! Describes the machine, because the figures mean nothing without that.
//!
//! Everything comes from `/proc`. What cannot be read is shown as unknown. The load average shows whether the machine
//! had other work to do.

use std::fmt;
use std::fs;
use std::path::Path;

use serde::Serialize;

/// The machine on which we measure.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Hardware {
    /// Model of the processor.
    pub(crate) cpu: String,
    /// Number of threads that this process can run at the same time.
    pub(crate) cores: usize,
    /// Memory of the machine, bytes.
    pub(crate) memory_bytes: u64,
    /// Version of the kernel.
    pub(crate) kernel: String,
    /// Type and device of the file system that has the data.
    pub(crate) filesystem: String,
    /// Load average of the minute before the bench.
    pub(crate) load_1min: f64,
}

impl Hardware {
    /// Describes this machine, and the file system of `data`.
    pub(crate) fn read(data: &Path) -> Self {
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let value = |text: &str, key: &str| {
            let line = text.lines().find(|line| line.starts_with(key))?;
            Some(line.split_once(':')?.1.trim().to_owned())
        };
        let unknown = || "unknown".to_owned();
        let real = fs::canonicalize(data).unwrap_or_else(|_| data.to_owned());
        Self {
            cpu: value(&text("/proc/cpuinfo"), "model name").unwrap_or_else(unknown),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_bytes: z4_env::platform::machine_memory_bytes().unwrap_or(0),
            kernel: text("/proc/sys/kernel/osrelease").trim().to_owned(),
            filesystem: filesystem(&text("/proc/mounts"), &real).unwrap_or_else(unknown),
            load_1min: text("/proc/loadavg")
                .split(' ')
                .next()
                .and_then(|load| load.parse().ok())
                .unwrap_or(0.0),
        }
    }

    /// Returns whether the data is on a file system in memory, where fdatasync does nothing.
    pub(crate) fn is_memory_only(&self) -> bool {
        self.filesystem.starts_with("tmpfs") || self.filesystem.starts_with("ramfs")
    }
}

impl fmt::Display for Hardware {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.kernel.is_empty() {
            return write!(
                f,
                "{} cores; without Linux's /proc, CPU time and memory use show as 0",
                self.cores
            );
        }
        write!(
            f,
            "{}, {} cores, {:.1} GiB, Linux {}, {}, load {} before",
            self.cpu,
            self.cores,
            self.memory_bytes as f64 / f64::from(1 << 30),
            self.kernel,
            self.filesystem,
            self.load_1min
        )
    }
}

/// Returns the type and device of the file system that contains `path`: the one that is mounted at the longest
/// matching path. If several are mounted there, the last one hides the others.
fn filesystem(mounts: &str, path: &Path) -> Option<String> {
    let mounts = mounts.lines().filter_map(|line| {
        let mut words = line.split(' ');
        let (device, point, kind) = (words.next()?, words.next()?, words.next()?);
        path.starts_with(point).then(|| (point.len(), format!("{kind} on {device}")))
    });
    mounts.max_by_key(|(length, _)| *length).map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_system_is_that_of_the_nearest_mount() {
        let mounts = "/dev/vda / ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n/dev/vdb /tmp/data xfs rw 0 0\n";
        let find = |path: &str| filesystem(mounts, Path::new(path)).expect("something is mounted at /");
        assert_eq!(find("/var/x"), "ext4 on /dev/vda");
        assert_eq!(find("/tmp/x"), "tmpfs on tmpfs");
        assert_eq!(find("/tmp/data/z4"), "xfs on /dev/vdb");
        assert_eq!(find("/tmpfoo"), "ext4 on /dev/vda");
    }
}
