//! The memory for responses that clients have not read yet: pages of the history, snapshots and observed leaders.
//!
//! It comes from the pool `stream_bytes`, which task workers need too. A client decides how fast it reads, so all
//! streams of this door together may take only half of that pool.
//!
//! # Invariants
//! - However many clients read slowly or not at all, workers can still connect (P18).
//! - While that half is short of room, no client keeps its memory for longer than [`STALL_MAX`] without reading.
//! # Not here
//! - Live events, which all streams share: `watch_hub.rs`.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;
use z4_host::{PoolClaim, ResourcePool};
use z4_service::{PoolKind, PoolPermit, Service};
use z4_types::{ErrorKind, Failure};

use crate::failures;

/// How long a client may take for one message. That is enough for the largest fragment at 100 kB/s.
const STALL_MAX: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 20 });

/// How much of its share of this door's part a user may take. A full share would leave too little for one snapshot.
const SHARE_PERCENT: usize = 75;

/// The host's pool, and this door's part of it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct StreamMemory {
    pools: [ResourcePool; 2],
}

/// Memory that is taken from both pools, until this is dropped.
pub(crate) struct StreamPermit([PoolPermit; 2]);

impl StreamMemory {
    pub(crate) fn new(service: &Service) -> Self {
        let host = service.pool(PoolKind::StreamMemory).clone();
        let door = ResourcePool::new(PoolKind::StreamMemory, host.size() / 2);
        Self { pools: [host, door] }
    }

    /// Returns the most that one stream may take. More than a user's share would wait forever.
    pub(crate) fn permit_bytes_max(&self) -> usize {
        self.pools[0].size() / 4
    }

    pub(crate) fn has_room(&self, claim: PoolClaim, bytes: usize) -> bool {
        let [host, door] = &self.pools;
        host.has_room(claim, bytes) && door.has_room_within(claim, bytes, share_percent(claim))
    }

    /// Takes `bytes` at once.
    ///
    /// # Errors
    /// `Overloaded` if there is no room.
    pub(crate) fn take(&self, claim: PoolClaim, bytes: usize) -> Result<StreamPermit, Failure> {
        let [host, door] = &self.pools;
        let mut permits = [host.take(claim, bytes)?, door.nothing(claim)];
        permits[1].grow_within(bytes, share_percent(claim))?;
        Ok(StreamPermit(permits))
    }

    /// Waits for room in the channel of a stream that holds a permit. Returns None if the client has disconnected.
    ///
    /// # Errors
    /// `Unavailable` if the client is not reading, and another stream may need its memory.
    pub(crate) async fn reserve<'c, T>(
        &self,
        claim: PoolClaim,
        channel: &'c mpsc::Sender<T>,
    ) -> Result<Option<mpsc::Permit<'c, T>>, Failure> {
        loop {
            if let Ok(slot) = timeout(STALL_MAX, channel.reserve()).await {
                return Ok(slot.ok());
            }
            if !self.has_room(claim, self.permit_bytes_max()) {
                let what = "the stream was not being read while the host was short of memory; open it again";
                return Err(failures::failure(ErrorKind::Unavailable, what));
            }
        }
    }
}

/// On an open cluster, there is no other user to leave room for.
fn share_percent(claim: PoolClaim) -> usize {
    if claim.user == PoolClaim::NO_USER.user { 100 } else { SHARE_PERCENT }
}

impl StreamPermit {
    /// Gives back all that exceeds `bytes`.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        for permit in &mut self.0 {
            permit.shrink(permit.amount().saturating_sub(bytes));
        }
    }
}
