//! Tests of single rules. `tests/world.rs` has a server, for the rules that only show over time.

mod world;

use z4_types::{DurationMs, LeaseToken, Millis, TaskId};

use crate::IsolationMode::{Confirm, Isolate, Ordinary};
use crate::PoolAction::{Abandon, Alone, Begin, Beside, Credit, GiveBack, Suspect, Tell};
use crate::*;

const SUBSCRIPTION: SubscriptionId = SubscriptionId(0);

/// Returns the lease of a task. The tens are the task's id, so 10 and 11 are two deliveries of one task.
fn lease(token: u64) -> LeaseKey {
    LeaseKey { id: TaskId((token / 10).into()), subscription: SUBSCRIPTION, token: LeaseToken(token) }
}

fn begin(token: u64) -> PoolAction<()> {
    Begin { lease: lease(token), task: () }
}

fn alone(token: u64, alone: bool) -> PoolAction<()> {
    Alone { lease: lease(token), alone }
}

/// One pool with one subscription.
struct Worker {
    process: IsolationCoordinator,
    pool: SlotPool<(), u8>,
    now: Millis,
    /// The credit that the last step has given.
    credit: u32,
    /// How often the next suspects were interrupted.
    interruptions: u32,
    expires_soon: bool,
    has_time_limit: bool,
    time_limit: Option<DurationMs>,
}

impl Worker {
    fn new(concurrency: u32, total: Option<u64>) -> Self {
        let mut process = IsolationCoordinator::default();
        let mut pool = SlotPool::new(PoolLimits { concurrency, hold: 100, total }, &mut process);
        pool.add_subscription(SubscriptionPriority::default());
        pool.connected(SUBSCRIPTION);
        let mut worker = Self {
            process,
            pool,
            now: Millis(0),
            credit: 0,
            interruptions: 2,
            expires_soon: false,
            has_time_limit: false,
            time_limit: None,
        };
        worker.step();
        worker
    }

    fn step(&mut self) -> Vec<PoolAction<()>> {
        let mut actions = self.pool.step(&mut self.process, self.now);
        let credit = actions.pop_if(|last| matches!(last, Credit { .. }));
        self.credit = if let Some(Credit { tasks, .. }) = credit { tasks } else { 0 };
        actions
    }

    fn at(&mut self, now: u64) -> Vec<PoolAction<()>> {
        self.now = Millis(now);
        self.step()
    }

    fn deliver(&mut self, tasks: &[(u64, IsolationMode)]) -> Vec<PoolAction<()>> {
        let delivery = |&(token, care)| Delivery {
            id: lease(token).id,
            token: LeaseToken(token),
            care,
            interruptions: if care == Isolate { self.interruptions } else { 0 },
            expires_soon: self.expires_soon,
            has_time_limit: self.has_time_limit,
            time_limit: self.time_limit,
            payload: 0,
            task: (),
        };
        self.pool.delivered(SUBSCRIPTION, tasks.iter().map(delivery), self.now);
        self.step()
    }

    fn finish(&mut self, token: u64, succeeded: bool) -> Option<u64> {
        self.pool.finished(lease(token), succeeded, self.now).map(|lease| lease.token.0)
    }

    fn answer(&mut self, token: u64) -> Vec<PoolAction<()>> {
        self.pool.alone_answered(lease(token));
        self.step()
    }

    fn revoke(&mut self, token: u64, stop: StopReason) -> Vec<PoolAction<()>> {
        self.pool.revoked(lease(token), stop, self.now);
        self.step()
    }
}

#[test]
fn it_asks_in_advance_only_for_what_it_begins_in_50_ms() {
    for (took, ahead) in [(0, 98), (10, 10), (100, 1), (101, 0)] {
        let mut worker = Worker::new(2, None);
        assert_eq!(worker.credit, 2, "nothing in advance before the first task has ended");
        worker.deliver(&[(10, Ordinary), (20, Ordinary)]);
        worker.now = Millis(took);
        worker.finish(10, true);
        worker.step();
        assert_eq!(worker.credit, 1 + ahead, "{took} ms");
    }
}

#[test]
fn a_task_that_has_waited_is_given_back_even_if_a_slot_is_free_by_then() {
    let mut worker = Worker::new(1, None);
    assert_eq!(worker.deliver(&[(10, Ordinary), (20, Ordinary)]), [begin(10)]);
    assert_eq!(worker.pool.timer(), Some(Millis(200)));
    worker.finish(10, true);
    assert_eq!(worker.at(200), [GiveBack(lease(20))]);
    assert_eq!(worker.credit, 1, "the estimate is forgotten");
}

