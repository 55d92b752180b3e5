//! Keeps repeated appends from flooding a slow link.
//!
//! Until a leader knows where a follower's log ends, it *probes*: it sends one append, and repeats it after each
//! heartbeat. Heartbeats have their own lane, so they are answered while the first copy still waits behind other data.
//! Five copies of a large entry each second can be more than the link carries.

use std::collections::BTreeMap;

use z4_consensus::Message;
use z4_types::{Index, ShardId};

/// A probe is repeated only after the time that it would need at this rate, about 1 Mbit/s.
const BYTES_PER_TICK: usize = 16 << 10;
/// This bounds the delay if a probe was really lost.
const PAUSE_TICKS_MAX: usize = 50;

/// The large probes that may still be on their way, by shard, receiver and first entry, with the ticks left.
#[derive(Default)]
pub(super) struct ProbePacer(BTreeMap<(ShardId, u64, Index), usize>);

impl ProbePacer {
    /// Returns whether to send this message to a follower that is being probed.
    pub(super) fn admits(&mut self, shard: ShardId, message: &Message) -> bool {
        let Some((first, bytes)) = message.appended() else { return true };
        let key = (shard, message.to(), first);
        let pause_ticks = PAUSE_TICKS_MAX.min(bytes / BYTES_PER_TICK);
        if pause_ticks <= 1 {
            return true;
        }

        let is_new = !self.0.contains_key(&key);
        self.0.entry(key).or_insert(pause_ticks);
        is_new
    }

    pub(super) fn tick(&mut self) {
        self.0.retain(|_, ticks| {
            *ticks -= 1;
            *ticks > 0
        });
    }
}
