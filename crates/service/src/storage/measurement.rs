//! Measures the rows of each user with a quota of bytes, in the shards that this host leads.
//!
//! A *pass* reads all rows of a user once. In each round, it reads the next slice from a new view. So no view is held
//! for long, and a user with few rows does not wait for one with many. In the key-value store, the old versions of all
//! users lie mixed, so there one pass serves them all.
//!
//! # Invariants
//! - The census takes about a tenth of one thread's time at most, and skips shards that have not changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::time::{Instant, sleep, timeout};
use z4_access::{NameSet, TargetKind, Verb};
use z4_host::{Error, MachineRows, ReadView};
use z4_kv::RowOwner;
use z4_task_shard::{TaskShard, ViewRows};
use z4_tasks::RowReader;
use z4_types::{Index, QueueName, ReplicaFault, ShardId};

use super::{ROUND, StorageArea, is_above_hard_limit, limited};
use crate::accounts::Account;
use crate::lease_tag::LeaseTag;
use crate::service::Service;
use crate::shares::own_names;

/// How much work all passes of a shard share in a round, and how much each gets at least. Reading a byte is one unit.
const ROUND_WORK: usize = 32 << 20;
const SLICE_WORK_MIN: usize = 256 << 10;
/// The work for a row besides its bytes, and for finding the start of a range.
const ROW_WORK: usize = 128;
const SEEK_WORK: usize = 1_024;
/// After a round, the census rests this many times as long as it has read.
const REST_FACTOR: u32 = 9;
/// How long the census waits for a shard before it goes on to the next one.
const DRIVER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
/// What a queue counts besides its rows. It takes memory on each replica, and a shard can have only so many.
const QUEUE_BYTES: u64 = 4 << 10;

/// The measurements of one shard.
#[derive(Default)]
struct Census {
    /// By the name of the user. The pass of the key-value store has an empty name.
    passes: BTreeMap<Arc<str>, Pass>,
    /// The queues of the shard, sorted by name.
    queues: Vec<(QueueName, u32)>,
    /// What the last round has seen.
    state: Option<State>,
    /// What the shard was last told about the queues whose schedules must stop.
    over_quota: Option<BTreeSet<QueueName>>,
}

/// The applied index of a shard and the version of the users. While both stay the same, so does a measurement.
type State = (Index, u64);

struct Pass {
    payers: Vec<Payer>,
    began: Instant,
    began_with: State,
    /// The ranges of rows that are still to be read, and the queues whose ranges come after them.
    ranges: Vec<[Vec<u8>; 2]>,
    queues: Vec<u32>,
    /// How much of the present queue nobody pays for, because it stands for its recent tasks.
    free_bytes: u64,
}

struct Payer {
    account: Arc<Account>,
    names: NameSet,
    leases: LeaseTag,
    /// The bytes so far.
    bytes: u64,
}

/// Measures round by round.
pub(crate) async fn measure(service: &Service, monitor: &z4_host::JobMonitor) {
    let mut all = BTreeMap::<ShardId, Census>::new();
    loop {
        let accounts = limited(service);
        let registry = service.handle().registry();
        let task_shards = registry.task_shards().map(|shard| (shard.id, StorageArea::Queues));
        let mut led = Vec::from_iter(
            task_shards.chain(service.key_store().ok().map(|shard| (shard, StorageArea::Keys))),
        );
        led.retain(|(shard, _)| !accounts.is_empty() && service.handle().leads(*shard));

        let began = Instant::now();
        let mut before = std::mem::take(&mut all);
        let mut failure = None;
        for (shard, area) in led {
            let census = std::mem::take(before.entry(shard).or_default());
            match round(service, (shard, area), census, accounts.clone()).await {
                Ok(census) => drop(all.insert(shard, census)),
                Err(error) => failure = Some(format!("cannot measure shard {shard}: {error}")),
            }
        }
        match failure {
            Some(failure) => _ = monitor.record_failure(&failure),
            None => monitor.succeeded(),
        }

        // Numbers that we no longer keep up to date must neither be reported nor stop a schedule.
        for account in &accounts {
            for ledger in account.usage.ledgers.lock().iter_mut() {
                ledger.led.retain(|shard, _| all.contains_key(shard));
            }
        }
        for shard in before.into_keys().filter(|shard| !all.contains_key(shard)) {
            drop(stop_schedules(service, shard, BTreeSet::new()).await);
        }

        // A stall of the host is no reason for a long rest.
        sleep((began.elapsed().min(ROUND) * REST_FACTOR).max(ROUND)).await;
    }
}

