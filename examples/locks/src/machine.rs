//! The state machine: a table of locks, each with a version that grows with every change.
//!
//! A client reads a lock, and then asks to change it from the version that it has read. If somebody else was faster,
//! it gets the current lock instead. The version is also the *fencing token*: a later holder always has a larger one.
//! So the row of a lock is never deleted.

use serde::{Deserialize, Serialize};
use z4_embed::{Context, Fault, Table, Time, Typed};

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
    holder: String,
    /// When the lock expires, in the elapsed time of the shard. Setting a clock does not change that time.
    until_ms: u64,
}

impl Typed for Locks {
    type Command = (String, Claim);
    /// The changed lock, or the current one if the claim is refused.
    type Answer = Result<Lock, Lock>;
    type Query = String;
    type Reply = Lock;
    type Event = Lock;

    fn apply(
        &self,
        context: &mut Context<'_, Lock>,
        (name, claim): Self::Command,
    ) -> Result<Self::Answer, Fault> {
        let current = self.query(&context.table(), name)?;
        if current.version != claim.version || current.holder.as_ref().is_some_and(|it| *it != claim.holder) {
            return Ok(Err(current));
        }
        let until_ms = context.at.time.elapsed.0 + u64::from(claim.ttl_ms);
        // The floor keeps tokens from repeating after a restore.
        let row = Row { version: current.version.max(context.at.floor) + 1, holder: claim.holder, until_ms };
        context.put(&current.name, &row)?;
        let lock = row.into_lock(current.name, context.at.time);
        context.emit(lock.clone());
        Ok(Ok(lock))
    }

    fn query(&self, table: &Table<'_>, name: String) -> Result<Lock, Fault> {
        Ok(table.get::<Row>(&name)?.unwrap_or_default().into_lock(name, table.now))
    }
}

impl Row {
    fn into_lock(self, name: String, now: Time) -> Lock {
        Lock { name, version: self.version, holder: (now.elapsed.0 < self.until_ms).then_some(self.holder) }
    }
}

#[cfg(test)]
mod tests {
    use z4_embed::{At, MemoryStore, Millis};

    use super::*;

    #[test]
    fn an_expired_lock_goes_to_the_next_holder_with_a_larger_token() {
        let mut rows = MemoryStore::new();
        let mut claim = |now_ms, holder: &str, version| {
            let at = At { time: Time::new(Millis(now_ms), 0), ..At::default() };
            let claim = Claim { holder: holder.into(), version, ttl_ms: 100 };
            let answer =
                Locks.apply(&mut Context::new(&mut rows, at), ("door".into(), claim)).expect("no fault");
            answer.map(|lock| lock.version).map_err(|lock| lock.version)
        };
        assert_eq!(claim(0, "ann", 0), Ok(1));
        assert_eq!(claim(50, "ann", 1), Ok(2), "she renews it");
        assert_eq!(claim(149, "bob", 2), Err(2), "it is held");
        assert_eq!(claim(150, "bob", 2), Ok(3));
        assert_eq!(claim(900, "ann", 2), Err(3), "it is free, but her version is old");
    }
}
