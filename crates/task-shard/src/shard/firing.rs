//! Schedules: what the leader proposes when a schedule must fire.
//!
//! The state machine finds the schedules that are due, and decides what to do if the last task is still open. This
//! module computes the times. If an old and a new leader both propose the same time, the schedule fires once, because
//! the state machine accepts only the time that it expects. Times before the catch-up window are only counted. The
//! others fire in their order.
//!
//! # Invariants
//! - The work for an entry is limited, by the number of tasks, of late times, and of bytes. The rest follows with the
//!   next entry.
//! - If this version cannot read a schedule, it pauses it and notes the reason. Otherwise it would try again and
//!   again.

use z4_tasks::DueSchedule;
use z4_tasks::command::{Command, FireSchedule, PauseSchedule, ScheduleFiring};
use z4_types::limits::ENTRY_BYTES_TARGET;
use z4_types::{Millis, QueueName};

use crate::firing_times::{FiringTimes, delay};

/// At most this many schedules create tasks with one log entry.
pub(super) const SCHEDULES_PER_PASS: usize = 256;

/// All schedules together create at most this many tasks with one log entry.
const SLOTS_PER_PASS: usize = 512;

/// One schedule creates at most this many tasks with one log entry. So the other schedules do not have to wait for
/// one that is far behind.
const SLOTS_EACH: usize = 16;

/// At most this many missed times of all schedules together are counted for one log entry. This takes some
/// milliseconds.
const LATE_PER_PASS: u64 = 1_000;

/// Who is shown as the author if a schedule is paused by z4 itself.
const AUTHOR: &str = "z4";

/// Returns the commands that create the tasks of schedules for all times up to `now`, earliest first.
pub(super) fn firings(due: Vec<DueSchedule>, now: Millis) -> Vec<Command> {
    let (mut commands, mut bytes) = (Vec::new(), 0);
    let mut late_budget = LATE_PER_PASS;
    for slot in due {
        if commands.len() >= SLOTS_PER_PASS || bytes >= ENTRY_BYTES_TARGET {
            break;
        }
        let before = commands.len();
        let template_bytes = slot.template_bytes;
        fire(slot, now, ENTRY_BYTES_TARGET - bytes, &mut late_budget, &mut commands);
        bytes += template_bytes.saturating_mul(commands.len() - before);
    }
    commands
}

/// Returns the command that pauses a schedule whose queue is far above a quota.
pub(super) fn pause_for_quota(DueSchedule { queue, name, etag, .. }: DueSchedule) -> Command {
    tracing::warn!(%queue, schedule = name, "a schedule is paused, because its queue is far above a quota");
    let note = "a user of this queue is storing twice as much as its quota allows; purge tasks or raise the quota, and then resume the schedule";
    pause(queue, name, etag, note.to_owned())
}

fn pause(queue: QueueName, name: String, etag: u64, note: String) -> Command {
    let author = AUTHOR.to_owned();
    Command::PauseSchedule(PauseSchedule {
        queue,
        name,
        etag: Some(etag),
        paused: true,
        note,
        author,
        next: None,
    })
}

