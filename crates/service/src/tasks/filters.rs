//! Lists of tasks with a filter.
//!
//! A filter has two uses. From its bounds we learn which tasks have to be read at all, such as those that are due
//! within an hour. Then each task that was read is tested.
//!
//! # Invariants
//! - The bounds only exclude tasks that the filter would not match: `Filter::bounds`.
//! # Caveats
//! - Tasks that have ended are only listed if the filter names their state or compares `ended_at`. So
//!   `state = dead OR state = done` shows both, but `metadata.a = b` only open tasks.
//! - Only leased tasks have a `consumer`.

use z4_access::{Resource, Verb};
use z4_filter::{Field, Filter, ParseError, ScanWindow, TaskFields};
use z4_tasks::{ErrorVariant, ListFilter, TaskInfo};
use z4_types::{Failure, Millis, Priority, TaskId, TaskState, TaskStates, reason};

use crate::call::CallContext;

/// Which tasks to list: what is read from the queue, and the test that each of these tasks has to pass.
#[derive(Debug, Clone)]
pub(crate) struct ListCriteria {
    pub(crate) filter: ListFilter,
    /// The test that each task must pass. None if all tasks do.
    pub(crate) test: Option<Filter>,
}

impl ListCriteria {
    /// Returns whether a task that was read is listed.
    pub(crate) fn passes(&self, task: &TaskInfo) -> bool {
        self.test.as_ref().is_none_or(|test| test.matches(&Seen(task)))
    }
}

/// Checks a filter for the tasks of `queues`.
///
/// # Errors
/// `Invalid`, with the position of the mistake. Also fails if the caller may not use one of its fields.
pub(crate) fn check(call: CallContext<'_>, queues: Resource<'_>, text: &str) -> Result<(), Failure> {
    let needs = parse(text, Millis(0))?.bounds().needs();

    // Which tasks match would tell their payloads, one guess at a time.
    if needs.has(Field::Payload) {
        call.authorize(Verb::ReadPayloads, queues)?;
    }
    Ok(())
}

/// Returns a filter as the audit trail has it. That is read without `read-payloads`, and outlives the tasks. So a
/// filter that quotes a payload, such as the address of a person whose tasks are deleted, is left out.
pub(crate) fn for_audit(text: &str) -> &str {
    let quotes_payload =
        parse(text, Millis(0)).is_ok_and(|filter| filter.bounds().needs().has(Field::Payload));
    if quotes_payload { "a filter on the payload matches" } else { text }
}

/// Combines two filters: `text`, written by the user, and `filter`, from the other fields of the request. Returns
/// `None` if no task can match both. If `filter` has the states of all open tasks, the user has not asked for any
/// state in particular.
///
/// # Errors
/// `Invalid`, with the position of the mistake.
pub(crate) fn wanted(
    text: &str,
    mut filter: ListFilter,
    now: Millis,
) -> Result<Option<ListCriteria>, Failure> {
    let test = parse(text, now)?;
    if test.is_empty() {
        return Ok(Some(ListCriteria { filter, test: None }));
    }
    let bounds = test.bounds();
    let possible = bounds.states();
    let open = possible.and(TaskStates::OPEN);
    filter.states = if filter.states != TaskStates::OPEN {
        filter.states.and(possible)
    } else if open.is_empty() {
        possible
    } else {
        let ended = possible.and(TaskStates::FINISHED).iter().filter(|state| test.names(*state));
        ended.fold(open, |all, state| all.or(TaskStates::of(&[state])))
    };
    // The list covers the times of all states that it shows: from the earliest beginning to the latest end.
    let windows = filter.states.iter().filter_map(|state| bounds.window(state));
    let Some(all) = windows.reduce(ScanWindow::unite) else { return Ok(None) };
    // A list ends before its bound, a window at its last moment.
    let behind = |last: Millis| Millis(last.0.saturating_add(1));
    let later = |bound: Option<Millis>, from: Millis| Some(bound.map_or(from, |bound| bound.max(from)));
    let sooner = |bound: Option<Millis>, to: Millis| Some(bound.map_or(to, |bound| bound.min(to)));
    (filter.from, filter.to) = (later(filter.from, all.from), sooner(filter.to, behind(all.until)));
    if let Some(waiting) = bounds.window(TaskState::Waiting) {
        filter.tried_from = later(filter.tried_from, waiting.tried_from);
        filter.tried_to = sooner(filter.tried_to, behind(waiting.tried_until));
    }

    Ok(Some(ListCriteria { filter, test: Some(test) }))
}

