//! Prints the script of a failing case: the `Debug` form of each command, without empty options and long ids.

use z4_types::TaskId;

use super::cluster::Proposal;

/// Fields with these values are left out.
const EMPTY_VALUES: [&str; 11] =
    ["None", "[]", "{}", "\"\"", "b\"\"", "false", "0", "Duration(0)", "Owner(0)", "Now", "Cancel"];

/// Longer lines have bulk data.
const LINE_CHARS_MAX: usize = 700;

/// Returns a line for each command of an entry. As in golden scripts, `&` joins them.
pub(super) fn entry(proposal: &Proposal, ids: &[TaskId]) -> String {
    let shard = proposal.shard.map(|shard| format!("shard {shard}: ")).unwrap_or_default();
    let lines = proposal.commands.iter().map(|command| shorten(&format!("{shard}{command:?}"), ids));
    Vec::from_iter(lines).join("\n& ")
}

/// Shortens a `Debug` text. Tasks and batches are numbered by their position in `ids`.
pub(super) fn shorten(text: &str, ids: &[TaskId]) -> String {
    let mut text = text.replace(" }", ", }");
    for (index, id) in ids.iter().enumerate() {
        let number = format!("#{}", index + 1);
        text = text.replace(&format!("{id:?}"), &number).replace(&id.to_string(), &number);
    }

    for value in EMPTY_VALUES {
        let pattern = format!(": {value},");
        while let Some(colon) = text.find(&pattern) {
            let start = text[..colon].rfind(' ').unwrap_or(0);
            text.replace_range(start..colon + pattern.len(), "");
        }
    }

    for filler in ["~", "€"] {
        text = text.replace(&filler.repeat(50), "…");
    }
    text.replace(", }", " }").chars().take(LINE_CHARS_MAX).collect()
}
