//! Idle shards hibernate, and wake up whenever they have to.

use super::*;

/// The longest election timeout, and one tick for the heartbeat that came last.
const TIMEOUT_TICKS: u64 = 16;

impl Cluster {
    /// Returns three hosts whose shard hibernates, its leader, and its followers.
    fn hibernating() -> (Self, u64, Vec<u64>) {
        let mut cluster = Self::new(3, &[1, 2, 3]);
        cluster.write("a", 1, &[1, 2, 3]);
        cluster.rounds_until("all hibernate", Self::all_hibernate);
        let leader = cluster.wait_for_leader();
        (cluster, leader, (1..=3).filter(|id| *id != leader).collect())
    }

    fn all_hibernate(&self) -> bool {
        self.hosts.iter().all(|(id, host)| self.down.contains(id) || host.driver.is_hibernating(SHARD))
    }

    fn ticks(&self) -> u64 {
        self.clock.0.load(Relaxed) / TICK_MS
    }
}

#[test]
fn an_idle_shard_keeps_its_leader_without_ticks_and_answers_without_waiting_for_one() {
    let (mut cluster, leader, _) = Cluster::hibernating();
    let until = cluster.ticks() + 300;
    cluster.rounds_until("time has passed", |cluster| {
        assert!(cluster.all_hibernate());
        cluster.ticks() >= until
    });
    let seen = Arc::new(AtomicU64::new(0));
    for input in [ShardRequest::Write(SHARD, Name(Bytes::from("b"))), ShardRequest::Read(SHARD, count(&seen))]
    {
        cluster.host(leader).driver.input(input);
        (0..4).for_each(|_| cluster.round());
    }
    assert_eq!(seen.load(Relaxed), 2);
}

#[test]
fn followers_notice_a_dead_leader_within_the_usual_timeout() {
    let (mut cluster, leader, followers) = Cluster::hibernating();
    let died = cluster.ticks();
    cluster.down.insert(leader);
    cluster.rounds_until("it is noticed", |cluster| {
        followers.iter().all(|id| cluster.members(*id).leader != leader)
    });
    assert!(cluster.ticks() - died <= TIMEOUT_TICKS, "after {} ticks", cluster.ticks() - died);
    cluster.write("b", 1, &followers);
    cluster
        .rounds_until("a leader without a majority steps down", |cluster| !cluster.members(leader).leading);
}

#[test]
fn followers_wake_up_if_their_leader_is_gone_although_its_host_is_alive() {
    let (mut cluster, leader, followers) = Cluster::hibernating();
    cluster.host(leader).driver.remove(SHARD);
    cluster.rounds_until("a new leader", |cluster| followers.iter().any(|id| cluster.members(*id).leading));
}

#[test]
fn a_write_whose_messages_were_lost_is_sent_again() {
    let (mut cluster, leader, _) = Cluster::hibernating();
    cluster.host(leader).driver.input(ShardRequest::Write(SHARD, Name(Bytes::from("b"))));
    drop(cluster.host(leader).work());
    cluster.rounds_until("all have it", |cluster| {
        cluster.hosts.values().all(|host| host.applied.load(Relaxed) == 2)
    });
}

#[test]
fn a_shard_hibernates_without_a_dead_follower_which_later_catches_up_without_a_snapshot() {
    let (mut cluster, leader, followers) = Cluster::hibernating();
    cluster.down.insert(followers[0]);
    cluster.write("b", 2, &[leader, followers[1]]);
    cluster.host(leader).driver.want_checkpoint();
    cluster.rounds_until("the others hibernate", Cluster::all_hibernate);
    assert_eq!(cluster.members(leader).progress.iter().filter(|peer| peer.recent_active).count(), 2);
    cluster.down.clear();
    cluster
        .rounds_until("it has caught up", |cluster| cluster.digests().len() == 1 && cluster.all_hibernate());
    assert_eq!(cluster.hosts[&followers[0]].applied.load(Relaxed), 3, "it got entries");
}
