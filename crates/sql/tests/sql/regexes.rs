//! Our matcher finds the same matches and groups as the crate `regex`, for random patterns and texts.

use regex::Regex;
use z4_random::{RandomTest, TestCase};
use z4_sql::Value::{Int, Text};

use crate::fixture::Client;

fn pattern(case: &mut TestCase, depth: usize) -> String {
    if depth == 0 || case.one_in(4) {
        return case.pick(&["a", "b", "é", ".", "[^a]", "()", r"\b", r"\B", "^", r"\z"]).to_owned();
    }
    let first = pattern(case, depth - 1);
    match case.below(4) {
        0 => format!("({first}|{})", pattern(case, depth - 1)),
        1 => format!("({first}){}", case.pick(&["*", "+", "?", "*?", "+?", "??", "{2}", "{1,3}"])),
        _ => first + &pattern(case, depth - 1),
    }
}

fn run(case: &mut TestCase) {
    let mut client = Client::new();
    while case.next_step() {
        let pattern = pattern(case, 4);
        let text: String = (0..=case.below(8)).map(|_| case.pick(&['a', 'a', 'b', 'é', ' '])).collect();
        let skipped = case.below(text.chars().count());
        case.log(|| format!("{pattern:?} in {text:?} after {skipped} characters"));

        let regex = Regex::new(&pattern).unwrap();
        let replacement =
            (0..regex.captures_len()).map(|group| format!("<${group}>")).collect::<Vec<_>>().concat();
        let (from, _) = text.char_indices().nth(skipped).unwrap();
        let mut replaced = text.clone();
        if let Some(groups) = regex.captures_at(&text, from) {
            let mut expanded = String::new();
            groups.expand(&replacement, &mut expanded);
            replaced.replace_range(groups.get_match().range(), &expanded);
        }

        let (text, pattern) = (text.as_str(), pattern.as_str());
        let parameters = [
            Text(text),
            Text(pattern),
            Text(&replacement),
            Int(skipped as i64 + 1),
            Text(text),
            Text(pattern),
        ];
        let (_, result) =
            client.run("SELECT REGEXP_REPLACE(?, ?, ?, ?, 1), ? REGEXP ?", &parameters).unwrap();
        assert_eq!(result.rows, [[replaced, u8::from(regex.is_match(text)).to_string()]]);
    }
}

#[test]
fn random_patterns() {
    RandomTest { run, cases: 100, steps_max: 40, goals: &[] }.check();
}
