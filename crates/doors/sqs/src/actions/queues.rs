//! The actions that create, find and configure queues.

use serde_json::{Value, json};
use z4_service::QueuePage;
use z4_tasks::command::{SetMode, SetQueue};
use z4_tasks::{QueueConfig, SettingFields, SettingsPatch};
use z4_types::{QueueName, reason};

use super::{Output, tags};
use crate::attributes::{self, AllowedSources, Redrive, StringMap, label};
use crate::context::Context;
use crate::error::{Error, ErrorShape, invalid, no_queue};
use crate::input::Input;
use crate::names::{self, FIFO_SUFFIX, NAME_BYTES_MAX, NAME_RULE};
use crate::queue::{self, CREATED, MODIFIED};
use crate::wire::unless_empty;

const PAGE_MAX: u32 = 1_000;
/// What a queue gets that is created here, where z4's own defaults differ.
const DEFAULTS: [(&str, &str); 2] = [("MessageRetentionPeriod", "345600"), ("RedrivePolicy", "")];

pub(super) async fn create(context: &Context<'_>, mut input: Input) -> Output {
    let text: String = input.required("QueueName")?;
    let mut given: StringMap = input.or_empty("Attributes")?;
    given.retain(|name, value| name != "FifoQueue" || !value.eq_ignore_ascii_case("false"));
    let is_fifo = given.contains_key("FifoQueue");

    let stem = if is_fifo { text.strip_suffix(FIFO_SUFFIX) } else { Some(&*text) };
    let name = QueueName::new(&text)
        .ok()
        .filter(|_| stem.is_some_and(names::is_name) && text.len() <= NAME_BYTES_MAX);
    let name = name.ok_or_else(|| {
        invalid("QueueName", format_args!("{NAME_RULE}, and end with .fifo if and only if FifoQueue is true"))
    })?;
    attributes::check(&mut given, is_fifo)?;

    let mut patch = SettingsPatch::default();
    let mut all = StringMap::from(DEFAULTS.map(|(name, value)| (name.into(), value.into())));
    all.extend(given.clone());
    all.insert(CREATED.into(), context.now().0.to_string());
    attributes::store(&all, &mut patch)?;
    // This action alone writes the name in lower case, but only in JSON.
    for parameter in ["tags", "Tags"] {
        tags::store(&input.or_empty(parameter)?, &mut patch)?;
    }

    // Frameworks create their queues at every start. That needs no right to configure, and no entry in the audit trail.
    match context.config(&name).await {
        Err(error) if error.shape == ErrorShape::QueueDoesNotExist => {}
        existing => return compare(context, &name, &existing?, &given),
    }

    check_target(context, &name, is_fifo, &given).await?;
    let set = SetQueue { queue: name.clone(), mode: SetMode::Create, etag: None, patch };
    match context.call.queues().set(set).await {
        Ok(_) => {
            follow_policy(context, &name).await?;
            Ok(json!({ "QueueUrl": context.url(&name) }))
        }
        Err(failure) if failure.reason == reason::QUEUE_EXISTS => {
            compare(context, &name, &context.config(&name).await?, &given)
        }
        Err(failure) => Err(failure.into()),
    }
}

/// Takes back a new queue's unlimited attempts if a policy of z4 gives it a dead-letter queue, which would never get a
/// message otherwise.
async fn follow_policy(context: &Context<'_>, name: &QueueName) -> Result<(), Error> {
    let config = context.config(name).await?;
    if config.settings.dead_letter_queue.is_some() || config.effective.dead_letter_queue.is_none() {
        return Ok(());
    }
    let edit = |_: &QueueConfig, patch: &mut SettingsPatch| {
        patch.clear = SettingFields::MAX_ATTEMPTS;
        Ok(())
    };
    context.change(name, edit).await
}

/// Answers a request to create a queue that exists.
fn compare(context: &Context<'_>, name: &QueueName, config: &QueueConfig, given: &StringMap) -> Output {
    let queue = context.queue(name, config);
    if queue.is_being_deleted(context.now()) {
        return Err(ErrorShape::QueueDeletedRecently
            .because("A queue of this name is being deleted. Try again in a moment."));
    }

    let present = attributes::of(config, queue.is_fifo, context.region);
    for (attribute, value) in given {
        if !attributes::is_same(attribute, value, present.get(attribute).map_or("", String::as_str)) {
            let what = format!(
                "A queue already exists with the same name and a different value for attribute {attribute}"
            );
            return Err(ErrorShape::QueueNameExists.because(what));
        }
    }
    Ok(json!({ "QueueUrl": context.url(name) }))
}

