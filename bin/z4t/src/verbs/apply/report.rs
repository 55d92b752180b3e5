//! Prints a plan as a diff or as JSON, and says what became of it.

use serde_json::{Value, json};

use super::object::toml_text;
use super::plan::{Action, Change, Plan, Status};
use crate::failure::Failure;
use crate::output::{self, Text, TextTone};
use crate::session::Session;

/// Longer values are cut in the diff. A payload can have a megabyte.
const VALUE_BYTES_MAX: usize = 200;

/// Prints each change with the keys that it removes and adds.
pub(super) fn print_diff(plan: &Plan<'_>) -> Result<(), Failure> {
    for change in &plan.changes {
        output::line(format_args!("{} {}", verb(change.action()), change.id))?;
        for key in change.keys() {
            if let Some(old) = &key.old {
                output::text(&Text::bad(format!("  - {} = {}", key.key, shortened(old))))?;
            }
            if let Some(new) = &key.new {
                output::text(&Text::good(format!("  + {} = {}", key.key, shortened(new))))?;
            }
        }
        for warning in &change.warnings {
            output::text(&Text::warn(format!("  ! {warning}")))?;
        }
    }
    plan.kept.iter().try_for_each(|(id, why)| output::text(&Text::warn(format!("keep {id}: {why}"))))
}

/// Ends a dry run.
pub(super) fn dry_run(z4: &Session, plan: &Plan<'_>) -> Result<(), Failure> {
    if z4.is_json() {
        output::json(&plan_json(plan, true))?;
    } else {
        let [create, update, delete] = counts(plan, &Status::Pending);
        let unchanged = plan.unchanged;
        output::line(format_args!(
            "{create} to create, {update} to update, {delete} to delete, {unchanged} unchanged"
        ))?;
    }
    output::talk(format_args!("this was a dry run, so nothing was changed"));
    Ok(())
}

/// Prints the changes that were applied and, after a failure, those that were not.
pub(super) fn outcome(z4: &Session, plan: &Plan<'_>, result: Result<(), Failure>) -> Result<(), Failure> {
    let printed = if z4.is_json() {
        output::json(&plan_json(plan, false))
    } else {
        print_outcome(plan, result.is_err())
    };
    let Err(failure) = result else { return printed };

    let failed = plan.changes.iter().find(|change| change.status == Status::Failed);
    let object = failed.map(|change| format!("{}: ", change.id)).unwrap_or_default();
    output::talk_of(
        "error",
        TextTone::Bad,
        format_args!("{object}{failure}\napply the file again to finish"),
    );
    Err(Failure::Partly(failure.code()))
}

fn print_outcome(plan: &Plan<'_>, has_failed: bool) -> Result<(), Failure> {
    for change in &plan.changes {
        match &change.status {
            Status::Kept(why) => output::text(&Text::warn(format!("kept {}: {why}", change.id)))?,
            status if has_failed => {
                output::line(format_args!(
                    "{}: {} {}",
                    status_word(status),
                    verb(change.action()),
                    change.id
                ))?;
            }
            _ => {}
        }
    }
    let [created, updated, deleted] = counts(plan, &Status::Done);
    output::line(format_args!(
        "{created} created, {updated} updated, {deleted} deleted, {} unchanged",
        plan.unchanged
    ))
}

fn plan_json(plan: &Plan<'_>, is_dry_run: bool) -> Value {
    let kept = plan.kept.iter().map(|(id, why)| {
        let mut json = id.json();
        json["reason"] = json!(why);
        json
    });
    json!({
        "dry_run": is_dry_run,
        "changes": Value::from_iter(plan.changes.iter().map(change_json)),
        "kept": Value::from_iter(kept),
        "unchanged": plan.unchanged,
    })
}

fn change_json(change: &Change<'_>) -> Value {
    let keys = change.keys().into_iter().map(|key| (key.key, json!({ "old": key.old, "new": key.new })));
    let mut json = change.id.json();
    json["action"] = json!(verb(change.action()));
    json["fields"] = Value::from_iter(keys);
    json["warnings"] = json!(change.warnings);
    json["status"] = json!(status_word(&change.status));
    if let Status::Kept(why) = &change.status {
        json["reason"] = json!(why);
    }
    json
}

/// Returns how many creations, updates and deletions have this status.
fn counts(plan: &Plan<'_>, status: &Status) -> [usize; 3] {
    [Action::Create, Action::Update, Action::Delete].map(|action| {
        plan.changes.iter().filter(|change| change.action() == action && change.status == *status).count()
    })
}

fn verb(action: Action) -> &'static str {
    match action {
        Action::Create => "create",
        Action::Update => "update",
        Action::Delete => "delete",
    }
}

fn status_word(status: &Status) -> &'static str {
    match status {
        Status::Pending => "pending",
        Status::Partial => "partial",
        Status::Done => "done",
        Status::Failed => "failed",
        Status::Kept(_) => "kept",
    }
}

fn shortened(value: &Value) -> String {
    let text = toml_text(value);
    if text.len() <= VALUE_BYTES_MAX {
        return text;
    }
    format!("{}… ({} bytes)", z4_types::cut(&text, VALUE_BYTES_MAX), text.len())
}
