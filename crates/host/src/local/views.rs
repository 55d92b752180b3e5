//! Frozen views of the replicas on this host, for reads that take long. They are read on another thread, so that nobody
//! has to wait for them.
//!
//! A *stale* read shows what the replica has applied, without asking the leader. Everything that is applied is
//! committed, so it shows a state that was once true. It works without a majority, even on a host that is cut off.
//!
//! # Invariants
//! - A replica that has no complete data, because it waits for a snapshot or is installing one, refuses stale reads.
//! # Caveats
//! - After a restart, a replica continues from its last checkpoint until it learns what is committed. So its index
//!   can go back.

use std::sync::Arc;

use tokio::sync::oneshot;
use z4_multiraft::{AppliedState, Driver, RefusalReason, StateMachine as _};
use z4_store::ReadView;
use z4_types::{Index, Millis, ShardId};

use super::LocalReplicas;
use crate::error::Error;
use crate::machine::{HostMachine, HostRead, read, reply};
use crate::pool::PoolClaim;
use crate::pools::PoolKind;

/// Which state of the shard a read has returned, and how old it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadFreshness {
    /// The log index of the state. The state includes all entries up to this one, and none after it.
    pub applied: Index,
    /// The wall time of the last entry up to that index, or 0 if there is none. If nothing happens in the shard,
    /// this time is old although the replica is up to date.
    pub time: Millis,
    /// The current wall time of this host. It decides which tasks are due.
    pub now: Millis,
}

impl LocalReplicas {
    /// Returns a view of a shard. It has all changes that were confirmed before the call, unless `stale` names the
    /// entry that the replica must have applied. The caller must limit how many views it holds, and for how long.
    ///
    /// # Errors
    /// `NotLeader`, or for a stale view `NoReplica` and `Behind`. `Overloaded`, `Stopping`, `Storage`.
    pub async fn view(
        &self,
        claim: PoolClaim,
        shard: ShardId,
        stale: Option<Index>,
    ) -> Result<(ReadFreshness, ReadView), Error> {
        let permit = self.reserve(claim, 0)?;
        let take = move |shown: AppliedState<'_, HostMachine>| {
            drop(permit);
            Ok((ReadFreshness::of(&shown), shown.store.view()?))
        };
        let Some(at_least) = stale else {
            let (reply, answer) = reply();
            self.read(shard, read(shard, reply, |shown| take(shown).map(Ok)));
            return answer.await.unwrap_or(Err(Error::Stopping));
        };
        self.read_stale(shard, at_least, move |_, shown| Ok(take(shown)?)).await
    }

    /// Calls `read` with what the replica has applied, in the next turn of its shard, unless the caller has gone by
    /// then. The shard waits meanwhile.
    ///
    /// # Errors
    /// Those of [`applied`] and of `read`, and `Stopping`.
    pub async fn read_stale<T: Send + 'static>(
        &self,
        shard: ShardId,
        at_least: Index,
        read: impl FnOnce(ReadFreshness, AppliedState<'_, HostMachine>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        self.send_stale(shard, at_least, move |shown| {
            if !reply.is_closed() {
                drop(reply.send(shown.and_then(|shown| read(ReadFreshness::of(&shown), shown))));
            }
        });
        answer.await.unwrap_or(Err(Error::Stopping))
    }

    pub(super) fn send_stale(
        &self,
        shard: ShardId,
        at_least: Index,
        read: impl FnOnce(Result<AppliedState<'_, HostMachine>, Error>) + Send + 'static,
    ) {
        let read: HostRead = Box::new(move |shown| {
            read(match shown {
                Ok(shown) => not_behind(shown, at_least),
                Err(RefusalReason::Stopped) => Err(Error::ReplicaStopped(shard)),
                Err(_) => Err(Error::NoReplica(shard)),
            });
            Ok(())
        });
        self.runner.look(move |driver| driver.read_stale(shard, read));
    }

    /// Takes a [`LocalReplicas::view`], and gives it to `read` on another thread. If this future is dropped, the
    /// reads of the view fail, so that `read` ends soon.
    ///
    /// # Errors
    /// Those of the view, and of `read`.
    pub async fn read_view<T: Send + 'static>(
        &self,
        claim: PoolClaim,
        shard: ShardId,
        stale: Option<Index>,
        read: impl FnOnce(ReadFreshness, &ReadView) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.reserve(claim, 0)?;
        let turn = self.pools[PoolKind::Views].turn(claim).await;
        let (freshness, view) = self.view(claim, shard, stale).await?;
        let waiting = Arc::new(());
        let view = view.for_caller(Arc::downgrade(&waiting));
        let reading = crate::blocking::run_blocking(move || {
            // The thread keeps these while it reads, even if the caller has stopped waiting.
            let _held = (permit, turn);
            read(freshness, &view)
        });
        reading.await.unwrap_or(Err(Error::Stopping))
    }
}

impl ReadFreshness {
    fn of(shown: &AppliedState<'_, HostMachine>) -> Self {
        Self { applied: shown.store.meta().applied, time: shown.machine.time().wall, now: shown.now.wall }
    }
}

/// Returns the state that this host's replica of `shard` has applied, and how fresh it is. Call it in
/// [`LocalReplicas::look_at`].
///
/// # Errors
/// `NoReplica`, `ReplicaStopped`, or `Behind` if the replica has not applied `at_least`.
pub fn applied(
    driver: &mut Driver<HostMachine>,
    shard: ShardId,
    at_least: Index,
) -> Result<(ReadFreshness, AppliedState<'_, HostMachine>), Error> {
    if driver.is_stopped(shard) {
        return Err(Error::ReplicaStopped(shard));
    }
    let shown = not_behind(driver.applied(shard).ok_or(Error::NoReplica(shard))?, at_least)?;
    Ok((ReadFreshness::of(&shown), shown))
}

fn not_behind(
    shown: AppliedState<'_, HostMachine>,
    at_least: Index,
) -> Result<AppliedState<'_, HostMachine>, Error> {
    let applied = shown.store.meta().applied;
    if applied < at_least {
        return Err(Error::Behind { shard: shown.store.id(), applied, at_least });
    }
    Ok(shown)
}
