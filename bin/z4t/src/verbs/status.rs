//! `z4t` alone, or `z4t status`: is everything all right?
//!
//! First come the numbers of hosts, queues and tasks. Then come the alerts, the worst first, each with the command that
//! shows more or solves it. The server decides what is wrong and how severe it is (ADR-0083).
//!
//! A user who may see only the hosts, or only some queues, gets that part.

use std::cmp::Reverse;
use std::time::Duration;

use serde_json::json;
use tokio::task::JoinSet;
use z4_client::{Alert, Client, Error, ErrorKind, Info, Member, Severity, ShardPlacement};
use z4_proto::failures_tolerated;
use z4_types::alerts::Condition;

use super::alerts::{alert_json, next_command, severity, toned};
use super::attention::{self, Concerns};
use super::queue_list::Queues;
use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::output::{self, Column, Table, Text, things};
use crate::session::Session;
use crate::settings::paused;
use crate::time::{Clock, format_time};

/// At most this many problems are shown, so that the output of `status` stays short.
const PROBLEMS_MAX: usize = 20;

/// A shard can have this many voters.
const VOTERS_MAX: usize = 7;

/// How long to wait for the queues if a host is impaired. They may not come at all, and the cause is known already.
const IMPAIRED_TIMEOUT: Duration = Duration::from_secs(3);

/// What one host knows about the cluster.
struct View {
    /// None if the user may not see it.
    cluster: Option<(Info, Vec<ShardPlacement>)>,
    alerts: Vec<Alert>,
}

impl View {
    /// Returns the hosts that do not answer although they count as up. If the cluster has agreed that a host is
    /// missing, then the host that we asked is on the side of the majority.
    fn unheard(&self) -> Vec<&String> {
        let is_down = |host: &&String| {
            self.alerts.iter().any(|alert| is(alert, Condition::HostDown) && alert.subject == **host)
        };
        let members = self.cluster.iter().flat_map(|(info, _)| &info.members);
        let expected = members.filter(|host| host.liveness == "up" && !host.silent && !host.standby);
        expected.map(|host| &host.id).filter(is_down).collect()
    }
}

/// Prints the status, and returns the severity of the worst alert that is not silenced.
pub(super) async fn run(z4: &mut Session) -> Result<Severity, Failure> {
    let mut view = ask_host(z4).await?;
    if let Some(client) = better_informed(z4, &view).await {
        z4.client = client;
        view = ask_host(z4).await?;
    }
    report(z4, view).await
}

/// Runs `status --check`, whose exit codes are those of Nagios plugins.
pub(super) async fn check(options: &GlobalOptions) -> Result<(), Failure> {
    match async { run(&mut Session::new(options)?).await }.await {
        Ok(Severity::Critical) => Err(Failure::Partly(2)),
        Ok(Severity::Warning) => Err(Failure::Partly(1)),
        Ok(Severity::Info | Severity::Unspecified) => Ok(()),
        Err(failure) => {
            // Plugins exit with 3, "unknown", whatever the exit code of the failure would be.
            let _ = failure.report();
            Err(Failure::Partly(3))
        }
    }
}

fn is(alert: &Alert, condition: Condition) -> bool {
    alert.condition == condition.spec().name
}

