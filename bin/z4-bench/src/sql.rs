//! SQL over a million tasks, beside MariaDB with the same rows, and what long statements do to pushes.
//!
//! Both servers run at the same time and take five turns each, through the same client. Each answer is
//! checked. Then tasks are pushed at a fixed rate, in turns alone and while one client scans all tasks again and again.
//!
//! # Caveats
//! - The tasks are created in the order of their dates. If the dates were shuffled, `LIKE` would read the bodies of a
//!   range from all over the file, which is slower. A search with `=` reads few bodies (ADR-0024).

mod mariadb;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use tokio::task::spawn_blocking;
use z4_client::{Millis, NewTask};
use z4_mysql::client::Client;

use crate::BenchOptions;
use crate::load_streams::{Link, PUSH, now_ns};
use crate::report::{Micros, SERVER_CPU, Sample, micros, record};
use crate::schedule::Schedule;
use crate::target::Target;
use crate::wire::{self, PushAnswer};
use mariadb::MariaDb;

const TASKS_DEFAULT: u64 = 1_000_000;
/// The date of the first task, in seconds since 1970: 2022-04-16. Each further task is one second later.
const FIRST_DATE: u64 = 1_650_067_200;
/// How many tasks the short statement looks at.
const SHORT_TASKS: u64 = 1_000;
/// How many turns each server gets. If they took turns after each statement, neither would have the CPU's caches.
const TURNS: u64 = 5;
/// Pushes are 20 tasks each, a thousand times a second.
const PUSH_TASKS: u64 = 20;
const PUSHES_PER_SECOND: u64 = 1_000;
/// Pushes alone and beside scans take this many turns, so that both get their share of checkpoints.
const PUSH_TURNS: u64 = 8;
const TURN_SECONDS_DEFAULT: u64 = 2;

/// The tasks that both servers have.
#[derive(Clone)]
struct Tasks {
    queue: String,
    count: u64,
}

pub(crate) async fn run(plan: &BenchOptions, target: &mut Target) -> Result<Vec<Sample>> {
    let address =
        target.child().context("this benchmark starts its own server; leave out --target")?.sql.address();
    let tasks = Tasks { queue: target.queue("sql").await?, count: plan.tasks.unwrap_or(TASKS_DEFAULT) };
    let mut samples = vec![create(plan, target, &tasks).await?];
    let mut mariadb = None;
    if let (Some(program), Some(folder)) = (&plan.mariadb, target.folder()) {
        let server = MariaDb::start(program, &folder.join("mariadb")).await?;
        server.fill(&tasks.queue, tasks.count, FIRST_DATE, plan.payload).await?;
        mariadb = Some(server);
    }
    target.until_quiet().await;
    eprintln!("the tasks are written; measuring …");
    let servers: Vec<String> =
        [address.clone()].into_iter().chain(mariadb.as_ref().map(MariaDb::address)).collect();
    let asked = tasks.clone();
    samples.extend(spawn_blocking(move || statements(&servers, &asked)).await??);
    drop(mariadb);
    samples.extend(pushes_and_scans(plan, target, &address, &tasks).await?);
    Ok(samples)
}

/// Creates the tasks. The other benchmarks have no metadata, so only this shows what it costs.
async fn create(plan: &BenchOptions, target: &Target, tasks: &Tasks) -> Result<Sample> {
    let (client, began, cpu) = (target.client()?, Instant::now(), target.cpu_seconds());
    for first in (0..tasks.count).step_by(plan.batch as usize) {
        let batch = (first..tasks.count).take(plan.batch as usize).map(|n| task(n, plan));
        let ids = client.create_batch(&tasks.queue, batch.collect()).await?;
        ids.into_iter().try_for_each(|id| id.map(drop))?;
    }
    let rate = tasks.count as f64 / began.elapsed().as_secs_f64();
    target.until_quiet().await;
    let cpu = (target.cpu_seconds() - cpu) * 1e6 / tasks.count as f64;
    Ok(Sample::new("sql: create with metadata", rate, "tasks/s").detail(SERVER_CPU, cpu))
}

