//! Tests of a handler with many queues, whose consumers share their credit in each shard.

use std::assert_matches;
use std::collections::VecDeque;

use z4_types::ShardId;

use super::*;
use crate::CreditGroup;

fn key(queue: u64) -> SubscriptionKey {
    SubscriptionKey { handler: HANDLER, subscription: SubscriptionId(queue) }
}

fn queues(count: u64, priority: SubscriptionPriority) -> BTreeMap<QueueName, SubscriptionPriority> {
    (0..count).map(|at| (QueueName::new(&format!("t/{at:04}")).expect("a valid name"), priority)).collect()
}

/// Returns a host with 16 slots that has just opened `count` queues, which are spread evenly over `shards`.
fn host(count: u64, shards: u64) -> Host {
    let size = PoolLimits { concurrency: 16, hold: 256, total: None };
    let mut host = Host { dispatcher: Dispatcher::new(1), ..Host::new(1, RULES) };
    host.dispatcher.set_handler(HANDLER, HandlerOptions { size, ..RULES });
    host.dispatcher.set_queues(HANDLER, &queues(count, SubscriptionPriority::default()), host.now);
    host.step();
    for queue in 0..count {
        let group = CreditGroup { shard: ShardId((queue % shards) as u32), priority: Default::default() };
        host.dispatcher.opened(key(queue), DurationMs(60_000), Some(group), host.now);
    }
    host
}

/// Returns a host with one credit group, whose queue 5 has sent a late ack.
fn host_with_late_ack() -> Host {
    let mut host = host(10, 1);
    host.step().dispatcher.delivered(key(5), vec![task(10)], Millis(0));
    host.step().dispatcher.revoked(key(5), LeaseToken(10), StopReason::LeaseLost, Millis(0));
    host.step().finish(1, RunOutcome::Done);
    host
}

fn credit(host: &Host) -> u32 {
    let tasks =
        |request: &LeaderRequest<()>| if let LeaderRequest::Credit(tasks) = request { *tasks } else { 0 };
    host.asked.iter().map(tasks).sum()
}

/// Runs tasks of 100 ms for this long. Queue `n` has `backlogs[n]` tasks. Returns how many were leased, and how many of
/// each queue have begun.
fn work(mut backlogs: Vec<u32>, shards: u64, millis: u64) -> (u64, Vec<u64>) {
    let count = backlogs.len() as u64;
    let mut host = host(count, shards);
    let mut leaders = Vec::from_iter(
        (0..shards).map(|shard| (0, VecDeque::from_iter((shard..count).step_by(shards as usize)))),
    );
    let (mut leases, mut begun, mut running) = (0, vec![0; backlogs.len()], VecDeque::new());

    for now in (0..millis).map(Millis) {
        while let Some(&(_, run)) = running.front().filter(|(ends, _)| *ends <= now) {
            running.pop_front();
            let finished =
                FinishedRun { ending: RunOutcome::Done, run_micros: 100_000, outcome: (), bytes: 0 };
            host.dispatcher.finished(run, finished, now);
        }

        let DispatchEffects { requests, instructions } = host.dispatcher.step(now);
        for instruction in instructions {
            if let Begin(run, ticket, ()) = instruction {
                begun[ticket.queue.as_str()[2..].parse::<usize>().expect("a number")] += 1;
                running.push_back((now + DurationMs(100), run));
            }
        }
        for (key, request) in requests {
            match request {
                LeaderRequest::Credit(tasks) => leaders[(key.subscription.0 % shards) as usize].0 += tasks,
                LeaderRequest::Settle(verdicts) => {
                    let returned = verdicts.iter().filter(|(_, verdict)| *verdict == LeaseVerdict::GiveBack);
                    backlogs[key.subscription.0 as usize] += returned.count() as u32;
                    host.dispatcher.answered(key, Ok(vec![SettleResponse::Accepted; verdicts.len()]), now);
                }
                other => panic!("{other:?}"),
            }
        }

        for (credit, turns) in &mut leaders {
            while *credit > 0
                && let Some(at) = turns.iter().position(|queue| backlogs[*queue as usize] > 0)
            {
                let queue = turns.remove(at).expect("it was just found");
                turns.push_back(queue);
                *credit -= 1;
                backlogs[queue as usize] -= 1;
                leases += 1;
                host.dispatcher.delivered(key(queue), vec![task(leases * 10)], now);
            }
        }
    }
    (leases, begun)
}

#[test]
fn a_burst_in_500_queues_takes_few_leases_in_vain_and_keeps_the_slots_busy() {
    for shards in [1, 4, 16, 64] {
        let (leases, begun) = work(vec![2; 500], shards, 7_000);
        assert_eq!(begun.iter().sum::<u64>(), 1_000, "with {shards} shards");
        assert!(leases <= 1_150, "{leases} leases with {shards} shards");
    }
}

#[test]
fn a_queue_gets_the_same_share_whether_or_not_its_shard_has_other_busy_ones() {
    // The first shard has ten busy queues, and the second has one.
    let backlogs = (0..100).map(|queue| if queue == 1 || queue % 10 == 0 { 10_000 } else { 0 });
    let (_, begun) = work(backlogs.collect(), 2, 20_000);
    let each = begun.iter().sum::<u64>() / 11;
    assert!(begun.iter().all(|count| *count == 0 || count.abs_diff(each) < each / 10), "{begun:?}");
}

