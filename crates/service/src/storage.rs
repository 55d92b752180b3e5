//! Keeps what a user stores within its quota of bytes (ADR-0050).
//!
//! A list of everything that takes space would always lack the newest feature. So leaders measure the rows of each
//! user's queues and keys (`measurement.rs`). That takes time, so hosts also add up the sizes of the commands that they
//! let through (`storage_ledger.rs`). Twice a second they tell each other both numbers:
//!
//! ```text
//! stored = what was measured + what was written since that measurement began
//! ```
//! # Not here
//! - The quotas of tasks and of pushes: `quotas.rs`. It also limits the bytes of payloads, which needs no
//!   measurement.

mod measurement;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use z4_types::{Failure, HostId, ShardId};

use crate::accounts::Account;
use crate::rpc::Rpc;
use crate::service::Service;
use crate::session::Session;
use crate::storage_ledger::{StorageArea, StorageLedger, UsageReport};
use crate::usage::{HARD_LIMIT_FACTOR, QUOTA_WAIT};
pub(crate) use measurement::measure;

/// How often hosts measure and ask each other, and how long they wait for an answer.
const ROUND: Duration = Duration::from_millis(500);

/// Returns this host's statements for each user with a quota of bytes.
pub(crate) static REPORT: Rpc<(), BTreeMap<String, [UsageReport; 2]>> =
    Rpc::new("quotas.storage", |context, ()| {
        let now = Instant::now();
        let of = |account: &Arc<Account>| {
            let statements = account.usage.ledgers.lock().each_ref().map(|ledger| ledger.statement(now));
            (account.name.to_string(), statements)
        };
        let report = limited(context.service).iter().map(of).collect();
        Box::pin(async { Ok(report) })
    });

impl Session {
    /// Counts `bytes` that the caller wants to store, or refuses them.
    pub(crate) fn count_growth(&self, area: StorageArea, bytes: usize) -> Result<(), Failure> {
        self.count_within(1, area, bytes)
    }

    /// Counts the results of tasks.
    ///
    /// # Errors
    /// `Overloaded` if the user is far above its quota.
    pub fn count_results(&self, bytes: usize) -> Result<(), Failure> {
        if bytes == 0 { Ok(()) } else { self.count_within(HARD_LIMIT_FACTOR, StorageArea::Queues, bytes) }
    }

    fn count_within(&self, factor: u64, area: StorageArea, bytes: usize) -> Result<(), Failure> {
        let account = self.account()?;
        let limit = account.user.quota.bytes;
        if limit == 0 {
            return Ok(());
        }

        let mut ledgers = account.usage.ledgers.lock();
        let [queues, keys] = ledgers.each_ref().map(StorageLedger::stored);
        if queues + keys + bytes as u64 > limit.saturating_mul(factor) {
            let limit = z4_types::values::count(limit);
            let what = format!(
                "{limit} stored bytes, and this call would add {bytes} bytes; its queues already use {queues} bytes (including finished tasks), and its keys use {keys} bytes (including old versions)"
            );
            return Err(self.exceeded(&what, QUOTA_WAIT));
        }
        ledgers[area as usize].write(bytes as u64);
        Ok(())
    }
}

/// Returns the users whose bytes are counted, or whose schedules must stop.
pub(crate) fn limited(service: &Service) -> Vec<Arc<Account>> {
    let table = service.0.accounts.table();
    let is_counted = |account: &&Arc<Account>| account.user.quota.bytes > 0 || is_above_hard_limit(account);
    table.by_name.values().filter(is_counted).cloned().collect()
}

/// Returns whether a user is known to store so much that its schedules must stop.
fn is_above_hard_limit(account: &Account) -> bool {
    let measured: u64 = account.usage.ledgers.lock().iter().map(StorageLedger::measured).sum();
    let tasks = account.usage.pushes().stored.0.tasks;
    let is_above = |stored: u64, quota: u64| quota > 0 && stored > quota.saturating_mul(HARD_LIMIT_FACTOR);
    is_above(measured, account.user.quota.bytes) || is_above(tasks, account.user.quota.tasks)
}

/// Asks all hosts for their statements, round by round, while some user has a quota of bytes.
pub(crate) async fn compare(service: &Service) {
    let own = &service.handle().identity().host;
    let ask = async |host: &HostId| {
        let report = timeout(ROUND, REPORT.run_at(service, host, ShardId(0), ())).await.ok()?.ok()?;
        Some(((host != own).then(|| host.clone()), report))
    };
    loop {
        sleep(ROUND).await;
        let accounts = limited(service);
        if accounts.is_empty() {
            continue;
        }

        let registry = service.handle().registry();
        let asked_at = Instant::now();
        let hosts = service.handle().serving_hosts();
        let asked = Vec::from_iter(hosts.iter().map(&ask));
        let reports = join_all(asked).await;
        for account in accounts {
            for (area, ledger) in account.usage.ledgers.lock().iter_mut().enumerate() {
                let answered = reports.iter().flatten();
                let statements = answered
                    .filter_map(|(host, report)| Some((host.as_ref(), &report.get(&*account.name)?[area])));
                ledger.hear(statements, asked_at, Instant::now());
                ledger.retain_shards(|shard| registry.shard(shard).is_some());
            }
        }
    }
}
