//! Other spellings of a command line, turned into the one that clap knows.
//!
//! People type what they are used to, and most of it has only one meaning here:
//!
//! | typed | read as |
//! |---|---|
//! | `-q shop/mail consume`, `task list -q shop/mail` | `consume shop/mail`, `task list shop/mail` |
//! | `-id peer2 remove-peer`, `task get -id 01…` | `remove-peer peer2`, `task get 01…` |
//! | `-p localhost:6456 -id peer2 add-peer` | `add-peer peer2 --peer localhost:6456` |
//! | `queues`, `tasks shop/mail` | `queue list`, `task list shop/mail` |
//! | `pause shop/mail`, `push shop/mail hello` | `queue pause shop/mail`, `task push shop/mail hello` |
//! | `explain 01…`, `explain shop/mail` | `task explain 01…`, `queue explain shop/mail` |
//!
//! To find out what is a command and what only looks like one, such as the text in `--note pause`, the words are walked
//! along clap's own tree of commands. What cannot be read this way is left alone, so that clap complains about what was
//! typed.
//!
//! # Not here
//! - Other names of a verb under its noun, such as `queue ls`: those are aliases in clap.

use std::ffi::OsString;

use clap::{Arg, Command};

use super::values::parse_id;

/// Commands that people shorten, such as `cancel` for `task cancel`. Each entry has the short form, the command
/// that it means if a task's ID follows, and the command that it means otherwise.
const WITHOUT_NOUN: [(&str, &str, &str); 21] = [
    ("wait", "task wait", "task wait"),
    ("push", "task push", "task push"),
    ("run", "task run", "task run"),
    ("cancel", "task cancel", "task cancel"),
    ("update", "task update", "task update"),
    ("tail", "task tail", "task tail"),
    ("explain", "task explain", "queue explain"),
    ("redrive", "task redrive", "queue redrive"),
    ("retry", "task redrive", "queue redrive"),
    ("send-back", "task send-back", "queue send-back"),
    ("ls", "queue list", "queue list"),
    ("list", "queue list", "queue list"),
    ("top", "queue top", "queue top"),
    ("stats", "queue stats", "queue stats"),
    ("pause", "queue pause", "queue pause"),
    ("resume", "queue resume", "queue resume"),
    ("unpause", "queue resume", "queue resume"),
    ("purge", "queue purge", "queue purge"),
    ("drain", "host drain", "host drain"),
    ("undrain", "host undrain", "host undrain"),
    ("uncordon", "host undrain", "host undrain"),
];

/// An option that users may write anywhere on the command line, and that names the queue, the ID or the host of a
/// command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LooseArgument {
    Queue,
    Id,
    Peer,
}

const LOOSE: [(&str, &str, LooseArgument); 3] = [
    ("-q", "--queue", LooseArgument::Queue),
    ("-id", "--id", LooseArgument::Id),
    ("-p", "--peer", LooseArgument::Peer),
];

/// Rewrites a command line into the form that clap can parse: adds missing words, and moves options such as `-q` to
/// their place. `root` is the definition of all commands, after `Command::build`.
pub(super) fn arrange(mut args: Vec<OsString>, root: &Command) -> Vec<OsString> {
    add_noun(&mut args, root);
    let walk = Walk::along(&args, root);
    if walk.lacks_verb {
        args.insert(walk.verb_end, "list".into());
        return arrange(args, root);
    }
    let mut placed: Vec<&LooseOption> =
        walk.loose.iter().filter(|found| accepts(walk.command, found.what)).collect();
    placed.sort_by_key(|found| found.what);
    let stays = |at: &usize| !placed.iter().any(|found| (found.at..found.at + found.length).contains(at));
    let words = |range: std::ops::Range<usize>| range.filter(stays).map(|at| args[at].clone());
    let mut arranged: Vec<OsString> = words(0..walk.verb_end).collect();
    for found in &placed {
        if found.what == LooseArgument::Peer {
            arranged.push("--peer".into());
        }
        arranged.push(found.value.clone());
    }
    arranged.extend(words(walk.verb_end..args.len()));
    arranged
}

/// Completes a shortened command: `cancel ID` becomes `task cancel ID`.
fn add_noun(args: &mut Vec<OsString>, root: &Command) {
    let walk = Walk::along(args, root);
    let Some(word) = walk.word.filter(|_| walk.command.get_name() == root.get_name()) else { return };
    let Some((_, of_task, other)) = WITHOUT_NOUN.iter().find(|(verb, ..)| args[word] == **verb) else {
        return;
    };
    let names_task =
        args[word + 1..].iter().any(|arg| arg.to_str().is_some_and(|text| parse_id(text).is_ok()));
    let path = if names_task { of_task } else { other };
    args.splice(word..=word, path.split(' ').map(OsString::from));
}