async fn round(
    service: &Service,
    (shard, area): (ShardId, StorageArea),
    mut census: Census,
    accounts: Vec<Arc<Account>>,
) -> Result<Census, Error> {
    // A stale view does not wake a shard that is idle.
    let now = Instant::now();
    let viewing = service.handle().router().local.view(z4_host::PoolClaim::NO_USER, shard, Some(Index(0)));
    let (freshness, view) = timeout(DRIVER_TIMEOUT, viewing).await.map_err(|_| Error::Expired)??;
    let state = (freshness.applied, service.0.accounts.table().version);

    let reading = z4_host::run_blocking(move || {
        census.begin_passes(area, &view, &accounts, (state, now))?;
        census.advance((shard, area), &view)?;
        let over_quota = census.queues_over_quota(&accounts);
        Ok::<_, ReplicaFault>((census, over_quota))
    });
    let (mut census, over_quota) = reading.await.map_err(|_| Error::Stopping)??;

    if census.over_quota.as_ref() != Some(&over_quota) {
        stop_schedules(service, shard, over_quota.clone()).await?;
        census.over_quota = Some(over_quota);
    }
    Ok(census)
}

async fn stop_schedules(service: &Service, shard: ShardId, queues: BTreeSet<QueueName>) -> Result<(), Error> {
    let telling = service.handle().router().local.look_at(shard, move |driver| {
        if let Some(tasks) = driver.applied(shard).and_then(|shown| shown.machine.native::<TaskShard>()) {
            tasks.over_quota = queues;
        }
    });
    timeout(DRIVER_TIMEOUT, telling).await.map_err(|_| Error::Expired)?
}

impl Census {
    /// Begins a new pass for each user whose last one has ended and is out of date.
    fn begin_passes(
        &mut self,
        area: StorageArea,
        view: &ReadView,
        accounts: &[Arc<Account>],
        (state, now): (State, Instant),
    ) -> Result<(), ReplicaFault> {
        if self.state.replace(state) != Some(state) && area == StorageArea::Queues {
            self.queues = z4_tasks::queue_numbers(&ViewRows(view))?;
        }

        let mut before = std::mem::take(&mut self.passes);
        let sharing = if area == StorageArea::Keys { accounts.len() } else { 1 };
        for users in accounts.chunks(sharing) {
            let name = if area == StorageArea::Keys { Arc::default() } else { Arc::clone(&users[0].name) };
            let pass = match before.remove(&name) {
                Some(pass) if pass.began_with == state => Pass { began: now, ..pass },
                Some(pass) if !pass.is_done() => pass,
                _ => self.new_pass(area, users, (state, now)),
            };
            self.passes.insert(name, pass);
        }
        Ok(())
    }

    fn new_pass(
        &self,
        area: StorageArea,
        users: &[Arc<Account>],
        (began_with, began): (State, Instant),
    ) -> Pass {
        let payers = Vec::from_iter(users.iter().map(|account| Payer::new(account, area)));
        let names: NameSet = payers.iter().flat_map(|payer| payer.names.ranges().to_vec()).collect();
        let has_keys = area == StorageArea::Keys && !names.is_empty();
        let ranges = if has_keys { z4_kv::footprint(names.ranges()) } else { Vec::new() };
        let queues = self.queues_among(&names).map(|(_, number)| *number).collect();
        Pass { payers, began, began_with, ranges, queues, free_bytes: 0 }
    }

