//! Translates the lines of a script to commands.

use bytes::Bytes;
use z4_types::{DurationMs, LeaseToken, Millis, Priority, QueueName, RequestId, TaskId, TaskStates};

use super::line::Line;
use super::{Runner, numbers, states};
use crate::command::{
    Command, DueTime, LeaseVerdict, NewTask, OnDependencyFailure, OnKeyConflict, PauseQueue, PurgeQueue,
    SetGroup, SetMode, SetQueue, Settlement, TargetTask, TaskRef, UniqueKey, UpdateTask,
};
use crate::{GroupFields, GroupPatch, GroupSettings, LeaseOwner, Policies, SettingFields, SettingsPatch};

impl Runner {
    pub(super) fn id(&self, word: &str) -> TaskId {
        self.id_in(word, &QueueName::new("mail").expect("valid"))
    }

    /// Returns the id of a task in the script by its number. If there is none, returns an id in this queue that was
    /// never used. `!` before the number forges the id of the final end of that task.
    fn id_in(&self, word: &str, queue: &QueueName) -> TaskId {
        if let Some(number) = word.strip_prefix('!') {
            return crate::workflow::dependencies::final_end(self.id_in(number, queue));
        }
        numbers::task(word.parse().expect("a task's number"), queue)
    }

    /// Returns the command for a line of the script, or `None` if the API would refuse it.
    pub(super) fn command(&mut self, line: &Line<'_>) -> Option<Command> {
        if let Some(command) = self.of_schedule(line) {
            return command;
        }
        let ttl = DurationMs(line.number("ttl").unwrap_or(1_000));
        let delay = line.number("delay").map(DurationMs);
        let reason = line.values.get("reason").copied().unwrap_or("").to_owned();
        let verdict = match line.verb {
            "push" => return self.push(line),
            "set" | "delete" | "policies" | "pause" | "resume" | "purge" | "group" => {
                return self.of_queue(line);
            }
            "open" | "close" | "retryall" | "cancelall" | "sendback" | "pushif" | "requeue" | "erase"
            | "withdraw" => {
                return Some(self.of_steps(line));
            }
            "ack" if line.values.contains_key("then") => {
                LeaseVerdict::AckThen { result: Bytes::new(), follow_ups: self.follow_ups(line, "then") }
            }
            "ack" if line.values.contains_key("result") => {
                LeaseVerdict::AckWith { result: Bytes::copy_from_slice(line.values["result"].as_bytes()) }
            }
            "extend" if line.values.contains_key("progress") => {
                LeaseVerdict::ExtendWith { ttl, progress: line.values["progress"].into() }
            }
            "kill" => LeaseVerdict::NackDead { reason },
            "update" | "run" | "redrive" | "cancelif" | "purgeif" => return self.of_tasks(line),
            "pull" => {
                return Some(Command::Lease {
                    queue: line.queue(),
                    consumer: line.values["by"].into(),
                    owner: LeaseOwner::NONE,
                    is_managed: line.values.contains_key("managed"),
                    in_runs: line.values.contains_key("runs"),
                    filter: crate::LeaseFilter {
                        types: crate::TaskTypes::named(
                            line.values.get("types").iter().flat_map(|list| list.split(',')),
                        ),
                        leaves: match line.values.get("leaves") {
                            None => crate::LeftRetries::None,
                            Some(&"own") => crate::LeftRetries::Own,
                            Some(_) => crate::LeftRetries::All,
                        },
                    },
                    max: line.number("max").unwrap_or(1) as u32,
                    max_bytes: line.number("bytes").unwrap_or(u64::MAX),
                    ttl,
                });
            }
            "tick" => {
                self.clock = line.about[0].parse().expect("a time");
                return Some(Command::Advance { limit: line.number("limit").unwrap_or(1_000) as u32 });
            }
            "cancel" => return Some(Command::Cancel(line.about.iter().map(|word| self.id(word)).collect())),
            "recent" => {
                let recent_bytes = line.about[0].parse().expect("bytes");
                return Some(Command::SetPolicies(Policies {
                    recent_bytes,
                    ..self.machine.policies().clone()
                }));
            }
            "ack" => LeaseVerdict::Ack,
            "nack" => LeaseVerdict::Nack { delay, slow_group: line.number("slow").map(DurationMs), reason },
            "release" => LeaseVerdict::Release { delay: delay.unwrap_or_default() },
            "ackif" => LeaseVerdict::AckIfLeased,
            "withhold" => LeaseVerdict::Withhold { span: ttl },
            "throttle" => LeaseVerdict::Throttle { pause: delay.unwrap_or_default() },
            "unsent" => LeaseVerdict::Unsent,
            "lost" => LeaseVerdict::Lost,
            "silent" => LeaseVerdict::Silent,
            "overdue" => LeaseVerdict::Overdue,
            "renew" => LeaseVerdict::Renew { ttl },
            "spare" => LeaseVerdict::Spare { ttl },
            "alone" | "together" => LeaseVerdict::Alone { ttl, is_alone: line.verb == "alone" },
            "free" => return Some(Command::FreeKey { queue: line.queue(), key: line.about[1].into() }),
            "extend" => LeaseVerdict::Extend { ttl },
            verb => panic!("unknown command {verb}"),
        };
        let settlement = |word: &&str| {
            let id = self.id(word);
            let token =
                line.number("token").map(LeaseToken).or(self.tokens.get(&id).copied()).unwrap_or_default();
            Settlement { id, token, verdict: verdict.clone(), report: line.report() }
        };
        Some(Command::Settle(line.about.iter().map(settlement).collect()))
    }