fn task(n: u64, plan: &BenchOptions) -> NewTask {
    NewTask::new(plan.value())
        .deliver_at(Millis((FIRST_DATE + n) * 1_000))
        .metadata("campaign", "spring-welcome")
        .metadata("tenant", format!("tenant-{}", n % 100))
        .metadata("user_id", format!("user{n}@example.com"))
}

impl Tasks {
    fn range(&self, first: u64, count: u64) -> String {
        let date = |n: u64| Millis((FIRST_DATE + n) * 1_000).rfc3339().replace('T', " ").replace('Z', "");
        let (queue, from, to) = (&self.queue, date(first), date(first + count - 1));
        format!("FROM z4.tasks WHERE namespace = '{queue}' AND deliver_at BETWEEN '{from}' AND '{to}'")
    }

    /// Looks for one user among `count` tasks.
    fn search(&self, client: &mut Client, columns: &str, first: u64, count: u64) -> Result<()> {
        let (range, user) = (self.range(first, count), format!("user{}@example.com", first + count / 2));
        let rows = client
            .query(&format!("SELECT {columns} {range} AND JSON_EXTRACT(metadata, '$.user_id') = '{user}'"))?;
        ensure!(
            rows.len() == 1 && rows[0].iter().any(|value| value.contains(&user)),
            "{user} was not found once"
        );
        Ok(())
    }

    /// Reads every task. Signatures do not help with this filter, so each body goes through the engine.
    fn scan(&self, client: &mut Client) -> Result<()> {
        let filter = "JSON_UNQUOTE(JSON_EXTRACT(metadata, '$.user_id')) LIKE 'user7@%'";
        let rows = client.query(&format!("SELECT id {} AND {filter}", self.range(0, self.count)))?;
        ensure!(rows.len() == 1, "{} tasks were found", rows.len());
        Ok(())
    }
}

fn connect(address: &str) -> Result<Client> {
    Ok(Client::connect(address, "root", "")?)
}

fn statements(servers: &[String], tasks: &Tasks) -> Result<Vec<Sample>> {
    let samples = [
        compare("search in 1,000 tasks", servers, 500, |client, _, number| {
            // Another range each time, so that this does not only measure caches.
            tasks.search(client, "*", number * 7_919 % (tasks.count - SHORT_TASKS + 1), SHORT_TASKS)
        })?,
        compare("search the same 1,000", servers, 500, |client, _, _| {
            tasks.search(client, "*", 0, SHORT_TASKS)
        })?,
        compare("search in all tasks", servers, 5, |client, _, _| {
            tasks.search(client, "id, metadata", 0, tasks.count)
        })?,
        compare("LIKE in all tasks", servers, 5, |client, _, _| tasks.scan(client))?,
        compare("count all tasks", servers, 5, |client, _, _| {
            let rows = client.query(&format!("SELECT COUNT(*) {}", tasks.range(0, tasks.count)))?;
            ensure!(rows == [[tasks.count.to_string()]], "the count is {rows:?}");
            Ok(())
        })?,
        compare("connect and SELECT 1", servers, 500, |_, address, _| {
            ensure!(connect(address)?.query("SELECT 1")? == [["1"]], "the answer is not 1");
            Ok(())
        })?,
    ];
    Ok(samples.concat())
}

/// Measures `ask` on z4, and on MariaDB if that is the second server.
fn compare(
    name: &str,
    servers: &[String],
    count: u64,
    ask: impl Fn(&mut Client, &str, u64) -> Result<()>,
) -> Result<Vec<Sample>> {
    let mut clients = servers.iter().map(|address| connect(address)).collect::<Result<Vec<_>>>()?;
    let mut times = vec![micros(); servers.len()];
    for turn in 0..TURNS {
        for (at, address) in servers.iter().enumerate() {
            for number in turn * count / TURNS..(turn + 1) * count / TURNS {
                let began = Instant::now();
                ask(&mut clients[at], address, number).with_context(|| format!("{name} at {address}"))?;
                record(&mut times[at], began.elapsed());
            }
        }
    }
    let sample = |server: &str, times: &Micros| {
        Sample::new(format!("{server}: {name}"), 1e6 / times.mean(), "queries/s")
            .latency("statement to last row", times)
    };
    let ours = sample("sql", &times[0]);
    Ok(match times.get(1) {
        Some(theirs) => {
            vec![ours.detail("p50_of_mariadb", ratio(&times[0], theirs, 0.5)), sample("mariadb", theirs)]
        }
        None => vec![ours],
    })
}

