//! Tests of what a dispatcher adds to its pools. `z4-sim workers` runs it against a failing cluster.

mod many_queues;

use std::assert_matches;

use proptest::prelude::*;
use z4_types::TaskId;

use super::WorkerInstruction::{Abandon, AckRefused, Begin, Confirmed, Ended, Leaderless, Lost, Paused};
use super::*;
use crate::{Delivery, IsolationMode, LeaseKey, PoolLimits, SubscriptionId};

const HANDLER: HandlerId = HandlerId(1);
const KEY: SubscriptionKey = SubscriptionKey { handler: HANDLER, subscription: SubscriptionId(0) };
const RULES: HandlerOptions = HandlerOptions {
    size: PoolLimits { concurrency: 2, hold: 20, total: None },
    is_buffered: false,
    is_forking: false,
    is_draining: false,
};

fn queue() -> QueueName {
    QueueName::new("mail").expect("a valid name")
}

/// The tens of a token are the id of its task.
fn lease(token: u64) -> LeaseKey {
    LeaseKey { id: TaskId((token / 10).into()), subscription: KEY.subscription, token: LeaseToken(token) }
}

fn ticket(token: u64) -> RunResumeInfo {
    let LeaseKey { id, token, .. } = lease(token);
    RunResumeInfo {
        handler: HANDLER,
        queue: queue(),
        id,
        token,
        payload_hash: 0,
        has_time_limit: false,
        time_limit: None,
        was_alone: false,
    }
}

fn task(token: u64) -> ArrivedTask<()> {
    let LeaseKey { id, token, .. } = lease(token);
    let delivery = Delivery {
        id,
        token,
        care: IsolationMode::Ordinary,
        interruptions: 0,
        expires_soon: false,
        has_time_limit: false,
        time_limit: None,
        payload: 0,
        task: (),
    };
    ArrivedTask { delivery, bytes: 1 }
}

fn settle(token: u64, verdict: LeaseVerdict<()>) -> LeaderRequest<()> {
    LeaderRequest::Settle(vec![(lease(token), verdict)])
}

/// A dispatcher with one handler and one queue, and the effects of its last step.
struct Host {
    dispatcher: Dispatcher<(), ()>,
    now: Millis,
    asked: Vec<LeaderRequest<()>>,
    told: Vec<WorkerInstruction<()>>,
}

impl Host {
    fn new(epoch: u32, rules: HandlerOptions) -> Self {
        let mut dispatcher = Dispatcher::new(epoch);
        dispatcher.set_handler(HANDLER, rules);
        dispatcher.set_queues(HANDLER, &[(queue(), SubscriptionPriority::default())].into(), Millis(0));
        Self { dispatcher, now: Millis(0), asked: Vec::new(), told: Vec::new() }
    }

    fn open(rules: HandlerOptions) -> Self {
        let mut host = Self::new(1, rules);
        host.step().opened();
        host
    }

    fn step(&mut self) -> &mut Self {
        let DispatchEffects { requests, instructions } = self.dispatcher.step(self.now);
        self.asked = requests.into_iter().map(|(_, request)| request).collect();
        self.told = instructions;
        self
    }

    fn at(&mut self, now: u64) -> &mut Self {
        self.now = Millis(now);
        self.step()
    }

    fn opened(&mut self) -> &mut Self {
        self.dispatcher.opened(KEY, DurationMs(1_000), None, self.now);
        self.step()
    }

    fn deliver(&mut self, tasks: impl IntoIterator<Item = ArrivedTask<()>>) -> &mut Self {
        self.dispatcher.delivered(KEY, tasks.into_iter().collect(), self.now);
        self.step()
    }

    fn finish(&mut self, run: u64, ending: RunOutcome) -> &mut Self {
        self.dispatcher.finished(
            RunId(run),
            FinishedRun { ending, run_micros: 10, outcome: (), bytes: 0 },
            self.now,
        );
        self.step()
    }

    fn answer(&mut self, answer: Result<SettleResponse, RetryCause>) -> &mut Self {
        self.dispatcher.answered(KEY, answer.map(|answer| vec![answer; 1_000]), self.now);
        self.step()
    }
}

