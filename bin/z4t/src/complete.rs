//! Completion: what the shell suggests when somebody presses the tab key.
//!
//! The scripts that `z4t completions` prints know nothing themselves. They call `z4t __complete`, with the words typed
//! so far, and offer the lines that it prints. So they never get out of date, and can offer what only the server knows:
//! names of queues, schedules, groups, hosts, users and roles.
//!
//! The name of an argument in the help says what it needs: an argument called QUEUE is completed with names of queues.
//!
//! # Caveats
//! - In bash, a word with an open quote is not completed.
//! - Shells other than bash, zsh and fish get clap's own scripts, which know commands and options only.

use std::ffi::OsString;

use clap::{Arg, Command};

use crate::args::ConnectionFlags;

/// The hidden command with which a shell asks z4t for completions.
const COMMAND: &str = "__complete";
/// The same for bash, which passes the line up to the cursor, and the end of it that a completion will replace. Its own
/// list of words is of no use, because it keeps the quotes, and splits words at `:` and `=`.
const LINE_COMMAND: &str = "__complete-line";

/// Unlike the other shells, bash does not quote what it inserts. The script must work in macOS's bash 3.2.
const BASH: &str = r#"_z4t() {
    local word _about
    COMPREPLY=()
    while IFS=$'\t' read -r word _about; do
        printf -v word %q "$word"
        COMPREPLY+=("$word")
    done < <(z4t __complete-line "${COMP_LINE:0:COMP_POINT}" "$2" 2>/dev/null)
}
complete -o default -F _z4t z4t"#;

const ZSH: &str = r#"#compdef z4t
_z4t() {
    local -a found
    local line
    for line in "${(@f)$(z4t __complete "${(@)words[2,CURRENT]}" 2>/dev/null)}"; do
        [[ -n $line ]] && found+=("${${line%%$'\t'*}//:/\\:}:${line#*$'\t'}")
    done
    if (( $#found )); then _describe 'z4t' found; else _files; fi
}
compdef _z4t z4t"#;

const FISH: &str = r#"function __z4t_complete
    set -l typed (commandline -opc) (commandline -ct)
    z4t __complete $typed[2..-1] 2>/dev/null
end
complete -c z4t -f -a '(__z4t_complete)'"#;

/// Returns the script that connects this shell to our completions, if we have one for it.
pub(crate) fn script(shell: clap_complete::Shell) -> Option<&'static str> {
    match shell {
        clap_complete::Shell::Bash => Some(BASH),
        clap_complete::Shell::Zsh => Some(ZSH),
        clap_complete::Shell::Fish => Some(FISH),
        _ => None,
    }
}

/// A shell's request for completions: the words that the user has typed so far.
#[derive(Debug)]
pub(crate) struct Request {
    /// The words without their quotes. If the last one was `--option=value`, it is split in two.
    words: Vec<String>,
    /// That `--option=`, or nothing.
    option_prefix: String,
    /// The start of the last word that the shell leaves in place when it inserts a completion.
    kept_by_shell: String,
}

/// The completions for the next word.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Suggestions {
    /// Offer these words, each with a description.
    Words(Vec<(String, String)>),
    /// Offer names that the server knows. `of` says which kind: QUEUE, SCHEDULE, GROUP or HOST. `queue` is the queue
    /// that the user has typed.
    Names { of: String, queue: Option<String> },
}

/// The option whose value is the next word: `-q`, or another one.
enum Waiting<'a> {
    Queue,
    Value(&'a Arg),
}

impl Request {
    /// Returns the shell's request for completions, or `None` if this is an ordinary command line.
    pub(crate) fn of(args: &[OsString]) -> Option<Self> {
        let (command, rest) = args.get(1..)?.split_first()?;
        let rest: Vec<String> = rest.iter().map(|word| word.to_string_lossy().into_owned()).collect();
        match (command.to_str()?, &rest[..]) {
            // An installed bash script of 0.2.0 passes `--state=dead` as three words.
            (COMMAND, words) => Some(Self::new(words.iter().filter(|word| *word != "=").cloned().collect())),
            (LINE_COMMAND, [line, replaced]) => {
                let words = split_line(line).unwrap_or_default();
                let kept_words = line.strip_suffix(replaced).and_then(split_line);
                let kept_by_shell = kept_words.and_then(|mut words| words.pop()).unwrap_or_default();
                Some(Self { kept_by_shell, ..Self::new(words) })
            }
            _ => None,
        }
    }

