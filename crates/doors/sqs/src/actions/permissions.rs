//! AddPermission and RemovePermission. They edit the attribute `Policy`, which allows nothing: only roles do.

use serde_json::{Value, json};
use z4_tasks::{QueueConfig, SettingsPatch};
use z4_types::QueueName;

use super::{Action, Output};
use crate::attributes::{self, StringMap};
use crate::context::Context;
use crate::error::{Error, ErrorShape, invalid};
use crate::input::Input;
use crate::names::{self, NAME_RULE};

const ACTIONS_MAX: usize = 7;

pub(super) async fn add(context: &Context<'_>, mut input: Input) -> Output {
    let name = context.queue_name(&mut input)?;
    let label: String = input.required("Label")?;
    let accounts: Vec<String> = input.required("AWSAccountIds")?;
    let actions: Vec<String> = input.required("Actions")?;

    if !names::is_name(&label) {
        return Err(invalid("Label", NAME_RULE));
    }
    if !accounts.iter().all(|account| names::is_account(account)) {
        return Err(invalid("AWSAccountIds", "An account has 12 digits"));
    }
    if actions.len() > ACTIONS_MAX {
        return Err(
            ErrorShape::OverLimit.because(format!("A permission can have at most {ACTIONS_MAX} actions."))
        );
    }
    if !actions.iter().all(|action| action == "*" || Action::named(action).is_ok()) {
        return Err(invalid("ActionName", "Must be the name of an action, or *"));
    }

    let statement = json!({
        "Sid": label,
        "Effect": "Allow",
        "Principal": { "AWS": one_or_many(accounts.iter().map(|account| format!("arn:aws:iam::{account}:root")).collect()) },
        "Action": one_or_many(actions.iter().map(|action| format!("SQS:{action}")).collect()),
        "Resource": names::arn(context.region, &name),
    });
    edit_statements(context, &name, |statements| {
        if statements.iter().any(|known| known["Sid"] == label) {
            return Err(invalid("Label", "Already exists"));
        }
        statements.push(statement.clone());
        Ok(())
    })
    .await
}

pub(super) async fn remove(context: &Context<'_>, mut input: Input) -> Output {
    let name = context.queue_name(&mut input)?;
    let label: String = input.required("Label")?;
    edit_statements(context, &name, |statements| {
        let position = statements.iter().position(|known| known["Sid"] == label);
        statements.remove(position.ok_or_else(|| invalid("Label", "The policy has no such label"))?);
        Ok(())
    })
    .await
}

async fn edit_statements(
    context: &Context<'_>,
    name: &QueueName,
    edit: impl Fn(&mut Vec<Value>) -> Result<(), Error>,
) -> Output {
    let edit_policy = |config: &QueueConfig, patch: &mut SettingsPatch| {
        let mut policy = attributes::parse(attributes::stored(config, "Policy").unwrap_or_default());
        if !policy.is_object() {
            policy = json!({ "Version": "2008-10-17", "Id": format!("{}/SQSDefaultPolicy", names::arn(context.region, name)) });
        }
        let mut statements = match policy["Statement"].take() {
            Value::Array(all) => all,
            Value::Null => Vec::new(),
            one => vec![one],
        };
        edit(&mut statements)?;

        let is_empty = statements.is_empty();
        policy["Statement"] = statements.into();
        let mut given =
            StringMap::from([("Policy".into(), if is_empty { String::new() } else { policy.to_string() })]);
        attributes::check(&mut given, false)?;
        attributes::store(&given, patch)
    };
    context.change(name, edit_policy).await.map(|()| Value::Null)
}

fn one_or_many(mut texts: Vec<String>) -> Value {
    if texts.len() == 1 { texts.remove(0).into() } else { texts.into() }
}
