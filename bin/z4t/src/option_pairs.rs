//! Runs every command against real servers: with each option alone, with each pair of options, and in every format.
//!
//! The commands and options come from clap, and their arguments from `option_pairs/samples.toml`. A new command or
//! option is either covered at once, or fails this test until it has a sample. The rules are:
//!
//! - A command succeeds, reports a usage error, or fails in a way that its sample expects. It never panics or hangs.
//! - The exit code is the same in every format, and `-o json` prints JSON.
//! - If two options work alone but not together, the error names an option, not just a field of the API.
//! - Every option succeeds at least once, which proves that its sample is useful.
//!
//! To test only some commands, set `ONLY_COMMAND` to the starts of their names, such as `task list,kv`.
//!
//! # Not here
//! - The global options for logins, and whether the output is right: `tests/` and the guide's examples.

mod runner;
mod samples;

use std::collections::BTreeSet;

use clap::{Command, ValueEnum as _};

use crate::output::Format;
use runner::{Outcome, Runner, Topology};
use samples::{Choice, Sample, Samples};

/// A command with more options runs each pair in one format only, and the formats take turns.
const OPTIONS_IN_ALL_FORMATS_MAX: usize = 4;
/// A command with more options has hundreds of pairs. One run then pairs an option with a group of others. A group that
/// fails is split, down to single pairs.
const OPTIONS_WITHOUT_GROUPS_MAX: usize = 12;
/// Larger groups would more often contain a conflict.
const GROUP_SIZE: usize = 8;

#[test]
fn options_work_in_pairs_on_a_single_host() {
    runner::in_child_process(Topology::SingleHost, check_commands);
}

#[test]
fn options_work_in_pairs_on_a_cluster() {
    runner::in_child_process(Topology::Cluster, check_commands);
}

/// Returns the broken rules of all commands whose samples ask for this topology.
fn check_commands(topology: Topology, runner: &mut Runner) -> Vec<String> {
    let mut samples = Samples::read();
    let only = std::env::var("ONLY_COMMAND").unwrap_or_default();
    runner.prepare(&samples.setup).expect("the shared data is created");

    let mut problems = Vec::new();
    for (name, command) in leaves(&crate::args::command(), "") {
        let sample = samples.commands.remove(&name).unwrap_or_default();
        if sample.topology != topology || !only.split(',').any(|start| name.starts_with(start)) {
            continue;
        }
        let mut test =
            CommandTest { name: &name, sample: &sample, runner, problems: &mut problems, is_prepared: false };
        if let Err(problem) = samples.choices(command, &sample).and_then(|choices| test.check(&choices)) {
            problems.push(format!("{name}: {problem}"));
        }
    }
    problems.extend(samples.commands.keys().map(|name| format!("{name} has a sample, but is not a command")));
    problems
}

/// Returns the commands that have no subcommands, with their full names.
fn leaves<'a>(command: &'a Command, name: &str) -> Vec<(String, &'a Command)> {
    if !command.has_subcommands() {
        return vec![(name.trim().to_owned(), command)];
    }
    let subcommands = command.get_subcommands().filter(|each| each.get_name() != "help");
    subcommands.flat_map(|each| leaves(each, &format!("{name} {}", each.get_name()))).collect()
}

/// The test of one command.
struct CommandTest<'a> {
    name: &'a str,
    sample: &'a Sample,
    runner: &'a mut Runner,
    problems: &'a mut Vec<String>,
    /// Whether the data from the sample's `before_each` is still unused.
    is_prepared: bool,
}

