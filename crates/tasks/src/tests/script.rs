//! Runs the golden scripts in `src/testscripts`. A script has commands, a line `---`, and the expected output.
//!
//! Each script is run three times: normally, with a restart after every command, and with elapsed time that is
//! different from the wall clock. The output must always be the same. After each command, the rows are checked. To
//! write the actual output into the scripts, set `UPDATE_SCRIPTS=1`, and then read the diff.
//!
//! ```text
//! clock T                             sets the time of the following entries
//! step T                              sets the wall clock to T, while no time passes
//! tick T [limit=N]                    like clock, followed by an Advance
//! push QUEUE [count= at= after= prio= payload= size= meta=k:v,k:v ttl= max= retry=initial:cap:percent:jitter
//!             group=NAME [follows=ID,ID,… onfail=run]     x before an id: a task in another bucket
//!             key=NAME,NAME,… [conflict=keep|replace|debounce|coalesce window=]     a key for each task
//!             req=N,N,… batch=N raw=1]      req: request ids of the tasks, batch: of the whole batch, raw: no checks
//!             also: timelimit= keep= maxwait=
//! pull QUEUE by=NAME [max= bytes= ttl= managed=1]          managed: also prints the care that each task needs
//!             also: types=TYPE,TYPE leaves=own|all             leaves: the retries that it leaves to others
//! lost|overdue|spare|alone|together ID… [ttl=]   free QUEUE KEY   watch ID   ending ID   news
//! ack|nack|kill|release|extend ID… [token= delay= slow= reason= ttl= result= progress=]
//!                                     uses the last token of the task, unless one is given; kill: a nack without retry
//! cancel ID…   get ID   why ID   rev ID   result ID   list QUEUE [state= from= to= limit=]
//! stats QUEUE   due QUEUE   next QUEUE   config QUEUE   queues   rows   deadline
//! forecast QUEUE from= period= count=   failures QUEUE [errors= tasks=]
//! set QUEUE [mode=create|update etag= clear=FIELD,FIELD raw=1 lease= retry= max= fatal=TEXT,TEXT keep=AGE[:COUNT] ttl=
//!             prio= backlog= rate=THOUSANDTHS:BURST conc= gconc= grate= weight= serial= ageing= events= timelimit= keepdead=
//!             breaker=DELIVERIES:PERCENT:WINDOW:COOL]          without mode: creates or updates
//! delete QUEUE [etag=]                policies VERSION PATTERN|setting=…|setting=… …
//! pause QUEUE [note= by=]             resume QUEUE
//! purge QUEUE [states=waiting,leased,dead,finished before=ID limit= raw=1]     repeats until everything is purged
//! update ID [etag= at= after= now=1 prio= payload= meta=]   run ID… [etag=]   redrive ID… [etag= delay=]
//! events QUEUE [from=earliest|now|last kinds=KIND,KIND task=ID limit=N]     last: after the previous page (default)
//! attempts ID   newest QUEUE          ack and nack also take ran= trace= log=
//! recent BYTES                        gives the shard room for recent tasks
//! cancelif ID… [etag=]                throttle ID… [delay=]     set QUEUE webhook=URL
//! group QUEUE NAME [weight= serial= conc= rate= clear=weight,serial,conc,rate raw=1]
//! restart   rescue   entry HEX        applies these bytes as an entry
//! version N                           sets the cluster version. After an older one, only `check` checks the rows
//! A & B                               both commands in the same entry
//! ```
//! Tasks are numbered in the order of their creation. `get`, `update`, `run`, `redrive` and `cancelif` also accept
//! QUEUE:KEY. For schedules see `script/schedules.rs`, and for hand-overs and batches `script/workflows.rs`.

mod commands;
mod events;
mod insights;
mod line;
mod numbers;
mod print;
mod schedules;
mod workflows;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use z4_golden::{RecordedLog, Script};
use z4_types::{ClusterVersion, LeaseToken, Millis, ShardTime, TaskId, TaskState, TaskStates};

use super::strict::StrictStore;
use crate::command::Command;
use crate::outcome::CommandOutcome;
use crate::{
    EntryBuilder, GroupInfo, ListFilter, PageToken, TaskMachine, TaskNotification, WaitReason, by_key,
    explain, explain_queue, get, list, queues, result,
};
use line::Line;
use numbers::number;
use print::describe;

