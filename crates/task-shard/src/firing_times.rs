//! Computes when a schedule fires. Only the leader does this; the state machine just gets the results.
//!
//! Every schedule has an anchor: it fires only at times after it. For `@every 10m` the times are also counted from
//! there. If the schedule has a start, the anchor is chosen so that it fires at the start for the first time.
//! Otherwise the anchor is the time at which the schedule was created, or its times were last changed.
//!
//! # Not here
//! - Cron expressions: `z4-cron`. What happens when a schedule fires: `z4-tasks`.

use z4_cron::{Expression, Zone};
use z4_tasks::{InvalidField, Schedule};
use z4_types::{DurationMs, Failure, Millis, reason};

use z4_host::Error;

/// When a schedule is created, this many of its next times are checked: the jitter must be shorter than the time
/// between them.
const JITTER_SLOTS: usize = 10;

/// The times at which a schedule fires.
#[derive(Debug, Clone)]
pub(crate) struct FiringTimes {
    slots: z4_cron::Schedule,
    end: Option<Millis>,
}

impl FiringTimes {
    /// Parses the cron expression and the time zone.
    ///
    /// # Errors
    /// If this version cannot read one of them.
    pub(crate) fn read(
        cron: &str,
        zone: &str,
        anchor: Millis,
        end: Option<Millis>,
    ) -> Result<Self, z4_cron::Error> {
        let slots = z4_cron::Schedule::new(Expression::parse(cron)?, Zone::named(zone)?, anchor);
        Ok(Self { slots, end })
    }

    /// Returns the first time after `after` at which the schedule fires. None if it has ended.
    pub(crate) fn next(&self, after: Millis) -> Option<Millis> {
        self.slots.next_after(after).filter(|slot| self.end.is_none_or(|end| *slot <= end))
    }

    /// Returns up to `count` times after `after` at which the schedule fires.
    pub(crate) fn list(&self, after: Millis, count: usize) -> Vec<Millis> {
        std::iter::successors(self.next(after), |last| self.next(*last)).take(count).collect()
    }

    /// Returns whether the schedule is an `@every`, whose times can be counted at once.
    pub(crate) fn has_period(&self) -> bool {
        self.slots.expression().period().is_some()
    }

    /// Counts the times at which the schedule fires, from `slot`, which must be one of them, up to `until`.
    /// Returns how many there are, and the last one. The times of a cron expression are counted one by one, up to
    /// `most`. For `@every`, the number is computed.
    pub(crate) fn count(&self, slot: Millis, until: Millis, most: u64) -> (u64, Millis) {
        if let Some(period) = self.slots.expression().period() {
            let until = self.end.map_or(until, |end| end.min(until));
            let more = until.since(slot).0 / period.0;
            return (more + 1, Millis(slot.0 + more * period.0));
        }
        let (mut count, mut last) = (1, slot);
        while count < most
            && let Some(next) = self.next(last).filter(|next| *next <= until)
        {
            (count, last) = (count + 1, next);
        }
        (count, last)
    }
}

/// Returns by how much the task for this time is delayed: a part of `jitter` that looks random, but depends only
/// on the names and the time. So every leader computes the same delay.
pub(crate) fn delay(queue: &str, name: &str, slot: Millis, jitter: DurationMs) -> DurationMs {
    if jitter.0 == 0 {
        return jitter;
    }
    z4_cron::jitter(&format!("{queue}\0{name}"), slot, jitter)
}

/// Sets the anchor of a schedule, the time from which intervals such as `@every 1h` count. Returns the times of the
/// schedule. An anchor that is still right does not change.
///
/// # Errors
/// If the cron expression, the time zone or the jitter is not valid.
pub(crate) fn anchored(
    schedule: &mut Schedule,
    before: Option<&Schedule>,
    now: Millis,
) -> Result<FiringTimes, Error> {
    let expression = Expression::parse(&schedule.cron).map_err(unreadable)?;
    let same = before.filter(|before| before.cron == schedule.cron && before.start == schedule.start);
    schedule.anchor = match (same, schedule.start) {
        (Some(before), _) => before.anchor,
        // No time is before 1970. If the first run would need such an anchor, it is long past anyway.
        (None, Some(start)) => {
            let period = expression.period().unwrap_or(DurationMs(1));
            start.0.checked_sub(period.0).map_or(start, Millis)
        }
        (None, None) => now,
    };
    let times = FiringTimes::read(&schedule.cron, &schedule.zone, schedule.anchor, schedule.end)
        .map_err(unreadable)?;

    // The next gaps can be shorter than when the jitter was accepted, for example before daylight saving time.
    let was_accepted = same.is_some_and(|before| {
        before.zone == schedule.zone && before.end == schedule.end && before.jitter == schedule.jitter
    });
    if !was_accepted {
        check_jitter(&times, schedule.jitter, now)?;
    }
    Ok(times)
}

/// Returns an error if the jitter is as long as the time between two tasks: then they could overtake each other.
fn check_jitter(times: &FiringTimes, jitter: DurationMs, now: Millis) -> Result<(), Error> {
    if jitter.0 == 0 {
        return Ok(());
    }
    let slots = times.list(now, JITTER_SLOTS);
    let shortest = slots.windows(2).map(|pair| pair[1].since(pair[0])).min();
    match shortest.filter(|shortest| jitter >= *shortest) {
        None => Ok(()),
        Some(shortest) => {
            let problem =
                format!("of {jitter} must be shorter than the {shortest} between two runs of the schedule");
            Err(schedule_out_of_limits(&InvalidField { field: "jitter", problem }).into())
        }
    }
}