/// Checks the dead-letter queue, if one is among the attributes.
async fn check_target(
    context: &Context<'_>,
    source: &QueueName,
    is_fifo: bool,
    given: &StringMap,
) -> Result<(), Error> {
    let text = given.get("RedrivePolicy").map_or("", String::as_str);
    let Some(Redrive { target, .. }) = Redrive::parse(text)? else { return Ok(()) };
    let config = context.config(&target).await.map_err(|error| match error.shape {
        ErrorShape::QueueDoesNotExist => invalid("RedrivePolicy", "Dead letter target does not exist"),
        _ => error,
    })?;

    if queue::is_fifo(&target, &config) != is_fifo {
        return Err(invalid("RedrivePolicy", "Dead-letter queue must be same type of queue as the source"));
    }
    let AllowedSources(allowed) =
        AllowedSources::parse(attributes::stored(&config, "RedriveAllowPolicy").unwrap_or_default())?;
    if allowed.is_some_and(|allowed| !allowed.contains(source)) {
        return Err(invalid(
            "RedrivePolicy",
            "The RedriveAllowPolicy of the target does not allow this queue",
        ));
    }
    Ok(())
}

pub(super) async fn set_attributes(context: &Context<'_>, mut input: Input) -> Output {
    let name = context.queue_name(&mut input)?;
    let mut given: StringMap = input.required("Attributes")?;
    let is_fifo = context.fresh_queue(&name).await?.is_fifo;
    attributes::check(&mut given, is_fifo)?;
    check_target(context, &name, is_fifo, &given).await?;

    let edit = |_: &QueueConfig, patch: &mut SettingsPatch| {
        patch.set.labels.get_or_insert_default().insert(label(MODIFIED), context.now().0.to_string());
        attributes::store(&given, patch)
    };
    context.change(&name, edit).await.map(|()| Value::Null)
}

pub(super) async fn get_attributes(context: &Context<'_>, mut input: Input) -> Output {
    let name = context.queue_name(&mut input)?;
    let wanted: Vec<String> = input.or_empty("AttributeNames")?;
    let config = context.config(&name).await?;
    let counts = context.call.queues().counts_for_use(&name).await?;

    let created = queue::time(&config, CREATED).unwrap_or_default();
    let numbers = [
        ("ApproximateNumberOfMessages", counts.due.due),
        (
            "ApproximateNumberOfMessagesDelayed",
            counts.stats.waiting.saturating_sub(counts.due.due) + counts.stats.blocked,
        ),
        ("ApproximateNumberOfMessagesNotVisible", counts.stats.leased),
        ("CreatedTimestamp", created.0 / 1_000),
        ("LastModifiedTimestamp", queue::time(&config, MODIFIED).unwrap_or(created).0 / 1_000),
    ];
    let mut all = attributes::of(&config, queue::is_fifo(&name, &config), context.region);
    all.extend(numbers.map(|(name, number)| (name.to_owned(), number.to_string())));
    all.insert("QueueArn".into(), names::arn(context.region, &name));

    let is_known = |name: &String| name == "All" || all.contains_key(name) || attributes::is_known(name);
    if let Some(name) = wanted.iter().find(|name| !is_known(name)) {
        return Err(attributes::unknown(name));
    }
    all.retain(|name, _| wanted.iter().any(|wanted| wanted == name || wanted == "All"));
    Ok(json!({ "Attributes": unless_empty(json!(all)) }))
}

pub(super) async fn get_url(context: &Context<'_>, mut input: Input) -> Output {
    let name = QueueName::new(&input.required::<String>("QueueName")?).map_err(|_| no_queue())?;
    context.config(&name).await?;
    Ok(json!({ "QueueUrl": context.url(&name) }))
}

pub(super) async fn list(context: &Context<'_>, mut input: Input) -> Output {
    let prefix: String = input.or_empty("QueueNamePrefix")?;
    let paging = Paging::read(&mut input)?;
    let page = context.call.queues().list_for_use(&prefix, &paging.token, paging.limit()).await?;
    Ok(json!({ "QueueUrls": unless_empty(urls(context, &page)), "NextToken": paging.next(&page) }))
}

pub(super) async fn list_sources(context: &Context<'_>, mut input: Input) -> Output {
    let name = context.queue_name(&mut input)?;
    let paging = Paging::read(&mut input)?;
    context.config(&name).await?;
    let page = context.call.queues().dead_letter_sources(&name, &paging.token, paging.limit()).await?;
    Ok(json!({ "queueUrls": urls(context, &page), "NextToken": paging.next(&page) }))
}

fn urls<T>(context: &Context<'_>, page: &QueuePage<T>) -> Value {
    page.queues.iter().map(|(name, ..)| context.url(name)).collect()
}

struct Paging {
    token: String,
    max_results: Option<u32>,
}

impl Paging {
    fn read(input: &mut Input) -> Result<Self, Error> {
        Ok(Self {
            token: input.or_empty("NextToken")?,
            max_results: input.number("MaxResults", 1..=PAGE_MAX)?,
        })
    }

    fn limit(&self) -> usize {
        self.max_results.unwrap_or(PAGE_MAX) as usize
    }

    /// SQS gives a token only to those who ask for pages.
    fn next<'a, T>(&self, page: &'a QueuePage<T>) -> Option<&'a str> {
        Some(page.next_page_token.as_str()).filter(|token| !token.is_empty() && self.max_results.is_some())
    }
}
