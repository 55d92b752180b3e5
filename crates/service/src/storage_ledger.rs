//! Estimates what a user stores now, from measurements that are some time old and the writes since then.
//!
//! The estimate errs on the high side: a write counts until a measurement has surely seen it, even if its task is gone.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use z4_types::{HostId, ShardId};

/// About how many bytes the rows of a new task, key or lease have besides what is in its command.
pub(crate) const ROW_OVERHEAD: usize = 64;
/// How long a write counts if no shard has a measurement. Attempts that fail in an outage must not add up for ever.
const UNMEASURED_AGE: Duration = Duration::from_secs(10);
/// How many rounds are remembered. That is enough for a measurement that takes half an hour.
const ROUNDS_MAX: usize = 8_192;

/// Where bytes are stored. Both have a ledger of their own, because they are measured at different speeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StorageArea {
    Queues,
    Keys,
}

/// What a user stores in each [`StorageArea`], as far as this host knows.
pub(crate) type StorageLedgers = [StorageLedger; 2];

/// See the documentation of the module. All numbers are bytes.
#[derive(Default)]
pub(crate) struct StorageLedger {
    /// The newest measurement of each shard that this host leads, and when it began.
    pub(crate) led: BTreeMap<ShardId, (u64, Instant)>,
    /// The newest measurement of each shard, by any host. It stays while the shard has no leader.
    measured: BTreeMap<ShardId, u64>,
    /// All that was written through this host.
    here: u64,
    /// The same for the other hosts, at the last round.
    elsewhere: BTreeMap<HostId, u64>,
    /// All that was written through any host while this one was listening.
    written: u64,
    /// The part of `written` that the measurements include.
    included: u64,
    /// The value of `written` at each round since then.
    rounds: VecDeque<(Instant, u64)>,
}

/// What one host tells the others.
#[derive(Serialize, Deserialize)]
pub(crate) struct UsageReport {
    written: u64,
    /// The bytes in each shard that it leads, and how long ago their measurement began.
    shards: Vec<(ShardId, u64, Duration)>,
}

impl StorageLedger {
    pub(crate) fn measured(&self) -> u64 {
        self.measured.values().sum()
    }

    pub(crate) fn stored(&self) -> u64 {
        self.measured() + self.written - self.included
    }

    pub(crate) fn write(&mut self, bytes: u64) {
        self.here += bytes;
        self.written += bytes;
    }

    pub(crate) fn statement(&self, now: Instant) -> UsageReport {
        let shards = self.led.iter().map(|(shard, (bytes, began))| (*shard, *bytes, now - *began));
        UsageReport { written: self.here, shards: shards.collect() }
    }

    /// Takes the statements of a round. The host is `None` for our own.
    pub(crate) fn hear<'a>(
        &mut self,
        statements: impl Iterator<Item = (Option<&'a HostId>, &'a UsageReport)>,
        asked_at: Instant,
        now: Instant,
    ) {
        let mut oldest = None;
        for (host, statement) in statements {
            if let Some(before) = host.and_then(|host| self.elsewhere.insert(host.clone(), statement.written))
            {
                // After a restart, a host counts from zero.
                self.written += statement.written.saturating_sub(before);
            }
            for &(shard, bytes, age) in &statement.shards {
                self.measured.insert(shard, bytes);
                oldest = oldest.max(Some(age));
            }
        }

        // We do not know to which shard a write has gone, so the slowest measurement decides.
        let age = oldest.unwrap_or(UNMEASURED_AGE);
        while let Some(&(at, written)) = self.rounds.front()
            && at + age <= asked_at
        {
            self.included = written;
            self.rounds.pop_front();
        }
        if self.rounds.len() < ROUNDS_MAX {
            self.rounds.push_back((now, self.written));
        }
    }

    pub(crate) fn retain_shards(&mut self, exists: impl Fn(ShardId) -> bool) {
        self.measured.retain(|shard, _| exists(*shard));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_counts_until_a_later_measurement_and_an_outage_frees_nothing() {
        let began = Instant::now();
        let other = HostId("b".into());
        let round = |ledger: &mut StorageLedger, second, written, measured: Option<(u64, u64)>| {
            let shards =
                Vec::from_iter(measured.map(|(bytes, age)| (ShardId(1), bytes, Duration::from_secs(age))));
            let now = began + Duration::from_secs(second);
            ledger.hear([(Some(&other), &UsageReport { written, shards })].into_iter(), now, now);
            ledger.stored()
        };
        let ledger = &mut StorageLedger::default();
        assert_eq!(round(ledger, 1, 9_000, Some((100, 1))), 100);

        ledger.write(20);
        assert_eq!(round(ledger, 2, 9_003, Some((100, 2))), 123);
        assert_eq!(round(ledger, 60, 9_003, Some((110, 59))), 133, "this one began before the writes");
        assert_eq!(round(ledger, 61, 9_003, Some((115, 1))), 115);

        ledger.write(5);
        assert_eq!(round(ledger, 62, 0, None), 120);
        assert_eq!(round(ledger, 600, 0, None), 115);
    }
}
