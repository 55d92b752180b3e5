//! The reminders of the shop: tens of thousands of tasks for the next hour, days and weeks.
//!
//! The time until a reminder is due has an exponential distribution. That distribution has no memory: the reminders
//! that wait at any moment are spread in the same way as new ones. So the same function makes the reminders at the
//! start and those that replace them, and the future keeps its shape while the demo runs. On top of that, mornings and
//! working days get more than nights and weekends, and there is one campaign next week.
//!
//! # Caveats
//! - Mornings are those of UTC.

use std::time::Duration;

use serde_json::json;
use z4_client::{Millis, NewTask};
use z4_env::{Clock as _, RealClock};

use super::rng::DemoRng;
use super::tasks::Customer;
use super::{DAY, HOUR, MINUTE};

/// One kind of reminder.
struct Kind {
    name: &'static str,
    /// How many of them wait.
    waiting: u32,
    /// How long after its creation one is due, on average.
    lead: Duration,
}

impl Kind {
    /// Returns how many must be created in a second, to replace those that become due.
    const fn per_second(&self) -> f64 {
        self.waiting as f64 / self.lead.as_secs_f64()
    }
}

const KINDS: [Kind; 3] = [
    Kind { name: "abandoned-cart", waiting: 900, lead: MINUTE.saturating_mul(45) },
    Kind { name: "ask-for-review", waiting: 11_000, lead: DAY.saturating_mul(4) },
    Kind { name: "subscription-renewal", waiting: 24_000, lead: DAY.saturating_mul(14) },
];
/// How many reminders are created in a second.
pub(super) const PER_SECOND: f64 = KINDS[0].per_second() + KINDS[1].per_second() + KINDS[2].per_second();
/// No reminder is due later than this many times the average of its kind.
const LEADS_MAX: f64 = 4.0;
/// How popular each hour of the day is, in percent of the most popular one.
const HOURS: [u64; 24] =
    [6, 4, 3, 3, 5, 10, 26, 62, 92, 100, 78, 55, 48, 44, 38, 35, 37, 45, 54, 50, 36, 24, 14, 9];
/// How popular each day of the week is, from Monday on, in percent of the most popular one.
const WEEKDAYS: [u64; 7] = [100, 95, 90, 88, 75, 42, 50];
/// How many customers hear of the campaign.
const CAMPAIGN: u32 = 7_500;

const HOUR_MS: u64 = HOUR.as_millis() as u64;
const DAY_MS: u64 = DAY.as_millis() as u64;

/// Returns the reminders that wait when the demo starts.
pub(super) fn booked(dice: &mut DemoRng) -> Vec<NewTask> {
    // None should be late when the shop opens, and the setup takes a while.
    let now = Millis(RealClock::new().wall().0 + MINUTE.as_millis() as u64);
    let mut all = Vec::new();
    for kind in &KINDS {
        all.extend((0..kind.waiting).map(|_| reminder(kind.name, due(kind, now, dice), dice)));
    }
    for _ in 0..CAMPAIGN {
        let due = Millis(campaign_start(now).0 + dice.number(0..6 * HOUR_MS));
        all.push(reminder("campaign", due, dice).metadata("campaign", "members-week").priority(200));
    }
    all
}

/// Returns a new reminder.
pub(super) fn new(dice: &mut DemoRng) -> NewTask {
    let kind = dice.pick_by(&KINDS, |kind| kind.per_second() / PER_SECOND).unwrap_or(&KINDS[0]);
    reminder(kind.name, due(kind, RealClock::new().wall(), dice), dice)
}

fn reminder(kind: &str, due: Millis, dice: &mut DemoRng) -> NewTask {
    let (customer, channel) = (Customer::new(dice), dice.pick(&["email", "email", "push"]));
    let payload = json!({"reminder": kind, "to": customer.email, "channel": channel});
    customer.task("send_reminder", &payload).metadata("kind", kind).deliver_at(due)
}

/// Draws times until one is accepted. The more popular a time is, the more likely that is.
fn due(kind: &Kind, now: Millis, dice: &mut DemoRng) -> Millis {
    loop {
        let leads = -(1.0 - dice.fraction()).ln();
        let time = now.0 + (leads * kind.lead.as_millis() as f64) as u64;
        let popularity = HOURS[(time % DAY_MS / HOUR_MS) as usize] * WEEKDAYS[weekday(time) as usize];
        if leads <= LEADS_MAX && dice.number(0..100 * 100) < popularity {
            // Some people choose the time themselves, and they choose a quarter of an hour.
            return Millis(if dice.fraction() < 0.1 { time.next_multiple_of(HOUR_MS / 4) } else { time });
        }
    }
}

/// Returns 9:00 on Thursday of next week.
fn campaign_start(now: Millis) -> Millis {
    let monday = now.0 / DAY_MS - weekday(now.0);
    Millis((monday + 7 + 3) * DAY_MS + 9 * HOUR_MS)
}

/// Returns the day of the week, with 0 for Monday. The year 1970 began on a Thursday.
fn weekday(time_ms: u64) -> u64 {
    (time_ms / DAY_MS + 3) % 7
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Monday, 1 January 2024, 0:00 UTC.
    const MONDAY: u64 = 1_704_067_200_000;

    #[test]
    fn the_campaign_is_next_week_on_every_day_of_this_one() {
        for now in [MONDAY, MONDAY + 3 * DAY_MS, MONDAY + 7 * DAY_MS - 1] {
            assert_eq!(campaign_start(Millis(now)), Millis(MONDAY + 10 * DAY_MS + 9 * HOUR_MS));
        }
    }

    #[test]
    fn mornings_and_working_days_have_more_reminders() {
        let mut dice = DemoRng::new(1);
        let times: Vec<u64> =
            (0..20_000).map(|_| due(&KINDS[2], Millis(MONDAY), &mut dice).0 - MONDAY).collect();
        let in_hour = |hour| times.iter().filter(|time| *time / HOUR_MS == hour).count();
        let on_day = |day| times.iter().filter(|time| *time / DAY_MS == day).count();
        assert!(in_hour(9) > 10 * in_hour(3));
        assert!(2 * on_day(7) > 3 * on_day(5), "the next Monday has more than the Saturday before it");
    }
}
