//! Runs a compiled regular expression over a text, within the limits of the statement.
//!
//! This is Pike's algorithm, as in the crate `regex`. It reads the text once, and keeps a *thread* for each state that
//! the automaton can be in, in the order of preference. Each thread remembers where its groups have matched.
//!
//! We don't use that crate's own matcher, because it cannot be interrupted. It also keeps a table of all groups times
//! all states with the compiled pattern, which can take a gigabyte.
//!
//! # Invariants
//! - The memory for a search belongs to its [`Matcher`], and is freed when the call ends.
//! - All work is counted with `running::spend`, after each byte of the text.
//!
//! Sources: Russ Cox, "Regular Expression Matching: the Virtual Machine Approach".

use std::ops::Range;

use regex_automata::nfa::thompson::{NFA, State};
use regex_automata::util::primitives::{PatternID, StateID};

use crate::error::{Error, Result};
use crate::running;

/// The most bytes that the positions of all threads may need. This is enough for forty groups such as `(\w+)`.
const POSITIONS_BYTES_MAX: usize = 32 << 20;
/// The position of a group that has not matched.
const UNSET: usize = usize::MAX;
/// Where a thread has the end of the whole match.
const END: usize = 1;

/// Where a match is, and then each of its groups. A group that took no part is empty.
type Groups = Vec<Range<usize>>;

/// A compiled pattern. Its named groups are marks for `$`, where a match ends although the automaton reads on.
pub(super) struct Automaton {
    nfa: NFA,
    /// For the start and the end of each group of `nfa`, its index in the positions of a thread.
    indexes: Vec<usize>,
    /// The number of groups, with the whole match and without the marks.
    groups: usize,
}

impl Automaton {
    pub(super) fn new(nfa: NFA) -> Self {
        let (mut indexes, mut groups) = (Vec::new(), 0);
        for name in nfa.group_info().pattern_names(PatternID::ZERO) {
            if name.is_some() {
                indexes.extend([END, END]);
            } else {
                indexes.extend([2 * groups, 2 * groups + 1]);
                groups += 1;
            }
        }
        Self { nfa, indexes, groups }
    }
}

/// The threads that wait for one byte of the text, the preferred thread first.
#[derive(Default)]
struct Threads {
    states: Vec<StateID>,
    /// The start and the end of each group, for one thread after the other.
    positions: Vec<usize>,
}

impl Threads {
    fn clear(&mut self) {
        self.states.clear();
        self.positions.clear();
    }
}

/// What is left to do while we follow the transitions that read nothing.
enum PendingStep {
    Visit(StateID),
    Restore { index: usize, position: usize },
}

/// Searches one text.
pub(super) struct Matcher<'a> {
    automaton: &'a Automaton,
    text: &'a str,
    /// The positions of the thread that is being advanced.
    positions: Vec<usize>,
    pending: Vec<PendingStep>,
    /// The last round in which each state was reached. A second thread in the same state could never win.
    visited: Vec<u64>,
    round: u64,
}

impl<'a> Matcher<'a> {
    /// Creates a matcher. Unless it `needs_groups`, it reports only where the whole match is.
    pub(super) fn new(automaton: &'a Automaton, text: &'a str, needs_groups: bool) -> Result<Self> {
        let states = automaton.nfa.states().len();
        let positions = vec![UNSET; 2 * if needs_groups { automaton.groups } else { 1 }];

        // There are two lists of threads: for this byte, and for the next.
        if 2 * states * size_of_val(&positions[..]) > POSITIONS_BYTES_MAX {
            return Err(Error::limit(
                "this REGEXP has too many groups for its size: write (?:…) for the groups that you don't need",
            ));
        }
        running::spend(states)?;
        Ok(Self { automaton, text, positions, pending: Vec::new(), visited: vec![0; states], round: 0 })
    }

    pub(super) fn is_match(&mut self) -> Result<bool> {
        Ok(self.search(0, true)?.is_some())
    }

    /// Returns the matches from a byte on.
    pub(super) fn matches(mut self, from: usize) -> impl Iterator<Item = Result<Groups>> {
        let mut next = Some(from);
        std::iter::from_fn(move || {
            let found = self.search(next.take()?, false).transpose()?;
            if let Ok(groups) = &found {
                let end = groups[0].end;
                next = if groups[0].is_empty() {
                    self.text[end..].chars().next().map(|c| end + c.len_utf8())
                } else {
                    Some(end)
                };
            }
            Some(found)
        })
    }

