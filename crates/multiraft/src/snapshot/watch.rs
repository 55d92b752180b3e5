//! Notices snapshots that are stuck or keep starting again.
//!
//! Each attempt ends cleanly and is followed by another, so no single one shows that a replica never catches up. This
//! record outlives the attempts. The sender keeps one, and so does the receiver, whose senders may change.

use std::collections::BTreeMap;

use z4_types::ShardId;

use crate::outgoing::OutgoingMessages;

/// A transfer is stuck after this many ticks without a new chunk. Four windows pass a link of 8 Mbit/s in half of that.
const STUCK_TICKS: u32 = 200;
/// A restart or an election explains a second attempt, but not a third one.
const ATTEMPTS_MAX: u32 = 2;
/// A warning outlasts its attempt by this many ticks, which bridges the gap before the next one.
const GAP_TICKS: u32 = 5;
/// An attempt counts as a repetition if it begins within this many ticks of the last one's end.
const FORGET_TICKS: u32 = 1_200;
/// A refusal of the disk is shown for this many ticks. The next attempt comes sooner.
const REFUSAL_TICKS: u32 = 100;

#[derive(Default)]
pub(crate) struct SnapshotWatch {
    /// By shard and receiving replica.
    transfers: BTreeMap<(ShardId, u64), Transfer>,
    /// The receiving replicas whose disk has refused their snapshot, and the ticks since then.
    refusals: BTreeMap<(ShardId, u64), u32>,
}

#[derive(Default)]
struct Transfer {
    attempts: u32,
    /// How far the current attempt has come.
    position: u32,
    stuck_ticks: u32,
    /// Ticks since an attempt was last running.
    absent_ticks: u32,
}

impl SnapshotWatch {
    pub(crate) fn began(&mut self, shard: ShardId, to: u64) {
        let transfer = self.transfers.entry((shard, to)).or_default();
        transfer.attempts += 1;
        transfer.position = 0;
        transfer.absent_ticks = 0;
    }

    /// Notes that an attempt is running at this tick. Without a `position`, no progress is expected.
    pub(crate) fn running(&mut self, shard: ShardId, to: u64, position: Option<u32>) {
        let Some(transfer) = self.transfers.get_mut(&(shard, to)) else { return };
        let is_stuck = position.is_some_and(|position| position <= transfer.position);
        transfer.stuck_ticks = if is_stuck { transfer.stuck_ticks.saturating_add(1) } else { 0 };
        transfer.position = transfer.position.max(position.unwrap_or(0));
        transfer.absent_ticks = 0;
    }

    pub(crate) fn refused(&mut self, shard: ShardId, to: u64) {
        self.refusals.insert((shard, to), 0);
    }

    pub(crate) fn installed(&mut self, shard: ShardId, to: u64) {
        self.refusals.remove(&(shard, to));
    }

    pub(crate) fn tick(&mut self) {
        self.transfers.retain(|_, transfer| {
            transfer.absent_ticks += 1;
            transfer.absent_ticks < FORGET_TICKS
        });
        self.refusals.retain(|_, ticks| {
            *ticks += 1;
            *ticks < REFUSAL_TICKS
        });
    }

    /// Both ends write the same sentences, so that `status` shows each once.
    pub(crate) fn warnings(&self, post: &OutgoingMessages) -> Vec<(ShardId, String)> {
        let troubled = self.transfers.iter().filter_map(|(key, transfer)| Some((key, transfer.trouble()?)));
        let refusal = "cannot be stored; check that host's disk, free space, inodes and quotas";
        let refused = self.refusals.keys().map(|key| (key, refusal));

        let describe = |(&(shard, to), trouble): (&(ShardId, u64), &str)| {
            Some((shard, format!("the snapshot for host {} {trouble}", post.host_of(shard, to)?)))
        };
        troubled.chain(refused).filter_map(describe).collect()
    }
}

impl Transfer {
    fn trouble(&self) -> Option<&'static str> {
        if self.absent_ticks > GAP_TICKS {
            None
        } else if self.stuck_ticks >= STUCK_TICKS {
            Some("makes no progress; check that host's disk and network")
        } else if self.attempts > ATTEMPTS_MAX {
            Some("keeps restarting; check that its network link is faster than the shard's write rate")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use z4_types::HostId;

    use super::*;

    #[test]
    fn a_third_attempt_and_a_refusal_are_named_until_the_transfer_has_ended() {
        let shard = ShardId(1);
        let mut post = OutgoingMessages::default();
        post.set_routes(shard, &[(2, HostId("b".into()))].into());
        let mut watch = SnapshotWatch::default();

        for warnings in [0, 0, 1] {
            watch.began(shard, 2);
            for position in 0..2 * STUCK_TICKS {
                watch.tick();
                watch.running(shard, 2, Some(position));
            }
            assert_eq!(watch.warnings(&post).len(), warnings);
        }
        watch.refused(shard, 2);
        assert_eq!(watch.warnings(&post).len(), 2);

        watch.installed(shard, 2);
        (0..=GAP_TICKS).for_each(|_| watch.tick());
        assert_eq!(watch.warnings(&post), []);
    }
}
