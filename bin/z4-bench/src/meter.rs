//! What the servers have used for a piece of work: the CPU time of each of their threads, and how often they woke up.

use std::collections::BTreeMap;
use std::fs;
use std::time::Instant;

use crate::report::{SERVER_CPU, Sample};
use crate::target::Target;

/// How the names of threads begin, and the name of their CPU time in the results.
const THREADS: [(&str, &str); 8] = [
    ("z4-driver", "driver_us"),
    ("z4-deputy", "driver_us"),
    ("z4-machine", "pool_us"),
    ("z4-log", "log_us"),
    ("z4-checkpoint", "checkpoint_us"),
    ("z4-merge", "merge_us"),
    ("tokio", "network_us"),
    ("", "other_threads_us"),
];

/// The work that only one thread of a host can do at a time, and the name of its share.
const SERIAL_WORK: [(&str, &str); 4] = [
    ("driver_us", "driver_percent"),
    ("log_us", "log_percent"),
    ("checkpoint_us", "checkpoint_percent"),
    ("merge_us", "merge_percent"),
];
/// The same for work that is spread over several threads.
const PARALLEL_WORK: [(&str, &str); 2] = [("pool_us", "pool_percent"), ("network_us", "network_percent")];

/// Returns the largest share of the servers' CPU time that a single thread had to do in `measured`, with all shares as
/// details. Returns `None` for a running host, whose threads are unknown.
pub(crate) fn thread_shares(name: &str, measured: &Sample) -> Option<Sample> {
    let total_us = measured.details.get(SERVER_CPU)?;
    let percent = |kind: &str| measured.details.get(kind).map_or(0.0, |used_us| 100.0 * used_us / total_us);
    let largest = SERIAL_WORK.iter().map(|(kind, _)| percent(kind)).fold(0.0, f64::max);

    let mut sample = Sample::new(name, largest, "%");
    for (kind, share) in SERIAL_WORK.into_iter().chain(PARALLEL_WORK) {
        sample = sample.detail(share, percent(kind));
    }
    Some(sample)
}

/// The counters of the servers at the start of some work.
pub(crate) struct UsageMeter {
    began: Instant,
    cpu_seconds: f64,
    counters: Counters,
}

/// Counters by the id of their thread or process, and their name.
type Counters = BTreeMap<(String, &'static str), f64>;

impl UsageMeter {
    pub(crate) fn start(target: &Target) -> Self {
        Self { counters: counters(target), cpu_seconds: target.cpu_seconds(), began: Instant::now() }
    }

    /// Returns the rate of `tasks` since the start, with what was used for each of them.
    pub(crate) fn sample(&self, name: String, target: &Target, tasks: u64) -> Sample {
        let sample = Sample::new(name, tasks as f64 / self.began.elapsed().as_secs_f64(), "tasks/s");
        self.add_to(sample, target, tasks)
    }

    /// Sets what was used for each task until now. A thread that has ended is only in the total.
    pub(crate) fn add_to(&self, mut sample: Sample, target: &Target, tasks: u64) -> Sample {
        let mut sums = BTreeMap::<_, f64>::new();
        for (key, now) in counters(target) {
            *sums.entry(key.1).or_default() += (now - self.counters.get(&key).unwrap_or(&0.0)) / tasks as f64;
        }
        sample.details.extend(sums);
        sample.detail(SERVER_CPU, (target.cpu_seconds() - self.cpu_seconds) * 1e6 / tasks as f64)
    }
}

fn counters(target: &Target) -> Counters {
    let mut counters = Counters::new();
    for pid in target.pids() {
        for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            let read = |file| fs::read_to_string(thread.path().join(file)).unwrap_or_default();
            let numbers: Vec<f64> = read("schedstat").split_whitespace().flat_map(str::parse).collect();
            let [ran_ns, _, slices] = numbers[..] else { continue };

            let id = thread.file_name().display().to_string();
            let name = read("comm");
            let (_, kind) =
                THREADS.iter().find(|(start, _)| name.starts_with(start)).expect("the last one fits");
            counters.extend([((id.clone(), *kind), ran_ns / 1e3), ((id, "wake_ups"), slices)]);
        }

        // Sockets are not in these figures, because the server uses recv for them.
        let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
        for (field, name) in [("rchar: ", "read_bytes"), ("syscr: ", "reads")] {
            let count = io.lines().find_map(|line| line.strip_prefix(field)?.parse().ok());
            counters.extend(count.map(|count: f64| ((pid.to_string(), name), count)));
        }
    }
    counters
}
