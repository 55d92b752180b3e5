//! The search box: finds out whether a text is an id, a filter, a queue or a key, and goes there if that is clear.
//!
//! Any other text is looked for in the types, groups, labels and payloads of tasks. That is slow, so it comes last.

use z4_filter::{Filter, quote};
use z4_proto::v1;
use z4_types::{Failure, TaskId};

use super::{queues, tasks};
use crate::formatting::{sentence, shortened, things};
use crate::frame::{Page, PageResponse};
use crate::link::Link;
use crate::parts::{Card, EmptyState, Notice, PropertyList, Span, Tone, paragraph};
use crate::request::{ApiResult as _, PageRequest};

/// How many queues are shown.
const QUEUES: u32 = 10;

pub(super) async fn answer(visit: &PageRequest) -> Result<PageResponse, Failure> {
    let text = visit.get("q").trim();
    // People copy ids out of JSON.
    let bare = text.trim_matches(['"', '\'', ',']);
    if bare.parse::<TaskId>().is_ok() {
        return Ok(PageResponse::See(Link::task(bare)));
    }
    let Err(mistake) = Filter::parse(text, visit.clock.now) else {
        return Ok(PageResponse::See(Link::to("tasks").with("filter", text)));
    };
    let request =
        v1::GetOverviewRequest { name_contains: text.to_owned(), page_size: QUEUES, ..Default::default() };
    let mut insights = visit.insights();
    let mut filter = format!("key = {}", quote(text));
    let (overview, found) = tokio::join!(insights.get_overview(request), tasks::search(visit, &filter));
    let overview = overview.answer()?;
    let mut found = found?;
    let has_key = !found.tasks.is_empty();
    if !has_key
        && let [queue] = &overview.queues[..]
        && queue.queue == text
    {
        return Ok(PageResponse::See(Link::queue(text)));
    }
    if !has_key {
        filter = tasks::anywhere(visit, bare);
        found = tasks::search(visit, &filter).await?;
    }

    let tasks::FoundTasks { tasks, next, .. } = found;
    let (small, is_none) = (text.to_lowercase(), overview.queues.is_empty() && tasks.is_empty());
    if is_none && small != text {
        let request =
            v1::GetOverviewRequest { name_contains: small.clone(), page_size: 1, ..Default::default() };
        if insights.get_overview(request).await.answer()?.selected > 0 {
            return Ok(PageResponse::See(Link::to("search").with("q", small)));
        }
    }
    match (&overview.queues[..], &tasks[..]) {
        ([queue], []) if next.is_empty() => return Ok(PageResponse::See(Link::queue(&queue.queue))),
        ([], [task]) if next.is_empty() => return Ok(PageResponse::See(Link::task(&task.id))),
        ([], []) if !next.is_empty() && !tasks::is_meant_as_filter(text) => {
            return Ok(PageResponse::See(Link::to("tasks").with("filter", filter).with("page", next)));
        }
        _ => {}
    }
    let mut page = Page::new(format!("Search for “{}”", shortened(text, 80)));
    if is_none && tasks::is_meant_as_filter(text) {
        page = page
            .add(Notice::new(Tone::Warn, "This is not a valid filter.").line(sentence(&mistake.to_string())));
    }
    if is_none && next.is_empty() {
        let searched = if tasks::reads_payloads(visit) {
            "No queue has this in its name. No task has it as its key, type, group or label, or in its payload."
        } else {
            "No queue has this in its name. No task has it as its key, type, group or label. You may not search payloads."
        };
        let page = page.add(Card::plain().add(EmptyState::new("Nothing found", searched)));
        return Ok(page.add(elsewhere(text)).add(tasks::examples(visit)).into());
    }
    if !overview.queues.is_empty() {
        let all = Span::link(
            &format!("All {}", things(overview.selected, "queue")),
            &Link::to("queues").with("name", text),
        );
        page = page.add(
            Card::new("Queues with this in their name")
                .tools(paragraph(all))
                .add(queues::table(visit, overview.queues)),
        );
    }
    if !tasks.is_empty() || !next.is_empty() {
        let (note, link) = match things(tasks.len() as u64, "task") {
            found if next.is_empty() => (found, "Open as a filter"),
            found => (format!("{found} so far. The search is not finished"), "Search on"),
        };
        let all = paragraph(Span::link(link, &Link::to("tasks").with("filter", filter)));
        let card = Card::new(if has_key { "Tasks with this key" } else { "Tasks that mention this" });
        page = page.add(
            card.note(note).tools(all).add((!tasks.is_empty()).then(|| tasks::table(visit, &tasks, None))),
        );
    }
    Ok(page.into())
}

/// Returns links to the places where the box does not search.
fn elsewhere(text: &str) -> Card {
    let text_in_sql = text.replace('\\', r"\\").replace('\'', "''");
    let sql = |statement: String| Link::to("sql").with("statement", statement);
    let schedules =
        format!("SELECT queue, name, cron FROM schedules WHERE INSTR(name, '{text_in_sql}') LIMIT 50");
    let facts = PropertyList::default()
        .add("Schedules", Span::link("Search their names with SQL", &sql(schedules)))
        .add(
            "Key-value store",
            Span::link("Browse the keys that begin like this", &Link::to("keys").with("prefix", text)),
        );
    Card::new("Look elsewhere").add(facts)
}