    fn target(&self, word: &str, etag: Option<u64>) -> TargetTask {
        let Some((queue, key)) = word.split_once(':') else { return TargetTask::id(self.id(word), etag) };
        let queue = QueueName::new(queue).expect("a valid queue name");
        TargetTask { which: TaskRef::Key { queue, key: key.into() }, etag }
    }

    /// Returns the command for a script line that changes tasks, or `None` if the API would refuse it.
    fn of_tasks(&mut self, line: &Line<'_>) -> Option<Command> {
        let etag = line.number("etag");
        let targets: Vec<TargetTask> = line.about.iter().map(|word| self.target(word, etag)).collect();
        Some(match line.verb {
            "run" => Command::RunNow(targets),
            "redrive" => {
                let delay = DurationMs(line.number("delay").unwrap_or(0));
                Command::Redrive(targets.into_iter().map(|target| (target, delay)).collect())
            }
            "cancelif" => Command::CancelIf(targets),
            "purgeif" => Command::PurgeIf(targets),
            _ => {
                let due = match (line.number("at"), line.number("after"), line.number("now")) {
                    (Some(at), ..) => Some(DueTime::At(Millis(at))),
                    (_, Some(delay), _) => Some(DueTime::After(DurationMs(delay))),
                    (.., Some(_)) => Some(DueTime::Now),
                    _ => None,
                };
                let update = UpdateTask {
                    target: targets[0].clone(),
                    due,
                    priority: line.number("prio").map(|priority| Priority(priority as u8)),
                    payload: line.values.get("payload").map(|text| Bytes::copy_from_slice(text.as_bytes())),
                    metadata: line.metadata(),
                };
                if let Err(invalid) = update.check() {
                    self.say(format_args!("invalid {invalid}"));
                    return None;
                }
                Command::UpdateTask(Box::new(update))
            }
        })
    }

    pub(super) fn push(&mut self, line: &Line<'_>) -> Option<Command> {
        let requests: Vec<&str> = line.values.get("req").map_or(Vec::new(), |list| list.split(',').collect());
        let keys: Vec<&str> = line.values.get("key").map_or(Vec::new(), |list| list.split(',').collect());
        let on_conflict = match line.values.get("conflict") {
            None => OnKeyConflict::Fail,
            Some(&"keep") => OnKeyConflict::Keep,
            Some(&"replace") => OnKeyConflict::Replace,
            Some(&"debounce") => OnKeyConflict::Debounce,
            Some(&"coalesce") => OnKeyConflict::Coalesce,
            Some(other) => panic!("no conflict {other}"),
        };
        let window = DurationMs(line.number("window").unwrap_or(0));
        let key = |name: &&str| {
            Box::new(UniqueKey {
                name: (*name).to_owned(),
                on_conflict,
                window,
                max_wait: line.number("maxwait").map(DurationMs),
            })
        };
        let several = requests.len().max(keys.len()).max(1) as u64;
        let count = line.number("count").unwrap_or(several);
        let payload = match line.values.get("payload") {
            Some(text) => Bytes::copy_from_slice(text.as_bytes()),
            None => vec![b'.'; line.number("size").unwrap_or(0) as usize].into(),
        };
        let mut metadata = line.metadata().unwrap_or_default();
        if let Some(batch) = line.values.get("in") {
            z4_types::labels::set(&mut metadata, z4_types::labels::BATCH, self.id(batch).to_string());
        }
        let retry = line.retry();
        let due = match (line.number("at"), line.number("after")) {
            (Some(at), None) => DueTime::At(Millis(at)),
            (None, Some(delay)) => DueTime::After(DurationMs(delay)),
            _ => DueTime::Now,
        };
        let elsewhere = QueueName::new("elsewhere").expect("valid");
        let other = |number: &str| numbers::nobody(number.parse().expect("a number"), &elsewhere);
        let follows = line.values.get("follows").map_or(Vec::new(), |ids| ids.split(',').collect());
        let after: Vec<TaskId> = follows
            .iter()
            .map(|word| word.strip_prefix('x').map_or_else(|| self.id_in(word, &line.queue()), other))
            .collect();
        let on_failure = match line.values.get("onfail") {
            None => OnDependencyFailure::Cancel,
            Some(&"wait") => OnDependencyFailure::Wait,
            Some(&"run") => OnDependencyFailure::Run,
            Some(other) => panic!("no policy {other}"),
        };
        let task = |n: u64| NewTask {
            payload: payload.clone(),
            metadata: metadata.clone(),
            due,
            priority: line.number("prio").map(|priority| Priority(priority as u8)),
            max_attempts: line.number("max").map(|max| max as u32),
            retry,
            ttl: line.number("ttl").map(DurationMs),
            time_limit: line.number("timelimit").map(DurationMs),
            keep: line.number("keep").map(DurationMs),
            request: requests.get(n as usize).map(|text| RequestId(text.parse().expect("a number"))),
            group: line.values.get("group").map(|group| (*group).to_owned()),
            key: keys.get(n as usize).map(key),
            after: after.clone(),
            on_failure,
        };
        let request = line.number("batch").map(|request| RequestId(request.into()));
        let tasks: Vec<NewTask> = (0..count).map(task).collect();
        if line.number("raw").is_none()
            && let Err(invalid) = tasks.iter().try_for_each(NewTask::check)
        {
            self.say(format_args!("invalid {invalid}"));
            return None;
        }
        Some(Command::Create { queue: line.queue(), request, tasks })
    }

