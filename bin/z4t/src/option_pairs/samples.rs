//! Reads `samples.toml`, which has the arguments that clap cannot invent.

use std::collections::BTreeMap;

use clap::Command;
use serde::Deserialize;

use super::runner::Topology;

/// Sample values, by option (`--rate`) or by value name (`DURATION`). A `|` separates alternatives.
type Values = BTreeMap<String, String>;

/// The whole file.
#[derive(Deserialize)]
pub(super) struct Samples {
    /// Commands that create the data which all samples share.
    pub(super) setup: Vec<String>,
    /// The contents of the working directory, by file name.
    pub(super) files: BTreeMap<String, String>,
    values: Values,
    #[serde(flatten)]
    pub(super) commands: BTreeMap<String, Sample>,
}

/// How to run one command.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Sample {
    pub(super) topology: Topology,
    /// Commands to run once.
    pub(super) setup: Vec<String>,
    /// Commands that create what each run uses up.
    pub(super) before_each: Vec<String>,
    /// The required arguments, once for each way to call the command.
    pub(super) forms: Vec<String>,
    /// These take precedence over the shared values.
    values: Values,
    /// Substrings of the errors that are expected with this data.
    pub(super) errors: Vec<String>,
    /// Options that cannot succeed on these servers, or `*` for the whole command.
    pub(super) never_succeeds: Vec<String>,
    /// Whether the output is a file with its own syntax, even with `-o json`.
    pub(super) prints_file: bool,
    /// Whether plain `cargo test` tries each option only on its own, and leaves the pairs to `.ci/long`.
    pub(super) has_slow_pairs: bool,
}

impl Default for Sample {
    fn default() -> Self {
        Self {
            topology: Topology::SingleHost,
            setup: Vec::new(),
            before_each: Vec::new(),
            forms: vec![String::new()],
            values: Values::new(),
            errors: Vec::new(),
            never_succeeds: Vec::new(),
            prints_file: false,
            has_slow_pairs: false,
        }
    }
}

/// An option with one of its values.
pub(super) struct Choice {
    /// For example `--state`.
    pub(super) option: String,
    /// For example `--state='dead'`.
    pub(super) text: String,
}

impl Samples {
    pub(super) fn read() -> Self {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/option_pairs/samples.toml");
        toml::from_str(&std::fs::read_to_string(path).expect("exists"))
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Returns the command's own options. An enumeration appears with each of its values.
    pub(super) fn choices(&self, command: &Command, sample: &Sample) -> Result<Vec<Choice>, String> {
        let mut choices = Vec::new();
        for arg in command.get_arguments().filter(|arg| !arg.is_global_set()) {
            let Some(long) = arg.get_long().filter(|long| *long != "help") else { continue };
            let option = format!("--{long}");
            if !arg.get_action().takes_values() {
                choices.push(Choice { text: option.clone(), option });
                continue;
            }

            let variants = arg.get_possible_values();
            let by_option = sample.values.get(&option).or(self.values.get(&option));
            let by_value_name = arg.get_value_names().and_then(|names| self.values.get(names[0].as_str()));
            let values: Vec<&str> = match by_option.or(by_value_name.filter(|_| variants.is_empty())) {
                Some(values) => values.split('|').collect(),
                None => variants.iter().map(clap::builder::PossibleValue::get_name).collect(),
            };
            if values.is_empty() {
                return Err(format!("add a value for {option} to samples.toml"));
            }
            let choice = |value| Choice { option: option.clone(), text: format!("{option}='{value}'") };
            choices.extend(values.into_iter().map(choice));
        }
        Ok(choices)
    }
}
