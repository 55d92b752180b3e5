//! Checks that the model notices when a host breaks a promise.

use bytes::Bytes;
use z4_task_shard::Delivery;
use z4_tasks::TaskBody;
use z4_tasks::command::{DueTime, LeaseVerdict, NewTask, Settlement};
use z4_tasks::outcome::{CommandRefusal, LeasedTask, SettleResult};
use z4_types::{DurationMs, LeaseToken, Millis, TaskId};

use super::ClientModel;
use crate::checks::CheckResult;
use crate::report::CoverageCounts;

const LEASE: DurationMs = DurationMs(1_000);

fn id(at: u64, counter: u64) -> TaskId {
    TaskId::new(Millis(at), 1, counter)
}

fn new_task(due: DueTime) -> NewTask {
    NewTask {
        payload: Bytes::copy_from_slice(&7u64.to_le_bytes()),
        due,
        max_attempts: Some(3),
        ..NewTask::default()
    }
}

/// Returns a model with one task, which was created at the time 100 and has this due time.
fn model(due: DueTime) -> (ClientModel, CoverageCounts) {
    let mut model = ClientModel::default();
    model.not_later_than(Millis(10_000_000));
    let tasks = [new_task(due)];
    model.creating(0, &tasks, false);
    model.created_ok(&tasks, &[Ok(id(100, 1))]).expect("a first create");
    (model, CoverageCounts::default())
}

fn deliver(
    model: &mut ClientModel,
    reached: &mut CoverageCounts,
    now: u64,
    token: u64,
    deliveries: u32,
) -> CheckResult {
    let task = new_task(DueTime::Now);
    let pick = LeasedTask {
        id: id(100, 1),
        token: LeaseToken(token),
        deliver_at: Millis(100),
        due: Millis(100),
        deliveries,
        failures: 0,
        payload_bytes: 8,
        interruptions: 0,
        has_time_limit: false,
        time_limit: None,
        expires_soon: false,
        max_attempts: None,
    };
    let body = TaskBody {
        is_last_attempt: false,
        payload: task.payload,
        metadata: task.metadata.as_slice().into(),
        group: None,
        key: None,
        priority: task.priority.unwrap_or_default(),
        created_at: Millis(100),
        care: z4_tasks::IsolationMode::Ordinary,
    };
    let delivery = Delivery { pick, until: Millis(now) + LEASE, body, held: None };
    model.delivered(0, LEASE, &delivery, reached)
}

fn settle(
    model: &mut ClientModel,
    reached: &mut CoverageCounts,
    token: u64,
    answer: &Result<SettleResult, CommandRefusal>,
) -> CheckResult {
    let ack = Settlement::new(id(100, 1), LeaseToken(token), LeaseVerdict::Ack);
    model.settled(&ack, answer, reached)
}

#[track_caller]
fn breaks(promise: &str, checked: CheckResult) {
    let violation = checked.expect_err("a promise was broken");
    assert_eq!(violation.promise, promise, "{violation}");
}

#[test]
fn a_delivery_before_its_time_breaks_p2() {
    let (mut model, mut reached) = model(DueTime::At(Millis(500)));
    breaks("P2", deliver(&mut model, &mut reached, 499, 1, 1));
}

#[test]
fn a_second_lease_during_the_first_one_breaks_p3() {
    let (mut model, mut reached) = model(DueTime::Now);
    deliver(&mut model, &mut reached, 200, 1, 1).expect("the first lease");
    breaks("P3", deliver(&mut model, &mut reached, 1_199, 2, 2));
}

#[test]
fn a_settlement_that_is_refused_during_its_lease_breaks_p3() {
    let mut model = ClientModel::default();
    model.not_later_than(Millis(300));
    let (tasks, mut reached) = ([new_task(DueTime::Now)], CoverageCounts::default());
    model.creating(0, &tasks, false);
    model.created_ok(&tasks, &[Ok(id(100, 1))]).expect("a first create");
    deliver(&mut model, &mut reached, 200, 1, 1).expect("the first lease");
    let lost = Err(CommandRefusal::LeaseLost { id: id(100, 1), token: LeaseToken(1) });
    breaks("P3", settle(&mut model, &mut reached, 1, &lost));
}

#[test]
fn a_stale_settlement_that_is_accepted_breaks_p3() {
    let (mut model, mut reached) = model(DueTime::Now);
    deliver(&mut model, &mut reached, 200, 1, 1).expect("the first lease");
    breaks("P3", settle(&mut model, &mut reached, 9, &Ok(SettleResult::Acked)));
}

#[test]
fn a_delivery_after_an_ok_ack_breaks_p5() {
    let (mut model, mut reached) = model(DueTime::Now);
    deliver(&mut model, &mut reached, 200, 1, 1).expect("the first lease");
    settle(&mut model, &mut reached, 1, &Ok(SettleResult::Acked)).expect("an ack in time");
    breaks("P5", deliver(&mut model, &mut reached, 5_000, 2, 2));
}

#[test]
fn one_task_under_two_ids_breaks_p6() {
    let (mut model, _) = model(DueTime::Now);
    let tasks = [new_task(DueTime::Now)];
    model.creating(0, &tasks, false);
    breaks("P6", model.created_ok(&tasks, &[Ok(id(150, 2))]).map(drop));
}

#[test]
fn a_missing_task_breaks_p8_unless_it_may_have_been_acked() {
    let (mut model, mut reached) = model(DueTime::Now);
    breaks("P8", model.absent(id(100, 1), Millis(300), &mut reached));
    deliver(&mut model, &mut reached, 200, 1, 1).expect("the first lease");
    let ack = Settlement::new(id(100, 1), LeaseToken(1), LeaseVerdict::Ack);
    model.settle_unknown(&ack);
    model.absent(id(100, 1), Millis(300), &mut reached).expect("the ack may have happened");
}

#[test]
fn a_task_that_exists_although_its_create_failed_breaks_d2() {
    let mut model = ClientModel::default();
    model.not_later_than(Millis(1_000));
    let tasks = [new_task(DueTime::Now)];
    model.creating(0, &tasks, false);
    model.create_failed(&tasks);
    breaks("D2", deliver(&mut model, &mut CoverageCounts::default(), 200, 1, 1));
}