impl CommandTest<'_> {
    fn check(&mut self, choices: &[Choice]) -> Result<(), String> {
        self.runner.prepare(&self.sample.setup)?;
        let mut successes = Vec::new();
        for form in &self.sample.forms {
            successes.extend(self.check_form(form, choices)?);
        }

        let never_succeeds = |option: &str| self.sample.never_succeeds.iter().any(|each| each == option);
        if never_succeeds("*") {
            return Ok(());
        }
        let proven: BTreeSet<&str> = successes.iter().flat_map(|line| line.split([' ', '='])).collect();
        let options = choices.iter().map(|choice| choice.option.as_str());
        let unproven: BTreeSet<&str> =
            options.filter(|each| !proven.contains(each) && !never_succeeds(each)).collect();
        if successes.is_empty() || !unproven.is_empty() {
            return Err(format!("needs a sample that succeeds; the unproven options are {unproven:?}"));
        }
        Ok(())
    }

    /// Adds the options to one form of the command, alone and in pairs. Returns the lines that succeeded.
    fn check_form(&mut self, form: &str, choices: &[Choice]) -> Result<Vec<String>, String> {
        let base = format!("{} {form}", self.name);
        let is_in_form = |choice: &Choice| form.split(' ').any(|word| word == choice.option);
        let choices: Vec<&Choice> = choices.iter().filter(|choice| !is_in_form(choice)).collect();
        let formats = self.formats(&base)?;

        let mut successes = Vec::new();
        let alone = |choice: &Choice| format!("{base} {}", choice.text);
        for line in std::iter::once(base.clone()).chain(choices.iter().map(|choice| alone(choice))) {
            if self.check_line(&line, &formats)?.is_success() {
                successes.push(line);
            }
        }

        let options: BTreeSet<&String> = choices.iter().map(|choice| &choice.option).collect();
        let formats_per_pair = if options.len() > OPTIONS_IN_ALL_FORMATS_MAX { 1 } else { formats.len() };
        let mut turns = formats.chunks(formats_per_pair).cycle();
        for (index, first) in choices.iter().enumerate() {
            let works_alone = |choice: &Choice| successes.contains(&alone(choice));
            let partners = choices[index..].iter().copied().filter(|second| second.option != first.option);

            // A dry run would hide what the rest of its group does.
            let uses_groups = options.len() > OPTIONS_WITHOUT_GROUPS_MAX && works_alone(first);
            let (grouped, single): (Vec<_>, Vec<_>) = partners
                .partition(|second| uses_groups && works_alone(second) && second.option != "--dry-run");
            let mut groups = Vec::from_iter(grouped.chunks(GROUP_SIZE).chain(single.chunks(1)));

            while let Some(group) = groups.pop() {
                let line = group.iter().fold(alone(first), |line, second| format!("{line} {}", second.text));
                let outcome = self.check_line(&line, turns.next().expect("a cycle has no end"))?;
                if outcome.is_success() {
                    successes.push(line);
                    continue;
                }
                let [second] = group else {
                    groups.extend(group.chunks(group.len().div_ceil(2)));
                    continue;
                };

                let both_work_alone = [first, second].iter().all(|choice| successes.contains(&alone(choice)));
                let names_option =
                    [first, second].iter().any(|choice| outcome.error.contains(&choice.option));
                if both_work_alone && !names_option && !self.is_expected(&outcome) {
                    self.problems.push(format!("{line}: the error names neither option: {}", outcome.error));
                }
            }
        }
        Ok(successes)
    }

    /// Returns the `-o` options that the command supports. It must refuse the others by name.
    fn formats(&mut self, base: &str) -> Result<Vec<String>, String> {
        self.check_line(base, &[String::new(), "-o json".to_owned()])?;

        let mut supported = Vec::new();
        for value in Format::value_variants().iter().filter_map(Format::to_possible_value) {
            let format = format!("-o {}", value.get_name());
            let outcome = self.run(&format!("{base} {format}"))?;
            if !["prints CSV", "prints JSON only"].iter().any(|refusal| outcome.error.contains(refusal)) {
                supported.push(format);
            }
        }
        Ok(supported)
    }

    /// Runs a line in each format, and returns the first outcome.
    fn check_line(&mut self, line: &str, formats: &[String]) -> Result<Outcome, String> {
        let mut first: Option<Outcome> = None;
        for format in formats {
            let line = format!("{line} {format}");
            let outcome = self.run(&line)?;
            if !outcome.is_success() && !outcome.is_usage_error() && !self.is_expected(&outcome) {
                self.problems.push(format!("{line}: exit code {}: {}", outcome.code, outcome.error));
            }
            if format == "-o json" && !self.sample.prints_file && !is_json(&outcome.stdout) {
                self.problems.push(format!("{line}: the output is not JSON: {:?}", outcome.stdout));
            }
            if let Some(first) = first.as_ref().filter(|first| first.code != outcome.code) {
                self.problems
                    .push(format!("{line}: the format changes {:?} to {:?}", first.error, outcome.error));
            }
            first.get_or_insert(outcome);
        }
        Ok(first.expect("there is a format"))
    }

    /// Runs a line on fresh data, and confirms it if necessary.
    fn run(&mut self, line: &str) -> Result<Outcome, String> {
        if !self.is_prepared {
            self.runner.prepare(&self.sample.before_each)?;
        }
        let mut outcome = self.runner.run(line);
        if outcome.error.contains("--yes") && !line.contains("--yes") {
            outcome = self.runner.run(&format!("{line} --yes"));
        }
        self.is_prepared = !outcome.is_success() || line.contains("--dry-run");
        Ok(outcome)
    }

    fn is_expected(&self, outcome: &Outcome) -> bool {
        self.sample.errors.iter().any(|expected| outcome.error.contains(expected))
    }
}

/// Returns whether the text is a sequence of JSON objects or arrays. A bare number would be output for people.
fn is_json(text: &str) -> bool {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<serde_json::Value>();
    values.all(|value| value.is_ok_and(|value| value.is_object() || value.is_array()))
}
