//! The settings that apply to a queue, and where each comes from. They are listed in [`SETTINGS`].

use z4_proto::settings::Value;
use z4_proto::v1::{Breaker, QueueConfig, Rate, Retention, RetryPolicy};
use z4_types::Failure;
use z4_types::queue_settings::{Kind, SETTINGS, Section, Shown};
use z4_types::values::rate_in_words;

use super::queue::Queue;
use crate::frame::Page;
use crate::parts::{Card, Facts, Line, Span, Tone, beside, remark, stack};
use crate::visit::Visit;
use crate::words::{count, exactly, span, things};

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let queue = Queue::read(visit, visit.get("name")).await?;
    let card = |title, section| Card::new(title).add(facts(&queue.config, section)).into();
    let left = stack([
        card("Delivery", Section::Delivery),
        card("Each group", Section::EachGroup),
        card("Webhook", Section::Webhook),
    ]);
    let right = stack([card("What is kept", Section::Keeping), card("Failures", Section::Failures)]);

    Ok(queue.page(visit).live().add(beside(left, right)).add(remark("Settings without a mark are defaults.")))
}

/// Returns the settings of one section. Those that are not defaults have a mark.
fn facts(config: &QueueConfig, section: Section) -> Facts {
    let mut facts = Facts::default();
    for setting in SETTINGS.iter().filter(|setting| setting.shown.section == section) {
        let value = config.effective.as_ref().and_then(|settings| settings.get(setting));
        let mark = config.sources.get(setting.path).map(|source| match source.as_str() {
            "queue" => Span::badge(Tone::Info, "set here"),
            pattern => Span::badge(Tone::Quiet, format!("policy {pattern}")),
        });
        let phrase = match setting.kind {
            // Here the default is not the same as "off" (ADR-0052).
            Kind::Retention { .. } if mark.is_none() => "the latest ones, for up to a day".to_owned(),
            _ => phrase(&setting.shown, value),
        };
        let line: Line = [Span::from(phrase)].into_iter().chain(mark).collect();
        facts = facts.add(setting.shown.label, line);
    }
    facts
}

fn phrase(shown: &Shown, value: Option<Value>) -> String {
    match value {
        Some(value) if shown.off.is_none() || !is_off(&value) => shown.on.replace("{}", &text(value)),
        _ => shown.off.unwrap_or("none").to_owned(),
    }
}

fn is_off(value: &Value) -> bool {
    match value {
        Value::Count(number) => *number == 0,
        Value::Text(text) => text.is_empty(),
        Value::Labels(labels) => labels.pairs.is_empty(),
        Value::Switch(is_on) => !is_on,
        Value::Reasons(list) => list.reasons.is_empty(),
        Value::Retention(kept) => span(kept.age).0 == 0,
        Value::Duration(_) | Value::Rate(_) | Value::Retry(_) | Value::Breaker(_) => false,
    }
}

fn text(value: Value) -> String {
    match value {
        Value::Duration(duration) => exactly(span(Some(duration))),
        Value::Count(number) => count(number),
        Value::Switch(is_on) => if is_on { "yes" } else { "no" }.to_owned(),
        Value::Reasons(list) => list.reasons.join(", "),
        Value::Text(text) => text,
        Value::Labels(labels) => labels.lines().join(", "),
        Value::Rate(limit) => rate(limit),
        Value::Retention(kept) => retention(kept),
        Value::Retry(policy) => retry(policy),
        Value::Breaker(limits) => breaker(limits),
    }
}

pub(super) fn rate(rate: Rate) -> String {
    let burst = rate.burst.map(|burst| format!(", in bursts of {}", count(burst.into())));
    rate_in_words(rate.per_second) + &burst.unwrap_or_default()
}

fn retention(kept: Retention) -> String {
    let at_most = kept.count.map(|most| format!(", at most {}", count(most)));
    exactly(span(kept.age)) + &at_most.unwrap_or_default()
}

pub(super) fn retry(policy: RetryPolicy) -> String {
    let first = exactly(span(policy.initial_delay));
    let longest = exactly(span(policy.max_delay));
    match policy.multiplier_percent.unwrap_or(200) {
        percent if percent == 100 || first == longest => format!("after {first}"),
        200 => format!("after {first}, doubling up to {longest}"),
        percent => format!("after {first}, then {percent} % of the wait before, up to {longest}"),
    }
}

fn breaker(breaker: Breaker) -> String {
    let pause = exactly(span(breaker.cool_down));
    let tasks = things(breaker.min_deliveries().into(), "task");
    let window = exactly(span(breaker.window));
    format!("pauses for {pause} if {} % of at least {tasks} fail within {window}", breaker.failure_percent())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_setting_needs_no_edit_in_the_dashboard() {
        let new = Shown { section: Section::Delivery, label: "Naps", on: "up to {}", off: Some("none") };
        let duration = z4_proto::Duration { seconds: 240, nanos: 0 };
        assert_eq!(phrase(&new, Some(Value::Duration(duration))), "up to 4 min");
        assert_eq!(phrase(&new, Some(Value::Count(1_500))), "up to 1,500");
        for off in [None, Some(Value::Count(0)), Some(Value::Switch(false))] {
            assert_eq!(phrase(&new, off), "none");
        }
        assert_eq!(phrase(&Shown { off: None, ..new }, Some(Value::Count(0))), "up to 0");
    }
}
