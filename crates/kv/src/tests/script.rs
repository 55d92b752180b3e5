//! Runs the golden scripts in `src/testscripts`. A script consists of commands, a line `---`, and the expected
//! output. Run the tests with `UPDATE_SCRIPTS=1` to write the current output, and then read the diff.
//!
//! `etcd.rs` tests what z4 has in common with etcd. The scripts test the rest: time, changes of the leader, and
//! compaction.
//!
//! ```text
//! put KEY VALUE [lease=ID]        delete KEY [END]         get KEY [END] [at=REVISION]
//! grant ID SECONDS                renew ID                 revoke ID              left ID
//! compact REVISION                retain [revisions=N] [age=MS]                   past     counts old versions and changes
//! pass MS                         time passes, and the leader runs what is due
//! outage MS                       time passes without a leader, then there is a new one
//! lead                            another replica becomes the leader
//! watch NAME KEY [END] [from=REVISION]                     hear NAME              prints the new events of the watcher
//! ```
//! An END of `~` means all keys from KEY on.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use z4_golden::{RecordedLog, Script};

use super::harness::Harness;
use crate::{
    Command, Delete, Error, KeyRange, KvResponse, Put, RangeQuery, ReadRequest, ResponseBody,
    RevisionRetention, RevisionStatus, WatchNotice, WatchNoticeKind, WatchRequest, Watchers,
};

#[test]
fn golden_scripts_print_the_expected_output() {
    z4_golden::check_scripts(env!("CARGO_MANIFEST_DIR"), |script| {
        let printed = Runner::run(script, false).out;
        assert_eq!(printed, Runner::run(script, true).out, "{}: a restart changed an answer", script.name);
        printed
    });
}

/// Returns the commands and questions of each script.
pub(super) fn logs() -> impl Iterator<Item = RecordedLog> {
    let log = |script: Script| RecordedLog {
        entries: Runner::run(&script, false).harness.log.take(),
        name: script.name,
    };
    z4_golden::scripts(env!("CARGO_MANIFEST_DIR")).into_iter().map(log)
}

struct Runner {
    harness: Harness,
    watchers: BTreeMap<String, (Watchers, Vec<WatchNotice>)>,
    out: String,
}

/// A line of a test script: its words and its options.
struct Line<'l> {
    words: Vec<&'l str>,
    options: BTreeMap<&'l str, &'l str>,
}

impl<'l> Line<'l> {
    fn read(line: &'l str) -> Self {
        let (options, words): (Vec<&str>, Vec<&str>) =
            line.split_whitespace().partition(|word| word.contains('='));
        Self { words, options: options.iter().filter_map(|option| option.split_once('=')).collect() }
    }

    fn number<T: std::str::FromStr>(&self, at: usize) -> T {
        self.words
            .get(at)
            .and_then(|word| word.parse().ok())
            .unwrap_or_else(|| panic!("{:?}: no number", self.words))
    }

    fn option<T: std::str::FromStr + Default>(&self, name: &str) -> T {
        self.options.get(name).map_or_else(T::default, |value| value.parse().ok().expect("a number"))
    }

    fn range(&self, at: usize) -> KeyRange {
        let end = match self.words.get(at + 1) {
            Some(&"~") => "\0",
            end => end.copied().unwrap_or_default(),
        };
        KeyRange::new(self.words[at].to_owned(), end.to_owned())
    }
}

impl Runner {
    fn run(script: &Script, restarts: bool) -> Self {
        let mut runner =
            Self { harness: Harness::new(restarts), watchers: BTreeMap::new(), out: String::new() };
        runner.harness.clock = 0;
        for line in script.lines() {
            runner.line(&Line::read(line));
            runner.notify();
        }
        runner
    }

    fn line(&mut self, line: &Line<'_>) {
        let command = match line.words[0] {
            "put" => {
                let (key, value) = (line.words[1].to_owned(), line.words[2].to_owned());
                Command::Put(Put {
                    key: key.into(),
                    value: value.into(),
                    lease: line.option("lease"),
                    ..Put::default()
                })
            }
            "delete" => Command::Delete(Delete { range: line.range(1), previous: false }),
            "grant" => Command::Grant { id: line.number(1), seconds: line.number(2) },
            "renew" => Command::Renew { id: line.number(1) },
            "revoke" => Command::Revoke { id: line.number(1) },
            "compact" => Command::Compact { revision: line.number(1) },
            "retain" => Command::Retain(RevisionRetention {
                revisions: line.option("revisions"),
                age_ms: line.option("age"),
            }),
            "get" => {
                let range =
                    RangeQuery { range: line.range(1), revision: line.option("at"), ..RangeQuery::default() };
                return self.ask(&ReadRequest::Range(range));
            }
            "left" => return self.ask(&ReadRequest::Lease { id: line.number(1), with_keys: true }),
            "pass" => return self.harness.pass(line.number(1)),
            "outage" => {
                self.harness.clock += line.number::<u64>(1);
                self.harness.led_since = self.harness.clock;
                return;
            }
            "lead" => {
                self.harness.led_since = self.harness.clock;
                return;
            }
            "past" => return self.past(),
            "watch" => return self.watch(line),
            "hear" => return self.hear(line.words[1]),
            word => panic!("unknown command {word}"),
        };
        let answer = self.harness.run(&command);
        self.print(&answer);
    }

