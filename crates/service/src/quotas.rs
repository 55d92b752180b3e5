//! Keeps users within their quotas (ADR-0031).
//!
//! Twice a second, each host asks all hosts what users have pushed through them, and counts that against their rate
//! (`usage.rs`). The same answer says how much is stored in the queues to which each user may push. Until the next one,
//! a host adds its own pushes to that.
//!
//! # Not here
//! - All other bytes than those of the payloads of unfinished tasks: `storage.rs`.
//!
//! # Caveats
//! - If two users may push to one queue, its tasks count for both.
//! - The shards of a host that does not answer are not counted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;

use tokio::time::{Instant, sleep, timeout};
use z4_access::{Quota, TargetKind, Verb};
use z4_host::Error;
use z4_task_shard::TaskShard;
use z4_types::{ErrorKind, Failure, HostId, Index, QueueName, ShardId, ShardKind, reason};

use crate::accounts::{Account, Table};
use crate::rpc::{Rpc, RpcContext};
use crate::service::Service;
use crate::session::Session;
use crate::usage::{Amount, CountedConnection, Pushes, QUOTA_WAIT, QuotaResult};

/// How often hosts ask each other, and how long they wait for an answer.
const ROUND: Duration = Duration::from_millis(500);

/// For each user with a quota: the tasks that were pushed through a host, and what is stored in the shards that it
/// leads.
type Report = BTreeMap<String, (u64, Amount)>;

pub(crate) static REPORT: Rpc<(), Report> =
    Rpc::new("quotas.report", |context, ()| Box::pin(report(context)));

impl Session {
    /// Counts a connection against the user's quota, unless the user has none or is among the `counted` ones of that
    /// connection. Keep the list as long as the connection.
    ///
    /// # Errors
    /// `Overloaded` if the user has too many connections.
    pub fn count_connection(&self, counted: &mut Vec<CountedConnection>) -> Result<(), Failure> {
        let account = self.account()?;
        let (limit, usage) = (account.user.quota.connections, &account.usage);
        if limit == 0 || counted.iter().any(|counted| Arc::ptr_eq(&counted.0, usage)) {
            return Ok(());
        }
        let (others, connection) =
            (usage.connections.fetch_add(1, Relaxed), CountedConnection(Arc::clone(usage)));
        if others >= limit {
            return Err(self.exceeded(&format!("{limit} connections to each host"), QUOTA_WAIT));
        }
        counted.push(connection);
        Ok(())
    }

    pub(crate) fn count_push(&self, push: Amount) -> Result<(), Failure> {
        self.count_by(|pushes, quota| pushes.admit(quota, push, Instant::now()))
    }

    pub(crate) fn count_follow_ups(&self, push: Amount) -> Result<(), Failure> {
        self.count_by(|pushes, quota| pushes.admit_follow_ups(quota, push, Instant::now()))
    }

    fn count_by(&self, admit: impl FnOnce(&mut Pushes, &Quota) -> QuotaResult) -> Result<(), Failure> {
        let account = self.account()?;
        if !limits_pushes(&account) {
            return Ok(());
        }
        let admitted = admit(&mut account.usage.pushes(), &account.user.quota);
        admitted.map_err(|(what, wait)| self.exceeded(&what, wait))
    }

    pub(crate) fn exceeded(&self, what: &str, wait: Duration) -> Failure {
        *self.usage().last_refusal.lock() = Some((self.service().handle().wall(), what.to_owned()));
        let what = format!(
            "user {} has a quota of {what}; try again later, or ask an admin for more (`z4t user quota`)",
            self.name()
        );
        let failure =
            Failure::new(ErrorKind::Overloaded, reason::QUOTA_EXCEEDED, what).with_retry_after(wait);
        self.service().0.denials.count_user(self.service().uptime(), None, &failure);
        failure
    }
}

fn limits_pushes(account: &Account) -> bool {
    Quota { connections: 0, ..account.user.quota } != Quota::default()
}

fn limited(table: &Table) -> impl Iterator<Item = &Arc<Account>> {
    table.by_name.values().filter(|account| limits_pushes(account))
}

async fn report(context: RpcContext<'_>) -> Result<Report, Error> {
    let (table, handle) = (context.service.0.accounts.table(), context.service.handle().clone());
    let mut queues = Vec::new();
    if limited(&table).any(|account| account.user.quota.tasks > 0 || account.user.quota.bytes > 0) {
        for shard in handle.registry().shards.iter().filter(|shard| shard.kind == ShardKind::TASKS) {
            if handle.leads(shard.id) {
                queues.extend(stored_in(context, shard.id).await.unwrap_or_default());
            }
        }
        queues.sort_by(|a, b| a.0.cmp(&b.0));
    }
    let before = |name: &[u8]| queues.partition_point(|(queue, _)| queue.as_str().as_bytes() < name);
    let of = |account: &Arc<Account>| {
        let ranges =
            account.rights.names(Verb::Push, TargetKind::Queues).into_iter().flat_map(|names| names.ranges());
        let own =
            ranges.flat_map(|(from, to)| &queues[before(from)..to.as_deref().map_or(queues.len(), before)]);
        let stored = own.fold(Amount::default(), |sum, (_, amount)| sum.plus(*amount));
        (account.name.to_string(), (account.usage.pushes().here.tasks, stored))
    };
    Ok(limited(&table).map(of).collect())
}

/// Returns the queues of `shard` that have tasks, and what each stores.
async fn stored_in(context: RpcContext<'_>, shard: ShardId) -> Result<Vec<(QueueName, Amount)>, Error> {
    let reading = context.local().read_stale(shard, Index(0), move |_, shown| {
        let tasks = shown.machine.native::<TaskShard>().ok_or(Error::NoSuchShard(shard))?;
        let amounts = tasks.machine().queues().into_iter().map(|(name, stats)| {
            (
                name,
                Amount {
                    tasks: stats.backlog() + stats.dead + stats.finished - stats.recent,
                    bytes: stats.bytes,
                },
            )
        });
        Ok(amounts
            .filter(|(_, amount)| amount.tasks > 0)
            .map(|(name, amount)| (name.clone(), amount))
            .collect())
    });
    reading.await
}

/// Asks all hosts for their reports, round by round, while some user has a quota.
pub(crate) async fn keep(service: &Service) {
    loop {
        let (table, own) = (service.0.accounts.table(), &service.handle().identity().host);
        let began: Vec<_> = limited(&table).map(|account| (account, account.usage.pushes().here)).collect();
        let ask = async |host: &HostId| {
            let report = timeout(ROUND, REPORT.run_at(service, host, ShardId(0), ())).await.ok()?.ok()?;
            Some((host.clone(), report))
        };
        let hosts = if began.is_empty() { Vec::new() } else { service.handle().serving_hosts() };
        let asked: Vec<_> = hosts.iter().map(&ask).collect();
        let reports: Vec<(HostId, Report)> = join_all(asked).await.into_iter().flatten().collect();
        for (account, context) in began {
            let (mut pushes, mut stored) = (account.usage.pushes(), Amount::default());
            for (host, (pushed, amount)) in
                reports.iter().filter_map(|(host, report)| Some((host, *report.get(&*account.name)?)))
            {
                stored = stored.plus(amount);
                if let Some(earlier) = pushes.elsewhere.insert(host.clone(), pushed).filter(|_| host != own) {
                    pushes.take(&account.user.quota, pushed.saturating_sub(earlier), Instant::now());
                }
            }
            pushes.stored = (stored, context);
        }
        sleep(ROUND).await;
    }
}