#[test]
fn the_total_counts_tasks_that_have_begun() {
    let mut worker = Worker::new(1, Some(2));
    worker.deliver(&[(10, Ordinary), (20, Ordinary)]);
    worker.revoke(20, StopReason::Cancelled);
    worker.finish(10, true);
    worker.step();
    assert_eq!(worker.credit, 1);
    assert_eq!(worker.deliver(&[(30, Ordinary), (40, Ordinary)]), [begin(30), GiveBack(lease(40))]);
    assert!(worker.pool.is_closing());
}

#[test]
fn p13_a_lonely_last_attempt_is_confirmed_and_that_is_taken_back_for_a_neighbour() {
    let mut worker = Worker::new(2, None);
    assert_eq!(worker.deliver(&[(10, Confirm)]), [alone(10, true)]);
    assert_eq!(worker.answer(10), [begin(10)]);
    assert_eq!(worker.deliver(&[(20, Confirm)]), [alone(10, false)]);
    assert_eq!(worker.answer(10), [begin(20)]);
    assert_eq!(Worker::new(2, None).deliver(&[(10, Confirm), (20, Confirm)]), [begin(10), begin(20)]);
}

#[test]
fn p13_nothing_begins_until_a_task_that_was_alone_is_settled() {
    let mut worker = Worker::new(1, None);
    worker.deliver(&[(10, Confirm), (20, Confirm)]);
    worker.answer(10);
    worker.finish(10, true);
    assert_eq!(worker.step(), [alone(20, true)], "this can share a commit with the ack");
    assert_eq!(worker.answer(20), []);
    worker.pool.settled(lease(10));
    assert_eq!(worker.step(), [begin(20)]);
}

#[test]
fn p13_a_suspect_waits_until_it_is_alone_and_only_one_is_kept() {
    let mut worker = Worker::new(4, None);
    worker.deliver(&[(10, Ordinary)]);
    assert_eq!(
        worker.deliver(&[(20, Isolate), (30, Isolate), (40, Ordinary)]),
        [Suspect(lease(20)), Suspect(lease(30)), GiveBack(lease(30))]
    );
    assert_eq!((worker.at(1_999), worker.credit), (vec![GiveBack(lease(40))], 0));
    worker.finish(10, true);
    assert_eq!(worker.step(), [alone(20, true)]);
    assert_eq!((worker.answer(20), worker.credit), (vec![begin(20)], 0));
    worker.finish(20, true);
    worker.step();
    assert_eq!(worker.credit, 4);
}

#[test]
fn healthy_tasks_do_not_wait_for_a_suspect_behind_a_long_run() {
    let mut worker = Worker::new(2, None);
    worker.deliver(&[(10, Ordinary)]);
    worker.now = Millis(500);
    worker.deliver(&[(20, Isolate)]);
    assert_eq!(worker.pool.timer(), Some(Millis(2_000)));
    assert_eq!((worker.at(2_000), worker.credit), (vec![], 1), "the suspect has no slot");
    assert_eq!(worker.deliver(&[(30, Ordinary)]), [begin(30)]);
    worker.finish(30, true);

    assert_eq!(worker.at(2_500), [GiveBack(lease(20))], "another worker may be idle");
    assert_eq!(worker.deliver(&[(21, Isolate)]), []);
    worker.finish(10, true);
    assert_eq!(worker.step(), [alone(21, true)]);
}

#[test]
fn a_suspect_does_not_wait_until_it_has_expired() {
    let mut worker = Worker { expires_soon: true, ..Worker::new(2, None) };
    worker.deliver(&[(10, Ordinary)]);
    assert_eq!(worker.deliver(&[(20, Isolate)]), [Suspect(lease(20))]);
    assert_eq!(worker.at(2_000), [GiveBack(lease(20))]);
    assert_eq!(worker.deliver(&[(21, Isolate)]), [Beside(lease(21)), begin(21)]);
}

#[test]
fn a_suspect_that_is_never_alone_runs_beside_others_but_later_after_each_crash() {
    for (interruptions, wait) in [(2, 60_000), (3, 240_000)] {
        let mut worker = Worker { interruptions, ..Worker::new(2, None) };
        worker.deliver(&[(10, Ordinary)]);
        worker.deliver(&[(20, Isolate)]);
        worker.at(wait - 2_000);
        assert_eq!(worker.deliver(&[(21, Isolate)]), []);
        worker.at(wait);
        assert_eq!(worker.deliver(&[(22, Isolate)]), [Beside(lease(22)), begin(22)]);
    }
}