/// Converts the state machine's error about a value beyond its limits, and names the field as the API does.
#[must_use]
pub fn schedule_out_of_limits(InvalidField { field, problem }: &InvalidField) -> Failure {
    let field = match *field {
        "etag" | "name" => return Failure::invalid(field, reason::FIELD_INVALID, problem),
        "catch_up" => "catch_up_window".to_owned(),
        "zone" => "time_zone".to_owned(),
        "start" => "start_at".to_owned(),
        "end" => "end_at".to_owned(),
        "cron" | "jitter" => (*field).to_owned(),
        field if field.starts_with("task.") => field.to_owned(),
        field => format!("task.{field}"),
    };
    Failure::invalid(&format!("schedule.{field}"), reason::FIELD_INVALID, problem)
}

pub(crate) fn unreadable(why: z4_cron::Error) -> Failure {
    match why.place() {
        Some(_) => Failure::invalid("schedule.cron", reason::CRON_INVALID, why),
        None => Failure::invalid("schedule.time_zone", reason::ZONE_UNKNOWN, why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use z4_tasks::SchedulePatch;

    fn schedule(cron: &str, start: Option<Millis>) -> Schedule {
        let patch = SchedulePatch { cron: Some(cron.into()), start: Some(start), ..SchedulePatch::default() };
        patch.applied_to(None)
    }

    const MINUTE: u64 = 60_000;

    #[test]
    fn slots_begin_at_the_start_time_or_now_and_stop_at_the_end_time() {
        let now = Millis(90_000);
        let slots = |cron: &str, start, end| {
            let mut schedule = Schedule { end, ..schedule(cron, start) };
            let times = anchored(&mut schedule, None, now).expect("fine");
            times.list(now, 3).into_iter().map(|slot| slot.0 / 1_000).collect::<Vec<_>>()
        };
        assert_eq!(slots("@every 1m", None, None), [150, 210, 270]);
        assert_eq!(slots("@every 1m", Some(Millis(100_000)), None), [100, 160, 220]);
        assert_eq!(slots("@every 1h", Some(Millis(3_610_000)), None), [3_610, 7_210, 10_810]);
        assert_eq!(slots("@every 1h", Some(Millis(10_000)), None), [3_610, 7_210, 10_810]);
        assert_eq!(slots("* * * * *", Some(Millis(180_000)), None), [180, 240, 300]);
        assert_eq!(slots("* * * * *", None, Some(Millis(180_000))), [120, 180]);
        assert!(slots("* * * * *", None, Some(Millis(100_000))).is_empty());
    }

    #[test]
    fn changes_of_other_settings_do_not_move_the_slots() {
        let (mut first, later) = (schedule("@every 1m", None), Millis(100_000));
        anchored(&mut first, None, Millis(1)).expect("fine");
        let mut second = Schedule { jitter: DurationMs(5), anchor: Millis(0), ..first.clone() };
        anchored(&mut second, Some(&first), later).expect("fine");
        assert_eq!(second.anchor, first.anchor);
        second.cron = "@every 2m".into();
        anchored(&mut second, Some(&first), later).expect("fine");
        assert_eq!(second.anchor, later);
    }

    #[test]
    fn an_accepted_jitter_stays_valid_before_a_short_day() {
        let at = |text| Millis::from_rfc3339(text, z4_types::SubMillisPolicy::RoundUp).expect("is valid");
        let jitter = DurationMs(23 * 60 * MINUTE);
        let mut first = Schedule { zone: "Europe/Berlin".into(), jitter, ..schedule("@daily", None) };
        anchored(&mut first, None, at("2027-01-01T00:00:00Z")).expect("fine");
        anchored(&mut first.clone(), Some(&first), at("2027-03-25T00:00:00Z")).expect("nothing has changed");
    }

    #[test]
    fn a_later_end_makes_the_jitter_be_checked_again() {
        let (jitter, end) = (DurationMs(5 * MINUTE), Some(Millis(MINUTE)));
        let mut first = Schedule { jitter, end, ..schedule("* * * * *", None) };
        anchored(&mut first, None, Millis(1)).expect("has only one run");
        assert!(anchored(&mut Schedule { end: None, ..first.clone() }, Some(&first), Millis(1)).is_err());
    }

    #[test]
    fn slots_are_counted_up_to_a_time_and_a_largest_number() {
        let every = FiringTimes::read("@every 1m", "UTC", Millis(0), None).expect("fine");
        assert_eq!(
            every.count(Millis(MINUTE), Millis(1_000 * MINUTE + 1), 5),
            (1_000, Millis(1_000 * MINUTE))
        );
        assert_eq!(every.count(Millis(MINUTE), Millis(MINUTE), 5), (1, Millis(MINUTE)));
        let cron = FiringTimes::read("* * * * *", "UTC", Millis(0), None).expect("fine");
        assert_eq!(cron.count(Millis(MINUTE), Millis(3 * MINUTE), 5), (3, Millis(3 * MINUTE)));
        assert_eq!(cron.count(Millis(MINUTE), Millis(300 * MINUTE), 5), (5, Millis(5 * MINUTE)));
    }

    #[test]
    fn invalid_schedules_are_refused_with_a_reason() {
        let refused = |schedule: Schedule| {
            anchored(&mut { schedule }, None, Millis(0)).expect_err("it cannot be").to_string()
        };
        assert!(refused(schedule("0 0 30 2 *", None)).contains("cron expression, column"));
        let nowhere = Schedule { zone: "Europe/Berlim".into(), ..schedule("@daily", None) };
        assert!(refused(nowhere).contains("Europe/Berlin"));
        let shaky = Schedule { jitter: DurationMs(MINUTE), ..schedule("* * * * *", None) };
        assert!(refused(shaky).contains("jitter"));
    }
}
