//! Calls every method of every door, and looks at what it has done: which rows have grown, whether a quota refuses it,
//! and what it has written to the audit trail (ADR-0050).
//!
//! `effects.txt` has the result for each method, and `UPDATE_SCRIPTS=1` rewrites it. Each call must succeed, so a new
//! method may need a line in `requests.txt`. A method that takes space and passes the quota needs a reason in
//! [`BOUNDED`], and one that changes data without an entry in the trail must be in [`UNAUDITED`].

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost_reflect::{DynamicMessage, MethodDescriptor};
use z4_access::{Quota, User};
use z4_client::{Client, KeyPolicy, LeaseOptions, NewTask, QueuePatch, SchedulePatch, UserRole, Verdict};
use z4_kv::{Command, Put};
use z4_service::BuiltinCaller;
use z4_testkit::{TIMEOUT, until};
use z4_types::{ShardId, TaskId};

use super::{Doors, example, fails};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/server/doors/tests");

/// Methods that take some space even above a quota, and what limits that.
const BOUNDED: [(&str, &str); 3] = [
    ("LeaseTasks RunTasks RedriveTasks CancelTasks SendBackTasks", "one state for each task"),
    ("UpdateQueue PauseQueue PauseSchedule", "one row for each queue or schedule"),
    ("DeleteRange LeaseRevoke Resign Unlock", "one old version for each key"),
];

/// The daily work of programs, which would flood the trail.
const UNAUDITED: &str = "CreateTask BatchCreateTasks Push LeaseTasks Settle UpdateTask FreeKey OpenBatch \
    Put Txn LeaseGrant LeaseRevoke Campaign Proclaim Resign Lock Unlock";

/// The bytes of the rows of `queues` and of `keys`.
type Sizes = BTreeMap<&'static str, usize>;

struct Walk {
    doors: Doors,
    admin: Client,
    /// How many sets of data there are.
    count: i64,
    /// The words for the last tasks, as long as nothing has changed them. That saves most of the time.
    unchanged: Option<Vec<(&'static str, String)>>,
}

impl Walk {
    /// Returns the name of the newest set of data.
    fn name(&self) -> String {
        format!("n{:03}", self.count)
    }

    /// Creates new data, and returns a request about it. The words in capitals are those of `requests.txt`.
    async fn request(&mut self, method: &MethodDescriptor, text: &str) -> anyhow::Result<DynamicMessage> {
        self.count += 1;
        let name = self.name();
        let key = |end| BASE64_STANDARD.encode(format!("{name}{end}"));
        let mut words =
            vec![("PREFIX", key("")), ("KEY", key("/1")), ("END", key("0")), ("NAME", name.clone())];

        match method.parent_service().name() {
            "Auth" | "Access" => words.extend(self.create_user(&name).await?),
            "Steps" => words.extend(self.create_steps(&name).await?),
            "Admin" | "Cluster" | "Upgrades" => {}
            _ if method.full_name().contains("pb.") => words.extend(self.create_keys(&name).await?),
            _ => match &self.unchanged {
                Some(unchanged) => words.clone_from(unchanged),
                None => {
                    words.extend(self.create_tasks(&name).await?);
                    self.unchanged = Some(words.clone());
                }
            },
        }

        if method.name() == "DeleteSilence" {
            let matcher = z4_client::AlertMatcher { queues: name, ..Default::default() };
            let silence =
                self.admin.create_silence(matcher, std::time::Duration::from_secs(600), "why", "").await?;
            words.push(("SILENCE", silence.id.to_string()));
        }

        words.push(("LARGE", "A".repeat(1_000)));
        let text = words
            .iter()
            .fold(text.to_owned(), |text, (word, value)| text.replace(&format!("${word}"), value));
        Ok(DynamicMessage::deserialize(method.input(), &mut serde_json::Deserializer::from_str(&text))?)
    }

