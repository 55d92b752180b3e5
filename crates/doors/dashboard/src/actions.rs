//! The actions: everything that changes something.
//!
//! Each has a page of its own. A GET shows its form, which says what will happen and has the same as a `z4t` command. A
//! POST to the same URL does it. If that fails, the form is shown again with the reason and with all that was typed.

mod alerts;
mod bulk;
mod pattern;
mod removal;
mod schedule;
mod selected;
mod settings;
mod single;
mod task;
mod users;

use z4_types::{ErrorKind, Failure};

use crate::formatting::QuotedCommand;
use crate::frame::{Page, PageResponse};
use crate::link::Link;
use crate::parts::{Card, Field, Form, Html, Line, PropertyList, Span, command, paragraph, stack};
use crate::request::PageRequest;
use alerts::AlertAction;
use bulk::BulkAction;
use pattern::ByPattern;
pub(crate) use schedule::next_times;
use single::SingleAction;
use users::UserChange;

#[derive(Clone, Copy)]
pub(crate) enum Action {
    /// One call.
    Single(SingleAction),
    /// Many tasks, with their number before and the progress after.
    Bulk(BulkAction),
    /// The tasks that were ticked in a list.
    Ticked(BulkAction),
    /// All queues that match a pattern.
    ByPattern(ByPattern),
    User(UserChange),
    Alert(AlertAction),
    /// A new task, which may be a copy of another.
    NewTask,
    EditTask,
    EditQueue,
    NewSchedule,
    EditSchedule,
}

/// Returns the action whose page has this name.
pub(crate) fn find(page: &str) -> Option<Action> {
    Some(match page {
        "pause-queue" => Action::Single(SingleAction::PauseQueue),
        "resume-queue" => Action::Single(SingleAction::ResumeQueue),
        "run-task" => Action::Single(SingleAction::RunTask),
        "reschedule-task" => Action::Single(SingleAction::RescheduleTask),
        "retry-task" => Action::Single(SingleAction::RetryTask),
        "cancel-task" => Action::Single(SingleAction::CancelTask),
        "send-back-task" => Action::Single(SingleAction::SendBackTask),
        "close-batch" => Action::Single(SingleAction::CloseBatch),
        "retry-batch" => Action::Single(SingleAction::RetryBatch),
        "cancel-batch" => Action::Single(SingleAction::CancelBatch),
        "pause-schedule" => Action::Single(SingleAction::PauseSchedule),
        "resume-schedule" => Action::Single(SingleAction::ResumeSchedule),
        "run-schedule" => Action::Single(SingleAction::RunSchedule),
        "delete-schedule" => Action::Single(SingleAction::DeleteSchedule),
        "drain-host" => Action::Single(SingleAction::DrainHost),
        "undrain-host" => Action::Single(SingleAction::UndrainHost),
        "retry-tasks" => Action::Bulk(BulkAction::Retry),
        "run-tasks" => Action::Bulk(BulkAction::Run),
        "cancel-tasks" => Action::Bulk(BulkAction::Cancel),
        "purge-queue" => Action::Bulk(BulkAction::Purge),
        "retry-ticked" => Action::Ticked(BulkAction::Retry),
        "run-ticked" => Action::Ticked(BulkAction::Run),
        "cancel-ticked" => Action::Ticked(BulkAction::Cancel),
        "pause-queues" => Action::ByPattern(ByPattern::Pause),
        "resume-queues" => Action::ByPattern(ByPattern::Resume),
        "new-silence" => Action::Alert(AlertAction::Silence),
        "end-silence" => Action::Alert(AlertAction::EndSilence),
        "acknowledge" => Action::Alert(AlertAction::Acknowledge),
        "notifications" => Action::Alert(AlertAction::SetNotifications),
        "new-user" => Action::User(UserChange::Create),
        "remove-user" => Action::User(UserChange::Remove),
        "grant-role" => Action::User(UserChange::GrantRole),
        "revoke-role" => Action::User(UserChange::RevokeRole),
        "new-token" => Action::User(UserChange::NewToken),
        "revoke-token" => Action::User(UserChange::RevokeToken),
        "set-quota" => Action::User(UserChange::SetQuota),
        "new-task" | "copy-task" => Action::NewTask,
        "edit-task" => Action::EditTask,
        "edit-queue" => Action::EditQueue,
        "new-schedule" => Action::NewSchedule,
        "edit-schedule" => Action::EditSchedule,
        _ => return None,
    })
}

