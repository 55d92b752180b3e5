//! `z4-bench`: measures what this machine can do, and how much of it z4 uses.
//!
//! First it measures the limits of the machine: fdatasync with writes like those of the log, and gRPC streams with
//! nothing behind them. Then each benchmark runs several times against a new server process (or against a running
//! host). The printed figures are the medians. z4 always syncs before it says OK, so there is no option for that.
//!
//! The load generator shares the machine with the server and must use little CPU. So it encodes frames once ([`wire`])
//! and does not fully decode answers. It is therefore faster than a client library, but that does not make the server
//! faster. The output names the benchmarks that use it.
//!
//! # Caveats
//! - On a shared machine, absolute figures vary by a fifth from one minute to the next. Compare ratios within a run.

mod benchmarks;
mod bulk;
mod cgroup;
mod cloud_disk;
mod comparison;
mod echo;
mod fleets;
mod hardware;
mod hardware_limits;
mod kv;
mod large_queue;
mod load_streams;
mod login;
mod machine;
mod meter;
mod noisy_neighbour;
mod overload;
mod paced;
mod peers;
mod redis;
mod report;
mod schedule;
mod shapes;
mod space;
mod split;
mod sql;
mod sustained;
mod sync;
mod target;
mod task_shape;
mod throughput;
mod usage;
mod wire;
mod workers;
mod workload;
mod zones;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand, ValueEnum};
use z4_local_cluster::{run_until_signal, say};
use z4_types::limits::BATCH_BYTES_MAX;

use benchmarks::{Benchmark, wanted};
use cloud_disk::CloudDisk;
use comparison::compare;
use hardware::Hardware;
use peers::ComparedSystem;
use report::{Document, Sample, figures};
use target::{Source, Target};
use task_shape::TaskShape;

/// The same allocator as in the server, because the benchmarks of state machines run hosts in this program.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Version of the format in which results are printed as JSON.
const FORMAT: u32 = 1;
/// Exit code after SIGINT or SIGTERM, as in shells.
const INTERRUPTED: u8 = 130;

/// The format in which the results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// A table that is easy to read.
    Table,
    /// A JSON document.
    Json,
}

/// Measure what this machine can do, and how much of it z4 uses. It starts the program z4 from its own folder.
#[derive(Debug, Parser)]
#[command(
    name = "z4-bench",
    version,
    max_term_width = 110,
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true
)]
#[command(after_help = "Examples:
  z4-bench                                   the default benchmarks on a new server, about four minutes
  z4-bench push consume --runs 5             only these two, median of five runs
  z4-bench sync --against ./z4-old --runs 7  is this build faster than that one?
  z4-bench cycle sync --against-open         what do TLS and a login cost?
  z4-bench cycle --data /mnt/nvme            use another disk
  z4-bench e2e --rate 5000 -o json           JSON on stdout, progress on stderr
  z4-bench push -t db1:6355                  measure a running host, in new queues
  z4-bench sustained --tasks 1000000         one million tasks instead of five
  z4-bench groups neighbour                  what groups cost, and what they gain
  z4-bench kv --hosts 3 --etcd /usr/bin/etcd
                                             the key-value store, and etcd with the same load
  z4-bench sync --redis redis-server         single calls, and Redis with an fsync for each write
  z4-bench sql --mariadb /usr/sbin/mariadbd  SQL, and MariaDB with the same tasks
  z4-bench machine --batch 100               a state machine of the library, on three hosts
  z4-bench shapes --shape full,json-2k       what tasks with all options cost, and JSON
  z4-bench workers --shards 16               which threads do the work with many shards
  z4-bench delayed --queues 16               timers in several queues and shards
  z4-bench cold --cloud-disk --memory 512M   a backlog far larger than memory, on a slow disk (needs root)
  z4-bench peers --chart peers.svg           z4 beside Redis, PostgreSQL and RabbitMQ
  z4-bench overload --memory 512M            limit the server's memory (needs root)