#[test]
fn golden_scripts_print_what_they_claim() {
    z4_golden::check_scripts(env!("CARGO_MANIFEST_DIR"), |script| {
        let name = &script.name;
        let plain = Runner::run(script, false, 0).out;
        let restarted = Runner::run(script, true, 0).out;
        assert_eq!(plain, restarted, "{name}: a restart after each command changed an answer");

        // Some scripts use the last valid time. After that there is no room to shift.
        if !script.lines().any(|line| line.contains("clock 2534023")) {
            let shifted = Runner::run(script, false, 1_234_567).out;
            assert_eq!(plain, shifted, "{name} mixes up the wall clock and elapsed time");
        }
        plain
    });
}

/// Returns the entries that each script builds, unless it leaves inconsistent rows on purpose.
pub(super) fn logs() -> Vec<RecordedLog> {
    let log =
        |script: Script| RecordedLog { entries: Runner::run(&script, false, 0).entries, name: script.name };
    let is_newest = |script: &Script| !script.lines().any(|line| line.starts_with("version "));
    z4_golden::scripts(env!("CARGO_MANIFEST_DIR")).into_iter().filter(is_newest).map(log).collect()
}

struct Runner {
    store: StrictStore,
    machine: TaskMachine,
    /// What the wall clock shows, in milliseconds since 1970.
    clock: u64,
    /// How far elapsed time is ahead of the wall clock, in milliseconds.
    behind: i64,
    tokens: BTreeMap<TaskId, LeaseToken>,
    /// Where to continue reading events: the position after the last page.
    resume: Option<Vec<u8>>,
    /// The tasks whose end is news. A restart forgets them, so they are named again before each entry.
    watched: Vec<TaskId>,
    /// The news that were not printed yet.
    news: Vec<TaskNotification>,
    /// The entries that were built so far.
    entries: Vec<Vec<u8>>,
    /// The last export.
    exported: Vec<crate::ExportedTask>,
    version: ClusterVersion,
    /// Whether an older cluster version was used, whose bugs may have left inconsistent rows.
    has_old_rows: bool,
    out: String,
}

/// Reads a list of task states in a script. `finished` stands for all states of ended tasks.
fn states(names: &str) -> TaskStates {
    names.split(',').fold(TaskStates::NONE, |all, name| {
        let state = TaskState::ALL.into_iter().find(|state| state.name() == name);
        all.or(match state {
            Some(state) => TaskStates::of(&[state]),
            None if name == "finished" => TaskStates::FINISHED,
            None => panic!("no state {name}"),
        })
    })
}

impl Runner {
    fn run(script: &Script, restarts: bool, behind: i64) -> Self {
        let store = StrictStore::default();
        let machine = TaskMachine::open(&store).expect("empty");
        numbers::reset();
        let tokens = BTreeMap::new();
        let (clock, out) = (0, String::new());
        let mut runner = Self {
            store,
            machine,
            clock,
            behind,
            tokens,
            resume: None,
            watched: Vec::new(),
            news: Vec::new(),
            entries: Vec::new(),
            exported: Vec::new(),
            version: ClusterVersion::NEWEST,
            has_old_rows: false,
            out,
        };
        for line in script.lines() {
            runner.line(line);
            if let Err(broken) = runner.machine.check(&runner.store)
                && !runner.has_old_rows
            {
                panic!("{}: after {line:?}: {broken}", script.name);
            }
            if restarts {
                runner.reopen();
            }
        }
        runner
    }

    fn time(&self) -> ShardTime {
        ShardTime { wall: Millis(self.clock), elapsed: Millis(self.clock.saturating_add_signed(self.behind)) }
    }

    fn apply(&mut self, entry: EntryBuilder) -> Vec<CommandOutcome> {
        let entry = entry.finish();
        self.entries.push(entry.to_vec());
        self.machine.apply(&mut self.store, &entry).expect("a built entry applies")
    }

    fn reopen(&mut self) {
        self.machine = TaskMachine::open(&self.store).expect("opens");
    }

    fn say(&mut self, text: impl std::fmt::Display) {
        writeln!(self.out, "{text}").expect("to a string");
    }

