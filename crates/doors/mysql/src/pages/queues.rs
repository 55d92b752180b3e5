//! Pages of the tables about queues: `queues`, `groups`, `schedules`, `slots` and `events`.
//!
//! All of them are read queue by queue. Each table has a function that adds some rows of one queue, and returns where
//! to go on if that queue has more.
//!
//! # Caveats
//! - Groups, the settings in effect and the number of due tasks come from the state machine and not from the view. They
//!   can be a moment newer than the rest. They are read in small steps, because writes wait meanwhile.

use std::cell::LazyCell;

use z4_sql::Table;
use z4_tasks::{
    EffectiveSettings, EventFilter, EventStart, GroupCursor, OverlapPolicy, QueueInfo, ReadEventsResult,
    ReplicaFault, ResumeToken, ScheduleSlotOutcome,
};
use z4_types::queue_settings::{SETTINGS, SettingKind};
use z4_types::{BucketSet, QueueName};

use super::cells::{Builder, Cell};
use super::view::{ShardView, unknown};
use crate::pb::{Page, Position, ReadRequest};

/// A page looks at no more queues than this, even if they have no rows.
const QUEUES_MAX: usize = 256;
const ROWS_MAX: u32 = 1_024;
/// How many rows of a queue are read in one step.
const STEP_ROWS: usize = 128;

/// Where to go on in the same queue, if it has more rows.
type More = Result<Option<Vec<u8>>, ReplicaFault>;

pub(super) fn page(
    view: &ShardView,
    request: &ReadRequest,
    table: Table,
    only: Option<QueueName>,
) -> Result<Page, ReplicaFault> {
    let mut at = request.position.clone().unwrap_or_default();
    let queues = match only {
        Some(queue) => z4_tasks::queue(&view.rows(), &queue)?.into_iter().collect(),
        None => {
            let buckets = BucketSet::from_bytes(&request.buckets).ok_or_else(unknown)?;
            let (shown, after) = (request.shown(), QueueName::new(&at.queue).ok());
            z4_tasks::queues_in(
                &view.rows(),
                &buckets,
                &|name| shown.contains(name.as_bytes()),
                after.as_ref(),
                QUEUES_MAX,
            )?
        }
    };
    let (mut page, mut unread) = (Builder::new(&request.columns), &queues[..]);
    while let [info, rest @ ..] = unread {
        if page.is_full(ROWS_MAX) {
            return Ok(page.finish(Some(at)));
        }
        let more = match table {
            Table::Queues => queue(view, info, &mut page)?,
            Table::Groups => groups(view, &info.name, &at.within, &mut page)?,
            Table::Schedules => schedules(view, &info.name, &at.within, &mut page)?,
            Table::Slots => slots(view, &info.name, &at.within, &mut page)?,
            Table::Events => events(view, &info.name, &at.within, &mut page)?,
            _ => return Err(unknown()),
        };
        match more {
            Some(within) => at.within = within,
            None => (at, unread) = (Position { queue: info.name.to_string(), within: Vec::new() }, rest),
        }
    }
    Ok(page.finish((queues.len() == QUEUES_MAX).then_some(at)))
}

fn queue(view: &ShardView, QueueInfo { name, stats, .. }: &QueueInfo, page: &mut Builder<'_>) -> More {
    let (asked, now, counts_due) =
        (name.clone(), view.freshness.now, page.wants("due") || page.wants("oldest_due_at"));
    let (config, due) = view.look(name, move |machine, rows| {
        Ok((machine.config(&asked), if counts_due { machine.due(rows, &asked, now)? } else { None }))
    })?;
    // It was deleted a moment ago.
    let Some(config) = config else { return Ok(None) };

    let state: &[(&str, &dyn Cell)] = &[
        ("name", &name.as_str()),
        ("shard", &view.shard.0),
        ("paused", &config.paused.is_some()),
        ("waiting", &stats.waiting),
        ("due", &due.map(|due| due.due)),
        ("blocked", &stats.blocked),
        ("leased", &stats.leased),
        ("dead", &stats.dead),
        ("finished", &stats.finished),
        ("oldest_due_at", &due.and_then(|due| due.oldest_due)),
        ("created_total", &stats.pushed),
        ("deliveries_total", &stats.deliveries),
        ("acked_total", &stats.acked),
        ("failed_total", &stats.failed),
        ("expired_total", &stats.expired),
        ("cancelled_total", &stats.cancelled),
        ("pause_note", &config.paused.as_ref().map(|paused| paused.note.as_str())),
    ];
    let mut effective = EffectiveSettings::clone(&config.effective);
    if effective.keeps_recent {
        effective.retention = z4_tasks::Retention::OF_RECENT;
    }
    let settings = setting_cells(&effective, page);
    let mut row = state.to_vec();
    row.extend(settings.iter().map(|(column, cell)| (*column, cell.as_ref())));
    page.row(&row);
    Ok(None)
}

/// Returns the columns of settings that `page` wants, with their values.
fn setting_cells(settings: &EffectiveSettings, page: &Builder<'_>) -> Vec<(&'static str, Box<dyn Cell>)> {
    // As JSON, the fields can be found by their names. Most statements ask for none of them.
    let by_name = LazyCell::new(|| serde_json::to_value(settings).expect("settings are plain data"));

    let mut cells = Vec::new();
    for setting in SETTINGS {
        for column in setting.columns.iter().filter(|column| page.wants(column.name)) {
            let whole = &by_name[setting.name];
            let value = column.part.map_or(whole, |part| &whole[part]);
            let cell: Box<dyn Cell> = match setting.kind {
                SettingKind::Text { .. } => Box::new(value.as_str().map(str::to_owned)),
                SettingKind::Switch => Box::new(value.as_bool()),
                SettingKind::Rate { .. } => Box::new(value.as_u64().map(per_second)),
                _ => Box::new(value.as_u64()),
            };
            cells.push((column.name, cell));
        }
    }
    cells
}