Exit code: 0 success, 1 a run failed or a promise was broken (a task was early, missing or miscounted), 130 interrupted.")]
struct Arguments {
    #[command(subcommand)]
    part: Option<Part>,
    /// The benchmarks to run. Default: push consume cycle e2e delayed sync. Example: z4-bench e2e
    #[arg(value_enum, value_name = "WHAT")]
    what: Vec<Benchmark>,
    /// Measure a running host instead of starting one. The tasks of sync, neighbour, large, bulk, sustained and
    /// overload stay there, in queues named z4-bench/…. Example: -t localhost:6355
    #[arg(short = 't', long, value_name = "HOST:PORT")]
    target: Option<String>,
    /// Number of hosts to start, all on this machine. Example: --hosts 3
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=7), conflicts_with = "target")]
    hosts: u64,
    /// Send the tasks to a host that does not lead their queue. Needs --hosts 3, or --target
    #[arg(long)]
    follower: bool,
    /// Compare with another build of z4: the servers of both take turns. For machine and shards, its z4-bench must be
    /// in the same folder. Can be given several times. Example: --against ./z4-old
    #[arg(long, value_name = "PROGRAM", value_parser = |path: &str| std::fs::canonicalize(path), conflicts_with = "target")]
    against: Vec<PathBuf>,
    /// Give the servers a cluster secret. The load then uses TLS, and the token of a user who may only use the queues
    /// z4-bench/*. For the default benchmarks, groups and neighbour
    #[arg(long, conflicts_with = "target")]
    secured: bool,
    /// The same as --secured, and compare with servers that are not secured: both take turns
    #[arg(long, conflicts_with = "target")]
    against_open: bool,
    /// Where to create the temporary folder for the servers' data. This decides which disk is measured. Example: --data
    /// /mnt/nvme
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Put the data on a simulated disk with 1 ms for a sync, 0.5 ms for a read and 125 MB/s. It keeps them in memory,
    /// and needs Linux and root
    #[arg(long, conflicts_with = "target")]
    cloud_disk: bool,
    /// For shapes and peers: the kinds of tasks. Default: shapes all, peers bare,json-2k,full. Example: --shape full
    #[arg(long, value_enum, value_delimiter = ',')]
    shape: Vec<TaskShape>,
    /// For peers: which ones to start. Example: --peer redis
    #[arg(long, value_enum, value_delimiter = ',', default_value = "redis,postgresql,rabbitmq")]
    peer: Vec<ComparedSystem>,
    /// For peers: draw the results into this file. Example: --chart peers.svg
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// Output format. Example: -o json
    #[arg(short = 'o', long, value_enum, default_value = "table")]
    output: Output,
    /// How often to run each benchmark; the median of the runs is shown. Long benchmarks run only once. Example:
    /// --runs 1
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    runs: u64,
    /// Duration of each benchmark in seconds. Default: cycle, groups and e2e 10, sync 3, delayed 20, overload 60, kv
    /// and kv-pages 3, kv-watchers and machine 5, shards 20, cold 10, peers 3. For sustained: after how long 20,000 of
    /// its tasks a second come due, which is repeated 75 s later with a cold page cache; default: never.
    /// The others have no fixed duration. Example: --seconds 30
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: Option<u64>,
    /// Number of tasks. Default: push, consume, neighbour, split and sql 1,000,000, delayed 100,000, sustained
    /// 5,000,000, large 10,000,000, bulk 50,000, space 2,000,000, shapes 400,000,
    /// peers and workers 200,000. Example: --tasks 200000
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1_000..=1_000_000_000))]
    tasks: Option<u64>,
    /// Number of keys, watchers or leases. Default: kv and kv-compaction 100,000, kv-pages 1,000,000, kv-large
    /// 10,000,000, kv-watchers and kv-leases 10,000. Example: --keys 50000
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1_000..=1_000_000_000))]
    keys: Option<u64>,
    /// For the key-value store: also measure this etcd server, with as many hosts and the same load. Example: --etcd
    /// /usr/bin/etcd
    #[arg(long, value_name = "PROGRAM", conflicts_with_all = ["target", "memory"])]
    etcd: Option<PathBuf>,
    /// For sync: also measure this Redis server, with `appendfsync always`. Example: --redis /usr/bin/redis-server
    #[arg(long, value_name = "PROGRAM", conflicts_with = "target")]
    redis: Option<PathBuf>,
    /// For sql: also measure this MariaDB server, with the same tasks. Example: --mariadb /usr/sbin/mariadbd
    #[arg(long, value_name = "PROGRAM", conflicts_with = "target")]
    mariadb: Option<PathBuf>,
    /// For sustained, large and space: give each task a random unique key
    #[arg(long)]
    unique: bool,
    /// For shards and workers: how many shards to create. Default: shards 1,000, workers 16. Example: --shards 5000
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=16_000))]
    shards: Option<u32>,
    /// For delayed: how many queues share the tasks. Each has --consumers consumers. Example: --queues 16
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    queues: u64,
    /// For idle-workers: how many to start. Example: --workers 500
    #[arg(long, value_name = "COUNT", default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    workers: u64,
    /// For e2e, zones, split and peers: how many tasks to push per second. Example: --rate 10000
    #[arg(long, value_name = "COUNT", default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    rate: u64,
    /// Size of each payload or value, in bytes. Example: --payload 1000
    #[arg(long, value_name = "BYTES", default_value_t = 200, value_parser = clap::value_parser!(u64).range(16..=1_000_000))]
    payload: u64,
    /// Tasks per pushed batch. Example: --batch 100
    #[arg(long, value_name = "COUNT", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=8_192))]
    batch: u32,
    /// Number of producers, each with its own connection. Example: --producers 1
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    producers: u64,
    /// Number of consumers, each with its own connection. Example: --consumers 16
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    consumers: u64,
    /// How many batches a producer may send before the first one is answered. Example: --window 2
    #[arg(long, value_name = "COUNT", default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    window: u64,
    /// How many tasks a consumer may hold at a time. Example: --credit 1000
    #[arg(long, value_name = "COUNT", default_value_t = 4_000, value_parser = clap::value_parser!(u32).range(4..=10_000))]
    credit: u32,
    /// For sync, shards and peers: number of callers at the same time. Example: --callers 256
    #[arg(long, value_name = "COUNT", default_value_t = 32, value_parser = clap::value_parser!(u64).range(2..=10_000))]
    callers: u64,
    /// For cycle and workers: how many tasks may be pushed but not acked yet. Example: --outstanding 5000
    #[arg(long, value_name = "COUNT", default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    outstanding: u32,
    /// Memory limit for the started server; needs Linux and root. Below 512M, its cache and its working sets
    /// are made smaller too. Example: --memory 512M
    #[arg(long, value_name = "SIZE", value_parser = cgroup::parse_size, conflicts_with = "target")]
    memory: Option<u64>,
}

