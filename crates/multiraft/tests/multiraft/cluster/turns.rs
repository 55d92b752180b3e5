//! What can happen to a replica while a long turn has its machine.

use super::*;

impl Host {
    pub(super) fn take_turns(&mut self) {
        while let Some(turn) = self.driver.next_turn(false) {
            self.turn = Some(turn);
            if !self.is_slow {
                self.end_turn();
            }
        }
    }

    fn end_turn(&mut self) {
        let mut turn = self.turn.take().expect("a turn has begun");
        turn.run(&|| false);
        turn.is_long = std::mem::take(&mut self.is_slow);
        self.driver.turn_done(turn).expect("goes on");
    }
}

/// Returns a cluster and its leader, which has begun a turn with the first value.
fn with_busy_leader() -> (Cluster, u64) {
    let mut cluster = Cluster::new(3, &[1, 2, 3]);
    for host in cluster.hosts.values_mut() {
        host.driver.use_turns();
    }
    let leader = cluster.wait_for_leader();
    begin_turn(&mut cluster, leader, "first");
    (cluster, leader)
}

fn begin_turn(cluster: &mut Cluster, leader: u64, value: &'static str) {
    cluster.host(leader).is_slow = true;
    cluster.host(leader).driver.input(ShardRequest::Write(SHARD, Name(value.into())));
    cluster.rounds_until("a turn has begun", |cluster| cluster.hosts[&leader].turn.is_some());
}

fn pass_seconds(cluster: &mut Cluster, seconds: u64) {
    let until_ms = cluster.clock.0.load(Relaxed) + seconds * 1_000;
    cluster.rounds_until("the time has passed", |cluster| cluster.clock.0.load(Relaxed) >= until_ms);
}

#[test]
fn a_busy_leader_stays_the_leader_and_serves_what_has_waited() {
    let (mut cluster, leader) = with_busy_leader();
    let seen = [(); 2].map(|()| Arc::new(AtomicU64::new(0)));
    let driver = &mut cluster.host(leader).driver;
    driver.input(ShardRequest::Write(SHARD, Name("second".into())));
    driver.input(ShardRequest::Read(SHARD, count(&seen[0])));
    driver.read_stale(SHARD, count(&seen[1]));

    pass_seconds(&mut cluster, 10);
    assert!(cluster.members(leader).leading);
    assert_eq!(cluster.host(leader).driver.slow().collect::<Vec<_>>(), [(SHARD, 10)]);

    cluster.host(leader).end_turn();
    pass_seconds(&mut cluster, 1);
    assert_eq!(seen.map(|seen| seen.load(Relaxed)), [1, 1]);
    assert_eq!(cluster.shown(leader).map(|(values, _)| values), Some(2));
    assert_eq!(cluster.digests().len(), 1);
}

#[test]
fn a_busy_replica_can_lose_the_leadership_and_get_a_snapshot() {
    let (mut cluster, busy) = with_busy_leader();
    let others: Vec<u64> = (1..=3).filter(|id| *id != busy).collect();
    cluster.down.insert(busy);
    cluster.write("later", 50, &others);
    for id in others {
        cluster.host(id).driver.want_checkpoint();
    }
    pass_seconds(&mut cluster, 1);
    cluster.down.clear();
    pass_seconds(&mut cluster, 5);

    cluster.host(busy).end_turn();
    cluster.rounds_until("it has caught up", |cluster| cluster.digests().len() == 1);
    assert_eq!(cluster.shown(busy).map(|(values, _)| values), Some(51));
    assert_eq!(cluster.host(busy).applied.load(Relaxed), 1, "the others came with the snapshot");
}

#[test]
fn a_checkpoint_can_end_during_a_turn_and_one_that_was_missed_is_made_up_for() {
    for succeeds in [true, false] {
        let (mut cluster, leader) = with_busy_leader();
        let host = cluster.host(leader);
        host.end_turn();
        host.driver.want_checkpoint();
        let frozen = host.driver.checkpoint_due().expect("the value is only in memory");
        begin_turn(&mut cluster, leader, "second");

        let host = cluster.host(leader);
        let done = succeeds.then(|| host.store.checkpoint(&frozen).expect("writes"));
        host.driver.checkpointed(frozen, done.as_ref()).expect("goes on");
        host.driver.want_checkpoint();
        pass_seconds(&mut cluster, 3);

        cluster.host(leader).end_turn();
        pass_seconds(&mut cluster, 1);
        let on_disk = cluster.host(leader).store.checkpointed(SHARD);
        assert!(["first", "second"].iter().all(|key| on_disk.get(key.as_bytes()).expect("reads").is_some()));
        assert_eq!(cluster.host(leader).driver.unwritten_bytes(), 0);
    }
}

#[test]
fn a_replica_that_is_removed_during_a_turn_gets_no_successor_before_the_turn_is_back() {
    let (mut cluster, leader) = with_busy_leader();
    let host = cluster.host(leader);
    host.driver.remove(SHARD);
    host.work();
    assert!(host.driver.is_removing(SHARD));
    host.end_turn();
    assert!(!host.driver.is_removing(SHARD));
}
