//! Injects a panic into any write of an entry, and checks that the entry can be applied without the work that fails.
//!
//! Failpoints test the few places that we have thought of. This finds work that no quarantine or rejection can leave
//! out, which would pause its shard, and work that is blamed on a command that all queues share.
//!
//! # Not here
//! - Rolling back, bisecting and agreeing on a remedy: the simulator. Here, each dry run gets a copy of the rows.

use std::collections::BTreeSet;

use z4_machine::bug_log::{self, BugLog, WorkScope};
use z4_random::TestCase;
use z4_types::CaughtFault;

use super::super::strict::{StrictStore, Write};
use crate::command::Command;
use crate::rows::key;
use crate::{DependencyLinkCommand, RowReader as _, RowStore as _, TaskMachine};

/// The goal that some injected panic was contained.
pub(super) const CONTAINED: &str = "a contained panic";

/// A host makes more, but one bug should not need them.
const DRY_RUNS_MAX: usize = 64;

/// Lets one write of `entry` fail in a copy of `rows`, and searches for a remedy.
pub(super) fn inject(case: &mut TestCase, rows: &StrictStore, entry: &[u8], commands: &[Command]) {
    let mut machine = TaskMachine::open(rows).expect("opens");
    let (now, count) = machine.outline(entry).expect("is an entry");

    // No remedy can leave out a clock change, or the row with the shard's time.
    let changes_clock = now.ahead_ms() != machine.time().ahead_ms();
    let mut writes = rows.clone().record(|rows| drop(machine.apply(rows, entry).expect("applies")));
    writes.retain(|write| write.key != key::TIME);
    if changes_clock || writes.is_empty() {
        return;
    }
    let failing = writes.swap_remove(case.below(writes.len()));
    case.log(|| format!("    try it with a panic at a write of {}", failing.key.escape_ascii()));

    let mut log = BugLog::decode(rows.get(bug_log::KEY).expect("reads").as_deref()).expect("is a bug log");
    let mut rejected = BTreeSet::<u32>::new();
    for _ in 0..DRY_RUNS_MAX {
        // Runs the first `kept` commands, and leaves the machine where it has stopped.
        let dry_run = |machine: &mut TaskMachine, kept: u32| {
            let mut rows = rows.clone();
            rows.put(bug_log::KEY, &log.encode());
            rows.failing_write = Some(failing.clone());
            machine.recover(&rows, &(kept..count).chain(rejected.clone()).collect()).expect("opens");
            CaughtFault::catch(|| machine.apply(&mut rows, entry)).map(|_| rows)
        };
        let failure = match dry_run(&mut machine, count) {
            Ok(rows) => {
                machine.check(&rows).expect("a remedy leaves consistent rows");
                return case.reach(CONTAINED);
            }
            Err(failure) => failure,
        };
        assert!(failure.fault.what.ends_with(Write::PANIC), "a remedy causes another failure: {failure:?}");

        // If the end of the entry fails, blame the command with which it begins to fail.
        let mut position = machine.running_command();
        if machine.culprit(entry, position).is_none() {
            let shortest = (0..=count).find(|kept| dry_run(&mut machine, *kept).is_err());
            position = shortest.expect("the whole entry fails").checked_sub(1);
        }
        let culprit = machine.culprit(entry, position).expect("the entry fails without any command");
        case.log(|| format!("    blame {:?}", culprit.scope));
        if let WorkScope::Cleanup(id) | WorkScope::Timers(id) = culprit.scope {
            let queues = machine.bucket(id).expect("has failed").names.len();
            assert!(queues == 1 || culprit.queue.is_empty(), "a queue is blamed for its whole bucket");
        }

        if let (Some(position), WorkScope::Command { .. }) = (position, culprit.scope) {
            let is_shared = matches!(
                commands[position as usize],
                Command::Advance { .. } | Command::Link(DependencyLinkCommand::Notify(_))
            );
            assert!(!is_shared, "one failure holds up the timers or notices of the whole shard");
            rejected.insert(position);
        }
        log.record(culprit, &failure, now);
    }
    panic!("no remedy helps");
}
