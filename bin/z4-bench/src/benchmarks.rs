//! The names of the benchmarks, and which of them run for a command line.

use clap::ValueEnum;

/// The benchmarks that `z4-bench` can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Benchmark {
    /// All benchmarks. They take about twenty minutes and several GB of disk space
    All,
    /// The limits of this machine: how fast it writes to the disk, and answers gRPC calls that do nothing. Measured
    /// before the benchmarks of tasks, unless builds are compared
    Ceilings,
    /// Tasks pushed per second, in batches through gRPC streams
    Push,
    /// Tasks consumed and acked per second, from those that `push` has created
    Consume,
    /// Tasks per second that are pushed, delivered and acked, all at the same time and with a limited backlog
    Cycle,
    /// Time from the push of a task to its delivery, at a fixed rate
    E2e,
    /// How late delayed tasks are delivered; none may be early
    Delayed,
    /// Calls per second that create one task each, with many callers and with a single one. They use our client
    /// library (create), and a generated client (sync)
    Sync,
    /// The same as `cycle`, once without groups, and once with a hundred groups and all limits
    Groups,
    /// How long the tasks of a hundred small groups wait, alone and next to a group with a million due tasks
    Neighbour,
    /// How long calls such as stats and pause take for a queue with ten million tasks, and pushes while tasks are
    /// purged
    Large,
    /// How long it takes to change fifty thousand tasks with a filter, and to push other tasks at the same time
    Bulk,
    /// Create millions of tasks for next month, restart the server after kill -9, then look up and cancel some of
    /// them
    Sustained,
    /// How soon disk space comes back after a purge and after the deletion of a shard, and how long pushes take
    /// meanwhile
    Space,
    /// How the server survives a minute with producers that ignore all its requests to slow down
    Overload,
    /// Proposals and queries per second of a state machine on three hosts, called inside their processes. Each host has
    /// --producers callers, which send --batch commands at a time
    Machine,
    /// How long it takes to create a thousand shards on three hosts, how much CPU they use when idle, and how they
    /// recover from kill -9
    Shards,
    /// Puts, gets, stale gets and ranges per second in the key-value store
    Kv,
    /// How long a page of 500 keys takes, in a list of a thousand keys and in one of a million
    KvPages,
    /// Create ten million keys, restart after kill -9, and read them all; shows the memory
    KvLarge,
    /// How much longer puts take while the history of the key-value store is compacted
    KvCompaction,
    /// How much longer puts take while ten thousand watchers get a change each second
    KvWatchers,
    /// How much longer puts take while ten thousand leases end in the same second
    KvLeases,
    /// How long SQL statements over a million tasks take, and how much longer pushes take meanwhile
    Sql,
    /// Six hosts in three zones: how long pushes take while a host and a zone fail, and how soon replicas are replaced
    Zones,
    /// How long pushes take while a task shard with a million tasks moves to another host, and while it is split
    Split,
    /// What tasks of real shapes cost, for each thread of the server: a backlog is pushed, and then leased and acked
    Shapes,
    /// Tasks per second with ordinary workers and a queue in each of --shards shards, and each thread's share of the
    /// server's CPU time
    Workers,
    /// Workers with 500 or 1,000 queues: leases for each ack after a burst, and their CPU time when idle and for a task
    ManyQueues,
    /// The CPU time of a task in a queue where 100,000 timers were cancelled
    Cancelled,
    /// How much CPU the server uses for --workers idle workers. Not a part of `all`
    IdleWorkers,
    /// Full tasks in a backlog of five times --memory: how fast they are cancelled and drained, and how long pushes to
    /// another shard take meanwhile. Meant for --cloud-disk, and not a part of `all`
    Cold,
    /// The same work on z4, Redis, PostgreSQL and RabbitMQ. It starts them from Debian's packages redis-server,
    /// postgresql and rabbitmq-server. Not a part of `all`
    Peers,
}

impl Benchmark {
    /// The benchmarks that run if the user names none. Together they take only a few minutes.
    const STANDARD: [Self; 6] =
        [Self::Push, Self::Consume, Self::Cycle, Self::E2e, Self::Delayed, Self::Sync];

