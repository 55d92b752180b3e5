//! The actions on many tasks: retry, run or cancel all that match a filter, and purge a queue.
//!
//! ```text
//!   GET: count ─┬─► "Redrive 7 tasks?" ─► POST: change ─┬─► "Redrove 7 tasks"
//!       ▲───────┘ not finished               ▲──────────┘ not finished
//! ```
//! Counting and changing both go piece by piece, a few seconds with each request. The form of each answer has all that
//! is needed to go on, so the host keeps nothing, and the work stops when the visitor leaves the page.

use std::collections::BTreeSet;

use z4_proto::v1::{self, Matched, PurgeState};
use z4_service::{RedriveRate, Verb};
use z4_types::values::{parse_rate, rate_in_words, rate_text};
use z4_types::{DurationMs, Failure, Millis, reason};

use super::{Question, cluster, form, removal};
use crate::formatting::{QuotedCommand, count, roughly, things};
use crate::frame::Page;
use crate::link::Link;
use crate::parts::{Card, Field, Form, Notice, PropertyList, Span, Tone, paragraph, progress, stack};
use crate::request::{ApiResult as _, PageRequest, queue_or_any};

/// How many tasks of all queues one piece has.
const PIECE: u32 = 1_000;

/// The choices of a purge, by the words of `z4t queue purge --state`.
const PURGES: &[(&str, &str)] = &[
    ("waiting", "Waiting tasks: scheduled and due"),
    ("dead", "Dead tasks"),
    ("finished", "Retained finished tasks"),
    ("all", "All tasks, including leased tasks"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BulkAction {
    Retry,
    Run,
    Cancel,
    Purge,
}

impl BulkAction {
    /// Returns the verb, its past, and what will happen.
    pub(super) fn words(self) -> [&'static str; 3] {
        match self {
            Self::Retry => {
                ["Redrive", "Redrove", "The selected dead tasks become due again, with their attempts reset."]
            }
            Self::Run => {
                ["Run", "Made due", "Selected tasks that are scheduled for later become due immediately."]
            }
            Self::Cancel => ["Cancel", "Cancelled", "The selected tasks are never delivered again."],
            Self::Purge => ["Purge", "Purged", "The tasks are deleted permanently."],
        }
    }

    /// Returns whether the tasks are gone afterwards.
    pub(super) fn removes(self) -> bool {
        matches!(self, Self::Cancel | Self::Purge)
    }

    /// Says which tasks are meant.
    fn subject(visit: &PageRequest) -> PropertyList {
        let (queue, filter) = (visit.get("queue"), visit.get("filter"));
        cluster(visit)
            .add("Queue", if queue.is_empty() { "all queues".into() } else { Span::queue(queue) })
            .maybe("Filter", (!filter.is_empty()).then(|| Span::code(filter)))
    }

    /// Returns the page that the visitor has come from.
    fn back(visit: &PageRequest) -> Link {
        match visit.get("filter") {
            "" if !visit.get("queue").is_empty() => Link::queue(visit.get("queue")),
            filter => Link::tasks(visit.get("queue"), "").with("filter", filter),
        }
    }

    /// Returns whether the visitor has chosen other tasks to purge than those whose number was on the button.
    pub(super) fn must_ask_again(self, visit: &PageRequest) -> bool {
        self == Self::Purge && !["", purged(visit).0].contains(&visit.get("shown"))
    }

    /// Counts the tasks, and asks. If the last piece `has_failed`, asks whether to try it again.
    pub(super) async fn question(self, visit: &PageRequest, has_failed: bool) -> Result<Question, Failure> {
        let ([verb, _, what], queue) = (self.words(), visit.get("queue"));
        visit.session.authorize(Verb::Change, queue_or_any(queue))?;
        let (section, back) = (if queue.is_empty() { "tasks" } else { "queues" }, Self::back(visit));
        let facts = Self::subject(visit);
        let question = |title, text: &str, form: Form| Question {
            title,
            section,
            body: stack([paragraph(text), facts.into(), form.or("Back", &back).into()]),
        };
        // A mistake in the rate is corrected in the first form.
        if has_failed && self.rate(visit).is_ok() {
            let text = format!("{} changed before this.", things(visit.link.number("changed")?, "task"));
            return Ok(question(format!("{verb} tasks"), &text, Form::post(visit.link.clone(), "Try again")));
        }
        // The preview of a rate comes with each keystroke, so it uses the earlier count.
        let counted = if self == Self::Retry && !visit.get("total").is_empty() {
            Matched { changed: visit.link.number("total")?, ..Matched::default() }
        } else {
            self.piece(visit, true).await?
        };
        let total = visit.link.number("counted")?.saturating_add(counted.changed);
        if !counted.next_page_token.is_empty() {
            let form =
                Form::get(visit.here("counted", total).with("page", counted.next_page_token), "Continue");
            let text = format!("{} so far. Nothing has been changed yet.", things(total, "task"));
            return Ok(question("Counting…".to_owned(), &text, form.continuing().add(progress(0, None))));
        }
        let fields = match self {
            Self::Purge => vec![Field::choice("which", "Which tasks?", PURGES)],
            Self::Retry => vec![self.rate_field(visit, total)],
            Self::Run | Self::Cancel => Vec::new(),
        };

        let offer =
            if self.removes() { removal::offer(visit, self, total).await? } else { Default::default() };
        let total = offer.tasks.unwrap_or(total);
        let tasks = things(total, "task");
        let link =
            visit.here("page", "").with("counted", "").with("total", total).with("before", offer.before);
        let link = link.with("etag_max", offer.etag_max);
        let link = if self.removes() { link.with("asked_at", visit.clock.now.0) } else { link };
        let link = link.with("shown", if self == Self::Purge { purged(visit).0 } else { "" });
        let form = form(link, &format!("{verb} {tasks}"), fields, offer.about, &self.command(visit));
        let form = if self.removes() { form.dangerous() } else { form };
        Ok(question(format!("{verb} {tasks}?"), what, form))
    }

    /// Returns the rate at which retried tasks come due, per second, if the visitor has set one.
    fn rate(self, visit: &PageRequest) -> Result<Option<f64>, Failure> {
        let text = Some(visit.get("rate").trim()).filter(|text| self == Self::Retry && !text.is_empty());
        let Some(text) = text else { return Ok(None) };
        let rate = parse_rate(text).ok().filter(|rate| RedriveRate::ALLOWED.contains(rate));
        let what = "this is not a valid rate; use one from 4/h to 1,000,000/s, such as 100/s or 30/m";
        rate.map(Some).ok_or_else(|| Failure::invalid("rate", reason::FIELD_INVALID, what))
    }

    fn rate_field(self, visit: &PageRequest, total: u64) -> Field {
        let help = match self.rate(visit) {
            Ok(per_second @ Some(rate)) => {
                let last = RedriveRate { per_second }.delay(total.saturating_sub(1));
                format!("At {}, the last task becomes due in {}.", rate_in_words(rate), roughly(last))
            }
            _ => "Set a rate such as 100/s or 30/m, so that the tasks do not overload a service.".to_owned(),
        };
        Field::text("rate", "Rate").example("All at once").help(help)
    }

    /// Changes the next piece, and returns the progress or the result.
    pub(super) async fn run(self, visit: &PageRequest) -> Result<Page, Failure> {
        visit.session.authorize(Verb::Change, queue_or_any(visit.get("queue")))?;
        let [total, changed, skipped] = ["total", "changed", "skipped"].map(|name| visit.link.number(name));
        let (total, changed, skipped) = (total?, changed?, skipped?);
        let piece = self.piece(visit, false).await?;
        let (changed, skipped) =
            (changed.saturating_add(piece.changed), skipped.saturating_add(piece.skipped));
        let ([verb, past, _], back) = (self.words(), Self::back(visit));
        let page = Page::new(format!("{verb} tasks"))
            .below(if visit.get("queue").is_empty() { "tasks" } else { "queues" })
            .narrow();
        if piece.next_page_token.is_empty() {
            let tone = if changed == 0 { Tone::Warn } else { Tone::Good };
            let mut notice = Notice::new(tone, format!("{past} {}.", things(changed, "task")));
            if let Some(rate) = self.rate(visit)?.filter(|_| changed > 0) {
                notice = notice.line(format!("They become due at {}.", rate_in_words(rate)));
            }
            if skipped > 0 {
                notice = notice.line(format!(
                    "Skipped: {}, which changed in the meantime or which you are not permitted to change.",
                    things(skipped, "task")
                ));
            }
            let buttons = paragraph(Span::button("Back", &back).primary());
            return Ok(page.add(notice).add(Card::plain().add(Self::subject(visit)).add(buttons)));
        }
        let next =
            visit.here("page", piece.next_page_token).with("changed", changed).with("skipped", skipped);
        let next = next.or("began", visit.clock.now.0);
        let form = Form::post(next, "Continue")
            .continuing()
            .add(progress(changed, Some(total.max(changed))))
            .or("Stop", &back);
        let card = Card::new(format!("{past} {} of {}…", count(changed), things(total.max(changed), "task")));
        Ok(page.add(
            card.note("Keep this page open. If you leave it, the remaining tasks are not changed").add(form),
        ))
    }

    /// Counts or changes the tasks from the token `page` on.
    async fn piece(self, visit: &PageRequest, dry_run: bool) -> Result<Matched, Failure> {
        let [queue, filter, page_token] =
            ["queue", "filter", "page"].map(|value| visit.get(value).to_owned());
        let before = if self.removes() && !dry_run { visit.link.number("before")? } else { 0 };
        if before > 0 {
            return removal::remove_piece(visit, self, before, page_token).await;
        }
        if self == Self::Purge {
            return purge(visit, queue, page_token, dry_run).await;
        }
        if !queue.is_empty() {
            let selection = Some(v1::Selection { queue, filter, dry_run, page_token });
            return Ok(self.change(visit, selection, Vec::new(), Vec::new()).await?.0.unwrap_or_default());
        }
        // A selection has one queue. So we search, and name the tasks. Their etags make sure that they still match.
        let found = self.search(visit, &filter, before, page_token).await?;
        let tasks = Vec::from_iter(
            found.tasks.into_iter().map(|task| v1::PlannedTask { id: task.id, etag: task.etag }),
        );
        let answers =
            if dry_run || tasks.is_empty() { Vec::new() } else { self.change_found(visit, &tasks).await? };
        let skipped = answers.iter().filter(|is_changed| !**is_changed).count() as u64;
        Ok(Matched { changed: tasks.len() as u64 - skipped, skipped, next_page_token: found.next_page_token })
    }

    /// Changes tasks that a search has found. Returns for each whether it was changed.
    pub(super) async fn change_found(
        self,
        visit: &PageRequest,
        tasks: &[v1::PlannedTask],
    ) -> Result<Vec<bool>, Failure> {
        // The service sees only ids, so the filter would be missing in the audit trail.
        let (kind, verb) = match self {
            Self::Retry => ("tasks-redriven", "redrive"),
            Self::Run => ("tasks-run", "run"),
            Self::Cancel | Self::Purge => ("tasks-cancelled", "cancel"),
        };
        let which = z4_types::TaskChangeText::filter(None, visit.get("filter"));
        let text = format!("{verb} {} {which}", things(tasks.len() as u64, "task"));

        let (ids, etags) = tasks.iter().map(|task| (task.id.clone(), task.etag.clone())).unzip();
        let change = self.change(visit, None, ids, etags);
        let (_, errors) = visit.session.call().audited(kind, text, change).await?;
        let failed = BTreeSet::from_iter(errors.iter().map(|error| error.index as usize));
        Ok((0..tasks.len()).map(|index| !failed.contains(&index)).collect())
    }

    /// Returns a piece of the tasks of all queues. Unless `before` is 0, those created after that time are left out.
    pub(super) async fn search(
        self,
        visit: &PageRequest,
        filter: &str,
        before: u64,
        page_token: String,
    ) -> Result<v1::SearchTasksResponse, Failure> {
        let request = v1::SearchTasksRequest { filter: self.narrowed(filter), page_size: PIECE, page_token };
        let mut found = visit.insights().search_tasks(request).await.answer()?;
        let is_new = |task: &v1::Task| {
            removal::is_created_after(visit, before, &task.id)
                || removal::is_imported_later(visit, &task.etag)
        };
        found.tasks.retain(|task| before == 0 || !is_new(task));
        Ok(found)
    }

    pub(super) async fn change(
        self,
        visit: &PageRequest,
        selection: Option<v1::Selection>,
        ids: Vec<String>,
        etags: Vec<String>,
    ) -> Result<(Option<Matched>, Vec<v1::ItemError>), Failure> {
        let mut tasks = visit.tasks();
        match self {
            Self::Retry => {
                let mut request = v1::RedriveTasksRequest { selection, ids, etags, ..Default::default() };
                match self.rate(visit)? {
                    Some(rate) if request.selection.is_some() => request.rate = rate,
                    Some(rate) => request.delays = delays(visit, rate, request.ids.len())?,
                    None => {}
                }
                tasks.redrive_tasks(request).await.answer().map(|done| (done.matched, done.errors))
            }
            Self::Run => {
                let request = v1::RunTasksRequest { selection, ids, etags, ..Default::default() };
                tasks.run_tasks(request).await.answer().map(|done| (done.matched, done.errors))
            }
            Self::Cancel | Self::Purge => {
                let request = v1::CancelTasksRequest { selection, ids, etags, ..Default::default() };
                tasks.cancel_tasks(request).await.answer().map(|done| (done.matched, done.errors))
            }
        }
    }

    /// Returns `filter` for the tasks that this action can change. An empty one stays empty, and is refused.
    fn narrowed(self, filter: &str) -> String {
        let states = match self {
            _ if filter.trim().is_empty() => return String::new(),
            Self::Retry => "state = dead",
            Self::Run => "state = scheduled",
            Self::Cancel | Self::Purge => "state != done AND state != cancelled AND state != expired",
        };
        if filter == states { filter.to_owned() } else { format!("{states} AND ({filter})") }
    }

    fn command(self, visit: &PageRequest) -> QuotedCommand {
        let (queue, filter) = (visit.get("queue"), visit.get("filter"));
        let words = format!("task {}", self.words()[0].to_lowercase());
        let rate = self.rate(visit).ok().flatten().map(|rate| format!(" --rate {}", rate_text(rate)));
        let rate = rate.unwrap_or_default();
        match (self, purged(visit).0) {
            (Self::Purge, "all") => QuotedCommand::z4t("queue purge").value(queue).then("--all"),
            (Self::Purge, which) => QuotedCommand::z4t("queue purge").value(queue).option("state", which),
            _ if queue.is_empty() => QuotedCommand::z4t("task search")
                .value(&self.narrowed(filter))
                .then(&format!("-o json | jq -r .id | xargs z4t {words}{rate}")),
            _ => {
                let filter = if filter.is_empty() { "state = dead" } else { filter };
                let command = QuotedCommand::z4t(&words).value(queue).option("filter", filter);
                if rate.is_empty() { command } else { command.then(rate.trim_start()) }
            }
        }
    }
}

/// Returns the delays for the next `tasks` of a retry in all queues. They continue where the previous piece has ended,
/// whereas the API's `rate` would start again with each call.
fn delays(visit: &PageRequest, rate: f64, tasks: usize) -> Result<Vec<z4_proto::Duration>, Failure> {
    let passed = match visit.link.number("began")? {
        0 => DurationMs(0),
        began => visit.clock.now.since(Millis(began)),
    };
    let done = visit.link.number("changed")?;
    let delay = |number| {
        let from_start = RedriveRate { per_second: Some(rate) }.delay(done.saturating_add(number));
        z4_proto::convert::pb_duration(DurationMs(from_start.0.saturating_sub(passed.0)))
    };
    Ok((0..tasks as u64).map(delay).collect())
}

/// Returns which tasks to purge, as a word and for the API.
pub(super) fn purged(visit: &PageRequest) -> (&'static str, &'static [PurgeState]) {
    match visit.get("which") {
        "dead" => ("dead", &[PurgeState::Dead]),
        "finished" => ("finished", &[PurgeState::Finished]),
        "all" => ("all", &[PurgeState::Waiting, PurgeState::Leased, PurgeState::Dead, PurgeState::Finished]),
        _ => ("waiting", &[PurgeState::Waiting]),
    }
}

async fn purge(
    visit: &PageRequest,
    queue: String,
    page_token: String,
    dry_run: bool,
) -> Result<Matched, Failure> {
    let states = purged(visit).1;
    if dry_run {
        let stats = visit
            .queues()
            .get_queue_stats(v1::GetQueueStatsRequest { queue })
            .await
            .answer()?
            .stats
            .unwrap_or_default();
        let of = |state: &PurgeState| match state {
            PurgeState::Waiting => stats.waiting + stats.blocked,
            PurgeState::Leased => stats.leased,
            PurgeState::Dead => stats.dead,
            _ => stats.finished,
        };
        return Ok(Matched { changed: states.iter().map(of).sum(), ..Default::default() });
    }
    let request = v1::PurgeQueueRequest {
        queue,
        states: states.iter().map(|state| (*state).into()).collect(),
        page_token,
    };
    let done = visit.queues().purge_queue(request).await.answer()?;
    Ok(Matched { changed: done.purged, skipped: 0, next_page_token: done.next_page_token })
}
