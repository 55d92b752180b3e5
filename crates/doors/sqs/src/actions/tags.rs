//! The tags of a queue. They are its labels, except for those in which the door keeps attributes.

use serde_json::{Value, json};
use z4_tasks::{QueueConfig, SettingsPatch};

use super::Output;
use crate::attributes::{LABEL_PREFIX, StringMap};
use crate::context::Context;
use crate::error::{Error, invalid};
use crate::input::Input;
use crate::wire::{is_allowed, unless_empty};

const TAGS_MAX: usize = 50;
const KEY_CHARACTERS_MAX: usize = 128;
const VALUE_CHARACTERS_MAX: usize = 256;

pub(super) async fn add(context: &Context<'_>, mut input: Input) -> Output {
    let name = context.queue_name(&mut input)?;
    let tags: StringMap = input.required("Tags")?;
    context.change(&name, |_, patch| store(&tags, patch)).await.map(|()| Value::Null)
}

pub(super) async fn remove(context: &Context<'_>, mut input: Input) -> Output {
    let name = context.queue_name(&mut input)?;
    let keys: Vec<String> = input.required("TagKeys")?;
    let edit = |_: &QueueConfig, patch: &mut SettingsPatch| {
        patch.set.labels.get_or_insert_default().retain(|key, _| !is_tag(key) || !keys.contains(key));
        Ok(())
    };
    context.change(&name, edit).await.map(|()| Value::Null)
}

pub(super) async fn list(context: &Context<'_>, mut input: Input) -> Output {
    let name = context.queue_name(&mut input)?;
    let labels = context.config(&name).await?.settings.labels.unwrap_or_default();
    Ok(json!({ "Tags": unless_empty(labels.into_iter().filter(|(key, _)| is_tag(key)).collect()) }))
}

/// Checks tags, and adds them to a patch that has all labels of the queue already.
pub(super) fn store(tags: &StringMap, patch: &mut SettingsPatch) -> Result<(), Error> {
    let fits = |text: &str, most| text.chars().count() <= most && text.chars().all(is_allowed);
    let is_key = |key: &str| !key.is_empty() && is_tag(key) && fits(key, KEY_CHARACTERS_MAX);
    if !tags.iter().all(|(key, value)| is_key(key) && fits(value, VALUE_CHARACTERS_MAX)) {
        let rule = format_args!(
            "A key has 1 to {KEY_CHARACTERS_MAX} characters and does not begin with {LABEL_PREFIX}, and a value has up to \
             {VALUE_CHARACTERS_MAX}"
        );
        return Err(invalid("Tags", rule));
    }

    let labels = patch.set.labels.get_or_insert_default();
    labels.extend(tags.clone());
    if labels.keys().filter(|key| is_tag(key)).count() > TAGS_MAX {
        return Err(invalid("Tags", format_args!("A queue can have at most {TAGS_MAX} tags")));
    }
    Ok(())
}

fn is_tag(label: &str) -> bool {
    !label.starts_with(LABEL_PREFIX)
}