    fn ask(&mut self, question: &ReadRequest) {
        let answer = self.harness.ask(question);
        self.print(&answer);
    }

    fn print(&mut self, answer: &Result<KvResponse, Error>) {
        let text = match answer {
            Err(error) => error.to_string(),
            Ok(KvResponse { revision, body }) => match body {
                ResponseBody::Put { .. } | ResponseBody::Done => format!("revision {revision}"),
                ResponseBody::Deleted { count, .. } => format!("revision {revision}, deleted {count}"),
                ResponseBody::Range { pairs, .. } => {
                    let pairs = pairs.iter().map(|pair| {
                        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                        format!("{}={} ({})", text(&pair.key), text(&pair.value), pair.modified)
                    });
                    let pairs: Vec<String> = pairs.collect();
                    if pairs.is_empty() { "nothing".to_owned() } else { pairs.join(", ") }
                }
                ResponseBody::Lease { seconds: 0, .. } => "no such lease".to_owned(),
                ResponseBody::Lease { seconds, .. } => format!("{seconds} s"),
                ResponseBody::LeaseState { left_seconds: -1, .. } => "no such lease".to_owned(),
                ResponseBody::LeaseState { left_seconds, seconds, keys, .. } => {
                    format!("{left_seconds} of {seconds} s, keys: {}", keys.len())
                }
                body => format!("{body:?}"),
            },
        };
        writeln!(self.out, "{text}").expect("to a string");
    }

    fn status(&self) -> RevisionStatus {
        match self.harness.ask(&ReadRequest::Status).map(|answer| answer.body) {
            Ok(ResponseBody::Status(status)) => status,
            answer => panic!("{answer:?} is not a status"),
        }
    }

    fn past(&mut self) {
        let rows = |letter: u8| self.harness.rows.rows.rows().iter().filter(move |(key, _)| key[0] == letter);
        let all = || rows(b'E').chain(rows(b'U')).flat_map(|(_, part)| crate::changes::of(part).flatten());
        let versions = rows(b'H').count() + all().filter(|change| !change.previous.is_empty()).count();
        let changes = all().count();
        let RevisionStatus { revision, compacted, .. } = self.status();
        writeln!(
            self.out,
            "at {revision}, compacted {compacted}: {versions} old versions, {changes} changes"
        )
        .expect("to a string");
    }

    fn notify(&mut self) {
        let revision = self.status().revision;
        for events in std::mem::take(&mut self.harness.events) {
            for (watchers, notices) in self.watchers.values_mut() {
                notices.extend(watchers.notify(&events));
            }
        }
        self.watchers.values_mut().for_each(|(watchers, _)| watchers.skip_to(revision));
    }

    fn watch(&mut self, line: &Line<'_>) {
        let mut watchers = Watchers::new(self.status().revision);
        let created =
            watchers.create(WatchRequest { start: line.option("from"), ..WatchRequest::new(line.range(2)) });
        self.watchers.insert(line.words[1].to_owned(), (watchers, vec![created]));
    }

    fn hear(&mut self, name: &str) {
        let (watchers, notices) = self.watchers.get_mut(name).expect("watch comes first");
        while let Some(question) = watchers.missing(3) {
            notices.extend(watchers.catch_up(&self.harness.history(&question)));
        }
        for notices in std::mem::take(notices) {
            let text = match notices.kind {
                WatchNoticeKind::Created => format!("created at {}", notices.revision),
                WatchNoticeKind::Compacted(oldest) => format!("ended: compacted, go on from {oldest}"),
                WatchNoticeKind::Events(events) => {
                    let events = events.iter().map(|event| {
                        let key = String::from_utf8_lossy(&event.pair.key).into_owned();
                        let value = String::from_utf8_lossy(&event.pair.value).into_owned();
                        let revision = event.pair.modified;
                        if event.deleted {
                            format!("{revision} {key} gone")
                        } else {
                            format!("{revision} {key}={value}")
                        }
                    });
                    events.collect::<Vec<_>>().join(", ")
                }
                kind => format!("{kind:?}"),
            };
            writeln!(self.out, "{name}: {text}").expect("to a string");
        }
    }
}