#[test]
fn an_outcome_is_repeated_until_it_is_answered_and_confirmed_only_then() {
    let mut host = Host::open(RULES);
    assert_eq!(host.deliver([task(10)]).told, [Begin(RunId(1), ticket(10), ())]);
    assert_eq!(host.finish(1, RunOutcome::Done).asked[0], settle(10, LeaseVerdict::Outcome(())));
    assert_eq!(host.answer(Err(RetryCause::Outage)).told, []);
    assert_eq!(host.at(50).asked, [settle(10, LeaseVerdict::Outcome(()))]);
    assert_eq!(
        host.answer(Ok(SettleResponse::NotFound)).told,
        [Confirmed(RunId(1))],
        "the first one has got through"
    );

    host.deliver([task(20)]).finish(2, RunOutcome::Done);
    assert_eq!(host.answer(Ok(SettleResponse::NotFound)).told, [Lost(RunId(2))], "this one was cancelled");
}

/// A new lease of the same task would make the leader refuse the ack.
#[test]
fn no_credit_overtakes_a_late_ack() {
    let has_credit =
        |host: &Host| host.asked.iter().any(|request| matches!(request, LeaderRequest::Credit(_)));
    let mut host =
        Host::open(HandlerOptions { size: PoolLimits { concurrency: 1, hold: 1, total: None }, ..RULES });
    host.deliver([task(10)]);
    host.dispatcher.revoked(KEY, LeaseToken(10), StopReason::LeaseLost, host.now);

    assert!(!has_credit(host.step().finish(1, RunOutcome::Done)));
    assert!(has_credit(host.answer(Ok(SettleResponse::Accepted))));
}

#[test]
fn a_queue_whose_outcomes_are_refused_gets_no_credit_until_they_are_answered() {
    let mut host = Host::open(RULES);
    host.deliver([task(10), task(20)]).finish(1, RunOutcome::Done);
    host.answer(Err(RetryCause::Refused(DurationMs(100)))).finish(2, RunOutcome::Done);
    assert!(matches!(host.at(100).asked[..], [LeaderRequest::Settle(_)]), "{:?}", host.asked);
    assert_matches!(host.answer(Ok(SettleResponse::Accepted)).asked[..], [LeaderRequest::Credit(_)]);
}

#[test]
fn p4_only_the_outcome_that_found_no_room_is_repeated() {
    let mut host = Host::open(RULES);
    host.deliver([task(10), task(20)]).finish(1, RunOutcome::Done).finish(2, RunOutcome::Done);
    assert_eq!(host.answer(Ok(SettleResponse::TryAgain)).told, []);
    assert_eq!(host.answer(Ok(SettleResponse::TryAgain)).asked, []);
    assert_matches!(&host.at(1_000).asked[..], [LeaderRequest::Settle(both)] if both.len() == 2);

    host.dispatcher.answered(KEY, Ok(vec![SettleResponse::Accepted, SettleResponse::TryAgain]), host.now);
    assert_eq!(host.step().told, [Confirmed(RunId(1))]);
    assert_eq!(host.asked, [], "it takes no tasks whose outcomes it cannot store");

    assert_matches!(&host.at(2_000).asked[..], [LeaderRequest::Settle(one)] if one.len() == 1);
    assert_eq!(host.answer(Ok(SettleResponse::Accepted)).told, [Confirmed(RunId(2))]);
}

#[test]
fn an_outcome_that_found_no_room_does_not_hold_up_later_ones() {
    let mut host = Host::open(RULES);
    host.deliver([task(10), task(20)]).finish(1, RunOutcome::Done).finish(2, RunOutcome::Done);
    host.answer(Ok(SettleResponse::TryAgain));
    let [LeaderRequest::Settle(batch)] = &host.asked[..] else { panic!("{:?}", host.asked) };
    assert_eq!(Vec::from_iter(batch.iter().map(|(lease, _)| lease.token.0)), [20]);

    assert_eq!(host.answer(Ok(SettleResponse::Accepted)).told, [Confirmed(RunId(2))]);
    assert_eq!(host.asked, [], "it takes no tasks while an outcome waits for room");
}