    /// Returns the leftmost match from a byte on. If `takes_any` is set, it returns the first match that ends.
    fn search(&mut self, from: usize, takes_any: bool) -> Result<Option<Groups>> {
        let nfa = &self.automaton.nfa;
        let width = self.positions.len();
        let (mut current, mut next) = (Threads::default(), Threads::default());
        let mut found = None;
        self.round += 1;

        for at in from..=self.text.len() {
            let may_start = found.is_none() && (at == 0 || !nfa.is_always_start_anchored());
            if !may_start && current.states.is_empty() {
                break;
            }

            // A match that starts here comes last, because any earlier one is preferred.
            let mut work = 1;
            if may_start && self.text.is_char_boundary(at) {
                self.positions.fill(UNSET);
                work += self.add_threads(nfa.start_anchored(), at, &mut current);
            }

            self.round += 1;
            let byte = self.text.as_bytes().get(at).copied();
            for (state, positions) in current.states.iter().zip(current.positions.chunks_exact(width)) {
                let target = match (nfa.state(*state), byte) {
                    (State::Match { .. }, _) => {
                        // The remaining threads are less preferred than this match.
                        found = Some(groups(positions));
                        break;
                    }
                    (State::ByteRange { trans }, Some(byte)) => {
                        trans.matches_byte(byte).then_some(trans.next)
                    }
                    (State::Sparse(transitions), Some(byte)) => transitions.matches_byte(byte),
                    (State::Dense(transitions), Some(byte)) => transitions.matches_byte(byte),
                    _ => None,
                };
                if let Some(target) = target {
                    self.positions.copy_from_slice(positions);
                    work += self.add_threads(target, at + 1, &mut next);
                }
            }

            running::spend(work + current.positions.len())?;
            if takes_any && found.is_some() {
                break;
            }
            std::mem::swap(&mut current, &mut next);
            next.clear();
        }
        Ok(found)
    }

    /// Adds a thread for each state that can be reached from `first` without reading. Returns the number of steps.
    fn add_threads(&mut self, first: StateID, at: usize, threads: &mut Threads) -> usize {
        let Automaton { nfa, indexes, .. } = self.automaton;
        let mut steps = 0;
        self.pending.push(PendingStep::Visit(first));
        while let Some(step) = self.pending.pop() {
            steps += 1;
            let state = match step {
                PendingStep::Restore { index, position } => {
                    self.positions[index] = position;
                    continue;
                }
                PendingStep::Visit(state) if self.visited[state.as_usize()] == self.round => continue,
                PendingStep::Visit(state) => state,
            };
            self.visited[state.as_usize()] = self.round;

            // The stack returns the last step first, so the preferred alternative is pushed last.
            match nfa.state(state) {
                State::Union { alternates } => {
                    self.pending.extend(alternates.iter().rev().copied().map(PendingStep::Visit));
                }
                State::BinaryUnion { alt1, alt2 } => {
                    self.pending.push(PendingStep::Visit(*alt2));
                    self.pending.push(PendingStep::Visit(*alt1));
                }
                State::Look { look, next } => {
                    if nfa.look_matcher().matches(*look, self.text.as_bytes(), at) {
                        self.pending.push(PendingStep::Visit(*next));
                    }
                }
                State::Capture { next, slot, .. } => {
                    // A match ends at its first mark for `$`.
                    let index = indexes[slot.as_usize()];
                    if let Some(position) = self.positions.get_mut(index)
                        && (index != END || *position == UNSET)
                    {
                        self.pending.push(PendingStep::Restore { index, position: *position });
                        *position = at;
                    }
                    self.pending.push(PendingStep::Visit(*next));
                }
                State::Fail => {}
                State::ByteRange { .. } | State::Sparse(_) | State::Dense(_) | State::Match { .. } => {
                    threads.states.push(state);
                    threads.positions.extend_from_slice(&self.positions);
                }
            }
        }
        steps
    }
}

/// Returns the groups of a thread that has matched. None of them reaches beyond the end of the match.
fn groups(positions: &[usize]) -> Groups {
    let (pairs, _) = positions.as_chunks();
    let within = |position: usize| position.min(positions[END]);
    pairs.iter().map(|&[start, end]| if end == UNSET { 0..0 } else { within(start)..within(end) }).collect()
}
