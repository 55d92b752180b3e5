//! The form for the settings of a queue. It has a field for each option of `z4t queue set`, with the same name.
//!
//! Only what was changed is sent, and only if nobody else has changed the settings since the form was shown.

use z4_proto::FieldMask;
use z4_proto::settings::SettingValue;
use z4_proto::v1::{self, QueueConfig, QueueSettings};
use z4_service::{Resource, Verb};
use z4_types::queue_settings::{HIDDEN, SETTINGS, SettingKind, SettingSection, SettingSpec};
use z4_types::{Failure, reason};

use super::{Question, form, see};
use crate::formatting::{QuotedCommand, sentence};
use crate::frame::{Page, PageResponse};
use crate::link::Link;
use crate::parts::{Card, Field, Notice, Span, Tone, code, paragraph, stack};
use crate::request::{ApiResult as _, PageRequest};

const SECTIONS: [(SettingSection, &str); 5] = [
    (SettingSection::Delivery, "Delivery"),
    (SettingSection::Failures, "Failures"),
    (SettingSection::Keeping, "What is kept"),
    (SettingSection::EachGroup, "Each group"),
    (SettingSection::Webhook, "Webhook"),
];
/// The settings that delete what is stored already when they are lowered.
const DELETING: [&str; 3] = ["retention", "dead_retention", "events_kept"];
const SWITCH: &[(&str, &str)] = &[("", "Not set"), ("true", "On"), ("false", "Off")];

pub(super) async fn question(visit: &PageRequest) -> Result<Question, Failure> {
    let config = read(visit).await?;
    let mut link = visit.link.clone().or("etag", &config.etag);
    let mut fields = Vec::new();
    for (section, mut heading) in SECTIONS {
        for setting in editable().filter(|setting| setting.shown.section == section) {
            let [text, second] = texts(config.settings.as_ref(), setting);
            link = link.or(setting.flag, text);
            fields.push(field(&config, setting).heading(std::mem::take(&mut heading)));
            if let Some((flag, field)) = second_field(setting) {
                link = link.or(flag, second);
                fields.push(field);
            }
        }
    }

    let warning = may_delete(visit, &config).then(|| {
        Notice::new(Tone::Warn, "A lower limit deletes stored data, which cannot be undone.")
            .line("When you save, z4 deletes the finished tasks, dead tasks or events that exceed the new limit.")
            .into()
    });
    let link = link.with("warned", warning.is_some());
    let form =
        form(link, "Save the settings", fields, warning, &command(visit, &config)).or("Back", &back(visit));
    let what = "Changes apply immediately. Grey values are defaults, or come from a policy.";
    let body = stack([paragraph(what), form.into()]);
    Ok(Question { title: format!("Settings of {}", config.queue), section: "queues", body })
}

/// Saves the settings, and shows the secret of a new webhook.
pub(super) async fn run(visit: &PageRequest) -> Result<PageResponse, Failure> {
    let config = read(visit).await?;
    if may_delete(visit, &config) && visit.get("warned") != "true" {
        return Ok(question(visit).await?.page(None).into());
    }

    let mut settings = QueueSettings::default();
    let mut paths = Vec::new();
    for (setting, [text, second]) in changes(visit, &config) {
        let invalid = |why: String| Failure::invalid(setting.flag, reason::FIELD_INVALID, why);
        paths.push(setting.path.to_owned());
        if !text.is_empty() {
            settings.set(setting, SettingValue::parse(setting.kind, &text, &second).map_err(invalid)?);
        } else if !second.is_empty() && second != texts(config.settings.as_ref(), setting)[1] {
            return Err(invalid("is empty, but is required when the next field is filled in".to_owned()));
        }
    }

    if !paths.is_empty() {
        let request = v1::UpdateQueueRequest {
            queue: config.queue,
            settings: Some(settings),
            update_mask: Some(FieldMask { paths }),
            etag: visit.get("etag").to_owned(),
            allow_missing: false,
        };
        let saved = visit.queues().update_queue(request).await.answer()?.config;
        let secret = saved.and_then(|config| config.settings?.webhook_secret);
        if let Some(secret) = secret.filter(|secret| secret != HIDDEN) {
            return Ok(secret_page(visit, &secret).into());
        }
    }
    Ok(see(visit, back(visit)))
}