#[test]
fn a_long_suspect_gets_neighbours_but_later_after_each_crash() {
    for (interruptions, wait) in [(2, 2_000), (4, 32_000)] {
        let mut worker = Worker { interruptions, ..Worker::new(2, None) };
        worker.deliver(&[(10, Isolate)]);
        worker.answer(10);
        worker.at(wait - 1);
        assert_eq!(worker.deliver(&[(20, Ordinary)]), []);
        assert_eq!(worker.at(wait), [alone(10, false)]);
        assert_eq!(worker.answer(10), [begin(20)]);
    }
}

#[test]
fn healthy_tasks_get_a_turn_between_two_suspects() {
    let mut worker = Worker::new(2, None);
    worker.deliver(&[(10, Isolate)]);
    worker.answer(10);
    worker.now = Millis(1_000);
    worker.finish(10, true);
    worker.pool.settled(lease(10));
    assert_eq!(worker.deliver(&[(20, Isolate), (30, Ordinary)]), [Suspect(lease(20)), begin(30)]);

    worker.finish(30, true);
    assert_eq!(worker.pool.timer(), Some(Millis(1_500)));
    assert_eq!(worker.at(1_500), [alone(20, true)]);
}

#[test]
fn a_silent_shard_does_not_stop_the_process_for_ever() {
    let mut worker = Worker::new(1, None);
    worker.deliver(&[(10, Confirm)]);
    assert_eq!(worker.pool.timer(), Some(Millis(ANSWER_WAIT_MAX.0)));
    assert_eq!(worker.at(ANSWER_WAIT_MAX.0), [GiveBack(lease(10))]);
    assert_eq!(worker.deliver(&[(20, Ordinary)]), [begin(20)]);
}

#[test]
fn a_revoked_or_paused_task_does_not_begin() {
    let mut worker = Worker::new(1, None);
    worker.deliver(&[(10, Confirm), (20, Ordinary), (30, Ordinary)]);
    worker.revoke(20, StopReason::Expired);
    worker.pool.paused(SUBSCRIPTION);
    assert_eq!(worker.answer(10), [GiveBack(lease(10)), GiveBack(lease(30))]);
    assert_eq!(worker.pool.held(), 0);
}

#[test]
fn only_a_success_after_a_lost_lease_is_still_reported() {
    for stop in [StopReason::Cancelled, StopReason::Expired, StopReason::TimeLimit, StopReason::LeaseLost] {
        for succeeded in [true, false] {
            let mut worker = Worker::new(1, None);
            worker.deliver(&[(10, Ordinary)]);
            assert_eq!(worker.revoke(10, stop), [Tell { lease: lease(10), stop }]);
            assert_eq!(worker.finish(10, succeeded).is_some(), succeeded && stop == StopReason::LeaseLost);
        }
    }
}

#[test]
fn a_handler_loses_its_slot_five_seconds_after_its_time_limit() {
    let mut worker = Worker::new(1, None);
    worker.deliver(&[(10, Ordinary)]);
    worker.revoke(10, StopReason::TimeLimit);
    assert_eq!(worker.at(4_999), []);
    assert_eq!((worker.at(5_000), worker.credit), (vec![Abandon(lease(10))], 1));
    assert_eq!(worker.finish(10, true), None);
}

#[test]
fn a_twin_waits_for_the_old_run_and_begins_only_if_that_has_not_done_its_work() {
    for (succeeded, payload) in [(true, 0), (false, 0), (true, 1)] {
        let mut worker = Worker::new(2, None);
        worker.deliver(&[(10, Ordinary)]);
        let twin = Delivery {
            id: TaskId(1),
            token: LeaseToken(11),
            care: Ordinary,
            interruptions: 0,
            expires_soon: false,
            has_time_limit: false,
            time_limit: None,
            payload,
            task: (),
        };
        worker.pool.delivered(SUBSCRIPTION, [twin], worker.now);
        assert_eq!(worker.at(60_000), [Tell { lease: lease(10), stop: StopReason::LeaseLost }]);
        let expected = if succeeded && payload == 0 { (Some(11), vec![]) } else { (None, vec![begin(11)]) };
        assert_eq!((worker.finish(10, succeeded), worker.step()), expected);
    }
}

