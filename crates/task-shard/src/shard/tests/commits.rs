//! Budgets for the log entries that a task needs over its whole life. Each entry is a commit with its own sync.
//!
//! # Not here
//! - Rows and allocations: `tasks/src/tests/costs.rs`. Dense timers: `timers.rs`.

use z4_tasks::Policies;
use z4_tasks::command::UniqueKey;
use z4_types::{ClusterVersion, RequestId};

use super::*;

const HOUR: DurationMs = DurationMs::from_secs(3_600);

/// Returns how many entries 100 tasks take that are pushed together while a consumer waits: until they are acked, and
/// afterwards until the shard has nothing more to do.
fn entries_of(task: &NewTask) -> (u64, u64) {
    let mut rig = Rig::new(48 << 20);
    rig.shard.gate = Arc::new(|| (ClusterVersion::THIRD, Default::default()));
    let propose = |rig: &mut Rig, command: &Command| {
        rig.write(WriteRequest::Propose(TaskProposal::new(command, Box::new(drop), None)));
    };
    propose(
        &mut rig,
        &Command::SetPolicies(Policies { version: 1, recent_bytes: 16 << 20, ..Policies::default() }),
    );
    let (_, reader) = rig.consume("mail", 1_000, 16 << 20);
    rig.rest();

    let distinct = |number: u128| NewTask {
        request: task.request.map(|_| RequestId(number)),
        key: task
            .key
            .as_ref()
            .map(|_| Box::new(UniqueKey { name: number.to_string(), ..UniqueKey::default() })),
        ..task.clone()
    };
    let (queue, tasks) = (QueueName::new("mail").expect("valid"), Vec::from_iter((0..100).map(distinct)));
    let mut push = TaskProposal::new(
        &Command::Create { queue: queue.clone(), request: None, tasks },
        Box::new(drop),
        None,
    );
    push.due_now = Some((queue, if task.due == DueTime::Now { 100 } else { 0 }));

    let start = rig.next_index;
    rig.write(WriteRequest::Propose(push));
    while rig.shard.machine().totals().acked < 100 {
        rig.rest();
        match Vec::from_iter(reader.try_iter().flatten()) {
            tasks if tasks.is_empty() => {
                assert!(wait_for_deadline(&mut rig) || rig.shard.machine().totals().acked == 100)
            }
            tasks => rig.settle(&tasks, &LeaseVerdict::Ack),
        }
        rig.rest();
    }

    let acked = rig.next_index;
    while rig.shard.machine().totals().finished > 0 {
        assert!(wait_for_deadline(&mut rig), "finished tasks are deleted eventually");
        rig.rest();
    }
    (acked - start, rig.next_index - acked)
}

/// Moves the clock to the shard's next deadline. Returns false if it has none.
fn wait_for_deadline(rig: &mut Rig) -> bool {
    let deadline = rig.shard.deadline(&rig.store, rig.now.into()).expect("tells");
    rig.now = rig.now.max(deadline.unwrap_or(rig.now));
    deadline.is_some()
}

#[test]
fn a_batch_of_tasks_stays_within_its_budget_of_commits() {
    let bare = task(200);
    let timer = NewTask { due: DueTime::After(HOUR), ..bare.clone() };
    let full = NewTask {
        request: Some(RequestId(0)),
        key: Some(Box::default()),
        group: Some("tenant".into()),
        keep: Some(HOUR),
        ..bare.clone()
    };

    assert_eq!(entries_of(&bare), (2, 1), "the push with its leases, the acks, and the deletion");
    assert_eq!(entries_of(&timer), (3, 1), "the leases need an entry of their own");
    assert_eq!(entries_of(&full), (2, 3), "the group, the request ids and the tasks go at different times");
}