/// Adds as many commands of a schedule as have tasks that fit in `room` bytes, but at least one. Only missed times
/// can be left out altogether, if `late_budget` is used up.
fn fire(due: DueSchedule, now: Millis, room: usize, late_budget: &mut u64, commands: &mut Vec<Command>) {
    let DueSchedule { queue, name, etag, catch_up, jitter, template_bytes, .. } = due;
    let at = |slot| slot + delay(queue.as_str(), &name, slot, jitter);
    let command = |slot, firing| {
        Command::Fire(FireSchedule { queue: queue.clone(), name: name.clone(), etag, slot, firing })
    };
    if due.buffered {
        commands.push(command(due.slot, ScheduleFiring::Buffered { due: at(due.slot) }));
        return;
    }
    let times = match FiringTimes::read(&due.cron, &due.zone, due.anchor, due.end) {
        Ok(times) => times,
        Err(error) => {
            tracing::warn!(%queue, schedule = name, %error, "a schedule cannot be read and is paused");
            let note = format!("this version cannot read it: {error}");
            commands.push(pause(queue, name, etag, note));
            return;
        }
    };
    // Times before this are too late.
    let window = now - catch_up;
    let most = (room / template_bytes.max(1)).clamp(1, SLOTS_EACH);
    let mut next = Some(due.slot);
    for _ in 0..most {
        let Some(slot) = next.filter(|slot| *slot <= now) else { break };
        if slot < window && *late_budget == 0 {
            break;
        } else if slot < window {
            let (slots, last) = times.count(slot, Millis(window.0 - 1), *late_budget);
            *late_budget -= if times.has_period() { 1 } else { slots };
            next = times.next(last);
            commands.push(command(slot, ScheduleFiring::Late { slots, last, next }));
        } else {
            next = times.next(slot);
            commands.push(command(slot, ScheduleFiring::Slot { due: at(slot), next }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use z4_types::DurationMs;

    fn due(cron: &str, slot: u64) -> DueSchedule {
        DueSchedule {
            queue: QueueName::new("q").expect("valid"),
            name: "n".into(),
            etag: 3,
            slot: Millis(slot),
            buffered: false,
            cron: cron.into(),
            zone: "UTC".into(),
            anchor: Millis(0),
            end: None,
            catch_up: DurationMs(60_000),
            jitter: DurationMs(0),
            template_bytes: 10,
        }
    }

    fn said(due: Vec<DueSchedule>, now: u64) -> Vec<String> {
        let shown = |next: Option<Millis>| next.map_or("none".to_owned(), |next| next.0.to_string());
        let said = firings(due, Millis(now)).into_iter().map(|command| match command {
            Command::Fire(FireSchedule { slot, firing, .. }) => match firing {
                ScheduleFiring::Slot { due, next } => {
                    format!("{} due {} then {}", slot.0, due.0, shown(next))
                }
                ScheduleFiring::Late { slots, last, next } => {
                    format!("{} late {slots} up to {} then {}", slot.0, last.0, shown(next))
                }
                ScheduleFiring::Buffered { due } => format!("{} remembered, due {}", slot.0, due.0),
            },
            Command::PauseSchedule(pause) => format!("paused by {}: {}", pause.author, pause.note),
            other => panic!("{other:?}"),
        });
        said.collect()
    }

    #[test]
    fn due_slots_fire_in_order_and_slots_that_are_too_late_are_skipped() {
        assert_eq!(said(vec![due("@every 10s", 10_000)], 10_000), ["10000 due 10000 then 20000"]);
        assert_eq!(
            said(vec![due("@every 10s", 10_000)], 100_000),
            [
                "10000 late 3 up to 30000 then 40000",
                "40000 due 40000 then 50000",
                "50000 due 50000 then 60000",
                "60000 due 60000 then 70000",
                "70000 due 70000 then 80000",
                "80000 due 80000 then 90000",
                "90000 due 90000 then 100000",
                "100000 due 100000 then 110000",
            ]
        );
        let ends = DueSchedule { end: Some(Millis(20_000)), ..due("@every 10s", 20_000) };
        assert_eq!(said(vec![ends], 25_000), ["20000 due 20000 then none"]);
        let remembered = DueSchedule { buffered: true, ..due("@every 10s", 5) };
        assert_eq!(said(vec![remembered], 1_000_000), ["5 remembered, due 5"]);
    }

    #[test]
    fn all_schedules_share_one_budget_for_counting_missed_slots() {
        let commands = firings(vec![due("* * * * *", 60_000); SCHEDULES_PER_PASS], Millis(1 << 35));
        let counted = commands.iter().map(|command| match command {
            Command::Fire(FireSchedule { firing: ScheduleFiring::Late { slots, .. }, .. }) => *slots,
            other => panic!("{other:?}"),
        });
        assert!((1..=2_000).contains(&counted.sum::<u64>()));
    }

    #[test]
    fn the_jitter_of_a_slot_is_always_the_same_and_within_its_limit() {
        let shaky = || vec![DueSchedule { jitter: DurationMs(5_000), ..due("@every 10s", 10_000) }];
        let first = said(shaky(), 10_000);
        assert_eq!(first, said(shaky(), 12_345));
        let Command::Fire(FireSchedule { firing: ScheduleFiring::Slot { due, .. }, .. }) =
            firings(shaky(), Millis(10_000)).remove(0)
        else {
            panic!("a slot")
        };
        assert!((10_000..=15_000).contains(&due.0), "{due}");
    }

    #[test]
    fn one_pass_handles_a_limited_number_of_slots_late_slots_and_bytes() {
        let much = DueSchedule { catch_up: DurationMs(10_000_000), ..due("@every 1s", 1_000) };
        assert_eq!(said(vec![much.clone()], 1_000_000).len(), SLOTS_EACH);
        let all: Vec<DueSchedule> = (0..100).map(|_| much.clone()).collect();
        let fired = said(all, 1_000_000).len();
        assert!((SLOTS_PER_PASS..SLOTS_PER_PASS + SLOTS_EACH).contains(&fired), "{fired}");
        let large = DueSchedule { template_bytes: ENTRY_BYTES_TARGET, ..much };
        assert_eq!(said(vec![large.clone(), large], 1_000_000).len(), 1);
        let minutely = said(vec![due("* * * * *", 60_000)], 100_000_000_000);
        assert_eq!(minutely[0], "60000 late 1000 up to 60000000 then 60060000");
    }

    #[test]
    fn a_schedule_that_cannot_be_read_is_paused_with_the_reason() {
        let lost = DueSchedule { zone: "Mars/Olympus".into(), ..due("@daily", 10_000) };
        let said = said(vec![lost], 20_000);
        assert!(
            said[0].starts_with("paused by z4: this version cannot read it: unknown time zone"),
            "{said:?}"
        );
    }
}