/// A build of z4 and its security. These take turns in a comparison.
struct Contender<'a> {
    /// What it is called in comparisons.
    name: String,
    program: &'a Path,
    is_secured: bool,
    /// The other systems that `peers` measures after it.
    peers: &'a [ComparedSystem],
}

impl Arguments {
    fn is_secured(&self) -> bool {
        self.secured || self.against_open
    }

    /// Refuses options that would fail only after minutes, or would be ignored.
    fn check(&self, wanted: &[Benchmark]) -> Result<()> {
        ensure!(
            !self.is_secured() || wanted.iter().all(|what| what.can_be_secured()),
            "only push, consume, cycle, e2e, delayed, sync, groups and neighbour can run on secured servers"
        );
        let has_any = |some: &[Benchmark]| wanted.iter().any(|what| some.contains(what));
        ensure!(
            !self.unique || has_any(&[Benchmark::Sustained, Benchmark::Large, Benchmark::Space]),
            "--unique is only for sustained, large and space"
        );
        ensure!(
            self.target.is_none()
                || !has_any(&[
                    Benchmark::Space,
                    Benchmark::Split,
                    Benchmark::Zones,
                    Benchmark::Peers,
                    Benchmark::Workers
                ]),
            "space, split, zones, peers and workers start their own hosts; leave out --target"
        );
        ensure!(self.chart.is_none() || wanted == [Benchmark::Peers], "--chart is only for peers alone");
        let folder =
            self.chart.as_deref().and_then(Path::parent).filter(|folder| !folder.as_os_str().is_empty());
        ensure!(folder.is_none_or(Path::is_dir), "the folder for --chart does not exist; create it");
        ensure!(
            self.hosts == 1 || !has_any(&[Benchmark::Peers]),
            "peers compares single servers; leave out --hosts"
        );
        ensure!(
            self.shape.is_empty() || has_any(&[Benchmark::Shapes, Benchmark::Peers]),
            "--shape is only for shapes and peers"
        );
        for other in [&self.etcd, &self.redis, &self.mariadb].into_iter().flatten().chain(&self.against) {
            // A bare name is looked up in the PATH.
            ensure!(
                other.components().count() == 1 || other.is_file(),
                "there is no program {}",
                other.display()
            );
        }
        Ok(())
    }

