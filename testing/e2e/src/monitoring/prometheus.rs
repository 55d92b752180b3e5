//! A Prometheus with the settings and rules from `deploy/`, changed only so that a test need not wait for hours.
//!
//! Every `for:` becomes eight seconds, and every range six. The rules keep their thresholds.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use z4_client::{NewUser, UserRole};
use z4_testkit::{Process, ReservedPort, Signal, checks_latency, http, https, say};

use super::deployed;
use super::hosts::Hosts;
use crate::store::WAIT;
use crate::tools;

/// The `for:` of every rule. It is longer than an election, and than a range, as in the real rules.
const FOR: &str = "8s";
/// The range of every rule: three scrapes.
const RANGE: &str = "6s";
/// Whether this alert fires depends on how much CPU time the hosts get. A starved driver looks busy, and a starved log
/// thread looks idle. So it is watched only when latencies are checked. A unit test has its thresholds.
pub(super) const HOST_BUSY: &str = "Z4HostBusy";
/// The targets in `prometheus.yml`.
const EXAMPLE_TARGETS: &str = "[peer1:2112, peer2:2112, peer3:2112]";

/// The running Prometheus.
pub(super) struct Prometheus {
    process: Process,
    port: ReservedPort,
    folder: PathBuf,
    /// The name of each host, and the address of its metrics.
    targets: Vec<(String, String)>,
    /// The alerts of the last step.
    firing: BTreeSet<String>,
    /// The alerts of all steps so far.
    fired: BTreeSet<String>,
}

impl Prometheus {
    /// Creates a user for Prometheus, and starts it.
    pub(super) async fn start(hosts: &Hosts) -> Result<Self> {
        let folder = hosts.servers.folder().to_owned();
        let roles = vec![UserRole { role: "viewer".into(), ..UserRole::default() }];
        let user = NewUser { name: "prometheus".into(), roles, ..NewUser::default() };
        std::fs::write(folder.join("z4.token"), hosts.admin.create_user(user).await?.token)?;
        std::fs::copy(folder.join("ca.pem"), folder.join("z4-ca.pem"))?;
        std::fs::write(folder.join("alerts.yml"), shortened(&deployed("prometheus/alerts.yml")?))?;

        let (mut command, port) =
            (Command::new(tools::install("prometheus")?.join("prometheus")), ReservedPort::reserve());
        command.current_dir(&folder).arg(format!("--web.listen-address={}", port.address()));
        let mut prometheus = Self {
            process: Process::new(command, folder.join("prometheus.log")),
            port,
            folder,
            targets: hosts
                .servers
                .iter()
                .map(|server| (server.id.clone(), server.metrics.address()))
                .collect(),
            firing: BTreeSet::new(),
            fired: BTreeSet::new(),
        };
        prometheus.write_settings(None)?;
        prometheus.process.start()?;
        Ok(prometheus)
    }

    /// Makes Prometheus scrape all hosts, except the one with this index.
    pub(super) fn scrape_all_but(&mut self, left_out: Option<usize>) -> Result<()> {
        self.write_settings(left_out)?;
        self.process.signal(Signal::HUP)
    }

    /// Waits until the last scrape of each host has succeeded.
    pub(super) async fn until_all_are_scraped(&mut self) -> Result<()> {
        self.until_it_has_data(&format!("sum(up) == {}", self.targets.len())).await
    }

    /// Waits until an expression returns at least one number.
    pub(super) async fn until_it_has_data(&mut self, expression: &str) -> Result<()> {
        let has_data = async |_: &Process| {
            let is_number = |sample: &Value| {
                sample["value"][1].as_str().and_then(|it| it.parse().ok()).is_some_and(f64::is_finite)
            };
            query(&self.port, expression).await.map(|samples| samples.iter().any(is_number))
        };
        self.process.until(WAIT, &format!("`{expression}` returns data"), has_data).await
    }

