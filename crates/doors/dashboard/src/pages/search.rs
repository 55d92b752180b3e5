//! The search box: finds out whether a text is an id, a filter, a queue or a key, and goes there if that is clear.

use z4_filter::{Filter, quote};
use z4_proto::v1;
use z4_types::{Failure, TaskId};

use super::{queues, tasks};
use crate::frame::{Answer, Page};
use crate::link::Link;
use crate::parts::{Card, Empty, Facts, Notice, Span, Tone, paragraph};
use crate::visit::{Called as _, Visit};
use crate::words::{sentence, shortened, things};

/// How many queues are shown.
const QUEUES: u32 = 10;

pub(super) async fn answer(visit: &Visit) -> Result<Answer, Failure> {
    let text = visit.get("q").trim();
    // People copy ids out of JSON.
    let bare = text.trim_matches(['"', '\'', ',']);
    if bare.parse::<TaskId>().is_ok() {
        return Ok(Answer::See(Link::task(bare)));
    }
    let Err(mistake) = Filter::parse(text, visit.clock.now) else {
        return Ok(Answer::See(Link::to("tasks").with("filter", text)));
    };
    let request =
        v1::GetOverviewRequest { name_contains: text.to_owned(), page_size: QUEUES, ..Default::default() };
    let (filter, mut insights) = (format!("key = {}", quote(text)), visit.insights());
    let (overview, found) = tokio::join!(insights.get_overview(request), tasks::find(visit, "", &filter, ""));
    let (overview, (tasks, next)) = (overview.answer()?, found?);
    let (small, is_none) =
        (text.to_lowercase(), overview.queues.is_empty() && tasks.is_empty() && next.is_empty());
    if is_none && small != text {
        let request =
            v1::GetOverviewRequest { name_contains: small.clone(), page_size: 1, ..Default::default() };
        if insights.get_overview(request).await.answer()?.selected > 0 {
            return Ok(Answer::See(Link::to("search").with("q", small)));
        }
    }
    match (&overview.queues[..], &tasks[..]) {
        ([queue], []) if next.is_empty() => return Ok(Answer::See(Link::queue(&queue.queue))),
        ([], [task]) if next.is_empty() => return Ok(Answer::See(Link::task(&task.id))),
        ([], []) if !next.is_empty() => {
            return Ok(Answer::See(Link::to("tasks").with("filter", filter).with("page", next)));
        }
        _ => {}
    }
    let mut page = Page::new(format!("Search for “{}”", shortened(text, 80)));
    if overview.queues.is_empty() && tasks.is_empty() {
        let is_meant_as_filter = text.contains(['=', '<', '>', ':']);
        let notice =
            Notice::new(Tone::Warn, "This is not a valid filter.").line(sentence(&mistake.to_string()));
        let empty = Empty::new(
            "Nothing found",
            "No queue has this in its name, and no task has it as its id or key.",
        );
        let page = page.add(is_meant_as_filter.then_some(notice)).add(Card::plain().add(empty));
        return Ok(page.add(elsewhere(text)).add(tasks::examples("")).into());
    }
    if !tasks.is_empty() || !next.is_empty() {
        let all = paragraph(Span::link("Open as a filter", &Link::to("tasks").with("filter", filter)));
        page = page.add(Card::new("Tasks with this key").tools(all).add(tasks::table(visit, &tasks)));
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
    Ok(page.into())
}

/// Returns links to the places where the box does not search.
fn elsewhere(text: &str) -> Card {
    let text_in_sql = text.replace('\\', r"\\").replace('\'', "''");
    let sql = |statement: String| Link::to("sql").with("statement", statement);
    let payloads = format!(
        "SELECT id, queue, state, payload FROM all_tasks WHERE INSTR(payload, '{text_in_sql}') LIMIT 50"
    );
    let schedules =
        format!("SELECT queue, name, cron FROM schedules WHERE INSTR(name, '{text_in_sql}') LIMIT 50");
    let facts = Facts::default()
        .add(
            "Payloads",
            [Span::link("Search with SQL", &sql(payloads)), Span::from("This reads all tasks.").faint()],
        )
        .add("Schedules", Span::link("Search their names with SQL", &sql(schedules)))
        .add(
            "Key-value store",
            Span::link("Browse the keys that begin like this", &Link::to("keys").with("prefix", text)),
        );
    Card::new("Look elsewhere").add(facts)
}
