//! The list of schedules, and one schedule with its next times and its history.

use z4_proto::v1::{self, OverlapPolicy, ScheduleStatus, SlotFate, SlotRecord};
use z4_service::{Resource, Verb};
use z4_types::Failure;

use super::queue::Queue;
use crate::actions::next_times;
use crate::clock::millis;
use crate::frame::Page;
use crate::link::Link;
use crate::parts::{
    Card, Empty, Facts, Line, Notice, Span, Table, Tone, beside, more, paragraph, row, stack,
};
use crate::payload;
use crate::visit::{Called as _, ROWS, Visit, queue_or_any};
use crate::words::{Command, count, exactly, span, things};

/// How many records of the history are shown.
const HISTORY: u32 = 20;

pub(super) async fn list(visit: &Visit) -> Result<Page, Failure> {
    let queue = visit.get("queue");
    let request = v1::ListSchedulesRequest {
        queue: queue.to_owned(),
        page_size: ROWS,
        page_token: visit.get("page").to_owned(),
    };
    let listed = visit.schedules().list_schedules(request).await.answer()?;
    let new = visit
        .may(Verb::Configure, queue_or_any(queue))
        .then(|| Span::button("New schedule", &Link::to("new-schedule").with("queue", queue)));
    let page = match queue {
        "" => Page::new("Schedules").button(new.map(Span::primary)),
        _ => Queue::read(visit, queue).await?.page(visit).button(new),
    };
    let row = |status: &ScheduleStatus| {
        let (schedule, next) =
            (status.schedule.clone().unwrap_or_default(), status.next_slots.first().copied());
        let name = Span::link(&status.name, &Link::schedule(&status.queue, &status.name)).strong();
        let local = millis(next)
            .map(|next| visit.clock.in_zone(&schedule.time_zone).format(next, "%a %-d %b, %H:%M"));
        let is_paused = status.pause.is_some();
        row![
            [name].into_iter().chain(paused(status)).collect::<Line>(),
            Span::queue(&status.queue),
            Span::code(schedule.cron),
            schedule.time_zone,
            local.filter(|_| !is_paused).map_or_else(Span::nothing, Span::whole),
            visit.clock.relative(next.filter(|_| !is_paused)),
            visit.clock.relative(status.last_slot),
        ]
    };
    let table =
        Table::new("Schedules").text("Schedule").text("Queue").text("Times").spare().text("Zone").spare();
    let table = table
        .text("Next, in its zone")
        .spare()
        .text("Next")
        .text("Last")
        .spare()
        .rows(listed.schedules.iter().map(row));
    let example = Command::z4t("schedule create")
        .value(if queue.is_empty() { "reports" } else { queue })
        .value("daily")
        .option("cron", "0 8 * * MON-FRI");
    let empty = Empty::new(
        "No schedules",
        "A schedule creates a task again and again, such as every weekday at eight.",
    )
    .command(&example);
    Ok(page.live().add(Card::plain().add(table.or(empty))).add(more(&visit.link, &listed.next_page_token)))
}

fn paused(status: &ScheduleStatus) -> Option<Span> {
    status.pause.as_ref().map(|_| Span::badge(Tone::Quiet, "paused"))
}

