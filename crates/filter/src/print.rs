//! Prints a filter in a short form that can be parsed again. Times are written out in full.

use std::fmt::{self, Formatter, Write as _};

use crate::filter::{Filter, Node};
use crate::lexer::is_name_letter;
use crate::term::{ComparisonOp, FieldPredicate, ID_LETTERS, Term, TextField, TextTest};

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        node(&self.root, f)
    }
}

/// Returns a text in quotes, as a value that stands for exactly this text. The result has no control characters.
///
/// ```
/// assert_eq!(z4_filter::quote("no \"*\"\n"), r#""no \"\*\"\n""#);
/// ```
#[must_use]
pub fn quote(text: &str) -> String {
    let mut written = String::with_capacity(text.len() + 2);
    quoted(text, false, false, &mut written).expect("writing to a string cannot fail");
    written
}

fn node(shown: &Node, f: &mut Formatter<'_>) -> fmt::Result {
    let (nodes, word) = match shown {
        Node::Term(shown) => return term(shown, f),
        Node::All(nodes) => (nodes, " AND "),
        Node::Any(nodes) => (nodes, " OR "),
    };
    for (position, inner) in nodes.iter().enumerate() {
        if position > 0 {
            f.write_str(word)?;
        }
        if let Node::Term(shown) = inner {
            term(shown, f)?;
        } else {
            f.write_char('(')?;
            node(inner, f)?;
            f.write_char(')')?;
        }
    }
    Ok(())
}

fn term(shown: &Term, f: &mut Formatter<'_>) -> fmt::Result {
    let equality = match &shown.test {
        FieldPredicate::State(_)
        | FieldPredicate::IdStart { .. }
        | FieldPredicate::Text(_, TextTest::Like { .. }) => true,
        FieldPredicate::Number(_, order, _)
        | FieldPredicate::Time(_, order, _)
        | FieldPredicate::Id(order, _)
        | FieldPredicate::Text(_, TextTest::Compare(order, _)) => *order == ComparisonOp::Equal,
        FieldPredicate::Text(_, TextTest::Contains(_) | TextTest::Present) => false,
    };
    if shown.negated && !equality {
        f.write_str("NOT ")?;
    }
    match &shown.test {
        FieldPredicate::Text(TextField::Metadata(name), _) if is_plain(name) => write!(f, "metadata.{name}")?,
        FieldPredicate::Text(TextField::Metadata(name), _) => {
            f.write_str("metadata[")?;
            quoted(name, false, false, f)?;
            f.write_char(']')?;
        }
        test => f.write_str(test.field().name())?,
    }
    let sign = |order: ComparisonOp| if shown.negated && equality { "!=" } else { order.symbol() };
    match &shown.test {
        FieldPredicate::State(name) => write!(f, " {} {}", sign(ComparisonOp::Equal), name.name()),
        FieldPredicate::Number(_, order, value) => write!(f, " {} {value}", sign(*order)),
        FieldPredicate::Time(_, order, value) => write!(f, " {} {}", sign(*order), value.rfc3339()),
        FieldPredicate::Id(order, value) => write!(f, " {} {value}", sign(*order)),
        FieldPredicate::IdStart { low, letters } => {
            let text = low.to_string();
            debug_assert_eq!(text.len(), ID_LETTERS, "ids are printed in full");
            write!(f, " {} {}*", sign(ComparisonOp::Equal), &text[..*letters])
        }
        FieldPredicate::Text(_, TextTest::Compare(order, value)) => {
            write!(f, " {} ", sign(*order))?;
            quoted(value, false, false, f)
        }
        FieldPredicate::Text(_, TextTest::Like { core, open_start, open_end }) => {
            write!(f, " {} ", sign(ComparisonOp::Equal))?;
            quoted(core, *open_start, *open_end, f)
        }
        FieldPredicate::Text(_, TextTest::Contains(value)) => {
            f.write_char(':')?;
            quoted(value, false, false, f)
        }
        FieldPredicate::Text(_, TextTest::Present) => f.write_str(":*"),
    }
}

/// Returns whether a metadata name can be written without brackets.
fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.chars().all(is_name_letter)
}

fn quoted(text: &str, open_start: bool, open_end: bool, f: &mut impl fmt::Write) -> fmt::Result {
    f.write_char('"')?;
    if open_start {
        f.write_char('*')?;
    }
    for letter in text.chars() {
        match letter {
            '"' | '\\' | '*' => write!(f, "\\{letter}")?,
            '\n' => f.write_str("\\n")?,
            '\r' => f.write_str("\\r")?,
            '\t' => f.write_str("\\t")?,
            _ if letter.is_control() => write!(f, "\\u{{{:x}}}", u32::from(letter))?,
            _ => f.write_char(letter)?,
        }
    }
    if open_end {
        f.write_char('*')?;
    }
    f.write_char('"')
}
