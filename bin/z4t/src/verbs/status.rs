//! `z4t` alone, or `z4t status`: is everything all right?
//!
//! First come the numbers of hosts, queues and tasks, then what is wrong, the worst first, each with the command that
//! shows more or solves it. If nothing is wrong, it says so.
//!
//! A user who may see only the hosts, or only some queues, gets that part.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::json;
use z4_client::{Client, Error, ErrorKind, Info, Member, ScheduleStatus, ShardPlacement};
use z4_proto::{failures_tolerated, impairment};
use z4_types::shell::QuotedCommand;

use super::attention::{self, Concerns};
use super::queue_list::Queues;
use super::schedule_list;
use crate::failure::Failure;
use crate::output::{self, Column, Table, Text, TextTone, things};
use crate::session::Session;
use crate::settings::paused;
use crate::time::{Clock, format_time};

/// At most this many problems are shown, so that the output of `status` stays short.
const PROBLEMS_MAX: usize = 20;

/// From this lag on, a host of the standby is a problem. The alert `Z4StandbyBehind` has the same limit.
const STANDBY_LAG_MS_MAX: u64 = 15_000;

/// A shard can have this many voters.
const VOTERS_MAX: usize = 7;

/// How long to wait for the queues if a host is impaired. They may not come at all, and the cause is known already.
const IMPAIRED_TIMEOUT: Duration = Duration::from_secs(3);

/// A host is named if it has missed so many requests for its report, which have taken at least this long together.
const REPORT_ATTEMPTS: usize = 5;
const UNHEARD_MIN: Duration = Duration::from_secs(1);

/// A problem that `z4t status` reports.
#[derive(Debug)]
struct Problem {
    /// Where the problem is: a host, a shard or a queue.
    place: String,
    trouble: Text,
    /// The commonest error, if attempts fail.
    error: Option<String>,
    /// The command to run next, to find out more or to solve the problem.
    next: String,
}

impl Problem {
    fn new(place: impl Into<String>, trouble: Text, next: impl Into<String>) -> Self {
        Self { place: place.into(), trouble, error: None, next: next.into() }
    }
}

/// What one host knows about the cluster.
struct View {
    /// None if the user may not see it.
    cluster: Option<(Info, Vec<ShardPlacement>)>,
    /// The hosts that are listed as up, but did not answer.
    unheard: Vec<String>,
    warnings: Vec<String>,
}

pub(super) async fn run(z4: &mut Session) -> Result<(), Failure> {
    let mut view = ask_hosts(z4).await?;
    if let Some(client) = better_informed(z4, &view).await {
        z4.client = client;
        view = ask_hosts(z4).await?;
    }
    report(z4, view).await
}

/// A host that is cut off takes all others for lost. So this looks for a given address that hears more of the cluster.
async fn better_informed(z4: &Session, view: &View) -> Option<Client> {
    let leaderless =
        |shards: &[ShardPlacement]| shards.iter().filter(|shard| shard.state == "leaderless").count();
    let leaderless_at_first = leaderless(&view.cluster.as_ref()?.1);
    // For its first two seconds, such a host still believes in its leaders.
    let misses_several = view.unheard.len() > 1;
    if leaderless_at_first == 0 && !misses_several {
        return None;
    }

    let knows_more = async |client: &Client| -> Result<bool, Error> {
        let shards = client.list_shards().await?;
        if !shards.is_empty() && leaderless(&shards) < leaderless_at_first {
            return Ok(true);
        }
        let reports = client.host_reports().await?;
        Ok(reports.iter().filter(|report| view.unheard.contains(&report.host)).count() > 1)
    };
    for address in z4.connection.url.addresses.iter().skip(1) {
        let mut connection = z4.connection.clone();
        connection.url.addresses = vec![address.clone()];
        let client = connection.builder().ok()?.timeout(z4.timeout).fail_fast(true).build().ok()?;
        if tokio::time::timeout(IMPAIRED_TIMEOUT, knows_more(&client)).await == Ok(Ok(true)) {
            return Some(client);
        }
    }
    None
}

