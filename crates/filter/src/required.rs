//! The exact values that a filter requires. A search uses them to look tasks up, instead of testing them all.
//!
//! # Invariants
//! - Every task that matches the filter has all of these values.
//! # Caveats
//! - Only `=` counts, without `*`, and only outside of any OR.

use z4_types::{TYPE_LABEL, TaskId};

use crate::filter::{Filter, Node};
use crate::term::{ComparisonOp, FieldPredicate, Term, TextField, TextTest};

/// Values that all tasks have that match a filter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequiredValues<'a> {
    /// Their id.
    pub id: Option<TaskId>,
    /// Their key. It is not empty.
    pub key: Option<&'a str>,
    /// Names and values of their metadata.
    pub metadata: Vec<(&'a str, &'a str)>,
}

impl Filter {
    /// Returns the values that a task must have to match.
    #[must_use]
    pub fn required(&self) -> RequiredValues<'_> {
        let nodes = match &self.root {
            Node::All(nodes) => nodes.as_slice(),
            node => std::slice::from_ref(node),
        };
        let mut required = RequiredValues::default();
        for node in nodes {
            let Node::Term(Term { negated: false, test }) = node else { continue };
            match test {
                FieldPredicate::Id(ComparisonOp::Equal, id) => required.id = Some(*id),
                // `key = ""` matches the tasks without a key.
                FieldPredicate::Text(TextField::Key, TextTest::Compare(ComparisonOp::Equal, key))
                    if !key.is_empty() =>
                {
                    required.key = Some(key);
                }
                FieldPredicate::Text(
                    TextField::Metadata(name),
                    TextTest::Compare(ComparisonOp::Equal, value),
                ) => {
                    required.metadata.push((name, value));
                }
                FieldPredicate::Text(TextField::Type, TextTest::Compare(ComparisonOp::Equal, name))
                    if !name.is_empty() =>
                {
                    required.metadata.push((TYPE_LABEL, name));
                }
                _ => {}
            }
        }
        required
    }
}

#[cfg(test)]
mod tests {
    use z4_types::Millis;

    use super::*;

    #[test]
    fn only_what_every_matching_task_has_is_required() {
        let parse = |text: &str| Filter::parse(text, Millis(0)).expect("valid");
        let id = TaskId::new(Millis(5), 1, 2);
        let all = parse(&format!("key = k (metadata.a = b AND id = {id}) (metadata.c = d OR failures > 0)"));
        assert_eq!(
            all.required(),
            RequiredValues { id: Some(id), key: Some("k"), metadata: vec![("a", "b")] }
        );
        for text in
            ["key = k OR key = l", "key != k", "NOT metadata.a = b", "key = k*", "key = \"\"", "key > k"]
        {
            assert_eq!(parse(text).required(), RequiredValues::default(), "{text}");
        }
    }
}
