//! Reads and writes the recordings of releases. Each line is a fact: `subject => value`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::scripts::files_below;

/// What a build does: a value for each subject. Both fit on one line.
pub type RecordedFacts = BTreeMap<String, String>;

const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/releases");
/// One edit can change hundreds of facts. The first few tell what has happened.
const DIFFERENCES_SHOWN: usize = 6;

/// Panics with `advice` unless `facts` has all that the releases have recorded under `name`.
pub fn pin(name: &str, facts: &RecordedFacts, advice: &str) {
    pin_except(name, facts, advice, |_| false);
}

/// Like [`pin`], but skips the recorded subjects that belong to a retired cluster version.
pub fn pin_except(name: &str, facts: &RecordedFacts, advice: &str, is_retired: fn(&str) -> bool) {
    let file = format!("{name}.txt");
    record(&file, || to_lines(facts));
    for path in recordings(&file) {
        compare(&path, facts, advice, is_retired);
    }
}

/// Returns the path of a recording of the release whose number this build has.
pub(crate) fn own(file: &str) -> PathBuf {
    Path::new(RELEASES).join(env!("CARGO_PKG_VERSION")).join(file)
}

/// Writes a recording of this release, if `RECORD_RELEASE` is set. Never replaces one.
pub(crate) fn record(file: &str, content: impl FnOnce() -> Vec<u8>) {
    if std::env::var_os("RECORD_RELEASE").is_some() && !own(file).exists() {
        fs::create_dir_all(own("")).expect("the tree is writable");
        fs::write(own(file), content()).expect("the tree is writable");
    }
}

/// Returns the recordings with this name, of all releases.
pub(crate) fn recordings(file: &str) -> Vec<PathBuf> {
    assert!(
        own(file).exists(),
        "{} is missing; see \"Recording a release\" in docs/FORMATS.md",
        own(file).display()
    );
    files_below(Path::new(RELEASES)).into_iter().filter(|path| path.ends_with(file)).collect()
}

pub(crate) fn to_lines(facts: &RecordedFacts) -> Vec<u8> {
    facts.iter().flat_map(|(subject, value)| format!("{subject} => {value}\n").into_bytes()).collect()
}

pub(crate) fn compare(path: &Path, facts: &RecordedFacts, advice: &str, is_retired: fn(&str) -> bool) {
    let recorded = fs::read_to_string(path).unwrap_or_default();
    assert!(!recorded.is_empty(), "{} is missing or empty", path.display());

    let mut differences = Vec::new();
    for line in recorded.lines() {
        let (subject, released) = line.split_once(" => ").expect("each line is a fact");
        let now = facts.get(subject).map_or("(missing)", String::as_str);
        if now != released && !is_retired(subject) {
            differences.push(format!("{subject}\n  released: {released}\n  now:      {now}\n"));
        }
    }

    let count = differences.len();
    differences.truncate(DIFFERENCES_SHOWN);
    assert!(
        count == 0,
        "This build differs from {} in {count} of its lines:\n{}\n{advice}\n\
         UPDATE_SCRIPTS does not apply here. See \"How a format changes\" in docs/FORMATS.md.",
        path.display(),
        differences.concat(),
    );
}
