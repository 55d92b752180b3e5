//! Retries, runs or cancels the tasks that somebody has ticked in a list. The form sends an `id` for each.

use futures_util::future::join_all;
use z4_proto::status::FailureExt as _;
use z4_service::Verb;
use z4_types::{Failure, reason};

use super::bulk::BulkAction;
use super::single::etag_to_confirm;
use super::{Question, cluster, form, removal};
use crate::formatting::{QuotedCommand, sentence, things};
use crate::frame::Page;
use crate::link::Link;
use crate::pages::state_badge;
use crate::parts::{Notice, Span, Table, Tone, paragraph, row, stack};
use crate::request::{PageRequest, ROWS, queue_or_any};

pub(super) async fn question(visit: &PageRequest, action: BulkAction) -> Result<Question, Failure> {
    let ids = ids(visit)?;
    let [verb, _, what] = action.words();
    let tasks = join_all(ids.iter().map(|id| visit.task(id))).await;
    let etags =
        Vec::from_iter(tasks.iter().map(|task| task.as_ref().map(etag_to_confirm).unwrap_or_default()));
    let rows = ids.iter().zip(tasks).map(|(id, task)| match task {
        Ok(task) => row![Span::task(id), state_badge(task.state()), task.r#type, Span::queue(&task.queue)],
        Err(failure) => row![Span::code(id), Span::from("not known").faint().hint(failure.message), "", ""],
    });
    let table = Table::new("Ticked tasks").text("Task").text("State").text("Type").spare().text("Queue");
    let mut about = vec![table.spare().rows(rows).into()];
    if action.removes() {
        about.push(cluster(visit).into());
        about.push(removal::dependents_of_tasks(visit, ids.clone()).await?);
        about.push(paragraph("This cannot be undone."));
    }

    let same = QuotedCommand::z4t(&format!("task {}", verb.to_lowercase()));
    let same = ids.iter().fold(same, |same, id| same.value(id));
    let button = format!("{verb} {}", things(ids.len() as u64, "task"));
    let link = visit.link.clone().with("etags", etags.join("."));
    let form = form(link, &button, Vec::new(), Some(stack(about)), &same).or("Back", &back(visit));
    let form = if action.removes() { form.dangerous() } else { form };
    let body = stack([paragraph(what), form.into()]);
    Ok(Question { title: format!("{button}?"), section: "tasks", body })
}

/// Changes the tasks, and says why if some stay as they are.
pub(super) async fn run(visit: &PageRequest, action: BulkAction) -> Result<Page, Failure> {
    let ids = ids(visit)?;
    let ticked = ids.len();
    let etags = visit.link.all("etags").flat_map(|etags| etags.split('.')).map(str::to_owned).collect();
    let (_, errors) = action.change(visit, None, ids, etags).await?;

    let [verb, past, _] = action.words();
    let all = things(ticked as u64, "task");
    let mut notice = match errors.len() {
        0 => Notice::new(Tone::Good, format!("{past} {all}.")),
        refused => Notice::new(Tone::Warn, format!("{past} {} of {all}.", ticked - refused)),
    };
    for failure in errors.into_iter().filter_map(|error| error.failure) {
        notice = notice.line(sentence(&Failure::from_pb(failure).message));
    }
    let page = Page::new(format!("{verb} tasks")).below("tasks").narrow();
    Ok(page.add(notice).add(paragraph(Span::button("Back", &back(visit)).primary())))
}

fn ids(visit: &PageRequest) -> Result<Vec<String>, Failure> {
    visit.session.authorize(Verb::Change, queue_or_any(""))?;
    let ids = Vec::from_iter(visit.link.all("id").map(str::to_owned));
    if ids.is_empty() || ids.len() > ROWS as usize {
        return Err(Failure::invalid(
            "id",
            reason::FIELD_INVALID,
            format!("select 1 to {ROWS} tasks in a list"),
        ));
    }
    Ok(ids)
}

fn back(visit: &PageRequest) -> Link {
    Link::parse(visit.get("back"))
}
