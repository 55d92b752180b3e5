//! The audit trail: who has changed what, the newest first.

use z4_proto::v1::{self, ClusterChange};
use z4_service::{Resource, Verb};
use z4_types::{FailedChange, Failure};

use crate::clock::millis;
use crate::frame::Page;
use crate::parts::{Card, Empty, Line, Notice, Span, Table, Tone, more, row};
use crate::visit::{Called as _, ROWS, Visit};

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let list = async |after, page_size| {
        visit.cluster().list_changes(v1::ListChangesRequest { after, page_size }).await.answer()
    };
    // The first change that is kept tells where the trail begins and ends.
    let ends = list(0, 1).await?;
    let gone = ends.last.saturating_sub(1);
    let last = Some(visit.link.number("page")?)
        .filter(|last| *last > 0)
        .map_or(ends.newest, |last| last.min(ends.newest));
    let after = last.saturating_sub(ROWS.into()).max(gone);
    let changes = list(after, ROWS).await?.changes;

    let row = |change: &ClusterChange| {
        let who = match change.user.as_str() {
            "" => Span::nothing(),
            "<secret>" => Span::whole("cluster secret").faint(),
            "<anonymous>" => Span::whole("no login").faint(),
            user => Span::from(user).strong(),
        };
        let when = millis(change.time).map_or_else(Span::nothing, |time| {
            Span::from(visit.clock.date(time)).hint(visit.clock.distance(time))
        });
        // A change is recorded before it is made. If it then fails, another entry repeats its text (ADR-0031).
        let mut later = changes.iter().filter(|it| it.sequence > change.sequence && it.user == change.user);
        let next = later.find(|it| it.text.ends_with(&change.text));
        let failed = next.and_then(|it| FailedChange::read(&it.kind, &it.text));
        let has_failed = failed.is_some_and(|failed| failed.is_certain && failed.change == change.text);
        let text: Line = has_failed
            .then(|| Span::badge(Tone::Bad, "failed"))
            .into_iter()
            .chain([change.text.as_str().into()])
            .collect();
        row![when, who, Span::badge(Tone::Quiet, &change.kind), text]
    };
    let rows = changes.iter().rev().filter(|change| change.sequence <= last).map(row);
    let table = Table::new("Changes").text("When").text("Who").text("Kind").spare().text("What").rows(rows);
    let is_partial = !visit.session.allows(Verb::Audit, Resource::Cluster);
    let notice = Notice::new(Tone::Quiet, "You see only the changes of hosts and shards.")
        .line("To see the others, and who has made them, you need the verb audit.");
    let next = if after > gone { after.to_string() } else { String::new() };
    Ok(Page::new("Audit trail")
        .live()
        .add(is_partial.then_some(notice))
        .add(Card::plain().add(table.or(Empty::new(
            "No changes here",
            "Changes of queues, schedules, users, hosts and shards are recorded.",
        ))))
        .add(more(&visit.link, &next)))
}
