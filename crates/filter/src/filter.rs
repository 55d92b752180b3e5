//! A parsed filter, which checks tasks and knows its bounds.
//!
//! # Invariants
//! - There is no NOT node. When the text is parsed, each NOT is moved down to the terms (De Morgan's laws), so bounds
//!   never need a complement.
//! - A list has at least two nodes, and none of them is a list of the same kind. Only the root may be empty; then it
//!   matches every task.

use z4_types::{Millis, TaskState};

use crate::ParseError;
use crate::bounds::ScanBounds;
use crate::field::TaskFields;
use crate::parse;
use crate::term::{FieldPredicate, StateName, Term, TimeField};

/// Selects tasks. Its printed form can be parsed again and gives an equal filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    pub(crate) root: Node,
    /// The value of `now` when the text was parsed. It separates due from scheduled tasks. Invariant: at most
    /// `Millis::MAX_NAMEABLE`.
    pub(crate) now: Millis,
}

/// A part of a filter: a term, or a list of nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Node {
    Term(Term),
    /// Matches if all nodes match (AND).
    All(Vec<Node>),
    /// Matches if at least one node matches (OR).
    Any(Vec<Node>),
}

impl Filter {
    /// Parses a filter. `now` is the value of the word `now`, and also separates due from scheduled tasks.
    ///
    /// # Errors
    /// The error has the kind `Invalid`. It says what is wrong, where, and what to write instead.
    pub fn parse(text: &str, now: Millis) -> Result<Self, ParseError> {
        let now = now.min(Millis::MAX_NAMEABLE);
        Ok(Self { root: parse::parse(text, now)?, now })
    }

    /// Returns whether the task matches.
    #[must_use]
    pub fn matches(&self, task: &impl TaskFields) -> bool {
        self.root.matches(task, self.now)
    }

    /// Returns where matching tasks can be stored, and which fields the filter uses.
    #[must_use]
    pub fn bounds(&self) -> ScanBounds {
        ScanBounds::of(&self.root, self.now)
    }

    /// Returns whether the filter names this state explicitly, as `state = done` or `NOT state != done` do. A
    /// comparison of `ended_at` names all finished states.
    #[must_use]
    pub fn names(&self, state: TaskState) -> bool {
        self.root.names(state)
    }

    /// Returns whether the filter is empty, so that every task matches. An API may refuse to cancel tasks with such
    /// a filter.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        matches!(&self.root, Node::All(nodes) if nodes.is_empty())
    }
}

impl Node {
    /// Combines `nodes` with OR if `any` is set, otherwise with AND. Nodes of the same kind are merged into the list,
    /// and a single node is returned as it is.
    pub(crate) fn list(any: bool, mut nodes: Vec<Self>) -> Self {
        if nodes.len() == 1 {
            return nodes.remove(0);
        }
        let mut flat = Vec::with_capacity(nodes.len());
        for node in nodes {
            match (any, node) {
                (true, Self::Any(inner)) | (false, Self::All(inner)) => flat.extend(inner),
                (_, node) => flat.push(node),
            }
        }
        if any { Self::Any(flat) } else { Self::All(flat) }
    }

    fn names(&self, state: TaskState) -> bool {
        match self {
            Self::Term(Term { negated: true, .. }) => false,
            Self::Term(Term { test: FieldPredicate::Time(TimeField::EndedAt, ..), .. }) => {
                state.is_finished()
            }
            Self::Term(term) => term.test == FieldPredicate::State(StateName::Is(state)),
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().any(|node| node.names(state)),
        }
    }

    fn matches(&self, task: &impl TaskFields, now: Millis) -> bool {
        match self {
            Self::Term(term) => term.matches(task, now),
            Self::All(nodes) => nodes.iter().all(|node| node.matches(task, now)),
            Self::Any(nodes) => nodes.iter().any(|node| node.matches(task, now)),
        }
    }
}