    fn new(mut words: Vec<String>) -> Self {
        let mut option_prefix = String::new();
        if let Some(last) = words.last().cloned()
            && let Some((option, value)) = last.split_once('=')
            && option.starts_with("--")
        {
            option_prefix = format!("{option}=");
            words.pop();
            words.extend([option.to_owned(), value.to_owned()]);
        }
        Self { words, option_prefix, kept_by_shell: String::new() }
    }

    /// Returns what the shell has to insert for `suggestion`, or `None` if that does not fit what has been typed.
    pub(crate) fn insertion(&self, suggestion: &str) -> Option<String> {
        if !suggestion.starts_with(self.words.last()?) {
            return None;
        }
        let whole_word = format!("{}{suggestion}", self.option_prefix);
        whole_word.strip_prefix(&self.kept_by_shell).map(str::to_owned)
    }

    /// Returns the beginning of the word that is being typed.
    pub(crate) fn begun(&self) -> &str {
        self.words.last().map_or("", String::as_str)
    }

    /// Returns what the user has typed about the cluster and the login. The shell has not expanded it, so a variable or
    /// a `~` in it will fail.
    pub(crate) fn connection(&self) -> ConnectionFlags {
        let typed = self.words.split_last().map_or(&[][..], |(_, typed)| typed);
        let text = |name: &str| {
            let separate = typed.windows(2).find(|pair| pair[0] == name).map(|pair| pair[1].as_str());
            let joined = typed.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
            separate.or(joined).map(str::to_owned)
        };
        let file = |name| text(name).map(Into::into);
        ConnectionFlags {
            target: text("-t").or_else(|| text("--target")).into_iter().collect(),
            url: text("--url"),
            context: text("--context"),
            token: text("--token"),
            ca_file: file("--ca-file"),
            secret_file: file("--secret-file"),
            token_file: file("--token-file"),
            cert_file: file("--cert-file"),
            key_file: file("--key-file"),
        }
    }

    /// Returns the completions for the word that is being typed. `root` is the definition of all commands, after
    /// `Command::build`.
    pub(crate) fn offer(&self, root: &Command) -> Suggestions {
        let (mut command, mut positional, mut queue, mut waiting) = (root, 0, None, None);
        let typed = self.words.split_last().map_or(&[][..], |(_, typed)| typed);
        for word in typed {
            match waiting.take() {
                Some(Waiting::Queue) => queue = Some(word.clone()),
                Some(Waiting::Value(_)) => {}
                None if ["-q", "--queue"].contains(&word.as_str()) => {
                    // It stands for the first argument.
                    (waiting, positional) = (Some(Waiting::Queue), 1);
                }
                None if word.starts_with("--queue=") => {
                    queue = word.strip_prefix("--queue=").map(str::to_owned);
                    positional = 1;
                }
                None if word.starts_with('-') => waiting = option(command, word).map(Waiting::Value),
                None => match command.find_subcommand(word) {
                    Some(next) => command = next,
                    None => {
                        queue = queue.or_else(|| Some(word.clone()));
                        positional += 1;
                    }
                },
            }
        }
        match waiting {
            Some(Waiting::Queue) => return Suggestions::Names { of: "QUEUE".to_owned(), queue: None },
            Some(Waiting::Value(arg)) => return value(arg, queue),
            None => {}
        }
        if self.begun().starts_with('-') {
            return options(command, root);
        }
        let subcommands =
            command.get_subcommands().filter(|each| !each.is_hide_set() && each.get_name() != "help");
        let subcommands: Vec<_> =
            subcommands.map(|each| (each.get_name().to_owned(), about(each.get_about()))).collect();
        if !subcommands.is_empty() {
            return Suggestions::Words(subcommands);
        }
        let arguments: Vec<&Arg> = command.get_positionals().collect();
        match arguments.get(positional).or(arguments.last().filter(|last| takes_many(last))) {
            Some(arg) => value(arg, queue),
            None => options(command, root),
        }
    }
}

/// Returns the words after the program's name, or `None` if a quote is open. After a space, the last word is empty.
fn split_line(line: &str) -> Option<Vec<String>> {
    // The extra letter keeps an empty last word from being dropped.
    let mut words = shlex::split(&format!("{line}_"))?;
    words.last_mut()?.pop();
    Some(words.split_off(1))
}