    /// Returns what is measured: first the build `ours`, then all that it is compared with.
    fn contenders<'a>(&'a self, ours: &'a Path) -> Vec<Contender<'a>> {
        let builds = [ours].into_iter().chain(self.against.iter().map(PathBuf::as_path)).map(|program| {
            let peers = if program == ours { &self.peer[..] } else { &[] };
            Contender { name: program.display().to_string(), program, is_secured: self.is_secured(), peers }
        });
        let open =
            Contender { name: "open servers".to_owned(), program: ours, is_secured: false, peers: &[] };
        builds.chain(self.against_open.then_some(open)).collect()
    }
}

/// Processes that the benchmarks start.
#[derive(Debug, Subcommand)]
enum Part {
    /// One process of `z4-bench machine` and `z4-bench shards`
    #[command(hide = true)]
    Host(machine::host::Arguments),
}

/// The options that all benchmarks use.
#[derive(Debug, Clone)]
pub(crate) struct BenchOptions {
    seconds: Option<u64>,
    tasks: Option<u64>,
    keys: Option<u64>,
    etcd: Option<PathBuf>,
    redis: Option<PathBuf>,
    follower: bool,
    mariadb: Option<PathBuf>,
    unique: bool,
    shapes: Vec<TaskShape>,
    shards: Option<u32>,
    queues: u64,
    workers: usize,
    rate: u64,
    payload: usize,
    batch: u32,
    producers: usize,
    consumers: usize,
    window: usize,
    credit: u32,
    callers: usize,
    outstanding: u32,
}

impl BenchOptions {
    fn new(arguments: &Arguments) -> Self {
        let count = |value: u64| usize::try_from(value).expect("bounded by the options");
        Self {
            seconds: arguments.seconds,
            tasks: arguments.tasks,
            keys: arguments.keys,
            follower: arguments.follower,
            etcd: arguments.etcd.clone(),
            redis: arguments.redis.clone(),
            mariadb: arguments.mariadb.clone(),
            unique: arguments.unique,
            shapes: arguments.shape.clone(),
            shards: arguments.shards,
            workers: count(arguments.workers),
            queues: arguments.queues,
            rate: arguments.rate,
            payload: count(arguments.payload),
            batch: arguments.batch,
            producers: count(arguments.producers),
            consumers: count(arguments.consumers),
            window: count(arguments.window),
            credit: arguments.credit,
            callers: count(arguments.callers),
            outstanding: arguments.outstanding,
        }
    }

    fn shapes_or(&self, default: &[TaskShape]) -> Vec<TaskShape> {
        if self.shapes.is_empty() { default.to_vec() } else { self.shapes.clone() }
    }

