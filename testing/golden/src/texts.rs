//! Checks that a test has an example of every sentence in a module `stored_texts`.

use crate::RecordedFacts;

/// What to do if a stored sentence has changed.
pub const TEXTS_ADVICE: &str = "These sentences are replicated rows, so replicas of two releases would differ and stop. \
    Put the old words back. For better ones, store a code and its values from the next cluster version on, and make the \
    sentence when it is shown.";

/// Panics unless the words of every string literal in the Rust `source` occur in one of the `examples`.
pub fn assert_all_texts_occur(source: &str, examples: &RecordedFacts) {
    let lines = source.lines().map(str::trim_start).filter(|line| !line.starts_with("//"));
    let code: String = lines.map(|line| line.trim_end_matches('\\')).collect();

    // Quotes alternate between code and literals, and braces between words and placeholders.
    let literals = code.split('"').skip(1).step_by(2);
    let occurs = |literal: &str| {
        examples
            .values()
            .any(|example| literal.split(['{', '}']).step_by(2).all(|words| example.contains(words)))
    };
    let missing: Vec<_> = literals.filter(|literal| !occurs(literal)).collect();
    assert!(missing.is_empty(), "nothing pins these stored texts; add examples to this test: {missing:#?}");
}