/// An option such as `-q mail` that was found on the command line and may have to be moved.
#[derive(Debug)]
struct LooseOption {
    what: LooseArgument,
    at: usize,
    /// How many words the option takes: 2 if its value is a word of its own (`-q mail`), otherwise 1 (`-q=mail`).
    length: usize,
    value: OsString,
}

/// The command that the first words of a command line name, and what follows it.
struct Walk<'a> {
    command: &'a Command,
    /// The position after the last word that names a command.
    verb_end: usize,
    /// Whether the command is only a noun in the plural, such as `z4t queues`. Then `list` is added.
    lacks_verb: bool,
    /// The position of the first word that is neither a command nor an option.
    word: Option<usize>,
    loose: Vec<LooseOption>,
}

impl<'a> Walk<'a> {
    fn along(args: &[OsString], root: &'a Command) -> Self {
        let mut walk = Self { command: root, verb_end: 1, lacks_verb: false, word: None, loose: Vec::new() };
        let mut at = 1;
        while let Some(arg) = args.get(at).filter(|arg| *arg != "--") {
            let text = arg.to_str().unwrap_or_default();
            if let Some((what, length, value)) = loose(text, args.get(at + 1), walk.command) {
                walk.loose.push(LooseOption { what, at, length, value });
                at += length;
            } else if text.len() > 1 && text.starts_with('-') {
                walk.lacks_verb &= !["-h", "--help"].contains(&text);
                at += 1 + usize::from(takes_next(walk.command, text));
            } else {
                match walk.command.find_subcommand(text).filter(|_| walk.word.is_none()) {
                    Some(next) => {
                        walk.lacks_verb = text != next.get_name()
                            && text.ends_with('s')
                            && next.find_subcommand("list").is_some();
                        (walk.command, walk.verb_end) = (next, at + 1);
                    }
                    None => walk.word = walk.word.or(Some(at)),
                }
                at += 1;
            }
        }
        walk
    }
}

/// If `text` is an option that may stand anywhere (see [`LooseArgument`]), returns it with the number of words that it
/// takes and its value.
fn loose(text: &str, next: Option<&OsString>, command: &Command) -> Option<(LooseArgument, usize, OsString)> {
    LOOSE.iter().find_map(|(short, long, what)| {
        if *what == LooseArgument::Peer && accepts(command, *what) {
            // An option of this very command.
            return None;
        }
        if text == *short || text == *long {
            return Some((*what, 2, next?.clone()));
        }
        let joined = [short, long].iter().find_map(|name| text.strip_prefix(*name)?.strip_prefix('='));
        // `-qmail` is one as well; but `-idle` has nothing to do with `-id`.
        let attached = || text.strip_prefix(*short).filter(|value| short.len() == 2 && !value.is_empty());
        joined.or_else(attached).map(|value| (*what, 1, value.into()))
    })
}

/// Returns whether `command` has an argument that the option can set.
fn accepts(command: &Command, what: LooseArgument) -> bool {
    let first = command.get_positionals().next().and_then(|arg| arg.get_value_names()?.first());
    let first = first.map_or("", |name| name.as_str());
    match what {
        // Where an ID is asked for, a queue may stand with --key or --filter.
        LooseArgument::Queue => ["QUEUE", "ID"].contains(&first),
        LooseArgument::Id => ["ID", "HOST"].contains(&first),
        LooseArgument::Peer => command.get_arguments().any(|arg| arg.get_long() == Some("peer")),
    }
}

/// Returns whether the word that follows this option is its value.
fn takes_next(command: &Command, text: &str) -> bool {
    let takes = |arg: &Arg| arg.get_action().takes_values() && !arg.is_require_equals_set();
    if let Some(name) = text.strip_prefix("--") {
        let is_it = |arg: &&Arg| {
            arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|names| names.contains(&name))
        };
        // One with `=` in it has no such name.
        return command.get_arguments().find(is_it).is_some_and(takes);
    }
    let mut letters = text.chars().skip(1);
    let of = |letter| command.get_arguments().find(|arg| arg.get_short() == Some(letter));
    // In -ohjson the value is joined to the o.
    letters.any(|letter| of(letter).is_some_and(takes)) && letters.next().is_none()
}
