//! The actions: everything that changes something.
//!
//! Each has a page of its own. A GET shows its form, which says what will happen and has the same as a `z4t` command. A
//! POST to the same URL does it. If that fails, the form is shown again with the reason and with all that was typed.

mod bulk;
mod new_schedule;
mod removal;
mod single;

use z4_types::{Failure, Kind};

use crate::frame::{Answer, Page};
use crate::link::Link;
use crate::parts::{Card, Facts, Field, Form, Html, Line, Span, command, paragraph, stack};
use crate::visit::Visit;
use crate::words::Command;
use bulk::Bulk;
pub(crate) use new_schedule::next_times;
use single::Single;

#[derive(Clone, Copy)]
pub(crate) enum Action {
    /// One call.
    Single(Single),
    /// Many tasks, with their number before and the progress after.
    Bulk(Bulk),
    NewSchedule,
}

/// Returns the action whose page has this name.
pub(crate) fn find(page: &str) -> Option<Action> {
    Some(match page {
        "pause-queue" => Action::Single(Single::PauseQueue),
        "resume-queue" => Action::Single(Single::ResumeQueue),
        "run-task" => Action::Single(Single::RunTask),
        "reschedule-task" => Action::Single(Single::RescheduleTask),
        "retry-task" => Action::Single(Single::RetryTask),
        "cancel-task" => Action::Single(Single::CancelTask),
        "pause-schedule" => Action::Single(Single::PauseSchedule),
        "resume-schedule" => Action::Single(Single::ResumeSchedule),
        "run-schedule" => Action::Single(Single::RunSchedule),
        "delete-schedule" => Action::Single(Single::DeleteSchedule),
        "drain-host" => Action::Single(Single::DrainHost),
        "undrain-host" => Action::Single(Single::UndrainHost),
        "retry-tasks" => Action::Bulk(Bulk::Retry),
        "run-tasks" => Action::Bulk(Bulk::Run),
        "cancel-tasks" => Action::Bulk(Bulk::Cancel),
        "purge-queue" => Action::Bulk(Bulk::Purge),
        "new-schedule" => Action::NewSchedule,
        _ => return None,
    })
}

impl Action {
    pub(crate) async fn answer(self, visit: &Visit, is_post: bool) -> Result<Answer, Failure> {
        visit.refuse_if_remote()?;
        if let Self::Bulk(action) = self
            && action.removes()
            && !visit.get("download").is_empty()
        {
            return removal::download(visit, action).await;
        }

        let mut failure = None;
        if is_post && !matches!(self, Self::Bulk(action) if action.must_ask_again(visit)) {
            let done = match self {
                Self::Single(action) => {
                    action.run(visit).await.map(|()| Self::see(visit, action.subject(visit)))
                }
                Self::Bulk(action) => action.run(visit).await.map(Answer::from),
                Self::NewSchedule => new_schedule::run(visit).await.map(|link| Self::see(visit, link)),
            };
            match done {
                Err(refused) if refused.kind != Kind::Denied => failure = Some(refused),
                done => return done,
            }
        }
        let question = match self {
            Self::Single(action) => action.question(visit).await?,
            Self::Bulk(action) => action.question(visit, failure.is_some()).await?,
            Self::NewSchedule => new_schedule::question(visit).await?,
        };
        Ok(question.page(failure).into())
    }

    fn see(visit: &Visit, link: Link) -> Answer {
        Answer::See(link.with("done", &visit.link.page))
    }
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
fn cluster(visit: &Visit) -> Facts {
    let handle = visit.session.service().handle();
    let name = |life| format!("life {life}, through host {}", handle.identity().host);
    Facts::default().maybe("Cluster", handle.registry().life().map(name))
}

/// Returns the form of an action. `about` is shown below its fields, and then the command.
fn form(link: Link, button: &str, fields: Vec<Field>, about: Option<Html>, same: &Command) -> Form {
    let form = fields.into_iter().fold(Form::post(link, button), Form::field).previewed();
    form.add(about).add(stack([paragraph(Span::from("The same in a shell").faint()), command(same)]))
}