    /// Lets `promtool` check the files as they are in `deploy/`, and the metrics of each host.
    pub(super) async fn check_files_and_metrics(&self, hosts: &Hosts) -> Result<()> {
        let (program, originals) =
            (tools::install("promtool")?.join("promtool"), self.folder.join("originals"));
        std::fs::create_dir(&originals)?;
        for file in ["prometheus.yml", "alerts.yml"] {
            std::fs::write(originals.join(file), deployed(&format!("prometheus/{file}"))?)?;
        }
        for file in ["z4.token", "z4-ca.pem"] {
            std::fs::copy(self.folder.join(file), originals.join(file))?;
        }
        let promtool = async |arguments: &str| {
            let mut command = Command::new("sh");
            command.current_dir(&originals).args(["-c", &format!(r#""$0" {arguments}"#)]).arg(&program);
            tools::output(command).await
        };
        promtool("check config prometheus.yml").await?;
        promtool("check rules --lint-fatal alerts.yml").await?;

        let rules = deployed("prometheus/alerts.yml")?;
        for (host, address) in &self.targets {
            let (status, page) = https(&hosts.tls, address, "GET /metrics", &[], "").await?;
            ensure!(status == 200, "{host} answers {status}: {page}");
            // A misspelt name is no error for Prometheus. In a rule with `or`, no step would find it either.
            let mut names = rules
                .split(|c: char| !c.is_alphanumeric() && c != '_')
                .filter(|word| word.starts_with("z4_"))
                .map(|name| name.replace("_seconds_count", "_seconds"));
            if let Some(name) = names.find(|name| !page.contains(&format!("# TYPE {name} "))) {
                bail!("the rules use {name}, which {host} does not have");
            }
            std::fs::write(originals.join(host), page)?;
            promtool(&format!("check metrics < {host}")).await?;
        }
        Ok(())
    }

    /// Waits until exactly these alerts fire, and no other is about to. Each is its name, and then its queue or host.
    ///
    /// # Errors
    /// If that does not happen, or if an alert fires meanwhile that the step before did not expect either.
    pub(super) async fn expect(&mut self, step: &str, alerts: &[&str]) -> Result<()> {
        self.expect_after(Duration::ZERO, step, alerts).await
    }

    /// Does the same as [`Prometheus::expect`], but watches for false alarms for at least this long.
    pub(super) async fn expect_after(&mut self, least: Duration, step: &str, alerts: &[&str]) -> Result<()> {
        let (began, expected) = (Instant::now(), BTreeSet::from_iter(alerts.iter().map(ToString::to_string)));
        let allowed = &self.firing | &expected;
        let check = async |_: &Process| {
            let samples = query(&self.port, "ALERTS").await?;
            let [firing, pending] = ["firing", "pending"].map(|state| {
                let labels = samples
                    .iter()
                    .map(|sample| &sample["metric"])
                    .filter(|labels| checks_latency() || labels["alertname"] != HOST_BUSY)
                    .filter(|labels| labels["alertstate"] == state);
                BTreeSet::from_iter(labels.map(|labels| describe(labels, &self.targets)))
            });
            let false_alarms = &firing - &allowed;
            let is_done = firing == expected && pending.is_subset(&expected) && began.elapsed() >= least;
            if false_alarms.is_empty() && !is_done {
                bail!("{firing:?} are firing, and {pending:?} are pending");
            }
            Ok(Some(false_alarms))
        };
        let false_alarms = self.process.until(WAIT, &format!("{alerts:?} fire ({step})"), check).await?;
        ensure!(false_alarms.is_empty(), "{step}: {false_alarms:?} should not fire");
        let shown = if alerts.is_empty() { "no alert".into() } else { alerts.join(", ") };
        say!("{step}: {shown} ({} s)", began.elapsed().as_secs());
        self.fired.extend(alerts.iter().filter_map(|alert| alert.split(' ').next()).map(str::to_owned));
        self.firing = expected;
        Ok(())
    }

    /// Returns whether an alert with this name has fired in some step.
    pub(super) fn has_fired(&self, alert: &str) -> bool {
        self.fired.contains(alert)
    }

    fn write_settings(&self, left_out: Option<usize>) -> Result<()> {
        let targets = self.targets.iter().enumerate().filter(|(at, _)| Some(*at) != left_out);
        let targets = format!("{:?}", Vec::from_iter(targets.map(|(_, (_, address))| address)));
        let mut settings = deployed("prometheus/prometheus.yml")?;
        for (real, ours) in [
            (EXAMPLE_TARGETS, targets.as_str()),
            ("scrape_interval: 15s", "scrape_interval: 2s"),
            ("evaluation_interval: 15s", "evaluation_interval: 1s"),
        ] {
            ensure!(settings.contains(real), "prometheus.yml no longer has `{real}`; adapt the test");
            settings = settings.replace(real, ours);
        }
        Ok(std::fs::write(self.folder.join("prometheus.yml"), settings)?)
    }
}

/// Returns the present samples of an expression.
async fn query(port: &ReservedPort, expression: &str) -> Result<Vec<Value>> {
    let encoded = String::from_iter(expression.bytes().map(|byte| format!("%{byte:02x}")));
    let (address, request) = (port.address(), format!("GET /api/v1/query?query={encoded}"));
    let (_, answer) = http(&address, &request, &[&format!("Host: {address}")], "").await?;
    let parsed: Value = serde_json::from_str(&answer).with_context(|| format!("it answers {answer}"))?;
    parsed["data"]["result"].as_array().cloned().with_context(|| format!("it answers {answer}"))
}

/// Returns the name of an alert, followed by its queue or host if it has one.
fn describe(labels: &Value, targets: &[(String, String)]) -> String {
    let host =
        targets.iter().find(|(_, address)| labels["instance"] == **address).map(|(host, _)| host.as_str());
    Vec::from_iter(
        [labels["alertname"].as_str(), labels["queue"].as_str(), labels["host"].as_str().or(host)]
            .into_iter()
            .flatten(),
    )
    .join(" ")
}

/// Returns the rules with [`FOR`] and [`RANGE`] in place of their own durations.
fn shortened(rules: &str) -> String {
    let line = |line: &str| {
        if let Some((indent, _)) = line.split_once("for: ").filter(|(before, _)| before.trim().is_empty()) {
            return format!("{indent}for: {FOR}\n");
        }
        let parts = line.split('[').map(|part| match part.split_once(']') {
            Some((_, rest)) => format!("[{RANGE}]{rest}"),
            None => part.to_owned(),
        });
        String::from_iter(parts) + "\n"
    };
    rules.lines().map(line).collect()
}
