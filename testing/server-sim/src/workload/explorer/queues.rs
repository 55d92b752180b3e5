//! Probes that read and change queues and schedules.

use z4_service::{CallContext, ForecastHorizon, HistorySpan, QueueSelection, TaskTypeOrder};
use z4_task_shard::{EventsRequest, ScheduleChange, SchedulePause};
use z4_tasks::command::{LeaseVerdict, PauseQueue, SetGroup, SetMode};
use z4_tasks::{EventFilter, EventStart, GroupPatch, GroupSettings, QueueSettings, SchedulePatch};
use z4_types::{DurationMs, Failure, TaskStates};

use super::tasks::{push, settle_due};
use super::{Probe, Sandbox, probes};
use crate::workload::{queue, request_id, upsert};
use crate::world::{millis, one_in, pick, wall};

pub(super) const PROBES: &[Probe] = probes![
    inspect_queue,
    list_queues,
    read_statistics,
    configure_queue,
    purge_queue,
    requeue_dead_letters,
    use_schedule,
    declare_schedules,
    copy_queue
];

async fn inspect_queue(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let queue = sandbox.queue();
    push(call, sandbox, &queue).await?;
    call.queues().setup(&queue).await?;
    call.queues().explain(&queue).await?;
    call.queues().groups(&queue, None, 10).await?;
    call.queues().config_for_use(&queue).await?;
    call.queues().counts_for_use(&queue).await?;
    call.queues().failures(queue.clone()).await?;
    call.queues()
        .forecast(queue.clone(), ForecastHorizon { from: None, period: DurationMs(60_000), periods: 10 })
        .await?;
    call.tasks().consumers(Some(&queue)).await?;
    Ok(())
}

async fn list_queues(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let page = call.queues().list(&[], "", "", 1).await?;
    call.queues().list(&[], "", &page.next_page_token, 10).await?;
    call.queues().statuses(&[], "", 10).await?;
    call.queues().list_for_use("dan/", "", 10).await?;
    call.tasks().consumers(None).await?;
    call.queues().dead_letter_sources(&sandbox.queue(), "", 10).await?;
    Ok(())
}

async fn read_statistics(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let overview = call.queues().overview(&QueueSelection { limit: 10, ..QueueSelection::default() }).await?;
    for queue in &overview.queues {
        assert!(
            queue.attention().all(|reason| queue.sentence(reason, wall()).is_some()),
            "a problem has no explanation"
        );
    }
    let span = pick(&[HistorySpan::Hour, HistorySpan::Day]);
    let queue = one_in(2).then(|| sandbox.queue());
    call.queues().history(queue.as_ref(), span).await?;
    call.queues()
        .types(queue.clone(), span, pick(&[TaskTypeOrder::Attempts, TaskTypeOrder::RunTime]))
        .await?;
    call.queues().type_history(queue, None, span).await?;
    Ok(())
}

async fn configure_queue(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let queue = sandbox.queue();
    let settings = QueueSettings {
        events: Some(1_000),
        max_backlog: Some(pick(&[3, 1_000, 1_000])),
        ..QueueSettings::default()
    };
    call.queues().set(upsert(queue.as_str(), settings)).await?;
    let patch = GroupPatch {
        set: GroupSettings { serial: Some(one_in(2)), ..GroupSettings::default() },
        ..GroupPatch::default()
    };
    call.queues().set_group(SetGroup { queue: queue.clone(), group: "g1".into(), patch }).await?;
    call.queues().group(&queue, "g1".into()).await?;
    call.queues()
        .pause(PauseQueue {
            queue: queue.clone(),
            paused: one_in(4),
            note: String::new(),
            author: String::new(),
        })
        .await?;
    let start = pick(&[EventStart::Earliest, EventStart::Now]);
    call.queues()
        .events(EventsRequest { queue, start, filter: EventFilter::default(), limit: 10 }, millis(0..500))
        .await?;
    Ok(())
}

async fn purge_queue(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let queue = sandbox.queue();
    call.queues().purge(queue.clone(), TaskStates::ALL, "").await?;
    if one_in(2) {
        call.queues().delete(&queue, None).await?;
    }
    Ok(())
}

async fn requeue_dead_letters(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let source = sandbox.queue();
    let dead = queue("dan/dead");
    call.queues().set(upsert(dead.as_str(), QueueSettings::default())).await?;
    call.queues()
        .set(upsert(
            source.as_str(),
            QueueSettings { dead_letter_queue: Some(dead.clone()), ..QueueSettings::default() },
        ))
        .await?;
    push(call, sandbox, &source).await?;
    settle_due(call, source, LeaseVerdict::NackDead { reason: "failed".into() }).await?;

    match settle_due(call, dead.clone(), LeaseVerdict::Release { delay: DurationMs(0) }).await? {
        Some(dead_letter) if one_in(2) => drop(call.tasks().send_back(&[dead_letter]).await?),
        _ => {
            let job = call.queues().start_requeue(&dead, None, Some(10)).await?;
            if one_in(3) {
                call.queues().cancel_requeue(&dead, job.id).await?;
            }
        }
    }
    Ok(())
}

async fn use_schedule(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let queue = sandbox.queue();
    let name = || "report".to_owned();
    let schedules = call.schedules();
    schedules
        .set(ScheduleChange {
            queue: queue.clone(),
            name: name(),
            mode: SetMode::Upsert,
            etag: None,
            patch: every_minute(),
        })
        .await?;
    schedules.run(&queue, name(), Some(request_id())).await?;
    schedules
        .pause(SchedulePause {
            queue: queue.clone(),
            name: name(),
            etag: None,
            paused: one_in(2),
            note: String::new(),
            author: String::new(),
        })
        .await?;
    schedules.get(&queue, &name()).await?;
    schedules.list(&queue, None, 10).await?;
    schedules.list_all(None, 10).await?;
    schedules.history(&queue, name(), 10).await?;
    if one_in(2) {
        schedules.delete(&queue, name(), None).await?;
    }
    Ok(())
}

async fn declare_schedules(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    call.schedules().preview("* * * * *", "UTC", 3)?;
    let wanted = vec![((sandbox.queue(), "declared".into()), every_minute())];
    call.schedules().declare("deploy", wanted, one_in(4)).await?;
    Ok(())
}

async fn copy_queue(call: CallContext<'_>, sandbox: &Sandbox) -> Result<(), Failure> {
    let source = sandbox.queue();
    let target = sandbox.queue();
    for line in call.recovery().export_setup(&source, "").await?.0 {
        call.recovery().import_setup(target.clone(), &line, one_in(4)).await?;
    }
    let page = call.recovery().export_tasks(source, None, false).await?;
    call.recovery().import_tasks(target, None, &page.lines).await?;
    Ok(())
}

fn every_minute() -> SchedulePatch {
    SchedulePatch { cron: Some("* * * * *".into()), ..SchedulePatch::default() }
}