    /// The benchmarks of the key-value store.
    pub(crate) const KV: [Self; 6] =
        [Self::Kv, Self::KvPages, Self::KvLarge, Self::KvCompaction, Self::KvWatchers, Self::KvLeases];

    /// Returns whether the benchmark can run with `--secured`: all that it measures goes through connections with a
    /// login.
    pub(crate) fn can_be_secured(self) -> bool {
        Self::STANDARD.contains(&self) || matches!(self, Self::Groups | Self::Neighbour)
    }

    /// Returns whether some of the load comes from the lean clients of this program, and not from one that users use.
    fn is_lean(self) -> bool {
        !matches!(
            self,
            Self::All
                | Self::Ceilings
                | Self::Sync
                | Self::Machine
                | Self::Shards
                | Self::Zones
                | Self::Shapes
                | Self::ManyQueues
                | Self::Cancelled
                | Self::IdleWorkers
                | Self::Workers
                | Self::Cold
                | Self::Peers
                | Self::Split
        )
    }

    /// Returns whether the benchmark takes so long that it is run only once, even if `--runs` asks for more.
    pub(crate) fn is_long(self) -> bool {
        matches!(
            self,
            Self::Large
                | Self::Sustained
                | Self::Space
                | Self::Overload
                | Self::KvLarge
                | Self::Cold
                | Self::Split
                | Self::Sql
        )
    }
}

/// Returns what the output says about the clients of these benchmarks.
pub(crate) fn notes(wanted: &[Benchmark], has_redis: bool) -> Vec<String> {
    let lean = wanted.iter().filter(|what| what.is_lean()).filter_map(ValueEnum::to_possible_value);
    let mut lean: Vec<String> = lean.map(|value| value.get_name().to_owned()).collect();
    lean.extend((has_redis && wanted.contains(&Benchmark::Sync)).then(|| "redis".to_owned()));
    let note = format!(
        "the load for {} comes from a lean client that writes its requests by hand; a client library needs more CPU time",
        lean.join(", ")
    );
    if lean.is_empty() { Vec::new() } else { vec![note] }
}

/// Returns the benchmarks to run, without duplicates. `consume` is a part of `push`, because it consumes the tasks
/// that `push` has created.
pub(crate) fn wanted(named: &[Benchmark]) -> Vec<Benchmark> {
    let long = [
        Benchmark::Groups,
        Benchmark::Neighbour,
        Benchmark::Large,
        Benchmark::Bulk,
        Benchmark::Sustained,
        Benchmark::Space,
        Benchmark::Overload,
        Benchmark::Shapes,
        Benchmark::ManyQueues,
        Benchmark::Cancelled,
        Benchmark::Workers,
    ];
    let all = [
        &Benchmark::STANDARD[..],
        &long,
        &Benchmark::KV,
        &[Benchmark::Zones, Benchmark::Split, Benchmark::Sql, Benchmark::Machine, Benchmark::Shards],
    ]
    .concat();
    let mut wanted = match named {
        [] => Benchmark::STANDARD.to_vec(),
        named if named.contains(&Benchmark::All) => all,
        named => named.to_vec(),
    };
    wanted.sort_unstable();
    wanted.dedup();
    if wanted.contains(&Benchmark::Push) {
        wanted.retain(|what| *what != Benchmark::Consume);
    }
    wanted.retain(|what| *what != Benchmark::Ceilings);
    wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_names_the_benchmarks_that_use_a_lean_client() {
        assert!(notes(&[Benchmark::Sync], false).is_empty());
        assert!(
            notes(&[Benchmark::Push, Benchmark::Sync, Benchmark::KvPages], true)[0]
                .contains(" for push, kv-pages, redis comes ")
        );
    }

    #[test]
    fn what_is_named_is_measured_once_and_push_brings_consume() {
        assert_eq!(
            wanted(&[Benchmark::Sync, Benchmark::Consume, Benchmark::Push, Benchmark::Sync]),
            [Benchmark::Push, Benchmark::Sync]
        );
        assert_eq!(wanted(&[Benchmark::Consume]), [Benchmark::Consume]);
        assert_eq!(wanted(&[Benchmark::Ceilings]), []);
        assert!(!wanted(&[]).contains(&Benchmark::Overload));
        assert!(wanted(&[Benchmark::All]).contains(&Benchmark::Overload));
    }
}
