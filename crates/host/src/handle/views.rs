//! Views that a door keeps for a while and reads on its own threads, as the SQL door does.
//!
//! Other reads get a view, read one page, and give the view back. A query reads many pages, and all must show the same
//! state. So here the caller gets the view itself.
//!
//! # Caveats
//! - A view keeps memory and pages of the database file in use. The caller must limit how many it holds, and how long.

use z4_multiraft::{Input, StateMachine as _};
use z4_store::View;
use z4_tasks::{Fault, Machine};
use z4_types::{Index, ShardId};

use super::Handle;
use super::reads::storage;
use super::stale::{Freshness, applied};
use crate::error::Error;
use crate::machine::{HostMachine, read};
use crate::rows::RowsRef;
use crate::shard::reply;

impl Handle {
    /// Returns a view of a shard that this host leads. It has all changes that were confirmed before the call.
    ///
    /// # Errors
    /// As [`Handle::create`].
    pub async fn take_view(&self, shard: ShardId) -> Result<(Freshness, View), Error> {
        let _permit = self.permit(0)?;
        let (reply, answer) = reply(Some);
        let read = read(shard, reply, |shown| {
            let (applied, time) = (shown.store.meta().applied, shown.machine.time().wall);
            Ok(Ok((Freshness { applied, time, now: shown.now.wall }, shown.store.view()?)))
        });
        self.shared.runner.send(Input::Read(shard, read));
        answer.await.unwrap_or(Err(Error::Stopping))
    }

    /// Returns a view of what the replica on this host has applied.
    ///
    /// # Errors
    /// As [`Handle::get_stale`].
    pub async fn take_stale_view(&self, shard: ShardId) -> Result<(Freshness, View), Error> {
        let _permit = self.permit(0)?;
        let (reply, answer) = reply(Some);
        self.shared.runner.look(move |driver| {
            reply(applied(driver, shard, Index(0)).and_then(|(freshness, shown)| {
                let view = shown.store.view().map_err(|e| Error::Storage(e.kind(), e.to_string()))?;
                Ok((freshness, view))
            }));
        });
        answer.await.unwrap_or(Err(Error::Stopping))
    }

    /// Looks at the state machine of this host's replica, for things that a view does not have, such as the settings
    /// in effect. `look` runs on the driver's thread, so it must be quick.
    ///
    /// # Errors
    /// As [`Handle::get_stale`].
    pub async fn look_at_tasks<T: Send + 'static>(
        &self,
        shard: ShardId,
        look: impl FnOnce(&Machine, &RowsRef<'_>) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        let _permit = self.permit(0)?;
        let (reply, answer) = reply(Some);
        self.shared.runner.look(move |driver| {
            reply(applied(driver, shard, Index(0)).and_then(|(_, shown)| match shown.machine {
                HostMachine::Tasks(tasks) => look(tasks.machine(), &RowsRef(shown.store)).map_err(storage),
                HostMachine::Other(_) => Err(Error::NoSuchShard(shard)),
            }));
        });
        answer.await.unwrap_or(Err(Error::Stopping))
    }
}
