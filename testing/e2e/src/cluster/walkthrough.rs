//! What a new user does with a cluster: start one host, add the others, stop some, start them again. Every task must be
//! delivered exactly once.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::fleet::{Fleet, FleetExt};

/// How long to wait for anything that needs an election, a snapshot, or the start of a process.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Number of tasks that are created with one `z4t task push`.
const TASKS: usize = 200;
/// The exit code of `z4t` if the cluster is unavailable or did not answer in time.
const UNAVAILABLE: i32 = 6;
/// How many times the test tries to create tasks while the cluster has no majority, each time in another queue.
const PUSHES_REFUSED: usize = 5;
const QUEUE: &str = "walk";

/// Runs the test on `fleet`, whose hosts have not been started yet and have no data.
///
/// # Errors
/// The first check that fails.
pub(crate) fn run(fleet: &mut impl Fleet) -> Result<()> {
    let count = fleet.len();
    for at in 0..count {
        fleet.start(at)?;
    }
    fleet.wait("the first host has a leader for every shard", TIMEOUT, |fleet| fleet.is_placed(0, 1))?;
    ensure!(fleet.members(0)? == 1, "info does not show exactly one member");
    step("info shows one member");
    for at in 1..count {
        let (id, address) = (fleet.id(at), fleet.peer(at));
        let said = fleet.ask(0, &["-p", &address, "-id", &id, "add-peer"])?;
        ensure!(said.trim() == "peer added", "add-peer printed {said:?}");
        step(&format!("-p {address} -id {id} add-peer: {}", said.trim()));
    }
    let has_settled = fleet.shards(0)?.iter().all(|shard| shard["settled"] == true);
    ensure!(has_settled, "add-peer has returned before the new hosts count");
    for at in 0..count {
        fleet.wait("info shows all members", TIMEOUT, |fleet| Ok(fleet.members(at)? == count))?;
    }
    step(&format!("info shows {count} members on every host"));
    let begin = Instant::now();
    fleet.wait("every shard has its voters", TIMEOUT, |fleet| fleet.is_placed(0, count))?;
    fleet.wait("all replicas hold the same state", TIMEOUT, |fleet| fleet.replicas_agree(0))?;
    step(&format!(
        "every shard has {count} voters with the same state after {} ms",
        begin.elapsed().as_millis()
    ));

    let mut ids = BTreeSet::new();
    push(fleet, 0, &mut ids)?;
    let lost = max_failures(count);
    for at in 0..lost {
        fleet.stop(at)?;
        step(&format!("{} is stopped", fleet.id(at)));
    }
    for at in lost..count {
        push(fleet, at, &mut ids)?;
    }
    if count > 3 {
        try_without_majority(fleet, lost)?;
    }
    for at in 0..lost {
        fleet.start(at)?;
        let id = fleet.id(at);
        let follows = |fleet: &_| {
            let shards = FleetExt::shards(fleet, at)?;
            let led = shards.iter().filter(|shard| shard["leader"].as_str() == Some(&id)).count();
            Ok(!shards.is_empty() && led < shards.len())
        };
        fleet.wait("the restarted host knows the shards and does not lead all of them", TIMEOUT, follows)?;
        step(&format!("{id} is back"));
    }
    for at in 0..count {
        push(fleet, at, &mut ids)?;
    }
    fleet.wait("all replicas hold the same state", TIMEOUT, |fleet| fleet.replicas_agree(0))?;
    step("shard verify: all replicas hold the same state");

    let expected = ids.len();
    let limit = expected.to_string();
    let lines = fleet.ask(count - 1, &["-q", QUEUE, "consume", "--count", &limit, "--idle", "20s"])?;
    let consumed: Vec<String> = lines.lines().map(id_of).collect();
    let distinct: BTreeSet<String> = consumed.iter().cloned().collect();
    ensure!(
        consumed.len() == expected && distinct == ids,
        "{} tasks were consumed ({} different ones), but {expected} were pushed",
        consumed.len(),
        distinct.len()
    );
    let more = fleet.ask(0, &["-q", QUEUE, "consume", "--idle", "2s"])?;
    ensure!(more.is_empty(), "more tasks were delivered than were pushed: {more}");
    step(&format!("{expected} tasks pushed and {expected} consumed, each once"));
    Ok(())
}

/// Returns how many hosts a cluster of `count` hosts can lose without losing its majority.
fn max_failures(count: usize) -> usize {
    (count - 1) / 2
}

fn step(text: &str) {
    println!("  {text}");
}

fn id_of(line: &str) -> String {
    let line: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    line["id"].as_str().unwrap_or_default().to_owned()
}

fn push(fleet: &impl Fleet, at: usize, ids: &mut BTreeSet<String>) -> Result<()> {
    let count = TASKS.to_string();
    let begin = Instant::now();
    let said = fleet.ask(at, &["task", "push", QUEUE, "hello", "--repeat", &count])?;
    let before = ids.len();
    ids.extend(said.split_whitespace().map(str::to_owned));
    ensure!(ids.len() == before + TASKS, "a push of {TASKS} tasks returned {} new ids", ids.len() - before);
    step(&format!("{TASKS} tasks pushed through {} in {} ms", fleet.id(at), begin.elapsed().as_millis()));
    Ok(())
}

/// Stops one more host, so that the cluster has no majority. Requests to create tasks must then fail within their
/// timeout, and the tasks of a refused request must not appear later.
fn try_without_majority(fleet: &mut impl Fleet, lost: usize) -> Result<()> {
    fleet.stop(lost)?;
    step(&format!("{} is stopped too, so there is no majority", fleet.id(lost)));
    let at = fleet.len() - 1;
    let mut unknown = Vec::new();
    for n in 0..PUSHES_REFUSED {
        let queue = format!("refused-{n}");
        let begin = Instant::now();
        let output =
            fleet.tool().output(&fleet.service(at), &["--timeout", "3s", "task", "push", &queue, "x"])?;
        let (took, said) = (begin.elapsed(), String::from_utf8_lossy(&output.stderr).into_owned());
        ensure!(
            took < Duration::from_secs(8),
            "a push without a majority took {took:?}, longer than its timeout"
        );
        ensure!(
            output.status.code() == Some(UNAVAILABLE),
            "a push without a majority did not fail as unavailable: {} {said}",
            output.status
        );
        if said.contains("OUTCOME_UNKNOWN") || said.contains("DEADLINE_EXCEEDED") {
            unknown.push(n);
        }
        step(&format!("a push fails after {} ms: {}", took.as_millis(), said.trim()));
    }
    fleet.start(lost)?;
    fleet.wait("the majority is back", TIMEOUT, |fleet| {
        Ok(fleet.members(at)? == fleet.len()
            && fleet
                .shards(at)?
                .iter()
                .all(|shard| shard["leader"].as_str().is_some_and(|leader| !leader.is_empty())))
    })?;
    for n in (0..PUSHES_REFUSED).filter(|n| !unknown.contains(n)) {
        let queue = format!("refused-{n}");
        let said = fleet.ask(at, &["-q", &queue, "consume", "--idle", "500ms"])?;
        ensure!(said.is_empty(), "a task of a push that was refused appeared later: {said}");
    }
    step(&format!(
        "{} is back; {} pushes had an unknown outcome, and none of the other {} appeared later",
        fleet.id(lost),
        unknown.len(),
        PUSHES_REFUSED - unknown.len()
    ));
    Ok(())
}
