//! The first page: is everything all right?
//!
//! People come here when something is wrong. So each part is shown if it can be read, whatever happens to the others.

use z4_proto::v1::{self, Attention, GetOverviewResponse};
use z4_service::{Resource, Verb};
use z4_types::Failure;

use super::cluster::State;
use super::{past, queues};
use crate::frame::Page;
use crate::link::Link;
use crate::parts::{Card, Empty, Line, Notice, Span, Tile, Tiles, Tone, paragraph};
use crate::visit::{Called as _, Visit, queue_or_any};
use crate::words::{about, count, roughly, sentence, things};

/// How many queues the page lists.
const QUEUES: u32 = 12;
/// How many queues are named for each kind of trouble.
const NAMED: usize = 3;

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let sees_queues = visit.session.allows(Verb::Read, queue_or_any(""));
    let sees_cluster = visit.session.allows(Verb::Monitor, Resource::Cluster);
    let page = Page::new("Overview").live();
    if !sees_queues && !sees_cluster {
        let text =
            "Your roles let you see neither queues nor the cluster. An admin can grant you the role viewer.";
        return Ok(page.add(Card::plain().add(Empty::new("Nothing to show", text))));
    }
    let (overview, charts, cluster) = tokio::join!(
        when(sees_queues, async {
            let request = v1::GetOverviewRequest { page_size: QUEUES, ..Default::default() };
            visit.insights().get_overview(request).await.answer()
        }),
        when(sees_queues, past::charts(visit, "")),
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
    let list = Card::new("Queues").note("Those that need attention come first").tools(paragraph(all));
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
            facts.push("No queue is late or paused, and no task is dead.".to_owned());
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
    let problem = |counted: &v1::AttentionCount| {
        let attention = counted.attention();
        let (one, many) = match attention {
            Attention::NoConsumer => ("has due tasks and no consumer", "have due tasks and no consumer"),
            Attention::Late => ("is more than a minute late", "are more than a minute late"),
            Attention::Paused => ("is paused", "are paused"),
            Attention::Dead | Attention::Unspecified => ("has dead tasks", "have dead tasks"),
        };
        let text =
            format!("{} {}", things(counted.queues, "queue"), if counted.queues == 1 { one } else { many });
        let (_, name) = queues::attention(attention);
        let mut names: Vec<_> =
            overview.queues.iter().filter(|it| it.attention().any(|it| it == attention)).collect();
        names.sort_by_key(|queue| &queue.queue);
        let page = if attention == Attention::Dead { "failures" } else { "queue" };
        let (shown, mut line) = (names.len().min(NAMED), vec![]);
        let rest = counted.queues.saturating_sub(shown as u64);
        let all = Link::to("queues").with("attention", name);
        line.push(if shown == 0 { Span::link(&text, &all) } else { format!("{text}:").into() });
        for (at, queue) in names.iter().take(shown).enumerate() {
            line.extend((at > 0).then(|| Span::from("·").faint()));
            line.push(Span::link(&queue.queue, &Link::to(page).with("name", &queue.queue)).strong());
        }
        line.extend((shown > 0 && rest > 0).then(|| Span::link(&format!("and {} more", count(rest)), &all)));
        // Red is kept for the cluster, so that it is not there every day.
        (Tone::Warn, Line(line))
    };
    let missing = queues::missing(&overview.shards_without_leader).map(|text| (Tone::Bad, text.into()));
    // A queue without a consumer is soon late too, but that is the same problem.
    let both = overview
        .queues
        .iter()
        .filter(|it| it.attention().take(2).eq([Attention::NoConsumer, Attention::Late]));
    let both = both.count() as u64;
    let kinds = overview.attention.iter().filter(|it| it.attention() != Attention::Late || it.queues > both);
    missing.into_iter().chain(kinds.map(problem)).collect()
}

fn tiles(visit: &Visit, overview: &GetOverviewResponse) -> Tiles {
    let total = overview.total.clone().unwrap_or_default();
    let late = visit.clock.age(total.oldest_due_at);
    let (scheduled, soon) = (total.waiting.saturating_sub(total.due), count(total.due_in_60m));
    Tiles(vec![
        Tile::new(
            "Done",
            format!("{}/s", about(total.acked_per_second)),
            format!("and {}/s failed", about(total.failed_per_second)),
        ),
        Tile::new("Running", count(total.leased), things(total.consumers, "consumer"))
            .link(Link::tasks("", "leased")),
        Tile::new("Due", count(total.due), "wait to be delivered").link(Link::tasks("", "due")),
        Tile::new("Lateness", roughly(late), "oldest due task").tone_if(late > queues::LATE, Tone::Warn),
        Tile::new("Scheduled", count(scheduled), format!("{soon} in the next hour"))
            .link(Link::tasks("", "scheduled")),
        Tile::new("Dead", count(total.dead), "are not tried again")
            .link(Link::tasks("", "dead"))
            .tone_if(total.dead > 0, Tone::Bad),
    ])
}
