//! Tests with a full disk: whatever takes space waits or is refused, and whatever frees space works.

use std::assert_matches;

use z4_tasks::command::{PurgeQueue, RunSchedule, SetMode, SetQueue};
use z4_tasks::outcome::{CommandRefusal, SettleResult};
use z4_tasks::{OverlapPolicy, SchedulePatch};
use z4_types::TaskStates;

use super::*;
use crate::schedules::ScheduleChange;

fn mail() -> QueueName {
    QueueName::new("mail").expect("valid")
}

impl Rig {
    /// Proposes a command and returns its outcome.
    fn manage(&mut self, command: &Command) -> Result<CommandOutcome, Error> {
        let (sender, answer) = channel();
        let permit = self.requests.take_always(0);
        let reply = Box::new(move |outcome| drop(sender.send(outcome)));
        self.write(WriteRequest::Propose(TaskProposal::new(
            command,
            reply,
            Some(std::sync::Arc::new(permit)),
        )));
        self.rest();
        answer.try_recv().expect("is answered")
    }

    fn schedule(&mut self) -> Result<CommandOutcome, Error> {
        let patch = SchedulePatch {
            cron: Some("@every 1s".into()),
            overlap: Some(OverlapPolicy::Allow),
            catch_up: Some(DurationMs(3_000)),
            ..SchedulePatch::default()
        };
        let change =
            ScheduleChange { queue: mail(), name: "tick".into(), mode: SetMode::Create, etag: None, patch };
        let set = change.worked_out(None, self.now).expect("can be read").expect("is new");
        self.manage(&Command::SetSchedule(Box::new(set)))
    }

    fn waiting(&self) -> u64 {
        self.shard.machine().totals().waiting
    }
}

#[test]
fn schedules_do_not_fire_while_the_disk_is_full() {
    let mut rig = Rig::new(1 << 20);
    rig.schedule().expect("there is room");
    rig.now = rig.now + DurationMs(2_000);
    rig.rest();
    assert_eq!(rig.waiting(), 2);
    rig.shard.admit(WriteAdmission::FreeingOnly);
    rig.now = rig.now + DurationMs(10_000);
    // This must end: a request that waits for space must not be tried again and again.
    rig.rest();
    assert_eq!(rig.waiting(), 2, "no slot creates a task");
    rig.shard.admit(WriteAdmission::All);
    rig.rest();
    assert_eq!(rig.waiting(), 6, "when there is space again, the slots within the catch-up window fire");
}

#[test]
fn on_a_full_disk_only_requests_that_free_space_are_accepted() {
    let mut rig = Rig::new(1 << 20);
    rig.create("mail", 10, &task(10));
    rig.schedule().expect("there is room");
    rig.shard.admit(WriteAdmission::FreeingOnly);
    let run = RunSchedule { queue: mail(), name: "tick".into(), request: None };
    assert_eq!(rig.manage(&Command::RunSchedule(run)), Err(Error::DiskFull));
    assert_eq!(rig.schedule(), Err(Error::DiskFull));
    let set = |queue: &str, mode| {
        let queue = QueueName::new(queue).expect("a valid name");
        Command::SetQueue(Box::new(SetQueue { queue, mode, etag: None, patch: Default::default() }))
    };
    for mode in [SetMode::Create, SetMode::Upsert] {
        assert_eq!(rig.manage(&set("new", mode)), Err(Error::DiskFull), "{mode:?}");
    }
    rig.manage(&set("mail", SetMode::Update)).expect("other settings can make room");
    let purge = PurgeQueue {
        queue: mail(),
        states: TaskStates::ALL,
        before: rig.shard.machine().next_id(&mail()),
        limit: 4,
        after: None,
    };
    rig.manage(&Command::Purge(purge)).expect("makes room");
    let (_, reader) = rig.consume("mail", 100, 1 << 20);
    assert_eq!(rig.drain(&[&reader]).0, 6, "the other tasks are delivered and acked");
}

#[test]
fn when_the_reserve_is_used_up_results_are_refused_but_plain_acks_are_not() {
    let mut rig = Rig::new(1 << 20);
    rig.create("mail", 3, &task(10));
    let (_, reader) = rig.consume("mail", 100, 1 << 20);
    rig.rest();
    let tasks: Vec<_> = reader.try_iter().flatten().collect();
    rig.shard.admit(WriteAdmission::BareOnly);
    let with = |result: &'static [u8]| LeaseVerdict::AckWith { result: result.into() };
    let long = LeaseVerdict::Nack { delay: None, slow_group: None, reason: "é".repeat(500) };
    let settlements = tasks.iter().zip([with(b"much"), with(b""), long]);
    let settlements =
        settlements.map(|(task, verdict)| Settlement::new(task.pick.id, task.pick.token, verdict)).collect();
    let outcome = rig.manage(&Command::Settle(settlements)).expect("is done");
    let CommandOutcome::Settled(answers) = outcome else { panic!("{outcome:?}") };
    assert_eq!(answers[0], Err(CommandRefusal::NoRoomForResult(tasks[0].pick.id)));
    assert_eq!(crate::answer_of(&answers[0]), z4_worker::dispatch::SettleResponse::TryAgain);
    assert_eq!(answers[1], Ok(SettleResult::Acked));
    assert_matches!(answers[2], Ok(SettleResult::Retried(_)));
    let failed =
        z4_tasks::get(&ShardRowsRef(&rig.store), tasks[2].pick.id).expect("reads").expect("is there");
    assert_eq!(failed.last_error.as_deref().map(str::len), Some(128), "the reason is cut");
}