/// A host that is cut off takes all others for lost. So this looks for a given address that hears more of the cluster.
async fn better_informed(z4: &Session, view: &View) -> Option<Client> {
    let leaderless =
        |shards: &[ShardPlacement]| shards.iter().filter(|shard| shard.state == "leaderless").count();
    let leaderless_at_first = leaderless(&view.cluster.as_ref()?.1);
    // For its first two seconds, such a host still believes in its leaders.
    let unheard = view.unheard();
    let misses_several = unheard.len() > 1;
    if leaderless_at_first == 0 && !misses_several {
        return None;
    }

    let knows_more = async |client: &Client| -> Result<bool, Error> {
        let shards = client.list_shards().await?;
        if !shards.is_empty() && leaderless(&shards) < leaderless_at_first {
            return Ok(true);
        }
        let reports = client.host_reports().await?;
        Ok(reports.iter().filter(|report| unheard.contains(&&report.host)).count() > 1)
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

async fn ask_host(z4: &Session) -> Result<View, Error> {
    let client = &z4.client;
    let (alerts, cluster) = tokio::join!(client.alerts(), async {
        tokio::try_join!(client.cluster_info(), client.list_shards())
    });
    let cluster = cluster.map(Some).or_else(|error| if is_denied(&error) { Ok(None) } else { Err(error) })?;
    let alerts = match alerts {
        Err(error) if error.kind() == ErrorKind::Unsupported => {
            let shards = cluster.as_ref().map_or(&[][..], |(_, shards)| shards);
            alerts_of_old_host(z4, shards).await?
        }
        alerts => alerts?,
    };
    Ok(View { cluster, alerts })
}

/// A host of 0.2.0 has no list of alerts. During an upgrade, we show what it does tell us.
async fn alerts_of_old_host(z4: &Session, shards: &[ShardPlacement]) -> Result<Vec<Alert>, Error> {
    let alert =
        |severity: Severity, text: String| Alert { severity: severity.into(), text, ..Alert::default() };
    let mut warnings = z4.client.ping().await?.warnings;
    warnings.extend(z4.client.host_reports().await.into_iter().flatten().flat_map(|report| report.warnings));
    let concerns = Concerns::ask(z4).await;
    warnings.extend(concerns.warning.clone());
    warnings.sort();
    warnings.dedup();
    let mut alerts = Vec::from_iter(warnings.into_iter().map(|text| alert(Severity::Warning, text)));

    for (state, severity) in
        [("failed", Severity::Critical), ("leaderless", Severity::Critical), ("degraded", Severity::Warning)]
    {
        let count = shards.iter().filter(|shard| shard.state == state).count() as u64;
        let text = format!("{}: {state}; see `z4t shard list --problems`", things(count, "shard"));
        alerts.extend((count > 0).then(|| alert(severity, text)));
    }
    alerts.extend(concerns.into_all().map(|(queue, concern)| Alert {
        subject: queue.clone(),
        place: queue,
        concern: Some(concern.clone()),
        ..alert(Severity::Warning, concern.text)
    }));
    let text = "this host runs z4 0.2, so pauses, dead tasks and severities are missing here";
    alerts.push(alert(Severity::Info, text.to_owned()));
    Ok(alerts)
}

fn is_denied(error: &Error) -> bool {
    error.kind() == ErrorKind::Denied
}

async fn report(z4: &Session, View { cluster, mut alerts }: View) -> Result<Severity, Failure> {
    let client = &z4.client;
    let sees_hosts = cluster.is_some();
    let (info, shards) = cluster.unwrap_or_default();
    let has_impaired = alerts.iter().any(|alert| is(alert, Condition::HostImpaired));

    let mut gap = None;
    let listed = tokio::select! {
        listed = Queues::all(z4) => listed,
        () = tokio::time::sleep(IMPAIRED_TIMEOUT), if has_impaired => {
            gap = Some("no queues are counted, because their shards are not responding".into());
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
            gap = Some(format!("cannot list the queues: {error}"));
            (Queues::default(), true)
        }
    };
    if let Some(text) = gap.or_else(|| incomplete(&queues)) {
        note_gap(&mut alerts, text);
    }
    let clock = z4.clock().await;
    add_details(z4, &mut alerts, &queues, clock).await;
    alerts.sort_by_key(|alert| Reverse(alert.severity));

    let (silenced, shown): (Vec<_>, Vec<_>) = alerts.iter().partition(|alert| alert.is_silenced());
    let worst = shown.first().map_or(Severity::Unspecified, |alert| alert.severity());
    // Whole sentences, which no column could hold, and rows of the table.
    let (sentences, rows): (Vec<_>, Vec<_>) = shown.into_iter().partition(|alert| alert.place.is_empty());

    let backed_up_at = crate::settings::millis(info.backed_up_at);
    let sum = |count: fn(&z4_client::QueueStats) -> u64| {
        queues.list.iter().filter_map(|queue| queue.stats.as_ref()).map(count).sum::<u64>()
    };
    let [waiting, blocked, leased, dead] =
        [sum(|all| all.waiting), sum(|all| all.blocked), sum(|all| all.leased), sum(|all| all.dead)];
    if z4.is_json() {
        let problem = |alert: &&Alert| json!({ "place": alert.place, "trouble": alert.text, "error": error_of(alert), "next": next_command(alert) });
        let problems = Vec::from_iter(rows.iter().map(problem));
        let warnings = Vec::from_iter(sentences.iter().map(|alert| &alert.text));
        let [hosts, tolerated, shards] = [info.members.len(), failures_tolerated(&shards), shards.len()]
            .map(|count| sees_hosts.then_some(count));
        let [queues, waiting, blocked, leased, dead] =
            [queues.list.len() as u64, waiting, blocked, leased, dead]
                .map(|count| sees_queues.then_some(count));
        output::json(&json!({
            "cluster_name": sees_hosts.then_some(info.cluster_name), "hosts": hosts, "failures_tolerated": tolerated, "shards": shards,
            "queues": queues, "waiting": waiting, "leased": leased, "dead": dead, "problems": problems, "warnings": warnings,
            "life": client.life().map(|life| life.to_string()), "last_backup_at": backed_up_at.map(format_time),
            "standby_lag_ms": standby_lag_ms(&info.members), "blocked": blocked,
            "severity": (worst != Severity::Unspecified).then(|| severity(worst).text),
            "alerts": Vec::from_iter(alerts.iter().map(alert_json)),
        }))?;
        return Ok(worst);
    }
    let (hosts, count) =
        (things(info.members.len() as u64, "host"), things(queues.list.len() as u64, "queue"));
    let cluster = format!("cluster {}: {hosts}, {}", info.cluster_name, things(shards.len() as u64, "shard"));
    output::line(match (sees_hosts, sees_queues) {
        (true, true) => format!("{cluster}, {count}"),
        (true, false) => format!("{cluster}; to see queues, you need the read permission"),
        (false, _) => format!("{count}; to see hosts and shards, you need the monitor permission"),
    })?;
    if sees_queues {
        let blocked =
            if blocked > 0 { format!("{} blocked, ", output::count(blocked)) } else { String::new() };
        output::line(format_args!(
            "{} waiting, {blocked}{} leased, {} dead",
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
    let which = if sees_hosts && sees_queues { "" } else { " that you may see" };
    match worst {
        Severity::Unspecified if silenced.is_empty() => {
            output::text(&Text::good(format!("everything{which} is healthy")))?
        }
        Severity::Unspecified | Severity::Info => {
            output::text(&Text::good(format!("nothing{which} needs attention now")))?
        }
        Severity::Warning | Severity::Critical => {}
    }
    for alert in sentences {
        let text = format!("{}: {}", severity(alert.severity()).text, alert.text);
        output::text(&toned(alert.severity(), text))?;
    }
    print(z4, &rows)?;
    if !silenced.is_empty() {
        output::line(format_args!(
            "{} silenced: see `z4t alert list`",
            things(silenced.len() as u64, "alert")
        ))?;
    }
    Ok(worst)
}

/// Says that the numbers are incomplete. If the server has the same problem, one alert is enough.
fn note_gap(alerts: &mut Vec<Alert>, text: String) {
    if let Some(known) = alerts.iter_mut().find(|alert| is(alert, Condition::AlertsIncomplete)) {
        known.text = text;
        return;
    }
    let spec = Condition::AlertsIncomplete.spec();
    let (condition, scope) = (spec.name.to_owned(), spec.scope.name().to_owned());
    alerts.push(Alert { condition, scope, text, severity: Severity::Warning.into(), ..Alert::default() });
}

/// Adds who has paused a queue, and why one is late.
async fn add_details(z4: &Session, alerts: &mut [Alert], queues: &Queues, clock: Clock) {
    let mut asked = JoinSet::new();
    for alert in alerts.iter().filter(|alert| is(alert, Condition::Late)).take(attention::REASONS_MAX) {
        asked.spawn(attention::why_late(z4.client.clone(), alert.subject.clone()));
    }
    let reasons = Vec::from_iter(asked.join_all().await.into_iter().flatten());

    for alert in alerts {
        if is(alert, Condition::Paused) {
            let pause = queues
                .list
                .iter()
                .find(|queue| queue.queue == alert.subject)
                .and_then(|it| it.pause.as_ref());
            if let Some(pause) = pause {
                alert.text = paused(pause, clock);
            }
        } else if is(alert, Condition::Late)
            && let Some((_, why)) = reasons.iter().find(|(queue, _)| *queue == alert.subject)
        {
            alert.text = format!("{}: {why}", alert.text);
        }
    }
}

/// Returns the commonest error, if tasks fail.
fn error_of(alert: &Alert) -> Option<&str> {
    alert.concern.as_ref().map(|concern| concern.error.as_str()).filter(|error| !error.is_empty())
}

fn print(z4: &Session, alerts: &[&Alert]) -> Result<(), Failure> {
    let columns = [
        Column::word("SEVERITY"),
        Column::name("WHERE"),
        Column::text("PROBLEM", 24),
        Column::word("WHAT TO DO").spare(),
    ];
    let mut table = Table::new(z4.format, columns);
    let mut errors = Vec::new();
    for alert in alerts.iter().take(PROBLEMS_MAX) {
        let place = alert.place.as_str();
        errors.extend(
            error_of(alert).map(|error| format!("most common error in {place}: {}", output::harmless(error))),
        );
        table.row([
            severity(alert.severity()),
            place.into(),
            alert.text.as_str().into(),
            next_command(alert).into(),
        ]);
    }
    if !alerts.is_empty() {
        table.print()?;
    }

    // In a column, a terminal would cut them off.
    if !errors.is_empty() {
        output::line("")?;
        errors.into_iter().try_for_each(output::line)?;
    }
    if alerts.len() > PROBLEMS_MAX {
        output::talk(format_args!("and {} more: see `z4t alert list`", alerts.len() - PROBLEMS_MAX));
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
        0 => "tolerates no host failure".to_owned(),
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
    let Some(lag_ms) = lag_ms else { return "no complete replica is known".into() };
    format!("at most {} behind", z4_types::DurationMs::from_secs(lag_ms.div_ceil(1_000)).text())
}

/// Returns a warning if some queues could not be counted. Without it, "0 tasks" would look like lost data.
fn incomplete(queues: &Queues) -> Option<String> {
    let missing = queues.shards_without_leader.len() as u64;
    (missing > 0).then(|| {
        format!("no leader for {}; the queues stored there are not counted", things(missing, "shard"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_leave_out_shards_say_so() {
        assert_eq!(incomplete(&Queues::default()), None);
        let queues = Queues { list: Vec::new(), shards_without_leader: vec![1, 3] };
        assert!(incomplete(&queues).expect("a warning").contains("no leader for 2 shards"));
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
        assert_eq!(said(1, &["ok"]), "tolerates no host failure");
        assert_eq!(said(4, &["ok"; 3]), "tolerates the failure of 1 host");
        assert_eq!(said(5, &["ok"; 3]), "tolerates the failure of 1 host; for 2, run `z4t shard voters 5`");
        assert_eq!(said(5, &["ok"; 5]), "tolerates the failure of 2 hosts");
        assert_eq!(said(5, &["ok", "ok", "missing"]), "tolerates no host failure");
    }
}