fn takes_many(arg: &Arg) -> bool {
    arg.get_num_args().is_some_and(|range| range.max_values() > 1)
}

/// Returns the option `word` if it takes the next word as its value.
fn option<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| {
        let short = word.len() == 2 && arg.get_short() == word.chars().nth(1);
        let long = word.strip_prefix("--").is_some_and(|name| {
            arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|names| names.contains(&name))
        });
        (short || long) && arg.get_action().takes_values() && !arg.is_require_equals_set()
    })
}

fn options(command: &Command, root: &Command) -> Suggestions {
    // The options of every command are hidden in the help of each, but may be completed.
    let every =
        |arg: &&Arg| !arg.is_hide_set() || root.get_arguments().any(|known| known.get_id() == arg.get_id());
    let all = command.get_arguments().filter(every);
    Suggestions::Words(
        all.filter_map(|arg| Some((format!("--{}", arg.get_long()?), about(arg.get_help())))).collect(),
    )
}

fn value(arg: &Arg, queue: Option<String>) -> Suggestions {
    let known = arg.get_possible_values();
    if !known.is_empty() {
        let known = known.iter().filter(|value| !value.is_hide_set());
        return Suggestions::Words(
            known.map(|value| (value.get_name().to_owned(), about(value.get_help()))).collect(),
        );
    }
    let of = arg.get_value_names().and_then(|names| names.first()).map(ToString::to_string);
    Suggestions::Names { of: of.unwrap_or_default(), queue }
}

/// Returns the first line of a command's or option's help text.
fn about(text: Option<&clap::builder::StyledStr>) -> String {
    let text = text.map(ToString::to_string).unwrap_or_default();
    text.lines().next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(line: &str) -> Suggestions {
        let args: Vec<OsString> =
            ["z4t", COMMAND].into_iter().chain(line.split(' ')).map(Into::into).collect();
        Request::of(&args).expect("a request").offer(&crate::args::command())
    }

    fn words(line: &str) -> Vec<String> {
        match offer(line) {
            Suggestions::Words(words) => words.into_iter().map(|(word, _)| word).collect(),
            Suggestions::Names { of, .. } => panic!("{line}: names of {of}"),
        }
    }

    #[track_caller]
    fn names(line: &str, of: &str, queue: Option<&str>) {
        assert_eq!(offer(line), Suggestions::Names { of: of.into(), queue: queue.map(Into::into) }, "{line}");
    }

    #[test]
    fn commands_options_and_values_are_those_of_the_help() {
        assert!(words("").contains(&"queue".to_owned()));
        assert!(words("queue ").contains(&"pause".to_owned()));
        let options = words("queue pause shop/mail --");
        assert!(
            options.contains(&"--note".to_owned()) && options.contains(&"--target".to_owned()),
            "{options:?}"
        );
        assert!(!options.contains(&"--retention".to_owned()));
        assert_eq!(words("task list shop/mail --state d")[..2], ["all", "waiting"], "the shell picks");
        assert!(words("completions ").contains(&"fish".to_owned()));
    }

    #[test]
    fn a_value_after_an_equals_sign_replaces_the_whole_word_in_zsh_and_fish() {
        let request = Request::new(["task", "list", "mail", "--state=de"].map(String::from).into());
        assert_eq!(request.insertion("dead").as_deref(), Some("--state=dead"));
        assert_eq!(request.insertion("waiting"), None);
    }

    #[test]
    fn names_are_those_of_the_argument() {
        names("queue pause sh", "QUEUE", None);
        names("queue pause --note x ", "QUEUE", None);
        names("-t localhost:1 consume ", "QUEUE", None);
        names("-q ", "QUEUE", None);
        names("-q shop/reports schedule get ", "SCHEDULE", Some("shop/reports"));
        names("--queue=shop/reports schedule get ", "SCHEDULE", Some("shop/reports"));
        names("host remove ", "HOST", None);
        names("shard show ", "SHARD", None);
        names("replica create --shard kv --host ", "HOST", None);
        names("schedule get shop/reports ", "SCHEDULE", Some("shop/reports"));
        names("queue group get shop/mail ", "GROUP", Some("shop/mail"));
        names("task explain ", "ID", None);
        names("user remove ", "USER", None);
        names("user grant ann --role ", "ROLE", Some("ann"));
        names("--context ", "CONTEXT", None);
    }
}