    /// Returns a value for the key-value store.
    fn value(&self) -> bytes::Bytes {
        vec![b'x'; self.payload].into()
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match &arguments.part {
        Some(Part::Host(arguments)) => machine::host::run(arguments),
        None => run(&arguments),
    };
    result.unwrap_or_else(|error| {
        eprintln!("z4-bench: {error:#}");
        ExitCode::FAILURE
    })
}

/// Runs the benchmarks. Results go to stdout, progress to stderr.
///
/// # Errors
/// If a folder or a server cannot be created, or the limits cannot be measured. Errors in a benchmark are printed with
/// its results and lead to exit code 1.
fn run(arguments: &Arguments) -> Result<ExitCode> {
    let Some(document) = run_until_signal(measure(arguments))? else {
        eprintln!("interrupted; the servers were stopped and their data was removed");
        return Ok(ExitCode::from(INTERRUPTED));
    };
    match arguments.output {
        Output::Table => say!("{}", document.table().trim_end_matches('\n')),
        Output::Json => say!("{}", serde_json::to_string_pretty(&document)?),
    }
    if let Some(path) = &arguments.chart {
        let notes = [
            "One server each, which syncs before it answers a push.".to_owned(),
            format!(
                "Server and clients share {} cores. Medians of {} runs.",
                document.hardware.cores, arguments.runs
            ),
            "Batches have 100 tasks.".to_owned(),
            format!("Repeat it: z4-bench peers{}", if arguments.cloud_disk { " --cloud-disk" } else { "" }),
        ];
        let svg = peers::chart::draw(&document.results, &notes);
        std::fs::write(path, svg).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(if document.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn measure(arguments: &Arguments) -> Result<Document> {
    let plan = BenchOptions::new(arguments);
    let dir = arguments.data.clone().unwrap_or_else(std::env::temp_dir);
    let cloud_disk = arguments.cloud_disk.then(|| CloudDisk::mount(&dir)).transpose()?;
    let dir = cloud_disk.as_ref().map_or(dir, |disk| disk.path().to_owned());
    let source = match &arguments.target {
        Some(address) => Source::Running(address.clone()),
        None => Source::Child(dir.clone(), usize::try_from(arguments.hosts)?),
    };
    let hardware = Hardware::read(&dir);
    let mut warnings = Vec::new();
    if hardware.is_memory_only() {
        let text = "the data is on a file system in memory, where fdatasync costs nothing; choose a disk with --data";
        warnings.push(text.to_owned());
    }
    if hardware.load_1min > hardware.cores as f64 / 2.0 {
        warnings
            .push(format!("the machine was already busy before the benchmark (load {})", hardware.load_1min));
    }
    let wanted = wanted(&arguments.what);
    arguments.check(&wanted)?;
    let program =
        std::env::current_exe().context("cannot find the path of this program")?.with_file_name("z4");
    ensure!(
        arguments.target.is_some() || wanted.is_empty() || program.is_file(),
        "the server {} is missing; build both programs: cargo build --profile dist -p z4 -p z4-bench",
        program.display()
    );
    // Cargo names the folder after the profile.
    if program.parent().is_some_and(|folder| folder.ends_with("debug") || folder.ends_with("demo")) {
        warnings.push("this build is only partly optimised; build with --profile dist".to_owned());
    }
    if let Source::Running(_) = source {
        // Check this first, so that a wrong address does not cost the user half a minute.
        Target::open(&source, None, &program, false).await?;
    }
    let mut ceilings = Vec::new();
    // The key-value store is compared with etcd instead, and SQL with MariaDB. Others are not about a top speed.
    if arguments.what.is_empty()
        || !arguments.what.iter().all(|what| {
            Benchmark::KV.contains(what)
                || [Benchmark::Shapes, Benchmark::Cold, Benchmark::Peers, Benchmark::Workers].contains(what)
                || [
                    Benchmark::ManyQueues,
                    Benchmark::Cancelled,
                    Benchmark::IdleWorkers,
                    Benchmark::Delayed,
                    Benchmark::Sql,
                    Benchmark::Machine,
                    Benchmark::Shards,
                    Benchmark::Space,
                    Benchmark::Split,
                    Benchmark::Zones,
                ]
                .contains(what)
        })
    {
        let batch_max = BATCH_BYTES_MAX / plan.payload.max(1);
        ensure!(
            plan.batch as usize <= batch_max,
            "a batch of these payloads is too large; add --batch {}",
            batch_max / 2
        );
        // A comparison has the other build as its reference.
        if arguments.against.is_empty() || arguments.what.contains(&Benchmark::Ceilings) {
            eprintln!("ceilings …");
            ceilings = figures(&hardware_limits::run(&plan, &dir).await.context("ceilings")?, &[]);
        }
    }
    let contenders = arguments.contenders(&program);
    let (rounds, failures) = take_turns(arguments, &wanted, &plan, &source, &contenders).await;
    let others = contenders.iter().zip(&rounds).skip(1);
    let comparisons = others.flat_map(|(other, theirs)| compare(&other.name, &rounds[0], theirs));
    Ok(Document {
        format: FORMAT,
        program: concat!("z4-bench ", env!("CARGO_PKG_VERSION")),
        hardware,
        settings: settings(arguments),
        results: figures(&rounds[0].concat(), &ceilings),
        comparisons: comparisons.collect(),
        ceilings,
        notes: benchmarks::notes(&wanted, plan.redis.is_some()),
        warnings,
        failures,
    })
}

/// Runs the benchmarks on all contenders. Returns the samples by contender and round, and what has failed.
async fn take_turns(
    arguments: &Arguments,
    wanted: &[Benchmark],
    plan: &BenchOptions,
    source: &Source,
    contenders: &[Contender<'_>],
) -> (Vec<Vec<Vec<Sample>>>, Vec<String>) {
    let mut builds: Vec<_> = contenders.iter().enumerate().collect();
    let (mut rounds, mut failures) = (vec![Vec::new(); builds.len()], Vec::new());
    for what in wanted {
        let runs = if what.is_long() { 1 } else { arguments.runs };
        for run in 1..=runs {
            for &(build, contender) in &builds {
                let with = if build == 0 { String::new() } else { format!(" with {}", contender.name) };
                let run = format!("run {run} of {runs}{with}");
                let found =
                    one(*what, plan, source, arguments.memory, contender).await.unwrap_or_else(|error| {
                        let failure = format!("{what:?}, {run}: {error:#}");
                        eprintln!("{failure}");
                        failures.push(failure);
                        Vec::new()
                    });
                found.iter().for_each(|s| eprintln!("{}, {run}: {:.0} {}", s.name, s.value, s.unit));
                failures.extend(found.iter().filter_map(broken_promise).map(|promise| promise + &with));
                rounds[build].push(found);
            }
            // No build should always be the first.
            builds.rotate_left(1);
        }
    }
    (rounds, failures)
}

async fn one(
    what: Benchmark,
    plan: &BenchOptions,
    source: &Source,
    memory: Option<u64>,
    &Contender { program, is_secured, peers, .. }: &Contender<'_>,
) -> Result<Vec<Sample>> {
    let open = async || {
        Target::open(source, memory, program, is_secured).await?.through_follower(plan.follower).await
    };
    let target = open();
    match what {
        Benchmark::All | Benchmark::Ceilings => Ok(Vec::new()),
        Benchmark::Push | Benchmark::Consume => throughput::push_and_consume(plan, &target.await?).await,
        Benchmark::Cycle => throughput::cycle(plan, &target.await?).await,
        Benchmark::E2e => paced::e2e(plan, &target.await?).await,
        Benchmark::Delayed => paced::delayed(plan, &target.await?).await,
        Benchmark::Sync => sync::run(plan, &target.await?).await,
        Benchmark::Groups => throughput::groups(plan, &target.await?).await,
        Benchmark::Neighbour => noisy_neighbour::run(plan, &target.await?).await,
        Benchmark::ManyQueues => fleets::many_queues(plan, &target.await?).await,
        Benchmark::Cancelled => fleets::cancelled_timers(&target.await?).await,
        Benchmark::IdleWorkers => fleets::idle_fleet(plan, &target.await?).await,
        Benchmark::Large => large_queue::run(plan, &mut target.await?).await,
        Benchmark::Bulk => bulk::run(plan, &mut target.await?).await,
        Benchmark::Sustained => sustained::run(plan, &mut target.await?).await,
        Benchmark::Kv
        | Benchmark::KvPages
        | Benchmark::KvLarge
        | Benchmark::KvCompaction
        | Benchmark::KvWatchers
        | Benchmark::KvLeases => kv::run(what, plan, source, memory, program).await,
        Benchmark::Space => space::run(plan, &mut target.await?).await,
        Benchmark::Sql => sql::run(plan, &mut target.await?).await,
        Benchmark::Split => split::run(plan, source, program).await,
        Benchmark::Zones => zones::run(plan, source, program).await,
        Benchmark::Machine => machine::counter(plan, source, program).await,
        Benchmark::Shards => machine::shards(plan, source, program).await,
        Benchmark::Overload => overload::run(plan, &mut target.await?).await,
        Benchmark::Cold => shapes::cold(plan, memory, &target.await?).await,
        Benchmark::Shapes => {
            let mut samples = Vec::new();
            for shape in plan.shapes_or(TaskShape::value_variants()) {
                samples.extend(shapes::run(plan, shape, &open().await?).await?);
            }
            Ok(samples)
        }
        Benchmark::Workers => {
            let shards = plan.shards.unwrap_or(workers::SHARDS_DEFAULT);
            let settings = [("Z4_TASK_SHARDS", shards.to_string())];
            let target = Target::open_with(source, memory, program, is_secured, &settings).await?;
            workers::run(plan, shards, &target).await
        }
        Benchmark::Peers => {
            let Source::Child(dir, _) = source else { unreachable!("the options were checked") };
            peers::run(plan, target.await?, peers, dir).await
        }
    }
}

/// Returns a message if the measurement shows that z4 broke a promise, such as never to deliver a task early.
fn broken_promise(sample: &Sample) -> Option<String> {
    let count = |name: &str| sample.details.get(name).copied().filter(|count| *count > 0.0);
    if let Some(early) = count("early") {
        return Some(format!("{early} tasks were delivered too early"));
    }
    if let Some(frames) = count("without_retry_info_frames") {
        return Some(format!("{frames} batches were refused without a delay for the next try"));
    }
    count("other_refusals_frames").map(|frames| format!("{frames} refusals were not RESOURCE_EXHAUSTED"))
}

fn settings(arguments: &Arguments) -> BTreeMap<&'static str, serde_json::Value> {
    let only_machines =
        wanted(&arguments.what).iter().all(|what| matches!(what, Benchmark::Machine | Benchmark::Shards))
            && !arguments.what.contains(&Benchmark::Ceilings);
    let target = arguments.target.clone().unwrap_or_else(|| match arguments.hosts {
        _ if arguments.what == [Benchmark::Split] => "4 child servers".to_owned(),
        _ if only_machines => "3 hosts with their callers".to_owned(),
        1 => "child server".to_owned(),
        hosts => format!("{hosts} child servers"),
    });
    let mut settings = BTreeMap::from([
        ("target", target.into()),
        ("secured", arguments.is_secured().into()),
        ("fsync_before_ok", "always".into()),
        ("payload_bytes", arguments.payload.into()),
        ("batch_tasks", arguments.batch.into()),
        ("producers", arguments.producers.into()),
        ("consumers", arguments.consumers.into()),
        ("window_frames", arguments.window.into()),
        ("credit_tasks", arguments.credit.into()),
        ("outstanding_tasks", arguments.outstanding.into()),
        ("callers", arguments.callers.into()),
        ("rate_per_s", arguments.rate.into()),
        ("runs", arguments.runs.into()),
    ]);

    // These benchmarks have their own tasks and batches, whatever the options say.
    let has_shapes = |what: &Benchmark| {
        matches!(what, Benchmark::Shapes | Benchmark::Cold | Benchmark::Peers | Benchmark::Workers)
    };
    if !arguments.what.is_empty() && arguments.what.iter().all(has_shapes) {
        for unused in ["payload_bytes", "batch_tasks", "window_frames", "credit_tasks", "outstanding_tasks"] {
            settings.remove(unused);
        }
    }

    let optional = [
        ("seconds", arguments.seconds),
        ("tasks", arguments.tasks),
        ("keys", arguments.keys),
        ("queues", Some(arguments.queues).filter(|queues| *queues > 1)),
        ("memory_bytes", arguments.memory),
    ];
    settings.extend(optional.into_iter().filter_map(|(name, value)| Some((name, value?.into()))));
    settings.extend(arguments.unique.then(|| ("unique", true.into())));
    settings.extend(arguments.cloud_disk.then(|| ("cloud_disk", true.into())));
    settings
}

#[cfg(test)]
mod tests {
    // Cargo would report it as unused.
    use z4_workspace_hack as _;

    use super::*;

    #[test]
    fn the_examples_in_the_help_and_the_guide_are_accepted() {
        let command = <Arguments as clap::CommandFactory>::command();
        let help = command.get_after_help().expect("has examples").to_string();
        let lines = help.lines().chain(include_str!("../../../docs/key-value/performance.md").lines());

        // Two spaces separate a command from its explanation.
        let examples = lines.filter_map(|line| line.trim().split("  ").next());
        for example in examples.filter(|line| line.starts_with("z4-bench")) {
            // The parser checks that this path exists.
            let example = example.replace("./z4-old", ".");
            if let Err(error) = command.clone().try_get_matches_from(example.split(' ')) {
                panic!("{example}: {error}");
            }
        }
    }

    #[test]
    fn early_tasks_and_refusals_without_delay_break_a_promise() {
        let sample = |name, count| Sample::new("x", 1.0, "/s").detail(name, count);
        assert_eq!(broken_promise(&sample("early", 0.0)), None);
        assert!(broken_promise(&sample("early", 2.0)).is_some());
        assert!(broken_promise(&sample("without_retry_info_frames", 1.0)).is_some());
        assert!(broken_promise(&sample("other_refusals_frames", 1.0)).is_some());
        assert_eq!(broken_promise(&sample("resource_exhausted_frames", 9.0)), None);
    }
}