    /// Returns the command for a script line about a whole queue, or `None` if the API would refuse it.
    fn of_queue(&mut self, line: &Line<'_>) -> Option<Command> {
        let text = |key| line.values.get(key).copied().unwrap_or("").to_owned();
        let etag = line.number("etag");
        let (command, checked) = match line.verb {
            "set" => {
                let clear = line.values.get("clear").map_or(SettingFields::default(), |names| {
                    let field =
                        |name| SettingFields::named(name).unwrap_or_else(|| panic!("no field {name}"));
                    names.split(',').map(field).fold(SettingFields::default(), SettingFields::union)
                });
                let mode = match line.values.get("mode") {
                    Some(&"create") => SetMode::Create,
                    Some(&"update") => SetMode::Update,
                    _ => SetMode::Upsert,
                };
                let patch = SettingsPatch { set: line.settings(), clear };
                let set = SetQueue { queue: line.queue(), mode, etag, patch };
                let checked = set.check();
                (Command::SetQueue(Box::new(set)), checked)
            }
            "group" => {
                let field = |name| match name {
                    "weight" => GroupFields::WEIGHT,
                    "serial" => GroupFields::SERIAL,
                    "conc" => GroupFields::CONCURRENCY,
                    "rate" => GroupFields::RATE,
                    other => panic!("no field {other}"),
                };
                let clear = line.values.get("clear").map_or(0, |names| {
                    names.split(',').map(|name| field(name).0).fold(0, |all, bit| all | bit)
                });
                let settings = line.settings();
                let set = GroupSettings {
                    weight: settings.group_weight,
                    serial: settings.group_serial,
                    concurrency: settings.concurrency,
                    rate: settings.rate,
                };
                let patch = GroupPatch { set, clear: GroupFields(clear) };
                let group = line.about.get(1).copied().unwrap_or("").to_owned();
                let set = SetGroup { queue: line.queue(), group, patch };
                let checked = set.check();
                (Command::SetGroup(set), checked)
            }
            "delete" => (Command::DeleteQueue { queue: line.queue(), etag }, Ok(())),
            "policies" => {
                let version = line.about[0].parse().expect("a version");
                let policy = |word: &&str| {
                    let (pattern, settings) = word.split_once('|').unwrap_or((word, ""));
                    let settings = format!("set - {}", settings.replace('|', " "));
                    (pattern.to_owned(), Line::parse(&settings).settings())
                };
                let policies = Policies {
                    version,
                    list: line.about[1..].iter().map(policy).collect(),
                    ..Policies::default()
                };
                let checked = policies.check();
                (Command::SetPolicies(policies), checked)
            }
            "purge" => {
                let states = line.values.get("states").map_or(TaskStates::ALL, |names| states(names));
                let before = line.values.get("before").map_or(TaskId(u128::MAX), |word| self.id(word));
                let limit = line.number("limit").unwrap_or(1_000) as u32;
                (
                    Command::Purge(PurgeQueue { queue: line.queue(), states, before, limit, after: None }),
                    Ok(()),
                )
            }
            verb => {
                let (queue, paused) = (line.queue(), verb == "pause");
                (Command::Pause(PauseQueue { queue, paused, note: text("note"), author: text("by") }), Ok(()))
            }
        };
        if line.number("raw").is_none()
            && let Err(invalid) = checked
        {
            self.say(format_args!("invalid {invalid}"));
            return None;
        }
        Some(command)
    }
}