    /// Reads a slice for each pass, and enters the results of those that have ended into the ledgers.
    fn advance(
        &mut self,
        (shard, area): (ShardId, StorageArea),
        view: &ReadView,
    ) -> Result<(), ReplicaFault> {
        let running = self.passes.values().filter(|pass| !pass.is_done()).count();
        let work = (ROUND_WORK / running.max(1)).max(SLICE_WORK_MIN);
        for pass in self.passes.values_mut() {
            match area {
                StorageArea::Queues => pass.read(area, &ViewRows(view), work)?,
                StorageArea::Keys => pass.read(area, &MachineRows(view), work)?,
            }
            if pass.is_done() {
                for Payer { account, bytes, .. } in &pass.payers {
                    account.usage.ledgers.lock()[area as usize].led.insert(shard, (*bytes, pass.began));
                }
            }
        }
        Ok(())
    }

    /// Returns the queues whose schedules must stop. Only a user who could pause them itself has that effect.
    fn queues_over_quota(&self, accounts: &[Arc<Account>]) -> BTreeSet<QueueName> {
        let above = accounts.iter().filter(|account| is_above_hard_limit(account));
        let names = above.filter_map(|account| account.rights.names(Verb::Configure, TargetKind::Queues));
        names.flat_map(|names| self.queues_among(names)).map(|(queue, _)| queue.clone()).collect()
    }

    fn queues_among<'a>(&'a self, names: &'a NameSet) -> impl Iterator<Item = &'a (QueueName, u32)> {
        let before = |name: &[u8]| self.queues.partition_point(|(queue, _)| queue.as_str().as_bytes() < name);
        let ranges = names.ranges().iter();
        ranges.flat_map(move |(from, to)| {
            &self.queues[before(from)..to.as_deref().map_or(self.queues.len(), before)]
        })
    }
}

impl Pass {
    fn is_done(&self) -> bool {
        self.ranges.is_empty() && self.queues.is_empty()
    }

    /// Goes on until the pass is done, or `work` is used up.
    fn read(&mut self, area: StorageArea, rows: &dyn RowReader, mut work: usize) -> Result<(), ReplicaFault> {
        while work > 0 {
            let Some([from, to]) = self.ranges.pop() else {
                let Some(queue) = self.queues.pop() else { break };
                self.ranges = z4_tasks::footprint(rows, queue)?;
                self.free_bytes = z4_tasks::recent_bytes(rows, queue)?;
                self.payers[0].bytes += QUEUE_BYTES;
                continue;
            };

            let mut counted = Ok(());
            rows.scan(&from, Some(&to), &mut |key, value| {
                if work == 0 {
                    self.ranges.push([key.to_vec(), to.clone()]);
                    return false;
                }
                work = work.saturating_sub(ROW_WORK * self.payers.len() + key.len() + value.len());
                counted = self.count(area, key, value);
                counted.is_ok()
            })?;
            counted?;
            work = work.saturating_sub(SEEK_WORK);
        }
        Ok(())
    }

    fn count(&mut self, area: StorageArea, key: &[u8], value: &[u8]) -> Result<(), ReplicaFault> {
        if area == StorageArea::Queues {
            let bytes = (key.len() + value.len()) as u64;
            self.payers[0].bytes += bytes.saturating_sub(self.free_bytes);
            self.free_bytes = self.free_bytes.saturating_sub(bytes);
            return Ok(());
        }
        z4_kv::weigh(key, value, |stored, bytes| {
            for payer in self.payers.iter_mut().filter(|payer| payer.pays_for(stored)) {
                payer.bytes += bytes as u64;
            }
        })
    }
}

impl Payer {
    fn new(account: &Arc<Account>, area: StorageArea) -> Self {
        let realm = if area == StorageArea::Keys { TargetKind::Keys } else { TargetKind::Queues };
        let names = own_names(&account.rights, realm);
        Self { account: Arc::clone(account), names, leases: LeaseTag::of(&account.name), bytes: 0 }
    }

    fn pays_for(&self, stored: RowOwner<'_>) -> bool {
        match stored {
            RowOwner::Key(key) => self.names.contains(key),
            RowOwner::Lease(id) => self.leases.is_on(id.0.cast_signed()),
        }
    }
}