    fn line(&mut self, text: &str) {
        let parts: Vec<Line<'_>> = text.split(" & ").map(Line::parse).collect();
        if self.read(&parts[0]) || self.read_schedules(&parts[0]) || self.lead(&parts[0]) {
            return;
        }
        let mut commands = Vec::new();
        for part in &parts {
            let Some(command) = self.command(part) else { return };
            commands.push(command);
        }
        let mut entry = EntryBuilder::new(self.time()).with_version(self.version);
        commands.iter().for_each(|command| entry.push(command));
        self.watched.iter().for_each(|id| self.machine.watch(*id, true));
        let outcomes = self.apply(entry);
        assert_eq!(outcomes.len(), commands.len());
        self.news.extend(self.machine.take_news());
        for (command, outcome) in commands.iter().zip(&outcomes) {
            self.print(command, outcome);
        }
        // A purge continues where it has stopped. Each part is an entry of its own.
        if let (Some(Command::Purge(purge)), Some(CommandOutcome::Purged(Ok(purged)))) =
            (commands.last_mut(), outcomes.last())
        {
            let mut next = purged.next.clone();
            for _ in 0..100 {
                let Some(after) = next else { return };
                purge.after = Some(after);
                let mut entry = EntryBuilder::new(self.time()).with_version(self.version);
                entry.push(&Command::Purge(purge.clone()));
                let outcomes = self.apply(entry);
                let [CommandOutcome::Purged(Ok(purged))] = &outcomes[..] else {
                    panic!("an answer to a purge")
                };
                self.say(format_args!("purged {}", purged.count));
                next = purged.next.clone();
            }
            panic!("a purge that does not end");
        }
    }