#[test]
fn a_task_visits_only_its_own_queue_and_the_one_that_carries_the_credit() {
    let mut host = host(1_000, 4);
    let visits = |host: &Host| host.dispatcher.handlers[&HANDLER].subscriptions.visits;
    let before = visits(host.step().at(1_000));

    for run in 1..=100 {
        host.dispatcher.delivered(key(777), vec![task(run * 10)], host.now);
        host.at(1_000 + run * 100).now.0 += 90;
        host.finish(run, RunOutcome::Done);
        host.dispatcher.answered(key(777), Ok(vec![SettleResponse::Accepted]), host.now);
        assert_eq!(host.step().told, [Confirmed(RunId(run))]);
    }
    assert!(visits(&host) - before <= 100 * 6, "{} visits", visits(&host) - before);
    assert!(host.dispatcher.is_idle());
}

#[test]
fn the_credit_of_a_group_is_given_again_whenever_some_may_have_been_lost() {
    let mut host = host(10, 1);
    assert_eq!(credit(host.step()), 16);
    host.dispatcher.disconnected(key(0), RetryCause::Outage, host.now);
    assert_eq!(credit(host.step()), 16);
    host.dispatcher.credit_reset(key(1));
    assert_eq!(credit(host.step()), 16);
    assert_eq!(credit(host.step()), 0);
}

#[test]
fn no_credit_of_its_group_overtakes_a_late_ack() {
    let mut host = host(10, 1);
    host.step().dispatcher.delivered(key(5), vec![task(10)], Millis(0));
    host.step().dispatcher.revoked(key(5), LeaseToken(10), StopReason::LeaseLost, Millis(0));
    assert_eq!(credit(host.step().finish(1, RunOutcome::Done)), 0);

    host.dispatcher.answered(key(5), Ok(vec![SettleResponse::Accepted]), host.now);
    assert!(credit(host.step()) > 0);
}

#[test]
fn a_queue_whose_outcomes_are_refused_leaves_its_group_until_they_are_answered() {
    let mut host = host(10, 1);
    host.step().dispatcher.delivered(key(0), vec![task(10)], Millis(0));
    host.step().finish(1, RunOutcome::Done).answer(Err(RetryCause::Refused(DurationMs(100))));
    assert!(host.asked.contains(&LeaderRequest::Drain), "{:?}", host.asked);
    assert!(credit(&host) >= 16, "the other queues go on");

    assert!(matches!(host.at(100).asked[..], [LeaderRequest::Settle(_)]), "{:?}", host.asked);
    assert_matches!(host.answer(Ok(SettleResponse::Accepted)).asked[..], [LeaderRequest::Open { .. }]);
}

#[test]
fn a_queue_with_a_new_priority_moves_to_another_group() {
    let mut host = host(1, 1);
    let priority = SubscriptionPriority { rank: 1, weight: 1 };
    host.step().dispatcher.set_queues(HANDLER, &queues(1, priority), Millis(0));
    assert_matches!(host.step().asked[..], [LeaderRequest::Open { priority: new, .. }] if new == priority);
}

/// Its bucket may have moved to a shard that has no leader.
#[test]
fn the_late_ack_of_a_queue_that_has_left_its_group_does_not_stop_the_others() {
    let mut host = host_with_late_ack();
    host.dispatcher.disconnected(key(5), RetryCause::Outage, host.now);
    assert!(credit(host.step()) >= 16);
}

#[test]
fn the_late_ack_of_a_queue_that_was_refused_does_not_stop_the_others() {
    let mut host = host_with_late_ack();
    host.dispatcher.disconnected(key(5), RetryCause::Refused(DurationMs(1_000)), host.now);
    assert!(credit(host.step()) >= 16);
}

#[test]
fn no_credit_of_its_group_overtakes_a_late_ack_that_waits_to_be_resent() {
    let mut host = host_with_late_ack();
    host.dispatcher.answered(key(5), Err(RetryCause::Outage), host.now);
    assert_eq!(credit(host.step()), 0);
    assert!(matches!(host.at(50).asked[..], [LeaderRequest::Settle(_)]), "{:?}", host.asked);

    host.dispatcher.answered(key(5), Ok(vec![SettleResponse::Accepted]), host.now);
    assert!(credit(host.step()) > 0);
}

/// Its leader may not have closed the old consumer yet.
#[test]
fn the_late_ack_of_a_queue_that_is_being_reopened_still_stops_its_group() {
    let mut host = host_with_late_ack();
    host.dispatcher.reopen(HANDLER, host.now);
    let group = CreditGroup { shard: ShardId(0), priority: Default::default() };
    host.step().dispatcher.opened(key(0), DurationMs(60_000), Some(group), Millis(0));
    assert_eq!(credit(host.step()), 0);
}

#[test]
fn a_consumer_whose_options_change_while_it_opens_is_opened_again() {
    let mut host = host(1, 1);
    host.step().dispatcher.reopen(HANDLER, Millis(0));
    assert_matches!(host.step().asked[..], [LeaderRequest::Open { .. }]);

    host.dispatcher.reopen(HANDLER, host.now);
    host.dispatcher.opened(key(0), DurationMs(60_000), None, host.now);
    assert_matches!(host.step().asked[..], [LeaderRequest::Open { .. }]);
}