#[test]
fn no_task_is_taken_until_the_last_waiting_outcome_has_found_room() {
    let mut host = Host::open(RULES);
    host.deliver([task(10), task(20)]);
    for run in [1, 2] {
        let fills_a_batch =
            FinishedRun { ending: RunOutcome::Done, run_micros: 10, outcome: (), bytes: 1 << 20 };
        host.dispatcher.finished(RunId(run), fills_a_batch, host.now);
        host.step().answer(Ok(SettleResponse::TryAgain));
    }
    host.at(1_000);

    assert_matches!(host.answer(Ok(SettleResponse::Accepted)).asked[..], [LeaderRequest::Settle(_)]);
    assert_matches!(host.answer(Ok(SettleResponse::Accepted)).asked[..], [LeaderRequest::Credit(_)]);
}

#[test]
fn p13_a_new_outcome_overtakes_the_retries_of_waiting_ones() {
    let mut host = Host::open(HandlerOptions { size: PoolLimits { concurrency: 3, ..RULES.size }, ..RULES });
    host.deliver([10, 20, 30].map(task));
    for run in [1, 2] {
        let fills_a_batch =
            FinishedRun { ending: RunOutcome::Done, run_micros: 10, outcome: (), bytes: 1 << 20 };
        host.dispatcher.finished(RunId(run), fills_a_batch, host.now);
        host.step().answer(Ok(SettleResponse::TryAgain));
    }
    host.at(1_000).finish(3, RunOutcome::Done).answer(Ok(SettleResponse::TryAgain));

    let [LeaderRequest::Settle(batch)] = &host.asked[..] else { panic!("{:?}", host.asked) };
    assert_eq!(Vec::from_iter(batch.iter().map(|(lease, _)| lease.token.0)), [30, 20]);
}

#[test]
fn a_search_without_a_leader_sends_the_worker_on_sooner_if_no_queue_works() {
    let mut host = Host::open(RULES);
    let pattern = QueueName::new("mail/*").expect("a valid name");
    host.dispatcher.searched(HANDLER, Some(pattern.clone()), host.now);
    assert_eq!(host.step().told, [Leaderless(HANDLER, Some(pattern.clone()))]);
    assert_eq!(host.dispatcher.unreachable(Millis(29_999), || true), None);
    assert_eq!(host.dispatcher.unreachable(Millis(30_000), || false), Some(&pattern));

    host.dispatcher.set_queues(HANDLER, &BTreeMap::new(), host.now);
    assert_eq!(host.step().dispatcher.unreachable(Millis(2_999), || false), None);
    assert_eq!(host.dispatcher.unreachable(Millis(3_000), || false), Some(&pattern));
}

/// The next address may be silent, and then a move costs the lease.
#[test]
fn p13_a_search_without_a_leader_does_not_move_a_worker_that_has_tasks() {
    let mut host = Host::open(RULES);
    let pattern = QueueName::new("mail/*").expect("a valid name");
    host.dispatcher.searched(HANDLER, Some(pattern.clone()), host.now);
    host.deliver([task(10)]);
    assert_eq!(host.dispatcher.unreachable(Millis(30_000), || false), None);

    host.finish(1, RunOutcome::Done).answer(Ok(SettleResponse::Accepted));
    assert_eq!(host.dispatcher.unreachable(Millis(30_000), || false), Some(&pattern));
}

/// Otherwise each host would send the worker on before its search has ended.
#[test]
fn an_adopted_run_without_a_leader_does_not_cut_the_first_search_short() {
    let mut dispatcher = Dispatcher::<(), ()>::new(2);
    dispatcher.set_handler(HANDLER, RULES);
    dispatcher.adopt(RunId(1), &ticket(10), None, Millis(0));
    assert_eq!(dispatcher.unreachable(Millis(3_000), || false), None);

    dispatcher.set_queues(HANDLER, &BTreeMap::new(), Millis(3_000));
    assert_eq!(dispatcher.unreachable(Millis(3_000), || false), Some(&queue()));
}

#[test]
fn a_worker_learns_that_its_ack_was_turned_into_a_failure() {
    let mut host = Host::open(RULES);
    host.deliver([task(10)]).finish(1, RunOutcome::Done);
    assert_eq!(host.answer(Ok(SettleResponse::AckRefused)).told, [AckRefused(RunId(1)), Confirmed(RunId(1))]);
}

