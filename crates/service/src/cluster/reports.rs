//! What each host says about itself: its version, its disk and its warnings.
//!
//! People ask for this when something is wrong, and the dashboard asks each time it shows the overview. So a host
//! answers from counters that it keeps anyway, all hosts are asked at the same time, and nobody waits long for one that
//! does not answer. It needs no leader and no majority.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use z4_types::alerts::Alert;
use z4_types::{Failure, HostId, Millis, ShardId};

use super::ClusterApi;
use crate::bugs::{self, BugSummary};
use crate::rpc::{Rpc, RpcMessage};
use crate::service::Service;

/// How long a host may take to answer. That is enough for a round trip between continents. A frozen host counts as
/// silent only after half a minute, and until then every call waits this long.
const ANSWER_MAX: Duration = Duration::from_millis(300);

/// What a host says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    /// The name of the host.
    pub host: HostId,
    /// The version of its program.
    pub version: String,
    /// When it was started, by its own clock.
    pub started_at: Millis,
    /// The size of the file system with its data, bytes. If there are two, the fuller one. 0 if it is not known.
    pub disk_bytes: u64,
    /// How much of that is free, bytes.
    pub disk_free_bytes: u64,
    /// The size of its log and its database, bytes.
    pub data_bytes: u64,
    /// Problems that do not stop it from working. Some are about the cluster, so several hosts have the same.
    pub warnings: Vec<String>,
    /// The same with their conditions, and what the service has noticed besides. `None` in cluster version 2.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub(crate) alerts: Option<Vec<Alert>>,
}

pub(super) static REPORT: Rpc<(), HostReport> =
    Rpc::new("cluster.report", |context, ()| Box::pin(async move { Ok(own(context.service)) }));

impl ClusterApi<'_> {
    /// Returns the reports of this host and of the members that answer at once, sorted by name.
    pub async fn host_reports(self) -> Result<Vec<HostReport>, Failure> {
        let mut reports = self.other_reports(ANSWER_MAX).await?;
        reports.push(self.0.session.redact_report(own(self.0.service())));
        reports.sort_by(|a, b| a.host.cmp(&b.host));
        Ok(reports)
    }

    /// Returns the bugs that this host and the members that answer at once know of, the latest first.
    pub async fn bugs(self) -> Result<Vec<BugSummary>, Failure> {
        let mut all = self.ask_other_hosts(&bugs::LIST, ANSWER_MAX).await?.concat();
        all.extend(self.0.service().bugs());
        all.sort_by(|a, b| b.cmp(a));
        all.dedup();
        Ok(all.into_iter().map(|bug| self.0.session.redact_bug(bug)).collect())
    }

    /// Returns the reports of the other members that answer within `wait`.
    pub(crate) async fn other_reports(self, wait: Duration) -> Result<Vec<HostReport>, Failure> {
        let reports = self.ask_other_hosts(&REPORT, wait).await?;
        Ok(reports.into_iter().map(|report| self.0.session.redact_report(report)).collect())
    }

    async fn ask_other_hosts<R: RpcMessage>(
        self,
        rpc: &Rpc<(), R>,
        wait: Duration,
    ) -> Result<Vec<R>, Failure> {
        let handle = self.inspect()?;
        let call = self.0.until(self.0.deadline.sooner(wait));
        let registry = handle.registry();
        let silent = handle.silent_hosts();

        let asked: Vec<_> = registry
            .members()
            .filter(|host| host.id != handle.identity().host && !silent.contains(&host.id))
            .map(|host| call.read(rpc.send(call.session.claim(), call.service(), &host.id, ShardId(0), &())))
            .collect();
        Ok(join_all(asked).await.into_iter().flatten().collect())
    }
}

fn own(service: &Service) -> HostReport {
    let (handle, metrics) = (service.handle(), service.handle().runner_metrics());
    let disk = *metrics.fuller_disk.lock();
    let uptime_ms = u64::try_from(service.uptime().as_millis()).unwrap_or(u64::MAX);
    HostReport {
        host: handle.identity().host.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_at: Millis(handle.wall().0.saturating_sub(uptime_ms)),
        disk_bytes: disk.map_or(0, |disk| disk.total),
        disk_free_bytes: disk.map_or(0, |disk| disk.free),
        data_bytes: metrics.log_files_bytes.load(Relaxed) + metrics.base_bytes.load(Relaxed),
        warnings: handle.warnings(),
        alerts: Some(crate::alerts::of_host(service)),
    }
}