    /// Runs a line of the script that is not a command for the state machine, such as one that reads data or sets
    /// the clock. Returns false if the line is such a command.
    fn read(&mut self, line: &Line<'_>) -> bool {
        match line.verb {
            "clock" => self.clock = line.about[0].parse().expect("a time"),
            "step" => {
                let to: u64 = line.about[0].parse().expect("a time");
                self.behind += self.clock.cast_signed() - to.cast_signed();
                self.clock = to;
            }
            "restart" => self.reopen(),
            "rescue" => {
                let renewal = z4_types::CounterFloor {
                    floor: self.machine.policies().floor + (1 << 52),
                    is_restore: false,
                };
                self.machine.renew(&mut self.store, renewal).expect("renews");
            }
            "version" => {
                let number: u8 = line.about[0].parse().expect("a number");
                self.version = ClusterVersion::new(number).expect("a cluster version");
                self.has_old_rows |= self.version < ClusterVersion::NEWEST;
            }
            "check" => {
                self.say(if self.machine.check(&self.store).is_ok() { "consistent" } else { "inconsistent" })
            }
            "watch" => self.watched.push(self.id(line.about[0])),
            "ending" => self.say(format_args!(
                "{:?}",
                self.machine.ending(&self.store, self.id(line.about[0])).expect("reads")
            )),
            "news" => std::mem::take(&mut self.news).into_iter().for_each(|news| match news {
                TaskNotification::Revoked(_, _, token, why) => {
                    self.say(format_args!("revoked token {token}: {why:?}"))
                }
                TaskNotification::Unsettled(..) => unreachable!("scripts have no quarantines"),
                TaskNotification::Paused(queue) => self.say(format_args!("{queue} is paused")),
                TaskNotification::Ended(id, end) => {
                    self.say(format_args!("task {} has ended: {end:?}", number(id)))
                }
            }),
            "get" => {
                let found = match line.about[0].split_once(':') {
                    Some((queue, key)) => {
                        by_key(&self.store, &z4_types::QueueName::new(queue).expect("valid"), key)
                    }
                    None => get(&self.store, self.id(line.about[0])),
                };
                match found.expect("reads") {
                    Some(info) => self.say(describe(&info)),
                    None => self.say("no such task"),
                }
            }
            "result" => {
                let result = result(&self.store, self.id(line.about[0])).expect("reads");
                self.say(result.map_or("no result".into(), |bytes| {
                    format!("result {:?}", String::from_utf8_lossy(&bytes))
                }));
            }
            "attempts" => self.attempts(line),
            "newest" => self.newest(line),
            "config" => self.config(line),
            "why" => {
                let why = explain(&self.store, &self.machine, self.id(line.about[0]), self.time());
                let why = why.expect("reads");
                self.say(match why {
                    None => "no such task".into(),
                    Some(WaitReason::GroupHeld { by, until }) => {
                        format!("held up by task {} until {}", number(by), until.0)
                    }
                    Some(WaitReason::GroupParked { by }) => format!("behind parked task {}", number(by)),
                    Some(WaitReason::Blocked { blockers, first }) => {
                        let first: Vec<u64> = first.iter().map(|id| number(*id)).collect();
                        format!("blocked by {blockers}: {first:?}")
                    }
                    Some(why) => format!("{why:?}").replace("Millis", ""),
                });
            }
            "held" => {
                let holds = explain_queue(&self.store, &self.machine, &line.queue(), self.time());
                let holds = holds.expect("reads");
                self.say(
                    holds.map_or("no such queue".into(), |holds| format!("{holds:?}").replace("Millis", "")),
                );
            }
            "groups" => {
                let (mut after, limit) = (None, line.number("limit").unwrap_or(10) as usize);
                while let Some(page) = self.machine.groups(&line.queue(), after.as_ref(), limit) {
                    for group in page.groups {
                        let GroupInfo { name, waiting, leased, first_due, blocked_until, effective, .. } =
                            group;
                        let (due, blocked) = (first_due.map(|at| at.0), blocked_until.map(|at| at.0));
                        let (weight, conc) = (effective.weight, effective.concurrency);
                        self.say(format_args!(
                            "{name}: waiting={waiting} leased={leased} due={due:?} blocked={blocked:?} weight={weight:?} conc={conc:?}"
                        ));
                    }
                    after = page.next;
                    if after.is_none() {
                        break;
                    }
                    self.say("next page");
                }
            }
            "rev" => {
                let info = get(&self.store, self.id(line.about[0])).expect("reads");
                self.say(info.map_or("no such task".into(), |info| format!("revision {}", info.revision)));
            }
            "due" => {
                let due = self.machine.due(&self.store, &line.queue(), Millis(self.clock)).expect("reads");
                self.say(due.map_or("no such queue".into(), |due| {
                    let oldest = due.oldest_due.map_or("none".into(), |at| at.0.to_string());
                    format!(
                        "due={} in1={} in5={} in60={} oldest={oldest}",
                        due.due, due.in_1_minute, due.in_5_minutes, due.in_60_minutes
                    )
                }));
            }
            "list" => self.list(line),
            "forecast" => self.forecast(line),
            "failures" => self.failures(line),
            "events" => self.events(line),
            "stats" => {
                let text = self.machine.stats(&line.queue()).map_or("no such queue".into(), |stats| {
                    let mut text = format!("{stats:?}");
                    text.truncate(text.find(", outgoing").expect("is a counter"));
                    text.replace("QueueStats { ", "")
                        .replace(": ", "=")
                        .replace(',', "")
                        .replace(" finished=0", "")
                        .replace(" blocked=0", "")
                        .replace(" awaited=0", "")
                        .replace(" recent=0", "")
                        .replace(&format!(" bytes={}", stats.bytes), "")
                });
                self.say(text);
            }
            "next" => {
                let due = self.machine.next_due(&self.store, &line.queue()).expect("reads");
                self.say(due.map_or("nothing waits".into(), |at| format!("next due at {}", at.0)));
            }
            "deadline" => {
                let at = self.machine.next_deadline(&self.store).expect("reads");
                self.say(at.map_or("no deadline".into(), |at| format!("next deadline at {}", at.0)));
            }
            "queues" => {
                let names: Vec<String> =
                    self.machine.queues().iter().map(|(name, _)| name.to_string()).collect();
                let mut stored = Vec::new();
                while let Some(info) = queues(&self.store, stored.last(), 1).expect("reads").pop() {
                    assert_eq!(self.machine.stats(&info.name), Some(info.stats));
                    stored.push(info.name);
                }
                assert_eq!(names, stored.iter().map(ToString::to_string).collect::<Vec<_>>());
                self.say(format_args!("queues: {}", names.join(" ")));
            }
            "rows" => self.say(format_args!("{} rows", self.store.len())),
            "entry" => {
                let hex = line.about.first().copied().unwrap_or("");
                let bytes: Vec<u8> = (0..hex.len() / 2)
                    .map(|n| u8::from_str_radix(&hex[2 * n..2 * n + 2], 16).expect("hex"))
                    .collect();
                match self.machine.apply(&mut self.store, &bytes) {
                    Ok(outcomes) => self.say(format_args!("{outcomes:?}")),
                    Err(fault) => self.say(format_args!("fault: {fault}")),
                }
            }
            _ => return false,
        }
        true
    }

    fn list(&mut self, line: &Line<'_>) {
        let filter = ListFilter {
            states: line.values.get("state").map_or(TaskStates::OPEN, |names| states(names)),
            from: line.number("from").map(Millis),
            to: line.number("to").map(Millis),
            tried_from: line.number("tried-from").map(Millis),
            tried_to: line.number("tried-to").map(Millis),
        };
        let limit = line.number("limit").unwrap_or(1_000) as u32;
        let mut after = None;
        loop {
            let page = list(&self.store, &line.queue(), filter, after.as_ref(), limit).expect("reads");
            for info in &page.tasks {
                assert_eq!(
                    get(&self.store, info.id).expect("reads").as_ref(),
                    Some(info),
                    "list shows what get shows"
                );
                let (id, state) = (number(info.id), info.state);
                self.say(format_args!("- task {id} at={} {state}", info.deliver_at.0));
            }
            let Some(next) = page.next else { break };
            self.say("- next page");
            after = Some(PageToken::from_bytes(&next.to_bytes()).expect("a token survives its bytes"));
        }
    }
}