#[test]
fn a_worker_learns_once_that_a_leader_is_missing_and_once_that_it_is_back() {
    let mut host = Host::open(RULES);
    host.dispatcher.disconnected(KEY, RetryCause::Outage, host.now);
    assert_eq!(host.step().told, [Leaderless(HANDLER, Some(queue()))]);

    host.at(50);
    host.dispatcher.disconnected(KEY, RetryCause::Outage, host.now);
    assert_eq!(host.at(100).told, []);
    assert_eq!(host.opened().told, [Leaderless(HANDLER, None)]);
}

#[test]
fn p13_nothing_begins_beside_an_adopted_run_that_was_alone() {
    let mut host = Host::new(2, RULES);
    host.dispatcher.adopt(RunId(1), &RunResumeInfo { was_alone: true, ..ticket(10) }, None, host.now);
    assert_eq!(host.step().asked[0], settle(10, LeaseVerdict::Alone(false)));
    assert!(
        matches!(&host.asked[1], LeaderRequest::Open { held: Some(held), .. } if held.contains(&LeaseToken(10)))
    );
    assert_eq!(host.opened().asked, []);
    assert_eq!(
        host.answer(Ok(SettleResponse::Accepted)).asked,
        [settle(10, LeaseVerdict::Extend(None)), LeaderRequest::Credit(1)]
    );
    assert_eq!(
        host.answer(Ok(SettleResponse::NotFound)).told,
        [WorkerInstruction::Stop(RunId(1), StopReason::Cancelled)]
    );
}

#[test]
fn an_adopted_run_settles_its_twin_unless_it_is_past_its_time_limit() {
    let mut host = Host::new(2, RULES);
    host.dispatcher.adopt(RunId(1), &ticket(10), Some(StopReason::LeaseLost), host.now);
    host.dispatcher.adopt(RunId(2), &ticket(20), Some(StopReason::TimeLimit), host.now);
    assert_eq!(host.step().opened().deliver([task(11)]).told, []);
    assert_eq!(host.finish(1, RunOutcome::Done).asked[0], settle(11, LeaseVerdict::Outcome(())));
    assert_matches!(host.deliver([task(21)]).told[..], [Begin(..)]);
    assert_eq!(host.at(5_000).told, [Abandon(RunId(2))]);
}

#[test]
fn the_next_host_enforces_the_time_limit_of_a_run_without_a_lease() {
    let mut first = Host::open(RULES);
    let mut limited = task(10);
    limited.delivery.time_limit = Some(DurationMs(1_000));
    let [Begin(run, ticket, ())] = &first.deliver([limited]).told[..] else { panic!("it has not begun") };

    let mut next = Host::new(2, RULES);
    next.dispatcher.adopt(*run, ticket, Some(StopReason::LeaseLost), next.now);
    next.step().opened();
    assert_eq!(next.at(1_000).told, [WorkerInstruction::Stop(*run, StopReason::TimeLimit)]);
    assert_eq!(next.at(6_000).told, [Abandon(*run)]);
}

#[test]
fn p13_a_task_with_a_time_limit_is_extended_only_after_it_has_begun() {
    let mut host = Host::open(RULES);
    let mut limited = task(10);
    limited.delivery.has_time_limit = true;
    host.deliver([limited]);
    assert_eq!(host.at(5_000).asked, []);
    host.dispatcher.begun(RunId(1));
    assert_eq!(host.step().asked, [settle(10, LeaseVerdict::Extend(None))]);
}

#[test]
fn a_forking_handler_isolates_two_interruptions_later() {
    for (is_forking, interruptions, begun) in [(false, 2, 0), (true, 3, 2), (true, 4, 0)] {
        let suspects = [10, 20].map(task).map(|task| ArrivedTask {
            delivery: Delivery { care: IsolationMode::Isolate, interruptions, ..task.delivery },
            ..task
        });
        let mut host = Host::open(HandlerOptions { is_forking, ..RULES });
        assert_eq!(
            host.deliver(suspects).told.iter().filter(|told| matches!(told, Begin(..))).count(),
            begun
        );
    }
}