fn secret_page(visit: &PageRequest, secret: &str) -> Page {
    let notice = Notice::new(Tone::Good, "The settings were saved.")
        .line("The receiver needs this secret to check signatures. Copy it now. It cannot be shown again.");
    let page = Page::new(visit.get("queue")).below("queues").narrow().add(notice);
    page.add(Card::plain().add(code("Webhook secret", secret)))
        .add(paragraph(Span::button("Continue", &back(visit)).primary()))
}

async fn read(visit: &PageRequest) -> Result<QueueConfig, Failure> {
    let queue = visit.get("queue");
    visit.session.authorize(Verb::Configure, Resource::Queue(queue))?;
    let request = v1::GetQueueSettingsRequest { queue: queue.to_owned() };
    Ok(visit.queues().get_queue_settings(request).await.answer()?.config.unwrap_or_default())
}

/// A form is repeated in links, where a secret must not be. And the value of a label can have several lines.
fn editable() -> impl Iterator<Item = &'static SettingSpec> {
    SETTINGS
        .iter()
        .filter(|setting| !matches!(setting.kind, SettingKind::Secret { .. } | SettingKind::Labels))
}

fn back(visit: &PageRequest) -> Link {
    Link::to("settings").with("name", visit.get("queue"))
}

fn texts(settings: Option<&QueueSettings>, setting: &SettingSpec) -> [String; 2] {
    settings.and_then(|settings| settings.get(setting)).map(|value| value.texts()).unwrap_or_default()
}

/// Returns the settings that the form changes, with their new texts.
fn changes(visit: &PageRequest, config: &QueueConfig) -> Vec<(&'static SettingSpec, [String; 2])> {
    let change = |setting: &'static SettingSpec| {
        let [old, old_second] = texts(config.settings.as_ref(), setting);
        let new = visit.link.changed(setting.flag, &old);
        let second = second_field(setting).and_then(|(flag, _)| visit.link.changed(flag, &old_second));
        let is_changed = new.is_some() || second.is_some();
        let texts = [new.unwrap_or(old), second.unwrap_or(old_second)].map(|text| text.trim().to_owned());
        is_changed.then_some((setting, texts))
    };
    editable().filter_map(change).collect()
}

fn may_delete(visit: &PageRequest, config: &QueueConfig) -> bool {
    changes(visit, config).iter().any(|(setting, _)| DELETING.contains(&setting.path))
}

fn field(config: &QueueConfig, setting: &SettingSpec) -> Field {
    let field = match setting.kind {
        SettingKind::Switch => Field::choice(setting.flag, setting.shown.label, SWITCH),
        SettingKind::Reasons => Field::area(setting.flag, setting.shown.label),
        _ => Field::text(setting.flag, setting.shown.label),
    };
    let [effective, _] = texts(config.effective.as_ref(), setting);
    let otherwise = match config.sources.get(setting.path) {
        // The queue's own value hides what would apply without it.
        Some(source) if source == "queue" => "not set",
        _ if effective.is_empty() && matches!(setting.kind, SettingKind::Retention { .. }) => {
            "the latest ones"
        }
        _ if effective.is_empty() => setting.shown.off.unwrap_or_default(),
        _ => &effective,
    };
    field.example(otherwise).help(sentence(&setting.help.replace("may be repeated", "one per line")))
}

/// Returns the name and the field of the second text that some kinds have.
fn second_field(setting: &SettingSpec) -> Option<(&'static str, Field)> {
    let (flag, label, help) = match setting.kind {
        SettingKind::Rate { burst_flag } => {
            (burst_flag, "Burst", "How many tasks may start at once after an idle period.")
        }
        SettingKind::Retention { count_flag } => {
            (count_flag, "Maximum count", "Keep at most this many finished tasks.")
        }
        _ => return None,
    };
    Some((flag, Field::text(flag, label).help(help)))
}

fn command(visit: &PageRequest, config: &QueueConfig) -> QuotedCommand {
    let mut same = QuotedCommand::z4t("queue set").value(&config.queue);
    for (setting, [text, second]) in changes(visit, config) {
        same = match setting.kind {
            _ if text.is_empty() => same.option("unset", setting.flag),
            SettingKind::Switch => same.then(&format!("--{}={}", setting.flag, text == "true")),
            SettingKind::Rate { burst_flag: flag } | SettingKind::Retention { count_flag: flag } => {
                same.option(setting.flag, &text).option(flag, &second)
            }
            _ => text.lines().fold(same, |same, line| same.option(setting.flag, line)),
        };
    }
    same
}