async fn ask_hosts(z4: &Session) -> Result<View, Error> {
    let client = &z4.client;
    let (ping, cluster) =
        tokio::join!(client.ping(), async { tokio::try_join!(client.cluster_info(), client.list_shards()) });
    let mut warnings = ping?.warnings;
    let cluster = cluster.map(Some).or_else(|error| if is_denied(&error) { Ok(None) } else { Err(error) })?;

    // Some problems, such as a failed backup, are known only to the host that has them.
    let (unheard, reported) = match &cluster {
        Some((info, _)) => host_warnings(z4, &info.members).await,
        None => Default::default(),
    };
    warnings
        .extend(unheard.iter().map(|host| format!("host {host} does not answer: it hangs, or is cut off")));
    for warning in reported {
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    Ok(View { cluster, unheard, warnings })
}

fn is_denied(error: &Error) -> bool {
    error.kind() == ErrorKind::Denied
}

async fn report(z4: &Session, View { cluster, mut warnings, .. }: View) -> Result<(), Failure> {
    let client = &z4.client;
    let sees_hosts = cluster.is_some();
    let (info, shards) = cluster.unwrap_or_default();

    // An impaired host may have warned about itself, with another delay in each answer.
    let mut has_impaired = false;
    for host in &info.members {
        let start = z4_types::host_state_text(&host.id, "impaired") + ": ";
        let own = warnings.extract_if(.., |warning| warning.starts_with(&start)).last();
        if let Some(warning) = own.or_else(|| impairment(&shards, &host.id).map(|cause| start + cause)) {
            warnings.insert(0, warning);
            has_impaired = true;
        }
    }

    let backed_up_at = crate::settings::millis(info.backed_up_at);
    let listed = tokio::select! {
        listed = Queues::all(z4) => listed,
        () = tokio::time::sleep(IMPAIRED_TIMEOUT), if has_impaired => {
            warnings.push("these numbers leave out all queues, because their shards do not answer".into());
            Ok(Queues::default())
        }
    };
    let (queues, sees_queues) = match listed {
        Ok(queues) => (queues, true),
        // Either there is nothing to show, or this host belongs to no cluster yet, and the error says how to add it.
        Err(error) if info.members.is_empty() => return Err(error.into()),
        Err(error) if is_denied(&error) => (Queues::default(), false),
        Err(error) => {
            // The hosts and shards are still worth showing.
            warnings.push(format!("cannot list the queues: {error}"));
            (Queues::default(), true)
        }
    };
    warnings.extend(incomplete(&queues));
    let clock = z4.clock().await;
    let mut problems: Vec<_> =
        info.members.iter().filter_map(|host| of_host(host, &shards)).chain(of_shards(&shards)).collect();
    if !queues.list.is_empty() {
        let concerns = Concerns::ask(z4).await;
        problems.extend(of_queues(&queues, &concerns, clock));
        warnings.extend(concerns.warning.filter(|_| queues.shards_without_leader.is_empty()));
    }
    if !queues.list.is_empty() && queues.shards_without_leader.is_empty() {
        match schedule_list::all(client, None).await {
            Ok(schedules) => problems.extend(schedules.iter().filter_map(of_schedule)),
            Err(error) => warnings.push(format!("cannot list the schedules: {error}")),
        }
    }
    // Keeps the order otherwise.
    problems.sort_by_key(|problem| problem.trouble.mark != TextTone::Bad);

    let sum = |count: fn(&z4_client::QueueStats) -> u64| {
        queues.list.iter().filter_map(|queue| queue.stats.as_ref()).map(count).sum::<u64>()
    };
    let [waiting, leased, dead] = [sum(|all| all.waiting), sum(|all| all.leased), sum(|all| all.dead)];
    if z4.is_json() {
        let problems: Vec<_> = problems
            .iter()
            .map(|each| {
                let Problem { place, trouble, error, next } = each;
                json!({ "place": place, "trouble": trouble.text, "error": error, "next": next })
            })
            .collect();
        let [hosts, tolerated, shards] = [info.members.len(), failures_tolerated(&shards), shards.len()]
            .map(|count| sees_hosts.then_some(count));
        let [queues, waiting, leased, dead] =
            [queues.list.len() as u64, waiting, leased, dead].map(|count| sees_queues.then_some(count));
        return output::json(&json!({
            "cluster_name": sees_hosts.then_some(info.cluster_name), "hosts": hosts, "failures_tolerated": tolerated, "shards": shards,
            "queues": queues, "waiting": waiting, "leased": leased, "dead": dead, "problems": problems, "warnings": warnings,
            "life": client.life().map(|life| life.to_string()), "last_backup_at": backed_up_at.map(format_time),
            "standby_lag_ms": standby_lag_ms(&info.members),
        }));
    }
    let (hosts, count) =
        (things(info.members.len() as u64, "host"), things(queues.list.len() as u64, "queue"));
    let cluster = format!("cluster {}: {hosts}, {}", info.cluster_name, things(shards.len() as u64, "shard"));
    output::line(match (sees_hosts, sees_queues) {
        (true, true) => format!("{cluster}, {count}"),
        (true, false) => format!("{cluster}; to see queues, you need the verb read"),
        (false, _) => format!("{count}; to see hosts and shards, you need the verb monitor"),
    })?;
    if sees_queues {
        output::line(format_args!(
            "{} waiting, {} running, {} dead",
            things(waiting, "task"),
            output::count(leased),
            output::count(dead)
        ))?;
    }
    if sees_hosts {
        output::line(tolerance(&info.members, &shards))?;
        standby(&info.members).map_or(Ok(()), output::line)?;
    }
    // A host of 0.1.0 tells neither its life nor its backups.
    if !info.life.is_empty() {
        let when = backed_up_at.map_or("never".into(), |at| clock.both(at));
        output::line(format_args!("last good backup: {when}"))?;
    }
    output::line("")?;
    if problems.is_empty() && warnings.is_empty() {
        let which = if sees_hosts && sees_queues { "" } else { " that you may see" };
        return output::text(&Text::good(format!("everything{which} is all right")));
    }
    // Whole sentences, which no column could hold.
    warnings.into_iter().try_for_each(|warning| output::text(&Text::warn(warning)))?;
    print(z4, problems)
}

/// Returns the hosts that do not answer although they count as up, and the warnings of the others. A process that
/// stands still keeps its connections, so the cluster needs ten seconds to miss it.
async fn host_warnings(z4: &Session, hosts: &[Member]) -> (Vec<String>, Vec<String>) {
    let is_expected = |host: &&Member| host.liveness == "up" && !host.silent && !host.standby;
    let mut unheard = Vec::from_iter(hosts.iter().filter(is_expected).map(|host| host.id.clone()));
    let mut reports = BTreeMap::new();
    let began = Instant::now();
    for _ in 0..REPORT_ATTEMPTS {
        let answered = match z4.client.host_reports().await {
            Ok(answered) => answered,
            Err(error) if is_denied(&error) || error.kind() == ErrorKind::Unsupported => {
                return Default::default();
            }
            Err(error) => {
                return (Vec::new(), vec![format!("cannot ask the hosts for their warnings: {error}")]);
            }
        };
        reports.extend(answered.into_iter().map(|report| (report.host, report.warnings)));
        unheard.retain(|host| !reports.contains_key(host));
        if unheard.is_empty() {
            break;
        }
    }

    // A host that refuses at once does not hang. It may run a program that has no reports.
    if began.elapsed() < UNHEARD_MIN {
        unheard.clear();
    }
    (unheard, reports.into_values().flatten().collect())
}

fn print(z4: &Session, problems: Vec<Problem>) -> Result<(), Failure> {
    let columns = [Column::name("WHERE"), Column::text("PROBLEM", 24), Column::word("WHAT TO DO").spare()];
    let (mut table, all) = (Table::new(z4.format, columns), problems.len());
    let mut errors = Vec::new();
    for Problem { place, trouble, error, next } in problems.into_iter().take(PROBLEMS_MAX) {
        errors.extend(error.map(|error| format!("commonest error in {place}: {}", output::harmless(&error))));
        table.row([place.into(), trouble, next.into()]);
    }
    table.print()?;

    // In a column, a terminal would cut them off.
    if !errors.is_empty() {
        output::line("")?;
        errors.into_iter().try_for_each(output::line)?;
    }
    if all > PROBLEMS_MAX {
        output::talk(format_args!("and {} more: see `z4t queue list`", all - PROBLEMS_MAX));
    }
    Ok(())
}

/// Says what the cluster tolerates, and how to raise that if it has the hosts for more.
fn tolerance(hosts: &[Member], shards: &[ShardPlacement]) -> String {
    let (now, active) = (
        failures_tolerated(shards),
        hosts.iter().filter(|host| !host.draining && !host.learner && !host.standby).count(),
    );
    let possible = active.clamp(1, VOTERS_MAX).saturating_sub(1) / 2;
    let said = match now {
        0 => "tolerates no failure of a host".to_owned(),
        _ => format!("tolerates the failure of {}", things(now as u64, "host")),
    };
    if possible <= now || shards.iter().any(|shard| shard.state != "ok") {
        return said;
    }
    let spare = |shard: &&ShardPlacement| failures_tolerated(std::slice::from_ref(shard)) == now;
    let own = shards
        .iter()
        .filter(spare)
        .find(|shard| shard.placement.as_ref().is_some_and(|it| it.voters.is_some()));
    let command = own.map_or("voters".to_owned(), |shard| format!("update {} --voters", shard.name));
    format!("{said}; for {possible}, run `z4t shard {command} {}`", 2 * possible + 1)
}

/// Describes the standby, if there is one.
fn standby(hosts: &[Member]) -> Option<String> {
    let count = hosts.iter().filter(|host| host.standby).count() as u64;
    (count > 0).then(|| format!("standby: {}, {}", things(count, "host"), lag_text(standby_lag_ms(hosts))))
}

/// A takeover uses the best copies, so the smallest lag counts.
fn standby_lag_ms(hosts: &[Member]) -> Option<u64> {
    hosts.iter().filter_map(|host| host.standby_lag_ms).min()
}

fn lag_text(lag_ms: Option<u64>) -> String {
    let Some(lag_ms) = lag_ms else { return "no complete copy is known".into() };
    format!("at most {} behind", z4_types::DurationMs::from_secs(lag_ms.div_ceil(1_000)).text())
}

/// Returns a warning if some queues could not be counted. Without it, "0 tasks" would look like lost data.
fn incomplete(queues: &Queues) -> Option<String> {
    let missing = queues.shards_without_leader.len() as u64;
    (missing > 0).then(|| {
        format!("these numbers leave out the queues of {} without a leader", things(missing, "shard"))
    })
}

fn of_schedule(schedule: &ScheduleStatus) -> Option<Problem> {
    let ScheduleStatus { queue, name, pause, .. } = schedule;
    let trouble = Text::warn(format!("schedule {name} is paused"));
    let resume = QuotedCommand::z4t("schedule resume").value(queue).value(name);
    pause.as_ref().map(|_| Problem::new(queue, trouble, resume.text()))
}

fn of_host(host: &Member, shards: &[ShardPlacement]) -> Option<Problem> {
    let id = &host.id;
    let (trouble, next) = match host.liveness.as_str() {
        "missing" | "lost" if impairment(shards, id).is_some() => {
            (Text::bad("impaired: mend or remove it"), format!("z4t host remove {id}"))
        }
        "lost" if !host.draining => {
            (Text::bad("lost: start it, or remove it"), format!("z4t host remove {id}"))
        }
        "missing" => (Text::bad("missing: it is down or cut off"), "z4t host list".to_owned()),
        _ if host.silent => (Text::bad("silent: it is down or cut off"), "z4t host list".to_owned()),
        _ if host.standby && host.standby_lag_ms.is_none_or(|lag| lag > STANDBY_LAG_MS_MAX) => {
            (Text::warn(format!("standby: {}", lag_text(host.standby_lag_ms))), "z4t shard list".to_owned())
        }
        _ if host.draining => (Text::warn("drained: it gets no data"), format!("z4t host undrain {id}")),
        _ if host.learner => (Text::warn("learner: it has no vote yet"), format!("z4t host promote {id}")),
        _ => return None,
    };
    Some(Problem::new(id, trouble, next))
}

/// Returns the problems of the shards. Shards with the same problem share a line, because there may be thousands.
fn of_shards(shards: &[ShardPlacement]) -> Vec<Problem> {
    let mut alike: BTreeMap<(bool, String), Vec<&str>> = BTreeMap::new();
    for shard in shards.iter().filter(|shard| shard.state != "ok") {
        let Text { text, mark } = trouble_of(shard);
        alike.entry((mark == TextTone::Bad, text)).or_default().push(&shard.name);
    }
    let problem = |((is_bad, text), names): ((bool, String), Vec<&str>)| {
        let trouble = if is_bad { Text::bad(text) } else { Text::warn(text) };
        match names[..] {
            [name] => Problem::new(format!("shard {name}"), trouble, format!("z4t shard show {name}")),
            _ => Problem::new(things(names.len() as u64, "shard"), trouble, "z4t shard list --problems"),
        }
    };
    alike.into_iter().map(problem).collect()
}

fn trouble_of(shard: &ShardPlacement) -> Text {
    let any = |state| shard.replicas.iter().any(|replica| replica.state == state);
    match shard.state.as_str() {
        "failed" => Text::bad("all replicas have stopped"),
        _ if any("stopped") => Text::bad("a replica has stopped"),
        _ if any("hanging") => Text::bad("the state machine hangs"),
        "leaderless" if any("impaired") && !any("missing") => Text::bad("no leader: a host is impaired"),
        "leaderless" => Text::bad("no leader: start the hosts that are down"),
        _ if any("full") => Text::bad("a replica is on a full disk: free some space, or purge tasks"),
        _ if any("impaired") => Text::warn("a replica is on an impaired host"),
        "degraded" => Text::warn("a replica is on a missing host"),
        "misplaced" => Text::warn("the placement cannot be met"),
        other => Text::warn(other),
    }
}

fn of_queues(queues: &Queues, concerns: &Concerns, clock: Clock) -> Vec<Problem> {
    let mut problems = Vec::new();
    for queue in &queues.list {
        let (name, stats) = (&queue.queue, queue.stats.unwrap_or_default());
        for concern in concerns.of(name) {
            let problem =
                Problem::new(name, Text::bad(&concern.text), attention::next_command(name, concern));
            problems.push(Problem {
                error: Some(concern.error.clone()).filter(|error| !error.is_empty()),
                ..problem
            });
        }
        if stats.dead > stats.moving {
            let trouble = Text::warn(format!("{} dead", things(stats.dead, "task")));
            let list = QuotedCommand::z4t("task list").value(name).option("state", "dead");
            problems.push(Problem::new(name, trouble, list.text()));
        }
        if let Some(pause) = &queue.pause {
            problems.push(Problem::new(
                name,
                Text::warn(paused(pause, clock)),
                QuotedCommand::z4t("queue resume").value(name).text(),
            ));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_shards_with_the_same_problem_do_not_hide_another_one() {
        let shard =
            |state: &str| ShardPlacement { name: "locks".into(), state: state.into(), ..Default::default() };
        let shards = [vec![shard("degraded"); 1_000], vec![shard("ok"), shard("failed")]].concat();
        let places: Vec<_> = of_shards(&shards).into_iter().map(|problem| problem.place).collect();
        assert_eq!(places, ["1,000 shards", "shard locks"]);
    }

    #[test]
    fn numbers_that_leave_out_shards_say_so() {
        assert_eq!(incomplete(&Queues::default()), None);
        let queues = Queues { list: Vec::new(), shards_without_leader: vec![1, 3] };
        assert!(incomplete(&queues).expect("a warning").contains("2 shards without a leader"));
    }

    #[test]
    fn five_hosts_with_three_voters_are_told_what_they_tolerate_and_how_to_raise_it() {
        let said = |hosts: usize, states: &[&str]| {
            let role = z4_client::ReplicaRole::Voter.into();
            let voter = |state: &&str| z4_client::ReplicaPlacement {
                role,
                state: (*state).into(),
                ..Default::default()
            };
            let state = if states.contains(&"missing") { "degraded" } else { "ok" }.into();
            let shard =
                ShardPlacement { replicas: states.iter().map(voter).collect(), state, ..Default::default() };
            tolerance(&vec![Member::default(); hosts], &[shard])
        };
        assert_eq!(said(1, &["ok"]), "tolerates no failure of a host");
        assert_eq!(said(4, &["ok"; 3]), "tolerates the failure of 1 host");
        assert_eq!(said(5, &["ok"; 3]), "tolerates the failure of 1 host; for 2, run `z4t shard voters 5`");
        assert_eq!(said(5, &["ok"; 5]), "tolerates the failure of 2 hosts");
        assert_eq!(said(5, &["ok", "ok", "missing"]), "tolerates no failure of a host");
    }
}