#[test]
fn p10_only_the_latest_progress_waits_for_a_silent_leader() {
    let mut host = Host::open(RULES);
    host.deliver([task(10)]);
    for second in 0..100 {
        host.dispatcher.progress(RunId(1), second.to_string());
        host.at(second * 1_000);
    }
    assert_eq!(
        host.answer(Ok(SettleResponse::Accepted)).asked,
        [settle(10, LeaseVerdict::Extend(Some("99".into())))]
    );
}

#[test]
fn a_buffered_handler_gets_more_runs_only_while_they_are_short() {
    let mut host = Host::open(HandlerOptions { is_buffered: true, ..RULES });
    assert_eq!(host.deliver((1..20).map(|id| task(id * 10))).told.len(), 2);
    assert_eq!(host.finish(1, RunOutcome::Done).told.len(), 9);
    assert_eq!(host.finish(11, RunOutcome::Unstarted).told, []);

    host.dispatcher.paused(KEY);
    assert!(host.step().told.contains(&Paused(RunId(10))));
}

#[test]
fn p13_a_buffer_does_not_hide_that_the_tasks_of_one_slot_run_alone() {
    let size = PoolLimits { concurrency: 1, ..RULES.size };
    let mut host = Host::open(HandlerOptions { size, is_buffered: true, ..RULES });
    host.deliver([task(10)]).finish(1, RunOutcome::Done).answer(Ok(SettleResponse::Accepted));

    let mut last_attempts = [task(20), task(30)];
    last_attempts.iter_mut().for_each(|task| task.delivery.care = IsolationMode::Confirm);
    assert_eq!(host.deliver(last_attempts).asked, [settle(20, LeaseVerdict::Alone(true))]);
}

#[test]
fn p13_a_last_attempt_does_not_spend_its_time_limit_behind_a_waiting_outcome() {
    let mut host = Host::open(RULES);
    let mut last_attempts = [task(10), task(20)];
    last_attempts.iter_mut().for_each(|task| task.delivery.care = IsolationMode::Confirm);
    let [first, second] = last_attempts;
    host.deliver([first]).answer(Ok(SettleResponse::Accepted));
    host.finish(1, RunOutcome::Done).answer(Ok(SettleResponse::TryAgain));

    assert_eq!(host.deliver([second]).asked, [settle(20, LeaseVerdict::Alone(true))]);
    assert_matches!(host.answer(Ok(SettleResponse::Accepted)).told[..], [Begin(RunId(2), ..)]);
}

#[test]
fn a_handler_ends_when_its_total_has_really_run() {
    let mut host = Host::open(HandlerOptions { size: PoolLimits { total: Some(1), ..RULES.size }, ..RULES });
    host.deliver([task(10)]).finish(1, RunOutcome::Unstarted).answer(Ok(SettleResponse::Accepted));
    host.deliver([task(11)]).finish(2, RunOutcome::Done).answer(Ok(SettleResponse::Accepted));
    assert_eq!(host.told, [Confirmed(RunId(2)), Ended(HANDLER)]);
    assert_eq!(host.asked, [LeaderRequest::Leave]);
}

#[test]
fn a_closed_dispatcher_gives_back_what_waits_and_leaves_the_rest_alone() {
    let mut host = Host::open(RULES);
    host.deliver([10, 20, 30].map(task));
    host.dispatcher.disconnected(KEY, RetryCause::Outage, host.now);
    host.dispatcher.close();
    assert_eq!(host.step().asked, [settle(30, LeaseVerdict::GiveBack)]);
    assert_eq!(host.answer(Ok(SettleResponse::Accepted)).at(60_000).asked, []);
}

#[test]
fn a_worker_is_sent_on_after_an_outage_but_not_after_a_refusal() {
    for (setback, expected) in
        [(RetryCause::Outage, Some(&queue())), (RetryCause::Refused(DurationMs(100)), None)]
    {
        let mut host = Host::open(RULES);
        host.dispatcher.disconnected(KEY, setback, host.now);
        assert_eq!(host.dispatcher.unreachable(Millis(2_999), || false), None);
        assert_eq!(host.dispatcher.unreachable(Millis(3_000), || false), expected);
    }
}

