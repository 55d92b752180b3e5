//! Tests of which leases the leader spares, and of what it tells managed consumers (ADR-0032).

use std::assert_matches;

use z4_tasks::{LeaseOwner, RevocationReason};
use z4_types::limits::{CONSUMER_ABSENCE_MS, OUTAGE_GRACE_MS, TIME_LIMIT_SLACK_MS};

use super::*;

const GRACE: DurationMs = DurationMs(OUTAGE_GRACE_MS);
const MOMENT: DurationMs = DurationMs(1);

fn managed(owner: u64) -> ConsumerOptions {
    ConsumerOptions { owner: LeaseOwner(owner), is_managed: true, ..ConsumerOptions::default() }
}

impl Rig {
    fn leased(&self) -> u64 {
        self.shard.machine().totals().leased
    }

    /// Lets time pass, with a turn for the leader in each second.
    fn serve_for(&mut self, ms: u64) {
        for _ in 0..ms / 1_000 {
            self.pass(DurationMs(1_000));
        }
        self.pass(DurationMs(ms % 1_000));
    }

    /// A replica that has followed the log becomes the leader, after a time without one.
    fn fail_over(&mut self, outage: DurationMs) {
        self.shard.follow();
        self.now = self.now + outage;
        self.shard.lead();
        self.rest();
    }

    /// Checks that the leases last for exactly this much longer.
    fn leases_end_after(&mut self, span: DurationMs) {
        let before = self.leased();
        self.serve_for(span.0 - 1);
        assert_eq!(self.leased(), before);
        self.pass(MOMENT);
        assert!(self.leased() < before);
    }
}

#[test]
fn the_leases_of_a_managed_consumer_last_as_long_as_it_is_connected() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 2, &task(10));
    let (consumer, _reader, _) = rig.get(managed(1), 1);
    let _plain = rig.get(ConsumerOptions { owner: LeaseOwner(2), ..ConsumerOptions::default() }, 1);
    rig.leases_end_after(LEASE);
    assert_eq!(rig.leased(), 1, "a consumer that is not managed must extend its leases");
    (0..5).for_each(|_| rig.pass(LEASE));
    rig.leave(consumer, DisconnectReason::Broken);
    rig.leases_end_after(LEASE);
    assert_eq!(rig.counts(), [(0, 2), (1, 2)], "the first task was only interrupted");
}

#[test]
fn a_new_leader_lets_the_leases_of_consumers_that_it_has_not_met_run_out() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 1, &task(10));
    let _gone = rig.get(managed(1), 1);
    rig.change_leader();
    rig.leases_end_after(LEASE);
    assert_eq!(rig.counts(), [(0, 2)]);
}

#[test]
fn a_takeover_delay_starts_over_after_a_change_of_leader_or_a_move_but_spares_those_who_return() {
    let outages: [fn(&mut Rig); 2] = [Rig::change_leader, |rig| {
        rig.start_moving("mail");
        rig.freeze_and_thaw();
    }];
    for outage in outages {
        for delay in [DurationMs(CONSUMER_ABSENCE_MS), DurationMs(2 * GRACE.0)] {
            let mut rig = Rig::new(48 << 20);
            rig.set_takeover_delay(delay);
            rig.create("mail", 2, &task(10));
            let _streams = [1, 2].map(|owner| rig.get(managed(owner), 1));
            outage(&mut rig);

            let _back = rig.get(managed(2), 0);
            rig.leases_end_after(delay.max(GRACE));
            assert_eq!(rig.counts(), [(0, 2)]);
        }
    }
}

#[test]
fn a_long_takeover_delay_gives_a_task_with_a_time_limit_as_much_time_as_none() {
    for delay in [None, Some(LEASE)] {
        let mut rig = Rig::new(48 << 20);
        delay.into_iter().for_each(|delay| rig.set_takeover_delay(delay));
        rig.create("mail", 1, &NewTask { time_limit: Some(DurationMs(1_000)), ..task(10) });
        let (consumer, _reader, _) = rig.get(managed(1), 1);
        rig.leave(consumer, DisconnectReason::Broken);
        rig.serve_for(GRACE.0 - 1);
        assert_eq!(rig.leased(), 1, "with the delay {delay:?}");
    }
}

#[test]
fn a_task_that_ran_alone_has_failed_only_if_its_connection_has_broken_and_its_queue_takes_over() {
    for (how, failures) in
        [(Some(DisconnectReason::Broken), 1), (Some(DisconnectReason::Silent), 0), (None, 0)]
    {
        let mut rig = Rig::new(48 << 20);
        rig.set_takeover_delay(DurationMs(CONSUMER_ABSENCE_MS));
        rig.create("mail", 1, &task(10));
        let (consumer, _reader, came) = rig.get(managed(1), 1);
        rig.settle(&came, &LeaseVerdict::Alone { ttl: LEASE, is_alone: true });
        rig.rest();
        match how {
            Some(how) => rig.leave(consumer, how),
            None => rig.change_leader(),
        }
        rig.serve_for(LEASE.0);
        assert_eq!(rig.counts(), [(failures, 2)], "{how:?}");
    }
}

