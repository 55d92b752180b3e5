//! The first page: is everything all right?
//!
//! People come here when something is wrong. So each part is shown if it can be read, whatever happens to the others.

use z4_proto::v1::{self, Attention, GetOverviewResponse};
use z4_service::{Resource, Verb};
use z4_types::Failure;

use super::cluster::State;
use super::{attention, history, queues};
use crate::formatting::{about, count, roughly, sentence, things};
use crate::frame::Page;
use crate::link::Link;
use crate::parts::{Card, EmptyState, Line, Notice, Span, Tile, Tiles, Tone, paragraph};
use crate::request::{ApiResult as _, PageRequest, queue_or_any};

/// How many queues the page lists.
const QUEUES: u32 = 12;
/// How many queues the verdict names. If more need attention, it counts them.
const NAMED: usize = 5;

pub(super) async fn page(visit: &PageRequest) -> Result<Page, Failure> {
    let sees_queues = visit.session.allows(Verb::Read, queue_or_any(""));
    let sees_cluster = visit.session.allows(Verb::Monitor, Resource::Cluster);
    let page = Page::new("Overview").live();
    if !sees_queues && !sees_cluster {
        let text =
            "Your roles let you see neither queues nor the cluster. An admin can grant you the role viewer.";
        return Ok(page.add(Card::plain().add(EmptyState::new("Nothing to show", text))));
    }
    let (overview, charts, cluster) = tokio::join!(
        when(sees_queues, async {
            let request = v1::GetOverviewRequest { page_size: QUEUES, ..Default::default() };
            visit.insights().get_overview(request).await.answer()
        }),
        when(sees_queues, history::charts(visit, "")),
        when(sees_cluster, State::read(visit)),
    );
    let page = page.add(verdict(overview.as_ref(), cluster.as_ref()));
    let Some(Ok(overview)) = overview else { return Ok(page) };
    if overview.queue_count == 0 {
        return Ok(
            page.add(overview.shards_without_leader.is_empty().then(|| Card::plain().add(queues::none())))
        );
    }
    let all = Span::link(&format!("All {}", things(overview.queue_count, "queue")), &Link::to("queues"));
    let cut =
        if overview.queue_count > QUEUES.into() { format!("The first {QUEUES}. ") } else { String::new() };
    let list =
        Card::new("Queues").note(format!("{cut}Those that need attention come first")).tools(paragraph(all));
    Ok(page.add(tiles(visit, &overview)).add(charts).add(list.add(queues::table(visit, overview.queues))))
}

async fn when<T>(is_wanted: bool, future: impl Future<Output = T>) -> Option<T> {
    if is_wanted { Some(future.await) } else { None }
}

/// Returns what is wrong, the worst first, or that nothing is.
fn verdict(
    overview: Option<&Result<GetOverviewResponse, Failure>>,
    cluster: Option<&Result<State, Failure>>,
) -> Notice {
    let unknown = |what, failure: &Failure| {
        vec![(Tone::Bad, format!("Cannot read {what}. {}", sentence(&failure.message)).into())]
    };
    let (mut problems, mut facts) = (Vec::new(), Vec::new());
    match cluster {
        Some(Ok(cluster)) => {
            problems.extend(cluster.problems());
            facts.push(cluster.summary());
        }
        Some(Err(failure)) => problems.extend(unknown("the cluster's state", failure)),
        None => {}
    }
    match overview {
        Some(Ok(overview)) => {
            problems.extend(of_queues(overview));
            facts.push("No queue needs attention.".to_owned());
        }
        Some(Err(failure)) => problems.extend(unknown("the queues", failure)),
        None => {}
    }
    problems.sort_by_key(|(tone, _)| *tone);
    let Some((tone, _)) = problems.first() else {
        let is_all = overview.is_some() && cluster.is_some();
        let title =
            if is_all { "Everything is all right" } else { "Everything that you may see is all right" };
        return Notice::new(Tone::Good, title).line(facts.join(" "));
    };
    let title = match problems.len() {
        _ if matches!(cluster, Some(Ok(cluster)) if cluster.has_stopped()) => {
            "The cluster has stopped: it accepts and delivers no tasks".to_owned()
        }
        _ if matches!(overview, Some(Ok(overview)) if has_unnamed(overview)) => {
            "Many things need attention".to_owned()
        }
        1 => "One thing needs attention".to_owned(),
        many => format!("{many} things need attention"),
    };
    let notice = Notice::new(*tone, title);
    let notice = problems.into_iter().fold(notice, |notice, (_, line)| notice.line(line));
    // Whoever sees trouble in a queue wants to know whether the cluster is to blame.
    let healthy =
        cluster.and_then(|cluster| cluster.as_ref().ok()).filter(|cluster| cluster.problems().is_empty());
    healthy.into_iter().fold(notice, |notice, cluster| notice.line(Span::from(cluster.summary()).faint()))
}

fn of_queues(overview: &GetOverviewResponse) -> Vec<(Tone, Line)> {
    let troubled = overview.queues.iter().filter(|queue| !queue.attention.is_empty());
    let mut lines = Vec::from_iter(troubled.take(NAMED).map(attention::line));
    if has_unnamed(overview) {
        let mut line = vec![Span::from("And more. In all")];
        for counted in &overview.attention {
            let name = attention::name(counted.attention());
            let text = format!("{name}: {}", things(counted.queues, "queue"));
            line.extend([
                Span::from("·").faint(),
                Span::link(&text, &Link::to("queues").with("attention", name)),
            ]);
        }
        lines.push(Line(line));
    }

    let missing = queues::missing(&overview.shards_without_leader).map(|text| (Tone::Bad, text.into()));
    // Red is kept for the cluster, so that it is not there every day.
    missing.into_iter().chain(lines.into_iter().map(|line| (Tone::Warn, line))).collect()
}

fn has_unnamed(overview: &GetOverviewResponse) -> bool {
    overview.queues.get(NAMED).is_some_and(|queue| !queue.attention.is_empty())
}

fn tiles(visit: &PageRequest, overview: &GetOverviewResponse) -> Tiles {
    let total = overview.total.clone().unwrap_or_default();
    let late = visit.clock.age(total.oldest_due_at);
    let is_late = overview.attention.iter().any(|it| it.attention() == Attention::Late);
    let (scheduled, soon) = (total.waiting.saturating_sub(total.due), count(total.due_in_60m));
    Tiles(vec![
        Tile::new(
            "Done",
            format!("{}/s", about(total.acked_per_second)),
            format!("and {}/s failed", about(total.failed_per_second)),
        )
        .link(Link::tasks("", "done")),
        Tile::new("Running", count(total.leased), things(total.consumers, "consumer"))
            .link(Link::tasks("", "leased")),
        Tile::new("Due", count(total.due), "wait to be delivered").link(Link::tasks("", "due")),
        Tile::new("Lateness", roughly(late), "oldest due task").tone_if(is_late, Tone::Warn),
        Tile::new("Scheduled", count(scheduled), format!("{soon} in the next hour"))
            .link(Link::tasks("", "scheduled")),
        Tile::new("Dead", count(total.dead), "are not tried again")
            .link(Link::tasks("", "dead"))
            .tone_if(total.dead > 0, Tone::Bad),
    ])
}