    async fn create_user(&self, name: &str) -> anyhow::Result<[(&'static str, String); 2]> {
        let token = self.doors.add_user(name, User::default()).await;
        self.admin.grant_role(name, UserRole { role: "viewer".into(), scope: Vec::new() }).await?;
        let target = z4_access::GrantTarget::Keys { key: format!("{name}/1").into(), end: Vec::new() };
        let role =
            z4_access::Role { grants: [(target, [z4_access::Verb::Read].into_iter().collect())].into() };
        let create = z4_access::AccessCommand::CreateRole { name: name.into(), role };
        self.doors.service.session(BuiltinCaller::SecretHolder).call().users().change(create).await?;
        let id = self.doors.service.handle().registry().access.users[name].tokens[0].id();
        Ok([("PASSWORD", token), ("TOKEN", id)])
    }

    async fn create_keys(&self, name: &str) -> anyhow::Result<[(&'static str, String); 2]> {
        let session = self.doors.service.session(BuiltinCaller::SecretHolder);
        let run = async |command| session.call().keys().run(&command, None).await;
        let put = |end| {
            Command::Put(Put { key: format!("{name}/{end}").into(), lease: self.count, ..Put::default() })
        };
        run(Command::Grant { id: self.count, seconds: 3_600 }).await??;
        let revision = run(put(1)).await??.revision;
        run(put(2)).await??;
        Ok([("LEASE", self.count.to_string()), ("REVISION", revision.0.to_string())])
    }

    async fn create_tasks(&self, queue: &str) -> anyhow::Result<Vec<(&'static str, String)>> {
        let admin = &self.admin;
        let hour = std::time::Duration::from_secs(3_600);
        admin.create_queue(queue, QueuePatch::new().retention(hour, None).events_kept(100)).await?;
        admin.create_queue(&format!("{queue}-empty"), QueuePatch::new()).await?;
        admin.create_schedule(queue, queue, SchedulePatch::new().cron("@yearly")).await?;
        let setup = z4_proto::v1::ExportSetupRequest { queue: queue.into(), ..Default::default() };
        let setup = serde_json::to_string(&admin.export_setup(setup).await?.lines[0])?;

        let mut words = vec![("SETUP", setup)];
        let dead = || Some(Verdict::NackDead { reason: String::new() });
        for (word, verdict) in
            [("DEAD1", dead()), ("DEAD2", dead()), ("DONE", Some(Verdict::Ack)), ("RUNNING", None)]
        {
            admin.create(queue, NewTask::new("").key(word, KeyPolicy::Keep).key_window(hour)).await?;
            let task = admin
                .lease(LeaseOptions { wait: TIMEOUT / 4, lease: Some(hour), ..LeaseOptions::one(queue) })
                .await?
                .remove(0);
            words.push((word, task.id.to_string()));
            match verdict {
                Some(verdict) => drop(admin.settle(&[task.settle(verdict)]).await?),
                None => words.push(("TOKEN", task.token.to_string())),
            }
        }
        for (word, delay) in [("DUE", Default::default()), ("LATER1", hour), ("LATER2", hour)] {
            words.push((word, admin.create(queue, NewTask::new("").delay(delay)).await?.to_string()));
        }
        Ok(words)
    }

    /// The queue is full, so that nothing moves in the background while we compare sizes.
    async fn create_steps(&self, queue: &str) -> anyhow::Result<[(&'static str, String); 2]> {
        self.admin.create_queue(queue, QueuePatch::new().max_backlog(1)).await?;
        self.admin.create(queue, NewTask::new("")).await?;
        let letter = NewTask::new("").metadata(z4_types::labels::DEAD_QUEUE, queue);
        let letter = self.admin.create(&format!("{queue}-dead"), letter).await?;

        let task = z4_proto::v1::FollowUp { queue: queue.into(), task: None };
        let open =
            z4_proto::v1::OpenBatchRequest { queue: queue.into(), tasks: vec![task], ..Default::default() };
        let token = self.doors.add_user(queue, admin_with(Quota::default())).await;
        let batch = z4_proto::v1::steps_client::StepsClient::new(self.doors.channel.clone())
            .open_batch(super::with_token(open, Some(&token)))
            .await?;
        Ok([("BATCH", batch.into_inner().id), ("LETTER", letter.to_string())])
    }

    /// Adds up all rows by itself, so that it does not rely on what quotas count.
    async fn sizes(&self) -> anyhow::Result<Sizes> {
        let handle = self.doors.service.handle();
        let tasks = handle.registry().task_shards().next().map_or(ShardId(1), |shard| shard.id);
        let mut sizes = Sizes::new();
        for (area, shard) in [("queues", tasks), ("keys", self.doors.service.key_store()?)] {
            // These change by themselves: request ids, policies, counts by time, and the marks of compaction.
            let is_bookkeeping =
                |key: &[u8]| matches!(key, [0 | b'P' | b'E' | b'O' | b'W', ..] | [1, b'T' | b'F' | b'S', ..]);
            let size = sizes.entry(area).or_default();
            let (_, view) = handle.router().local.view(z4_host::PoolClaim::NO_USER, shard, None).await?;
            view.scan_to_end(&[], &mut |key, value| {
                *size += if is_bookkeeping(key) { 0 } else { key.len() + value.len() };
                true
            })?;
        }
        Ok(sizes)
    }

    /// Returns the columns of `effects.txt` for a method. Faults are in capitals.
    async fn effects(&mut self, method: &MethodDescriptor, text: &str, poor: &str) -> anyhow::Result<String> {
        let service = self.doors.service.clone();
        let is_among = |names: &str| names.split(' ').any(|name| name == method.name());

        // Each method has a user of its own, because repeated calls of a user share their entries.
        let user = format!("caller-{}", self.count);
        let token = self.doors.add_user(&user, admin_with(Quota::default())).await;
        let request = self.request(method, text).await?;
        let before = self.sizes().await?;
        let sequence = service.handle().registry().sequence;
        if fails(&self.doors.channel, method, request, Some(&token)).await {
            return Ok("FAILS!".into());
        }
        if method.name() == "CancelBatch" {
            // A background job finishes the batch. If we didn't wait, its changes would count toward a later method.
            let finished = async || self.admin.list_batches(&self.name(), true, "").await;
            until("the batch has finished", async || {
                finished().await.is_ok_and(|page| !page.items.is_empty())
            })
            .await;
        }
        let after = self.sizes().await?;
        self.unchanged.take_if(|_| before != after);

        let entries = self.admin.list_cluster_changes(sequence, 0).await?.changes;
        let kinds =
            BTreeSet::from_iter(entries.iter().filter(|entry| entry.user == user).map(|entry| &*entry.kind));
        let audited = match Vec::from_iter(kinds).join(" ") {
            kinds if !kinds.is_empty() => kinds,
            _ if before == after || is_among(UNAUDITED) => "-".into(),
            _ => "UNAUDITED!".into(),
        };

        let Some(area) = after.keys().find(|area| after[*area] > before[*area]) else {
            return Ok(format!("{:<44} {audited}", "-"));
        };
        let request = self.request(method, text).await?;
        let before = (self.sizes().await?, service.denials().quotas + 1);
        fails(&self.doors.channel, method, request, Some(poor)).await;
        self.unchanged = None;
        let is_refused = before == (self.sizes().await?, service.denials().quotas);
        let bound =
            BOUNDED.iter().find(|(names, _)| is_among(names)).map_or("UNLIMITED!", |(_, bound)| bound);
        Ok(format!("{:<44} {audited}", format!("{area}: {}", if is_refused { "quota" } else { bound })))
    }
}

fn admin_with(quota: Quota) -> User {
    User { roles: [("admin".into(), Default::default())].into(), quota, ..User::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_states_what_it_makes_grow_and_whether_it_is_audited() -> anyhow::Result<()> {
    let doors = Doors::open().await;
    let boss = doors.add_user("boss", admin_with(Quota::default())).await;
    let poor = doors.add_user("poor", admin_with(Quota { bytes: 1, ..Quota::default() })).await;
    let admin =
        Client::builder([&doors.address]).tls(doors.tls.clone()).token(&boss).timeout(TIMEOUT).build()?;
    let is_new = async || doors.service.handle().registry().has_version(z4_types::ClusterVersion::SECOND);
    until("the cluster has its version", is_new).await;
    admin.set_policy("old/*", QueuePatch::new().max_attempts(2)).await?;

    let services =
        Vec::from_iter(doors.served.iter().filter_map(|name| doors.pool.get_service_by_name(name)));
    let requests = std::fs::read_to_string(format!("{FOLDER}/requests.txt"))?;
    let requests = BTreeMap::from_iter(requests.lines().filter_map(|line| line.split_once(' ')));
    let mut walk = Walk { doors, admin, count: 0, unchanged: None };
    let mut lines =
        format!("{:<46} {:<44} entries in the audit trail\n", "# method", "what grows, and its limit");
    for method in services.iter().flat_map(|service| service.methods()) {
        let usual = serde_json::to_string(&example(&method.input()))?;
        let usual = usual
            .replace(r#""a""#, r#""$NAME""#)
            .replace("YQ==", "$KEY")
            .replace(&TaskId(1).to_string(), "$DONE");
        let text = requests.get(method.name()).map_or(&*usual, |text| text.trim());

        let effects = if text.starts_with('{') {
            walk.effects(&method, text, &poor).await.unwrap_or_else(|error| format!("ERROR! {error}"))
        } else {
            // Only what no tenant can call may be left out.
            let needs =
                include_str!("../verbs.txt").lines().find(|line| line.starts_with(method.full_name()));
            let is_for_admins =
                needs.is_some_and(|line| line.contains(" operate on") || line.contains(" manage-users"));
            format!("not called here{} {text}", if is_for_admins { ":" } else { "!" })
        };
        lines += &format!("{:<46} {effects}\n", method.full_name());
    }

    let faults = Vec::from_iter(lines.lines().filter(|line| line.contains('!')));
    assert!(faults.is_empty(), "{faults:#?}");
    let file = &format!("{FOLDER}/effects.txt");
    if std::env::var_os("UPDATE_SCRIPTS").is_some() {
        std::fs::write(file, &lines)?;
    }
    assert!(lines == std::fs::read_to_string(file)?, "the effects are:\n{lines}");
    Ok(())
}