impl Action {
    pub(crate) async fn answer(self, visit: &PageRequest, is_post: bool) -> Result<PageResponse, Failure> {
        visit.refuse_if_remote()?;
        if let Self::Bulk(action) = self
            && action.removes()
            && !visit.get("download").is_empty()
        {
            return removal::download(visit, action).await;
        }

        let mut failure = None;
        if is_post && !self.must_ask_again(visit) {
            match Box::pin(self.run(visit)).await {
                Err(refused) if refused.kind != ErrorKind::Denied => failure = Some(refused),
                done => return done,
            }
        }
        Ok(Box::pin(self.question(visit, failure.is_some())).await?.page(failure).into())
    }

    /// Returns whether the form is about other things than those that its button has counted.
    fn must_ask_again(self, visit: &PageRequest) -> bool {
        match self {
            Self::Bulk(action) => action.must_ask_again(visit),
            Self::ByPattern(_) => visit.link.changed("shown", visit.get("pattern")).is_some(),
            _ => false,
        }
    }

    async fn question(self, visit: &PageRequest, has_failed: bool) -> Result<Question, Failure> {
        match self {
            Self::Single(action) => action.question(visit, has_failed).await,
            Self::Bulk(action) => action.question(visit, has_failed).await,
            Self::Ticked(action) => selected::question(visit, action).await,
            Self::ByPattern(action) => action.question(visit).await,
            Self::User(action) => action.question(visit).await,
            Self::Alert(action) => action.question(visit).await,
            Self::NewTask => task::ask_to_create(visit).await,
            Self::EditTask => task::ask_to_edit(visit).await,
            Self::EditQueue => settings::question(visit).await,
            Self::NewSchedule => schedule::ask_to_create(visit).await,
            Self::EditSchedule => schedule::ask_to_edit(visit).await,
        }
    }

    async fn run(self, visit: &PageRequest) -> Result<PageResponse, Failure> {
        Ok(match self {
            Self::Single(action) => action.run(visit).await.map(|()| see(visit, action.subject(visit)))?,
            Self::Bulk(action) => action.run(visit).await?.into(),
            Self::Ticked(action) => selected::run(visit, action).await?.into(),
            Self::ByPattern(action) => action.run(visit).await?.into(),
            Self::User(action) => action.run(visit).await?,
            Self::Alert(action) => action.run(visit).await.map(|()| see(visit, Link::to("alerts")))?,
            Self::NewTask => see(visit, task::create(visit).await?),
            Self::EditTask => see(visit, task::edit(visit).await?),
            Self::EditQueue => settings::run(visit).await?,
            Self::NewSchedule => see(visit, schedule::create(visit).await?),
            Self::EditSchedule => see(visit, schedule::edit(visit).await?),
        })
    }
}

/// Sends the visitor to a page, which says that the action is done.
fn see(visit: &PageRequest, link: Link) -> PageResponse {
    PageResponse::See(link.with("done", &visit.link.page))
}

/// Returns a new request id for a form, so that sending the form twice has one effect.
fn request_id(visit: &PageRequest) -> String {
    format!("dashboard-{}-{:.64}", visit.clock.now.0, visit.author())
}

/// Returns `value`, or the word that stands for it in a command while nothing is typed.
fn or_word<'a>(value: &'a str, word: &'a str) -> &'a str {
    if value.trim().is_empty() { word } else { value.trim() }
}

/// The page that asks whether to do something.
struct Question {
    title: String,
    /// The entry of the navigation.
    section: &'static str,
    body: Html,
}

impl Question {
    fn page(self, failure: Option<Failure>) -> Page {
        let page = Page::new(self.title).below(self.section).narrow();
        // The script tells the parts of a page apart by their places. So this one is always there.
        let page = match failure {
            Some(failure) => page.failed(&failure),
            None => page.add(paragraph(Line::default())),
        };
        page.add(Card::plain().add(self.body))
    }
}

/// Names the cluster that a dangerous action would change, as the previews of `z4t` do.
fn cluster(visit: &PageRequest) -> PropertyList {
    let handle = visit.session.service().handle();
    let name = |life| {
        format!("{}, life {life}, through host {}", handle.identity().cluster_name, handle.identity().host)
    };
    PropertyList::default().maybe("Cluster", handle.registry().life().map(name))
}

/// Returns the form of an action. `about` is shown below its fields, and then the command.
fn form(link: Link, button: &str, fields: Vec<Field>, about: Option<Html>, same: &QuotedCommand) -> Form {
    let form = fields.into_iter().fold(Form::post(link, button), Form::field).previewed();
    form.add(about).add(stack([paragraph(Span::from("Equivalent command").faint()), command(same)]))
}
