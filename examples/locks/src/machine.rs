//! The state machine: a table of locks, each with a version that grows with every change.
//!
//! A client reads a lock, and then asks to change it from the version that it has read. If somebody else was faster,
//! it gets the current lock instead. The version is also the *fencing token*: a later holder always has a larger one.
//! So the row of a lock is never deleted.
//!
//! An alarm releases a lock whose time is over. Only comparing times would also end locks during an outage.

use serde::{Deserialize, Serialize};
use z4_embed::{CommandContext, DurationMs, LeaderTime, Millis, ReplicaFault, TableReader, TypedMachine};

/// How long holders have after an outage to renew their locks.
const GRACE: DurationMs = DurationMs(2_000);

/// The table of locks. All of its state is in rows.
pub(crate) struct Locks;

/// A lock as clients see it. One that was never taken has version 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lock {
    pub(crate) name: String,
    pub(crate) version: u64,
    pub(crate) holder: Option<String>,
}

/// Takes or renews a lock for `ttl_ms`, or releases it if that is 0.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Claim {
    pub(crate) holder: String,
    /// The version that the client has seen.
    pub(crate) version: u64,
    pub(crate) ttl_ms: u32,
}

#[derive(Default, Serialize, Deserialize)]
struct Row {
    version: u64,
    holder: Option<String>,
    /// When the lock expires, in the elapsed time of the shard. Setting a clock does not change that time.
    until_ms: u64,
}

impl TypedMachine for Locks {
    type Command = (String, Claim);
    /// The changed lock, or the current one if the claim is refused.
    type Answer = Result<Lock, Lock>;
    type Query = String;
    type Reply = Lock;
    type Event = Lock;

    fn apply(
        &self,
        context: &mut CommandContext<'_, Lock>,
        (name, claim): Self::Command,
    ) -> Result<Self::Answer, ReplicaFault> {
        let old = context.get::<Row>(format!("lock/{name}"))?.unwrap_or_default();
        if old.version != claim.version || old.holder.as_ref().is_some_and(|it| *it != claim.holder) {
            return Ok(Err(old.into_lock(name)));
        }

        // The floor keeps tokens from repeating after a restore.
        let version = old.version.max(context.at.floor) + 1;
        let until_ms = context.at.time.elapsed.0 + u64::from(claim.ttl_ms);
        let row = Row { version, holder: (claim.ttl_ms > 0).then(|| claim.holder.clone()), until_ms };
        context.put(format!("lock/{name}"), &row)?;

        // The alarm will propose this release. If a renewal comes first, its version is old and it is refused.
        context.delete(format!("until/{:020}/{name}", old.until_ms));
        if row.holder.is_some() {
            let release = (&name, Claim { version, ttl_ms: 0, ..claim });
            context.put(format!("until/{until_ms:020}/{name}"), &(until_ms, release))?;
        }

        let lock = row.into_lock(name);
        context.emit(lock.clone());
        Ok(Ok(lock))
    }

    fn query(&self, table: &TableReader<'_>, name: String) -> Result<Lock, ReplicaFault> {
        Ok(table.get::<Row>(format!("lock/{name}"))?.unwrap_or_default().into_lock(name))
    }

    fn alarm(
        &self,
        table: &TableReader<'_>,
        lead: &LeaderTime,
    ) -> Result<Option<(Millis, Self::Command)>, ReplicaFault> {
        let first = table.range::<(u64, Self::Command)>(b"until/", Some(b"until0"), 1)?.pop();
        Ok(first.map(|(_, (until_ms, release))| (Millis(until_ms).max(lead.since + GRACE), release)))
    }
}

impl Row {
    fn into_lock(self, name: String) -> Lock {
        Lock { name, version: self.version, holder: self.holder }
    }
}

#[cfg(test)]
mod tests {
    use z4_embed::{LogPosition, MemoryStore, ShardTime};

    use super::*;

    #[test]
    fn a_lock_outlives_an_outage_and_then_goes_to_the_next_holder_with_a_larger_token() {
        let mut rows = MemoryStore::new();
        let mut claim = |now_ms, serves_since, holder: &str, version| {
            let lead = LeaderTime { now: ShardTime::new(Millis(now_ms), 0), since: Millis(serves_since) };
            let context =
                &mut CommandContext::new(&mut rows, LogPosition { time: lead.now, ..LogPosition::default() });
            let alarm = Locks.alarm(&context.table(), &lead).expect("no fault");
            if let Some((_, release)) = alarm.filter(|(at, _)| at.0 <= now_ms) {
                Locks.apply(context, release).expect("no fault").expect("is released");
            }
            let claim = Claim { holder: holder.into(), version, ttl_ms: 5_000 };
            let answer = Locks.apply(context, ("door".into(), claim)).expect("no fault");
            answer.map(|lock| lock.version).map_err(|lock| lock.version)
        };
        assert_eq!(claim(0, 0, "ann", 0), Ok(1));
        assert_eq!(claim(9_000, 9_000, "bob", 1), Err(1), "she could not renew it");
        assert_eq!(claim(10_000, 9_000, "ann", 1), Ok(2), "now she does");
        assert_eq!(claim(14_999, 9_000, "bob", 2), Err(2), "it is held");
        assert_eq!(claim(15_000, 9_000, "bob", 3), Ok(4));
        assert_eq!(claim(90_000, 9_000, "ann", 2), Err(5), "it is free, but her version is old");
    }
}
