//! Makes requests from the rules in `requests.txt`, which explains their syntax.
//!
//! A request follows from its template and a list of numbers, one for each choice. So changing a few numbers gives a
//! similar request, whatever its door is.

use std::collections::BTreeMap;

/// No repetition goes on beyond this length. The doors take a little more.
const REQUEST_BYTES_MAX: usize = 7 << 20;

/// The alternatives of each rule.
pub(super) struct Grammar {
    rules: BTreeMap<String, Vec<String>>,
    /// How often each `<next RULE>` or `<number NAME>` was used.
    counters: BTreeMap<String, usize>,
}

impl Grammar {
    /// Reads the rules. Those for the long form replace the others if it `is_long`.
    pub(super) fn new(is_long: bool) -> Self {
        let mut this = Self { rules: BTreeMap::new(), counters: BTreeMap::new() };
        for line in
            include_str!("requests.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            let (rule, alternatives) = line.split_once(" = ").expect("each line is a rule");
            let (short, long) = alternatives.split_once(" --long ").unwrap_or((alternatives, alternatives));
            for alternative in if is_long { long } else { short }.split(" | ") {
                this.add(rule, alternative);
            }
        }
        this
    }

    pub(super) fn add(&mut self, rule: &str, alternative: &str) {
        self.rules.entry(rule.into()).or_default().push(alternative.into());
    }

    pub(super) fn alternatives(&self, rule: &str) -> &[String] {
        self.rules.get(rule).unwrap_or_else(|| panic!("there is no rule {rule}"))
    }

    /// Returns `template` with all rules replaced.
    pub(super) fn expand(&mut self, template: &str, choices: &[usize]) -> String {
        let mut out = String::new();
        self.write(template, &mut choices.iter().copied().cycle(), &mut out);
        out
    }

    fn write<C: Iterator<Item = usize> + Clone>(
        &mut self,
        mut text: &str,
        choices: &mut C,
        out: &mut String,
    ) {
        while let Some((before, rest)) = text.split_once('<') {
            let (words, after) = rest.split_once('>').expect("a rule ends with >");
            out.push_str(before);
            text = after;

            match words.split(' ').collect::<Vec<_>>()[..] {
                ["number", name] => out.push_str(&format!("{:08}", self.count(name))),
                ["next", rule] => {
                    let choice = self.count(rule);
                    self.write_rule(rule, choice, choices, out);
                }
                [count, "letters"] => out.push_str(&"A".repeat(self.amount(count, choices))),
                [count, rule] => {
                    let count = self.amount(count, choices);
                    self.repeat(rule, count, choices, out);
                }
                _ => self.write_rule(words, choices.next().unwrap_or(0), choices, out),
            }
        }
        out.push_str(text);
    }

    fn write_rule<C: Iterator<Item = usize> + Clone>(
        &mut self,
        rule: &str,
        choice: usize,
        choices: &mut C,
        out: &mut String,
    ) {
        let alternatives = self.alternatives(rule);
        let chosen = alternatives[choice % alternatives.len()].clone();
        self.write(&chosen, choices, out);
    }

    /// All items get the same choices. An expensive request repeats its most expensive item.
    fn repeat<C: Iterator<Item = usize> + Clone>(
        &mut self,
        rule: &str,
        count: usize,
        choices: &mut C,
        out: &mut String,
    ) {
        let first = choices.clone();
        for item in 0..count {
            if item > 0 {
                out.push(',');
            }
            *choices = first.clone();
            self.write_rule(rule, choices.next().unwrap_or(0), choices, out);
            if out.len() >= REQUEST_BYTES_MAX {
                break;
            }
        }
    }

    /// Returns `word` as a number, or one of the numbers of the rule with that name.
    fn amount(&self, word: &str, choices: &mut impl Iterator<Item = usize>) -> usize {
        word.parse().unwrap_or_else(|_| {
            let amounts = self.alternatives(word);
            amounts[choices.next().unwrap_or(0) % amounts.len()].parse().expect("the rule has numbers")
        })
    }

    fn count(&mut self, name: &str) -> usize {
        let counter = self.counters.entry(name.into()).or_default();
        *counter += 1;
        *counter - 1
    }
}