#[test]
fn after_an_outage_all_leases_last_for_ten_more_seconds() {
    let outages: [fn(&mut Rig); 2] = [Rig::change_leader, |rig| rig.shard.stalled()];
    for outage in outages {
        let mut rig = Rig::new(48 << 20);
        // These are more than one entry can end.
        rig.create("mail", 5_000, &task(1));
        drop(rig.get(ConsumerOptions::default(), 5_000));
        rig.now = rig.now + LEASE + LEASE;
        outage(&mut rig);
        rig.rest();
        assert_eq!(rig.leased(), 5_000);
        rig.leases_end_after(GRACE);
        assert_eq!(rig.leased(), 0);
    }
}

#[test]
fn a_holder_that_stays_away_gets_ten_seconds_of_service_from_all_leaders_together() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 1, &task(10));
    let _gone = rig.get(managed(1), 1);

    // These leaders do not live long enough to be found.
    for _ in 0..20 {
        rig.fail_over(LEASE);
        rig.serve_for(100);
    }
    rig.fail_over(LEASE);
    rig.serve_for(6_000);
    rig.fail_over(LEASE);
    rig.leases_end_after(DurationMs(4_000));
}

#[test]
fn a_holder_that_has_come_back_gets_the_whole_grace_again() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 1, &task(10));
    let _first = rig.get(managed(1), 1);
    rig.fail_over(LEASE);
    rig.serve_for(6_000);
    let _again = rig.get(managed(1), 0);
    rig.serve_for(2_000);
    rig.fail_over(LEASE);
    rig.leases_end_after(GRACE);
}

#[test]
fn leases_expire_on_a_host_that_stalls_again_and_again() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 1, &task(10));
    drop(rig.get(ConsumerOptions::default(), 1));
    rig.now = rig.now + LEASE;
    for _ in 0..3 {
        rig.shard.stalled();
        rig.rest();
        rig.pass(DurationMs(4_000));
    }
    assert_eq!(rig.leased(), 0);
}

#[test]
fn a_bucket_that_arrives_gives_more_time_only_to_its_own_leases() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 1, &task(10));
    rig.create("news", 2, &task(10));
    let _news = rig.consume("news", 2, 100);
    let _mail = rig.get(ConsumerOptions::default(), 1);
    rig.pass(DurationMs(LEASE.0 - 1));
    rig.start_moving("news");
    rig.freeze_and_thaw();
    rig.pass(MOMENT);
    assert_eq!(rig.leased(), 2);
    rig.leases_end_after(DurationMs(GRACE.0 - 1));
}

/// A consumer that only reports its recalls.
struct Told(Sender<LeaseRecall>);

impl DeliverySink for Told {
    fn deliver(&mut self, _: Vec<Delivery>) -> bool {
        true
    }
    fn recall(&mut self, recall: LeaseRecall) {
        self.0.send(recall).expect("the test listens");
    }
    fn closed(&mut self, _: Error) {}
}

#[test]
fn a_time_limit_ends_the_lease_of_a_connected_consumer_and_that_is_told() {
    let mut rig = Rig::new(48 << 20);
    let limit = DurationMs(LEASE.0 * 3 / 2);
    rig.create("mail", 1, &NewTask { time_limit: Some(limit), ..task(10) });
    let (consumer, (sender, told)) = (ConsumerId(0), channel());
    let (queue, sink) = (QueueName::new("mail").expect("valid"), Box::new(Told(sender)));
    rig.write(WriteRequest::Open {
        consumer,
        queue,
        name: "c".into(),
        lease: LEASE,
        terms: managed(1),
        sink,
    });
    rig.write(WriteRequest::Credit { consumer, tasks: 1, bytes: 100 });
    rig.rest();
    rig.pass(LEASE);
    rig.leases_end_after(DurationMs(limit.0 - LEASE.0 + TIME_LIMIT_SLACK_MS));
    let Ok(LeaseRecall::Revoked(leases)) = told.try_recv() else { panic!("it was not told") };
    assert_matches!(leases[..], [(_, RevocationReason::TimeLimit)]);
}

#[test]
fn a_time_limit_that_ends_during_a_proxy_restart_leaves_time_for_the_ack() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 1, &NewTask { time_limit: Some(DurationMs(4_000)), ..task(10) });
    let (consumer, _reader, _) = rig.get(managed(1), 1);
    rig.leave(consumer, DisconnectReason::Broken);
    rig.serve_for(OUTAGE_GRACE_MS);
    assert_eq!(rig.leased(), 1);
    rig.serve_for(OUTAGE_GRACE_MS);
    assert_eq!(rig.counts(), [(0, 2)]);
}
