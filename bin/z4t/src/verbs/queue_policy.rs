//! `queue policy set|list|delete`: settings of all queues whose names match a pattern.

use serde_json::{Value, json};
use z4_client::Policy;

use super::queue_list::{Queues, matches};
use super::queue_set::settings;
use crate::args::{PolicyVerb, SettingFlags};
use crate::ask::confirm;
use crate::failure::Failure;
use crate::output::{self, Column, Table, Text, is_person, things};
use crate::session::Session;
use crate::settings::fields;

pub(super) async fn run(z4: &Session, verb: PolicyVerb) -> Result<(), Failure> {
    match verb {
        PolicyVerb::Set { pattern, yes, settings } => set(z4, &pattern, *settings, yes).await,
        PolicyVerb::List => list(z4).await,
        PolicyVerb::Delete { pattern, yes } => {
            ask(z4, "Delete", &pattern, yes).await?;
            z4.client.delete_policy(&pattern).await?;
            if z4.is_json() {
                output::json(&json!({ "pattern": pattern, "deleted": true }))
            } else {
                output::line(format_args!("policy of {pattern} deleted"))
            }
        }
    }
}

async fn set(z4: &Session, pattern: &str, flags: SettingFlags, yes: bool) -> Result<(), Failure> {
    let patch = flags.patch();
    if patch.is_empty() {
        let what =
            "give at least one setting, such as --max-attempts 5; `z4t queue policy set --help` lists all";
        return Err(Failure::Usage(what.to_owned()));
    }
    ask(z4, "Set", pattern, yes).await?;
    let policy = z4.client.set_policy(pattern, patch).await?;
    if z4.is_json() {
        return output::json(&policy_json(&policy));
    }
    let mut pairs: Vec<(String, Text)> = vec![("pattern".into(), policy.pattern.as_str().into())];
    pairs.extend(settings(policy.settings.as_ref()));
    output::fields(&pairs.iter().map(|(name, text)| (name.as_str(), text.clone())).collect::<Vec<_>>())
}

/// Asks the user before the settings of several queues change.
async fn ask(z4: &Session, verb: &str, pattern: &str, yes: bool) -> Result<(), Failure> {
    if yes || !is_person() {
        return Ok(());
    }
    let count = Queues::all(z4).await?.list.iter().filter(|queue| matches(pattern, &queue.queue)).count();
    if count > 1 {
        confirm(&format!(
            "{verb} the policy of {pattern}? It applies to {}.",
            things(count as u64, "queue")
        ))?;
    }
    Ok(())
}

async fn list(z4: &Session) -> Result<(), Failure> {
    let policies = z4.client.list_policies().await?;
    if z4.is_json() {
        return policies.iter().try_for_each(|policy| output::json(&policy_json(policy)));
    }
    let columns = [Column::name("PATTERN"), Column::word("SETTING"), Column::text("VALUE", 20)];
    let mut table = Table::new(z4.format, columns);
    for policy in &policies {
        for (option, value) in settings(policy.settings.as_ref()) {
            table.row([policy.pattern.as_str().into(), option.into(), value]);
        }
    }
    if policies.is_empty() {
        output::talk(format_args!("no policies"));
    }
    table.print()
}

fn policy_json(policy: &Policy) -> Value {
    let settings = policy.settings.as_ref().map(fields).unwrap_or_default();
    json!({ "pattern": policy.pattern, "settings": settings })
}