pub(super) async fn one(visit: &Visit) -> Result<Page, Failure> {
    let (queue, name) = (visit.get("queue"), visit.get("name"));
    let (mut first, mut second) = (visit.schedules(), visit.schedules());
    let (status, history) = tokio::join!(
        first.get_schedule(v1::GetScheduleRequest { queue: queue.to_owned(), name: name.to_owned() }),
        second.list_schedule_history(v1::ListScheduleHistoryRequest {
            queue: queue.to_owned(),
            name: name.to_owned(),
            limit: HISTORY
        }),
    );
    let (status, history) = (status.answer()?.schedule.unwrap_or_default(), history.answer()?.slots);
    let schedule = status.schedule.clone().unwrap_or_default();

    let mut page = Page::new(name).below("schedules").live().badge(paused(&status));
    let pause =
        if status.pause.is_some() { ("Resume", "resume-schedule") } else { ("Pause", "pause-schedule") };
    for (text, action) in [("Run now", "run-schedule"), pause, ("Delete", "delete-schedule")] {
        let button = Span::button(text, &Link::to(action).with("queue", queue).with("name", name));
        page = page.button(visit.may(Verb::Configure, Resource::Queue(queue)).then_some(button));
    }
    let notice = status.pause.as_ref().map(|pause| {
        let by = if pause.author.is_empty() { String::new() } else { format!(" by {}", pause.author) };
        let when = millis(pause.at).map(|at| visit.clock.distance(at)).unwrap_or_default();
        Notice::new(Tone::Warn, format!("Paused {when}{by}.")).line(pause.note.as_str())
    });
    let payload = match &schedule.task {
        Some(task) if !status.payload_hidden => payload::card(visit, "Payload", "payload", &task.payload),
        _ => Card::new("Payload")
            .add(paragraph(Span::from("Hidden. To see it, you need the verb read-payloads.").faint())),
    };
    let next = Card::new("Next times").add(next_times(&visit.clock, &schedule.time_zone, &status.next_slots));
    let table = Table::new("History")
        .text("Time")
        .text("Result")
        .text("Task")
        .spare()
        .rows(history.iter().map(|it| record(visit, it)));
    let history = Card::new("History").add(table.or(Empty::new(
        "It has not run yet",
        "Each of its times is listed here, with the task that it has created.",
    )));
    let details = Card::new("Details").add(details(visit, &status, &schedule));
    Ok(page.add(notice).add(beside(next, stack([details.into(), payload.into()]))).add(history))
}

fn details(visit: &Visit, status: &ScheduleStatus, schedule: &v1::Schedule) -> Facts {
    let overlap = match schedule.overlap() {
        OverlapPolicy::Allow => "create the next one anyway",
        OverlapPolicy::BufferOne => "create the next one when it has ended",
        OverlapPolicy::CancelPrevious => "cancel it",
        OverlapPolicy::Skip | OverlapPolicy::Unspecified => "skip the next one",
    };
    let counts = status.counts.unwrap_or_default();
    let skipped = count(counts.overlapped + counts.late + counts.refused + counts.dropped);
    Facts::default()
        .add("Queue", Span::queue(&status.queue))
        .add("Times", [Span::code(&schedule.cron), Span::from(schedule.time_zone.as_str()).faint()])
        .maybe("Starts", millis(schedule.start_at).map(|at| visit.clock.both(at)))
        .maybe("Ends", millis(schedule.end_at).map(|at| visit.clock.both(at)))
        .maybe("Jitter", schedule.jitter.map(|jitter| format!("up to {}", exactly(span(Some(jitter))))))
        .add("If a task is open", overlap)
        .add("After an outage", format!("catch up for {}", exactly(span(schedule.catch_up_window))))
        .add("So far", format!("{} created, {skipped} skipped", things(counts.fired, "task")))
}

fn record(visit: &Visit, record: &SlotRecord) -> [Line; 3] {
    let (tone, fate, why) = match record.fate() {
        SlotFate::Fired | SlotFate::Unspecified => (Tone::Good, "created", String::new()),
        SlotFate::Overlapped => (Tone::Warn, "skipped", "the last task was still open".to_owned()),
        SlotFate::Buffered => (Tone::Info, "put off", "until the last task has ended".to_owned()),
        SlotFate::Late => {
            (Tone::Bad, "missed", format!("{}, during an outage", things(record.late_slots, "time")))
        }
        SlotFate::Refused => (Tone::Bad, "refused", record.why.clone()),
        SlotFate::Dropped => (Tone::Quiet, "given up", "the schedule was paused".to_owned()),
    };
    let task = if record.task_id.is_empty() { Span::nothing() } else { Span::task(&record.task_id) };
    row![
        millis(record.slot).map(|at| visit.clock.both(at)).unwrap_or_default(),
        [Span::badge(tone, fate), Span::from(why).faint()],
        task
    ]
}
