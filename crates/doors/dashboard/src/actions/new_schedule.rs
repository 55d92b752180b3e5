//! The form for a new schedule, which shows the next times while somebody types.

use z4_proto::Timestamp;
use z4_proto::v1::{self, OverlapPolicy};
use z4_service::Verb;
use z4_types::Failure;

use super::{Question, form};
use crate::clock::{Clock, millis};
use crate::link::Link;
use crate::parts::{Field, Html, Span, Table, Tone, paragraph, row, without_field};
use crate::visit::{Called as _, Visit, queue_or_any};
use crate::words::{Command, sentence};

/// The choices, by the words of `z4t schedule create --overlap`.
const OVERLAPS: &[(&str, &str)] = &[
    ("", "Skip the next one"),
    ("allow", "Create the next one anyway"),
    ("buffer-one", "Create the next one when it has ended"),
    ("cancel-previous", "Cancel it"),
];

pub(super) async fn question(visit: &Visit) -> Result<Question, Failure> {
    visit.session.authorize(Verb::Configure, queue_or_any(""))?;
    let [queue, name, cron, payload, overlap] =
        ["queue", "name", "cron", "payload", "overlap"].map(|value| visit.get(value));
    let zone = zone(visit);
    let preview = if cron.trim().is_empty() {
        paragraph(Span::from("The next times show here while you type.").faint())
    } else {
        let request =
            v1::ListSlotsRequest { cron: cron.to_owned(), time_zone: zone.to_owned(), ..Default::default() };
        match visit.schedules().list_slots(request).await.answer() {
            Ok(listed) => next_times(&visit.clock, zone, &listed.slots),
            Err(failure) => paragraph(Span::from(sentence(without_field(&failure))).tone(Tone::Bad)),
        }
    };
    let fields = vec![
        Field::text("queue", "Queue").required().example("reports"),
        Field::text("name", "Name").required().example("daily"),
        Field::text("cron", "Times")
            .required()
            .example("0 8 * * MON-FRI")
            .help("Minute, hour, day, month and weekday. Or @daily, or @every 90s."),
        Field::text("zone", "Time zone").example("Europe/Berlin"),
        Field::area("payload", "Payload"),
        Field::choice("overlap", "If the last task is still open", OVERLAPS),
    ];
    let [queue, name, cron] = [(queue, "QUEUE"), (name, "NAME"), (cron, "TIMES")]
        .map(|(value, word)| if value.is_empty() { word } else { value });
    let same = Command::z4t("schedule create").value(queue).value(name).option("cron", cron);
    let same = same.option("tz", zone).option("overlap", overlap);
    // For z4t, these would name a file or its standard input.
    let same = if payload.starts_with('@') || payload == "-" {
        same.then("--payload -").input(payload)
    } else {
        same.option("payload", payload)
    };
    let form = form(visit.here("zone", zone), "Create the schedule", fields, Some(preview), &same)
        .or("Back", &Link::to("schedules"));
    Ok(Question { title: "New schedule".to_owned(), section: "schedules", body: form.into() })
}

/// Creates the schedule, and returns its page.
pub(super) async fn run(visit: &Visit) -> Result<Link, Failure> {
    let [queue, name, cron] = ["queue", "name", "cron"].map(|value| visit.get(value).trim().to_owned());
    let overlap = match visit.get("overlap") {
        "allow" => OverlapPolicy::Allow,
        "buffer-one" => OverlapPolicy::BufferOne,
        "cancel-previous" => OverlapPolicy::CancelPrevious,
        _ => OverlapPolicy::Skip,
    };
    // Browsers send each line break as CR LF.
    let task = Some(v1::NewTask {
        payload: visit.get("payload").replace("\r\n", "\n").into(),
        ..Default::default()
    });
    let schedule = v1::Schedule {
        cron,
        time_zone: zone(visit).to_owned(),
        overlap: overlap.into(),
        task,
        ..Default::default()
    };
    let link = Link::schedule(&queue, &name);
    visit
        .schedules()
        .create_schedule(v1::CreateScheduleRequest { queue, name, schedule: Some(schedule) })
        .await
        .answer()?;
    Ok(link)
}

/// Returns the zone of the form, or else the visitor's.
fn zone(visit: &Visit) -> &str {
    Some(visit.get("zone").trim()).filter(|zone| !zone.is_empty()).unwrap_or(visit.clock.zone.name())
}

/// Returns the next times of a schedule in its `zone`, and in the visitor's if that is another one.
pub(crate) fn next_times(clock: &Clock, zone: &str, slots: &[Timestamp]) -> Html {
    let (there, slots) = (clock.in_zone(zone), slots.iter().filter_map(|slot| millis(Some(*slot))));
    let table = Table::new("Next times").text(&format!("In {}", there.zone.name()));
    let table =
        if there.zone == clock.zone {
            table.number("From now").rows(slots.map(|slot| row![there.date(slot), clock.distance(slot)]))
        } else {
            let table = table.text(&format!("In {}", clock.zone.name())).spare().number("From now");
            table.rows(slots.map(|slot| {
                row![there.date(slot), Span::from(clock.date(slot)).faint(), clock.distance(slot)]
            }))
        };
    table.or(paragraph(Span::from("It has no further times.").faint()))
}