fn ratio(times: &Micros, other: &Micros, quantile: f64) -> f64 {
    times.value_at_quantile(quantile) as f64 / other.value_at_quantile(quantile) as f64
}

async fn pushes_and_scans(
    plan: &BenchOptions,
    target: &Target,
    address: &str,
    tasks: &Tasks,
) -> Result<[Sample; 2]> {
    let (mut alone, mut beside, mut scans) = (Vec::new(), Vec::new(), 0);
    for turn in 0..2 * PUSH_TURNS {
        // This order (ABBA BAAB …) has no period, so regular checkpoints cannot always hit the same side.
        if turn.count_ones().is_multiple_of(2) {
            alone.push(pushes(plan, target, &tasks.queue).await?);
            continue;
        }
        let is_over = Arc::new(AtomicBool::new(false));
        let (mut client, scanned, must_end) = (connect(address)?, tasks.clone(), Arc::clone(&is_over));
        let scanning = spawn_blocking(move || {
            let mut scans = 0;
            while !must_end.load(Relaxed) {
                scanned.scan(&mut client)?;
                scans += 1;
            }
            anyhow::Ok(scans)
        });
        let pushed = pushes(plan, target, &tasks.queue).await;
        is_over.store(true, Relaxed);
        beside.push(pushed?);
        scans += scanning.await??;
    }
    let (alone, alone_times) = sum_up("sql: pushes alone", &alone)?;
    let (beside, times) = sum_up("sql: pushes beside scans", &beside)?;
    Ok([
        alone,
        beside.detail("scans", f64::from(scans)).detail("p99_of_alone", ratio(&times, &alone_times, 0.99)),
    ])
}

/// Returns a sample of all turns, and their times. One stall of the disk can decide the p99 of all turns together, so
/// we also show that of each turn.
fn sum_up(name: &str, turns: &[Micros]) -> Result<(Sample, Micros)> {
    let mut times = micros();
    turns.iter().try_for_each(|turn| times.add(turn))?;
    let mut each: Vec<u64> = turns.iter().map(|turn| turn.value_at_quantile(0.99)).collect();
    eprintln!("{name}, p99 of each turn in µs: {each:?}");
    each.sort_unstable();
    let sample = Sample::new(name, (PUSH_TASKS * PUSHES_PER_SECOND) as f64, "tasks/s")
        .latency("intended send to OK, open loop", &times)
        .detail("median_turn_p99_us", each[each.len() / 2] as f64);
    Ok((sample, times))
}

/// Pushes into the queue that is scanned. These tasks are due now, so they are outside the range of the scans.
async fn pushes(plan: &BenchOptions, target: &Target, queue: &str) -> Result<Micros> {
    let total = PUSHES_PER_SECOND * plan.seconds.unwrap_or(TURN_SECONDS_DEFAULT);
    let mut link = Link::<PushAnswer>::open(target.channels(1).await?.remove(0), PUSH, total as usize);
    let mut tasks = Vec::new();
    (0..PUSH_TASKS).for_each(|_| wire::put_task(&mut tasks, &mut Vec::new(), &plan.value(), None));
    let (sender, body) = (link.sender(), wire::push_body(queue, &tasks));
    let schedule = Schedule::new(now_ns() + 50_000_000, PUSHES_PER_SECOND);
    let pacer = spawn_blocking(move || {
        (0..total).try_for_each(|n| {
            std::thread::sleep(Duration::from_nanos(schedule.at(n).saturating_sub(now_ns())));
            let frame = wire::push_frame(n + 1, &z4_client::request_id(), &[], &body);
            sender.try_send(frame).map_err(|_| anyhow!("the stream of pushes has ended"))
        })
    });
    let mut times = micros();
    for _ in 0..total {
        let answer = link.must_come().await.context("push stream")?;
        ensure!(u64::from(answer.created) == PUSH_TASKS, "a push was refused: {:?}", answer.failure);
        record(&mut times, Duration::from_nanos(now_ns().saturating_sub(schedule.at(answer.seq - 1))));
    }
    pacer.await?.map(|()| times)
}