/// Parses a filter.
///
/// # Errors
/// `Invalid`, with the position of the mistake.
pub(crate) fn parse(text: &str, now: Millis) -> Result<Filter, Failure> {
    Filter::parse(text, now).map_err(invalid)
}

fn invalid(error: ParseError) -> Failure {
    Failure::invalid("filter", reason::FILTER_INVALID, error)
}

/// Lets filters look up the fields of a task by name.
struct Seen<'a>(&'a TaskInfo);

impl TaskFields for Seen<'_> {
    fn id(&self) -> TaskId {
        self.0.id
    }

    fn state(&self) -> TaskState {
        self.0.state
    }

    fn priority(&self) -> Priority {
        self.0.priority
    }

    fn deliver_at(&self) -> Millis {
        self.0.deliver_at
    }

    fn next_try(&self) -> Millis {
        self.0.next_try().unwrap_or(self.0.due)
    }

    fn deliveries(&self) -> u32 {
        self.0.deliveries
    }

    fn failures(&self) -> u32 {
        self.0.failures
    }

    fn key(&self) -> &str {
        self.0.key.as_deref().unwrap_or_default()
    }

    fn group(&self) -> &str {
        self.0.group.as_deref().unwrap_or_default()
    }

    fn consumer(&self) -> &str {
        self.0.lease.as_ref().map_or("", |lease| &lease.consumer)
    }

    fn last_error(&self) -> &str {
        self.0.last_error.as_deref().unwrap_or_default()
    }

    fn labels(&self) -> impl Iterator<Item = &str> {
        self.0.metadata.iter().map(|(_, value)| value.as_str())
    }

    fn cause(&self) -> String {
        self.0.cause().map(|cause| cause.to_string()).unwrap_or_default()
    }

    fn variant(&self) -> String {
        self.0.cause().map(|_| ErrorVariant::of(self.last_error()).to_string()).unwrap_or_default()
    }

    fn ended_at(&self) -> Option<Millis> {
        self.0.ended_at
    }

    fn payload(&self) -> &[u8] {
        &self.0.payload
    }

    fn metadata(&self, name: &str) -> Option<&str> {
        let at = self.0.metadata.binary_search_by(|(key, _)| key.as_str().cmp(name)).ok()?;
        Some(&self.0.metadata[at].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p16_the_audit_trail_quotes_no_payload() {
        assert_eq!(for_audit("group = payload"), "group = payload");
        assert!(!for_audit("priority = 1 OR NOT payload = ann").contains("ann"));
    }

    #[test]
    fn a_filter_excludes_as_much_of_the_list_as_possible() {
        let filter = |text: &str| {
            let wanted = wanted(text, ListFilter::OPEN, Millis(100)).expect("reads").expect("something");
            assert_eq!(wanted.test.is_none(), text.is_empty());
            wanted.filter
        };
        let check = |text: &str, states: &[TaskState]| {
            assert_eq!(filter(text).states, TaskStates::of(states), "{text}");
        };
        use TaskState::{Blocked, Cancelled, Dead, Done, Expired, Leased, Waiting};
        assert_eq!(filter(""), ListFilter::OPEN);
        check("state = dead", &[Dead]);
        check("state = dead OR state = leased", &[Dead, Leased]);
        check("metadata.a = b", &[Waiting, Leased, Blocked, Dead]);
        check("state = done", &[Done]);
        check("state = done OR state = expired", &[Done, Expired]);
        check("state = dead OR state = done", &[Dead, Done]);
        check("(state = dead OR state = done) AND state != done", &[Dead]);
        check("state != done AND priority = 3", &[Waiting, Leased, Blocked, Dead]);
        check("ended_at >= now", &[Dead, Done, Cancelled, Expired]);
        let tried = |text: &str| (filter(text).tried_from, filter(text).tried_to);
        assert_eq!(tried("state = due"), (Some(Millis(0)), Some(Millis(101))));
        assert_eq!(tried("state = scheduled"), (Some(Millis(101)), Some(Millis::NEVER)));
        let day = filter("deliver_at >= 1970-01-01T00:00:01Z AND deliver_at < 1970-01-02T00:00:00Z");
        assert_eq!((day.from, day.to), (Some(Millis(1_000)), Some(Millis(86_400_000))));
        let dead = ListFilter { states: TaskStates::of(&[Dead]), ..ListFilter::OPEN };
        assert!(wanted("state = done", dead, Millis(0)).expect("reads").is_none());
        let failure = wanted("state = ded", dead, Millis(0)).expect_err("no such state");
        assert_eq!((failure.field.as_deref(), &*failure.reason), (Some("filter"), "FILTER_INVALID"));
        assert!(failure.message.contains("column 9") && failure.message.contains('^'), "{}", failure.message);
    }
}