#[test]
fn the_time_limit_of_a_twin_ends_the_old_run() {
    let mut worker = Worker::new(2, None);
    worker.deliver(&[(10, Ordinary)]);
    worker.deliver(&[(11, Ordinary)]);
    assert_eq!(
        worker.revoke(11, StopReason::TimeLimit),
        [Tell { lease: lease(10), stop: StopReason::TimeLimit }]
    );
    assert_eq!(worker.deliver(&[(12, Ordinary)]), [begin(12)]);
}

#[test]
fn draining_gives_back_what_waits_and_tells_what_runs() {
    let mut worker = Worker::new(1, None);
    worker.deliver(&[(10, Ordinary), (20, Ordinary)]);
    worker.pool.drain();
    assert_eq!(worker.step(), [Tell { lease: lease(10), stop: StopReason::Stopping }, GiveBack(lease(20))]);
    assert_eq!(worker.finish(10, false), Some(10));
}

#[test]
fn p13_a_task_is_not_blamed_if_its_worker_is_killed_while_it_drains() {
    let mut worker = Worker::new(1, None);
    worker.deliver(&[(10, Confirm)]);
    worker.answer(10);
    worker.pool.drain();
    assert_eq!(worker.step().last(), Some(&alone(10, false)));
}

/// Found by `z4-sim workers --seed 52000131`.
#[test]
fn p13_a_task_does_not_begin_after_an_outage_has_used_up_its_time() {
    for care in [Confirm, Isolate] {
        let mut worker = Worker { has_time_limit: true, ..Worker::new(1, None) };
        worker.deliver(&[(10, care)]);
        worker.at(8_000);
        assert_eq!(worker.answer(10), [GiveBack(lease(10))]);
        worker.pool.settled(lease(10));

        worker.deliver(&[(11, care)]);
        worker.at(16_000);
        assert_eq!(worker.answer(11), [begin(11)], "work goes on if the server is always slow");
    }
}

#[test]
fn p13_a_twin_does_not_begin_after_the_old_run_has_used_up_its_time() {
    for (old_run_ends_at, expected) in [(100, begin(11)), (8_000, GiveBack(lease(11)))] {
        let mut worker = Worker { has_time_limit: true, ..Worker::new(2, None) };
        worker.deliver(&[(10, Ordinary)]);
        worker.deliver(&[(11, Ordinary)]);
        worker.at(old_run_ends_at);
        assert_eq!((worker.finish(10, false), worker.step()), (None, vec![expected]));
    }
}

/// Found by `z4-sim workers --seed 12`.
#[test]
fn p13_a_twin_does_not_wait_for_a_run_that_is_past_its_time_limit() {
    let mut worker = Worker { time_limit: Some(DurationMs(2_000)), ..Worker::new(2, None) };
    worker.deliver(&[(10, Ordinary)]);
    worker.at(8_000);
    assert_eq!(worker.deliver(&[(11, Ordinary)]).last(), Some(&GiveBack(lease(11))));
}

/// Found by `z4-sim workers --seed 143`.
#[test]
fn a_hung_handler_loses_its_slot_even_if_its_lease_ends_before_its_time_limit() {
    for stop in [StopReason::LeaseLost, StopReason::Cancelled, StopReason::Expired] {
        let mut worker = Worker { time_limit: Some(DurationMs(60_000)), ..Worker::new(1, None) };
        worker.deliver(&[(10, Ordinary)]);
        worker.revoke(10, stop);
        assert_eq!(worker.at(59_999), []);

        let told =
            (stop == StopReason::LeaseLost).then_some(Tell { lease: lease(10), stop: StopReason::TimeLimit });
        assert_eq!(worker.at(60_000), Vec::from_iter(told));
        assert_eq!(worker.at(64_999), []);
        assert_eq!((worker.at(65_000), worker.credit), (vec![Abandon(lease(10))], 1));
    }
}

#[test]
fn a_run_without_a_lease_counts_within_its_time_limit_and_leaves_no_timer() {
    let mut worker = Worker { time_limit: Some(DurationMs(60_000)), ..Worker::new(1, None) };
    worker.deliver(&[(10, Ordinary)]);
    worker.revoke(10, StopReason::LeaseLost);
    worker.at(30_000);
    assert_eq!(worker.pool.timer(), Some(Millis(60_000)));
    assert_eq!((worker.finish(10, true), worker.pool.timer()), (Some(10), None));
}