#[test]
fn an_isolated_host_sends_a_worker_on_as_soon_as_it_loses_a_leader() {
    let mut host = Host::open(RULES);
    assert_eq!(host.dispatcher.unreachable(host.now, || true), None);
    host.dispatcher.disconnected(KEY, RetryCause::Outage, host.now);
    assert_eq!(host.dispatcher.unreachable(host.now, || true), Some(&queue()));

    // If all hosts are isolated, the worker must not race from one to the next.
    let mut next = Host::new(2, RULES);
    next.step();
    assert_eq!(next.dispatcher.unreachable(Millis(2_999), || true), None);
}

#[test]
fn a_run_from_a_shard_without_a_leader_does_not_stop_the_other_queues() {
    let mut host = Host::new(2, RULES);
    let stranded =
        RunResumeInfo { queue: QueueName::new("down").expect("a valid name"), was_alone: true, ..ticket(10) };
    host.dispatcher.adopt(RunId(1), &stranded, None, host.now);
    assert_eq!(host.step().opened().at(3_000).asked, [LeaderRequest::Credit(1)]);
    assert_eq!(host.dispatcher.unreachable(Millis(29_999), || false), None);
    assert_eq!(host.dispatcher.unreachable(Millis(30_000), || false), Some(&stranded.queue));
}

proptest! {
    #[test]
    fn no_worker_makes_a_dispatcher_panic_or_spin(
        tickets in prop::collection::vec((0..4u64, 0..8u64, 0..3u128, 0..3usize, any::<bool>()), 0..6),
        events in prop::collection::vec((0..12u8, 0..6u32), 0..80),
    ) {
        let stops = [None, Some(StopReason::LeaseLost), Some(StopReason::TimeLimit)];
        let mut host = Host::new(1, RULES);
        for (run, token, id, told, was_alone) in tickets {
            let forged = RunResumeInfo { id: TaskId(id), was_alone, ..ticket(token * 3) };
            host.dispatcher.adopt(RunId(run), &forged, stops[told], host.now);
        }
        host.step().opened();

        let (mut token, mut is_refused) = (0, false);
        for (event, number) in events {
            let (run, choice, now) = (u64::from(number), number as usize % 3, host.now);
            match event {
                0 | 1 => {
                    token += 3;
                    let mut task = task(token);
                    task.delivery.care = [IsolationMode::Ordinary, IsolationMode::Confirm, IsolationMode::Isolate][choice];
                    host.deliver([task]);
                }
                2 => _ = host.finish(run, RunOutcome::Done),
                3 => _ = host.finish(run, RunOutcome::Unstarted),
                4 => {
                    is_refused &= choice == 2;
                    let answer = [SettleResponse::Accepted, SettleResponse::LeaseLost].get(choice).copied();
                    host.answer(answer.ok_or(RetryCause::Outage));
                }
                5 => host.now = now + DurationMs(run * 700),
                6 => host.dispatcher.progress(RunId(run), String::new()),
                7 => host.dispatcher.revoked(KEY, LeaseToken(run * 3), stops[choice].unwrap_or(StopReason::Cancelled), now),
                8 => {
                    let queues = (choice > 0).then(|| (queue(), SubscriptionPriority::default()));
                    host.dispatcher.set_queues(HANDLER, &queues.into_iter().collect(), now);
                }
                9 => {
                    let size = PoolLimits { concurrency: number, ..RULES.size };
                    host.dispatcher.set_handler(HANDLER, HandlerOptions { size, is_draining: number == 5, ..RULES });
                }
                10 if !host.dispatcher.is_settled() => {
                    is_refused = true;
                    // A leader can refuse individual verdicts only if it has received some.
                    let has_sent = host.asked.iter().any(|request| matches!(request, LeaderRequest::Settle(_)));
                    let each = (has_sent && choice > 0).then_some(SettleResponse::TryAgain);
                    host.answer(each.ok_or(RetryCause::Refused(DurationMs(100))));
                }
                _ => host.dispatcher.begun(RunId(run)),
            }
            host.step();
            let has_credit = host.asked.iter().any(|request| matches!(request, LeaderRequest::Credit(_)));
            prop_assert!(!(is_refused && has_credit), "it takes tasks whose outcomes it cannot store");
            prop_assert!(host.dispatcher.timer().is_none_or(|at| at > host.now));
        }
    }
}