fn groups(view: &ShardView, queue: &QueueName, after: &[u8], page: &mut Builder<'_>) -> More {
    let after = match name_in(after)?.map(|text| text.split_at_checked(1)) {
        None => None,
        Some(Some(("#", number))) => Some(GroupCursor::Number(number.parse().map_err(|_| unknown())?)),
        Some(Some(("=", name))) => Some(GroupCursor::Name(name.to_owned())),
        Some(_) => return Err(unknown()),
    };
    let asked = queue.clone();
    let Some(found) =
        view.look(queue, move |machine, _| Ok(machine.groups(&asked, after.as_ref(), STEP_ROWS)))?
    else {
        return Ok(None);
    };
    for group in found.groups {
        page.row(&[
            ("queue", &queue.as_str()),
            ("name", &group.name),
            ("waiting", &group.waiting),
            ("leased", &group.leased),
            ("first_due_at", &group.first_due),
            ("blocked_until", &group.blocked_until.filter(|until| *until > view.freshness.now)),
            ("concurrency", &group.effective.concurrency),
            ("weight", &group.effective.weight),
            ("rate_per_second", &group.effective.rate.map(|rate| per_second(rate.billionths))),
            ("serial", &group.effective.serial),
        ]);
    }
    Ok(found.next.map(|next| match next {
        GroupCursor::Number(number) => format!("#{number}").into_bytes(),
        GroupCursor::Name(name) => format!("={name}").into_bytes(),
    }))
}

fn schedules(view: &ShardView, queue: &QueueName, after: &[u8], page: &mut Builder<'_>) -> More {
    let mut found = z4_tasks::schedules(&view.rows(), queue, name_in(after)?, STEP_ROWS)?.unwrap_or_default();
    for info in &found {
        let overlap = match info.schedule.overlap {
            OverlapPolicy::Allow => "allow",
            OverlapPolicy::Skip => "skip",
            OverlapPolicy::BufferOne => "buffer-one",
            OverlapPolicy::CancelPrevious => "cancel-previous",
        };
        page.row(&[
            ("queue", &queue.as_str()),
            ("name", &info.name),
            ("cron", &info.schedule.cron),
            ("time_zone", &info.schedule.zone),
            ("paused", &info.paused.is_some()),
            ("next_at", &info.next),
            ("overlap", &overlap),
            ("last_at", &info.last.as_ref().map(|last| last.slot)),
            ("last_task_id", &info.last.as_ref().map(|last| last.task)),
            ("fired_total", &info.counts.fired),
        ]);
    }
    Ok(found.pop().map(|last| last.name.into_bytes()))
}

fn slots(view: &ShardView, queue: &QueueName, after: &[u8], page: &mut Builder<'_>) -> More {
    let rows = view.rows();
    let Some(schedule) = z4_tasks::schedules(&rows, queue, name_in(after)?, 1)?.unwrap_or_default().pop()
    else {
        return Ok(None);
    };
    // A schedule remembers only a hundred slots.
    let history = z4_tasks::schedule_history(&rows, queue, &schedule.name, None, usize::MAX)?;
    for slot in history.into_iter().flatten().rev() {
        let (fate, task) = match slot.fate {
            ScheduleSlotOutcome::Fired { task, .. } => ("fired", Some(task)),
            ScheduleSlotOutcome::Overlapped { .. } => ("overlapped", None),
            ScheduleSlotOutcome::Buffered { .. } => ("buffered", None),
            ScheduleSlotOutcome::Late { .. } => ("late", None),
            ScheduleSlotOutcome::Refused { .. } => ("refused", None),
            ScheduleSlotOutcome::Dropped => ("dropped", None),
        };
        page.row(&[
            ("queue", &queue.as_str()),
            ("schedule", &schedule.name),
            ("number", &slot.number),
            ("slot_at", &slot.slot),
            ("handled_at", &slot.at),
            ("fate", &fate),
            ("task_id", &task),
        ]);
    }
    Ok(Some(schedule.name.into_bytes()))
}

fn events(view: &ShardView, queue: &QueueName, token: &[u8], page: &mut Builder<'_>) -> More {
    let start = match token {
        [] => EventStart::Earliest,
        token => EventStart::At(ResumeToken::from_bytes(token).map_err(|_| unknown())?.position),
    };
    let ReadEventsResult::Page(found) =
        z4_tasks::events(&view.rows(), queue, start, &EventFilter::default(), STEP_ROWS)?
    else {
        return Ok(None);
    };
    for event in &found.events {
        page.row(&[
            ("queue", &queue.as_str()),
            ("sequence", &event.sequence),
            ("time", &event.at),
            ("type", &format!("{:?}", event.kind).to_lowercase()),
            ("task_id", &event.task),
            ("task_key", &event.key),
            ("task_group", &event.group),
            ("consumer", &event.consumer),
            ("deliveries", &event.deliveries),
            ("failures", &event.failures),
            ("reason", &event.reason),
        ]);
    }
    Ok(found.more.then(|| ResumeToken { queue: queue.clone(), position: found.next }.to_bytes()))
}

fn name_in(position: &[u8]) -> Result<Option<&str>, ReplicaFault> {
    Ok(Some(std::str::from_utf8(position).map_err(|_| unknown())?).filter(|name| !name.is_empty()))
}

fn per_second(billionths: u64) -> f64 {
    billionths as f64 / 1e9
}
