//! Compares the machine with a simple model, which keeps a copy of the whole store for every revision.
//!
//! Random commands go to both, and both must give the same answers. Between commands, we compare reads of the current
//! and of old revisions, and the history. The keys are short and contain bytes like 0 and 255, and some values are just
//! below or above the limit for separate rows, because mistakes are likely there.

mod requests;
mod simple;

use proptest::prelude::*;
use proptest::sample::Index;

use super::fixed;
use super::harness::Harness;
use crate::{Body, Command, Error, Question, Range, Revision};
use requests::{command, key_range, range};
use simple::Model;

/// A step of the test.
#[derive(Debug, Clone)]
enum Step {
    Run(Command),
    /// Read a range at the revision that the index selects.
    Ask(Range, Index),
    /// Read the history of some keys from the revision that the index selects.
    History(crate::KeyRange, Index, usize),
    /// Let this many milliseconds pass.
    Pass(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => command().prop_map(Step::Run),
        6 => (range(), any::<Index>()).prop_map(|(range, at)| Step::Ask(range, at)),
        2 => (key_range(), any::<Index>(), 1_usize..20).prop_map(|(range, at, max)| Step::History(range, at, max)),
        1 => (0_u64..30_000).prop_map(Step::Pass),
    ]
}

/// Returns the pairs of a range without a limit, as the parts bring them.
fn in_parts(harness: &Harness, range: Range) -> Vec<crate::Pair> {
    let mut all: Vec<crate::Pair> = Vec::new();
    loop {
        let question =
            Question::Part { range: Range { keys_only: false, ..range.clone() }, after: all.last().cloned() };
        let Ok(Body::Range { pairs, more, .. }) = harness.ask(&question).map(|part| part.body) else {
            panic!("no part")
        };
        all.extend(pairs);
        if !more {
            all.iter_mut().filter(|_| range.keys_only).for_each(|pair| pair.value.clear());
            return all;
        }
    }
}

proptest! {
    #![proptest_config(fixed(300))]
    #[test]
    fn the_machine_answers_as_a_simple_model_does(steps in prop::collection::vec(step(), 1..120), restarts: bool) {
        let (mut harness, mut model) = (Harness::new(restarts), Model::new());
        for step in steps {
            match step {
                Step::Run(command) => {
                    let expected = model.run(&command, harness.clock);
                    prop_assert_eq!(harness.run(&command), expected, "{:?}", command);
                }
                Step::Ask(range, at) => {
                    let Range { limit, keys_only, .. } = range;
                    let plain = Range { range: range.range.clone(), limit, keys_only, ..Range::default() };
                    for now in [plain, range.clone()] {
                        prop_assert_eq!(harness.ask(&Question::Range(now.clone())), model.range(&now));
                    }
                    // Some of these revisions are compacted, and one does not exist yet.
                    let revision = at.index(model.revision() + 2).cast_signed() as i64;
                    let range = Range { revision, ..range };
                    prop_assert_eq!(harness.ask(&Question::Range(range.clone())), model.range(&range), "{:?}", range);
                    if let (Ok(Body::Range { pairs, .. }), 0) = (model.range(&range).map(|all| all.body), range.limit) {
                        prop_assert_eq!(in_parts(&harness, range), pairs);
                    }
                }
                Step::History(range, at, max) => {
                    let mut from = Revision(at.index(model.revision() + 2) as u64);
                    let (expected, mut found) = (model.history(&range, from), Vec::new());
                    let read = loop {
                        let ranges = vec![range.clone()];
                        let question = Question::History { from, changes_max: max as u64, ranges };
                        let part = harness.history(&question);
                        if part.oldest > from {
                            let crate::Quiet { since, written, .. } = &part.quiet[0];
                            let since = if written.is_none() { *since } else { since.next() };
                            prop_assert!(model.is_quiet(&range, since), "{:?} has changed since {:?}", range, since);
                            break Err(Error::Compacted);
                        }
                        prop_assert!(part.next > from || part.next > part.revision);
                        found.extend(part.events);
                        from = part.next;
                        if from > part.revision {
                            break Ok(found);
                        }
                    };
                    prop_assert_eq!(read, expected);
                }
                Step::Pass(ms) => {
                    harness.pass(ms);
                    model.pass(ms, &mut harness);
                }
            }
            prop_assert_eq!(std::mem::take(&mut harness.events), model.take_events());
        }
        // After a complete compaction, only the current versions are left. They still have the same hash.
        let revision = model.revision() as i64;
        let hash = |harness: &Harness| match harness.ask(&Question::Hash { revision }).map(|answer| answer.body) {
            Ok(Body::Hash { hash, .. }) => hash,
            answer => panic!("{answer:?} is no hash"),
        };
        let before = hash(&harness);
        let last = harness.run(&Command::Compact { revision: model.revision() as i64 });
        prop_assert_eq!(last, model.run(&Command::Compact { revision: model.revision() as i64 }, harness.clock));
        harness.pass(0);
        prop_assert_eq!(hash(&harness), before);
        let letters = |letter: u8| harness.rows.rows.rows().keys().filter(|key| key[0] == letter).count();
        prop_assert_eq!(letters(b'K'), model.keys());
        prop_assert_eq!((letters(b'H'), letters(b'V')), (0, model.large_values()));
    }
}
