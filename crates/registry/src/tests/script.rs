//! Runs the golden scripts in `src/testscripts`. A script has commands, a line `---`, and the expected output.
//!
//! After every command, the registry is encoded and decoded again, and its invariants are checked. With
//! `UPDATE_SCRIPTS=1` the actual output is written into the scripts: read the diff.
//!
//! ```text
//! form HOST@ADDRESS… shards=N [replication=N] [further=KIND:NAME,KIND:NAME]
//! add HOST ADDRESS [instance=N]       remove HOST       replace HOST ADDRESS instance=N
//! announce HOST ADDRESS instance=N [doors=NAME:ADDRESS] [tags=k:v,k:v] [kind=KIND]
//! address HOST ADDRESS [doors=NAME:ADDRESS]
//! drain HOST       undrain HOST       replication N
//! shard KIND NAME [RULES]             update SHARD [RULES]       delete SHARD
//! RULES: voters=N spread=KEY require=k:v forbid=k:v learners=NAME:N on=k:v cover=k:v pin=HOST avoid=HOST
//! move SHARD FROM TO                  replica create|learner|delete|promote|demote SHARD HOST
//! tag HOST [KEY…] [tags=k:v]          missing|lost|back HOST…
//! stop SHARD HOST [entry=N]           load SHARD N               level: the next levelling move
//! start HOST:ZONE…: the hosts join if necessary, and announce their zones and the kind `locks`
//! rest: all moves finish              where: the hosts of all replicas, and the warnings
//! changes: what the last command has added to the feed
//! policy PATTERN SETTINGS             unpolicy PATTERN
//! invite ADDRESS [learner]           withdraw ADDRESS
//! left SHARD REPLICA…                  settle: every Raft group reports the replicas that have left
//! admit HOST instance=N                show
//! ```

use std::collections::BTreeMap;
use std::fmt::Write as _;

use z4_golden::{RecordedLog, Script};
use z4_types::{ClusterId, HostId, Index, Millis, ShardId, ShardKind};

use super::{announce, reports, settle};
use crate::{
    HostLiveness, HostRecord, InitialLayout, PlacementRules, Registry, RegistryCommand, ReplicaFailure,
    ReplicaRole,
};

#[test]
fn golden_scripts_print_the_expected_output() {
    z4_golden::check_scripts(env!("CARGO_MANIFEST_DIR"), |script| Runner::run(script).out);
}

/// Returns a log for each cluster that a script forms.
pub(super) fn logs() -> impl Iterator<Item = RecordedLog> {
    z4_golden::scripts(env!("CARGO_MANIFEST_DIR")).into_iter().flat_map(|script| {
        let logs = Runner::run(&script).logs.into_iter().zip(1..);
        logs.map(move |(entries, number)| RecordedLog { name: format!("{} {number}", script.name), entries })
    })
}

/// One line of a script, split into words: the command, its arguments, and its options of the form `key=value`.
struct Line<'l> {
    verb: &'l str,
    about: Vec<&'l str>,
    values: BTreeMap<&'l str, &'l str>,
}

impl<'l> Line<'l> {
    fn parse(line: &'l str) -> Self {
        let mut words = line.split_whitespace();
        let verb = words.next().expect("not blank");
        let (mut about, mut values) = (Vec::new(), BTreeMap::new());
        for word in words {
            match word.split_once('=') {
                Some((key, value)) => assert!(values.insert(key, value).is_none(), "{key} twice"),
                None => about.push(word),
            }
        }
        Self { verb, about, values }
    }

    fn host(&self) -> HostId {
        HostId(self.about[0].into())
    }

    fn host_at(&self, at: usize) -> HostId {
        HostId(self.about[at].into())
    }

    fn shard_at(&self, at: usize) -> ShardId {
        ShardId(self.about[at].parse().expect("a shard"))
    }

    fn placement(&self) -> PlacementRules {
        let placement = PlacementRules {
            voters: self.number("voters").map(|voters| voters as u32),
            spread: self.values.get("spread").map(|key| (*key).into()),
            required: self.texts("require"),
            forbidden: self.texts("forbid").into_iter().collect(),
            cover: self.values.contains_key("cover").then(|| self.texts("cover")),
            pinned: self
                .values
                .get("pin")
                .map(|host| (HostId((*host).into()), ReplicaRole::Voter))
                .into_iter()
                .collect(),
            avoided: self.values.get("avoid").map(|host| HostId((*host).into())).into_iter().collect(),
            ..PlacementRules::new()
        };
        let tags: Vec<_> = self.pairs("on").collect();
        self.pairs("learners")
            .fold(placement, |all, (name, count)| all.learners(name, count.parse().expect("a number"), &tags))
    }

    fn liveness(&self, liveness: HostLiveness) -> RegistryCommand {
        RegistryCommand::SetLiveness {
            hosts: (0..self.about.len()).map(|at| (self.host_at(at), liveness)).collect(),
        }
    }

    fn address(&self) -> String {
        self.about[1].into()
    }

    fn number(&self, key: &str) -> Option<u64> {
        self.values.get(key).map(|value| value.parse().expect("a number"))
    }

    fn doors(&self) -> BTreeMap<String, String> {
        self.texts("doors")
    }

    fn tags(&self) -> BTreeMap<String, String> {
        self.texts("tags")
    }

    fn texts(&self, key: &str) -> BTreeMap<String, String> {
        self.pairs(key).map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    fn pairs(&self, key: &str) -> impl Iterator<Item = (&'l str, &'l str)> {
        self.values.get(key).copied().unwrap_or("").split(',').filter_map(|pair| pair.split_once(':'))
    }
}

#[derive(Default)]
struct Runner {
    registry: Option<Registry>,
    /// The registry before the last command.
    before: Option<Registry>,
    /// How many shards the cluster had when it was formed. Their names are not printed, since they never change.
    first: usize,
    /// For each cluster that was formed: its first registry and all its commands, encoded.
    logs: Vec<Vec<Vec<u8>>>,
    out: String,
}

impl Runner {
    fn run(script: &Script) -> Self {
        let mut runner = Self::default();
        for line in script.lines() {
            runner.line(&Line::parse(line));
        }
        runner
    }

    fn say(&mut self, text: impl std::fmt::Display) {
        writeln!(self.out, "{text}").expect("to a string");
    }

    fn registry(&self) -> &Registry {
        self.registry.as_ref().expect("a script forms its cluster first")
    }

    fn registry_mut(&mut self) -> &mut Registry {
        self.registry.as_mut().expect("a script forms its cluster first")
    }

    fn start(&mut self, host_and_zone: &str) {
        let (name, zone) = host_and_zone.split_once(':').expect("HOST:ZONE");
        let host = HostId(name.into());
        if self.registry().host(&host).is_none() {
            let add =
                RegistryCommand::AddHost { host: host.clone(), address: format!("{name}:1"), instance: None };
            self.apply_quietly(&add);
        }
        self.apply_quietly(&announce(self.registry(), &host, &format!("zone={zone}")));
    }

    /// Prints the hosts of each shard. Learners are in parentheses, and a minus marks a replica that leaves.
    fn show_places(&mut self) {
        let registry = self.registry().clone();
        let shards = registry.shards.iter().map(|shard| {
            let replicas = registry.hosts.iter().filter_map(|host| shard.on(&host.id));
            let places = replicas.filter_map(|replica| match replica.role {
                ReplicaRole::Voter => Some(format!(" {}", replica.host)),
                ReplicaRole::Learner if shard.is_registry() => None,
                ReplicaRole::Learner => Some(format!(" ({})", replica.host)),
                ReplicaRole::Leaving => Some(format!(" -{}", replica.host)),
            });
            format!("{}:{}", shard.id, places.collect::<String>())
        });
        self.say(shards.collect::<Vec<_>>().join(" | "));
        registry.warnings().iter().for_each(|warning| self.say(format!("  {warning}")));
    }

    fn line(&mut self, line: &Line<'_>) {
        match line.verb {
            "form" => self.form(line),
            "show" => self.show(),
            "settle" => {
                for report in reports(self.registry()) {
                    if matches!(report, RegistryCommand::Left { .. }) {
                        self.apply(&report);
                    } else {
                        self.apply_quietly(&report);
                    }
                }
            }
            "rest" => {
                for report in settle(self.registry_mut()) {
                    self.note(&report);
                }
            }
            "start" => line.about.iter().for_each(|host| self.start(host)),
            "where" => self.show_places(),
            "changes" => {
                for change in
                    self.registry().changes_since(self.before.as_ref().expect("a command"), Millis(0))
                {
                    self.say(format!("{} {}: {}", change.sequence, change.kind, change.text));
                }
            }
            "level" => match self.registry().next_levelling() {
                Some(step) => self.apply(&RegistryCommand::Level { step }),
                None => self.say("the hosts are even"),
            },
            "stop" => {
                let shard = line.shard_at(0);
                let replica = self.registry().replica_on(shard, &line.host_at(1)).expect("a replica").id;
                let stop =
                    line.number("entry").map(|entry| ReplicaFailure::new(Index(entry), "division\nby zero"));
                self.apply(&RegistryCommand::SetStopped { shard, replica, stop });
            }
            "admit" => {
                let instance = line.number("instance").expect("instance=");
                match self.registry().admit(&line.host(), instance) {
                    Ok(()) => self.say("admitted"),
                    Err(refusal) => self.say(format!("{}: {refusal}", refusal.reason())),
                }
            }
            _ => self.apply(&command(line)),
        }
    }

    fn form(&mut self, line: &Line<'_>) {
        let peers = line.about.iter().map(|peer| peer.split_once('@').expect("HOST@ADDRESS"));
        let mut peers: Vec<_> = peers.map(|(id, at)| (HostId(id.into()), at.to_owned())).collect();
        let number = |key| line.number(key).map(|n| u32::try_from(n).expect("32 bits"));
        let shards = number("shards").expect("shards=");
        let further = line.pairs("further").map(|(kind, name)| (kind_of(kind), name.to_owned())).collect();
        let replication = number("replication").unwrap_or(3);
        let layout = InitialLayout { task_shards: shards, replication, further };
        let formed = if peers.len() == 1 {
            let (id, at) = peers.remove(0);
            Registry::form(ClusterId(7), "z4", HostRecord::new(id, at), &layout)
        } else {
            Registry::form_many("z4", peers, &layout)
        };
        self.first = 1 + shards as usize;
        self.registry = Some(formed.expect("forms"));
        self.logs.push(vec![self.registry().encode()]);
    }

    fn note(&mut self, command: &RegistryCommand) {
        self.logs.last_mut().expect("a script forms its cluster first").push(command.encode());
    }

    fn apply_quietly(&mut self, command: &RegistryCommand) {
        self.note(command);
        self.registry_mut().apply(command).expect("is allowed");
    }

    fn apply(&mut self, command: &RegistryCommand) {
        self.note(command);
        let mut registry = self.registry().clone();
        self.before = Some(registry.clone());
        let command = RegistryCommand::decode(&command.encode()).expect("survives its bytes");
        match registry.apply(&command) {
            Ok(true) => self.say("ok"),
            Ok(false) => self.say("nothing to change"),
            Err(refusal) => self.say(format!("{}: {refusal}", refusal.reason())),
        }
        registry.check().expect("the invariants hold");
        self.registry = Some(Registry::decode(&registry.encode()).expect("survives its bytes"));
    }

    fn show(&mut self) {
        let registry = self.registry().clone();
        for host in &registry.hosts {
            let mut text = format!("{} {} {}", host.id, host.status, host.address);
            for (name, address) in &host.doors {
                write!(text, " {name}={address}").expect("to a string");
            }
            if host.instance != 0 {
                write!(text, " instance={}", host.instance).expect("to a string");
            }
            if !host.former.is_empty() {
                write!(text, " former={:?}", host.former).expect("to a string");
            }
            for (key, value) in &host.tags {
                write!(text, " {key}:{value}").expect("to a string");
            }
            self.say(text);
        }
        for shard in &registry.shards {
            let mut text = format!("shard {}", shard.id);
            if shard.id.0 as usize >= self.first {
                write!(text, " {} {}", shard.kind, shard.name).expect("to a string");
            }
            write!(text, " epoch {}", shard.epoch).expect("to a string");
            for (role, name) in [
                (ReplicaRole::Voter, "voters"),
                (ReplicaRole::Learner, "learners"),
                (ReplicaRole::Leaving, "leaving"),
            ] {
                let ids: Vec<String> =
                    shard.with_role(role).map(|each| format!("{}@{}", each.id, each.host)).collect();
                if !ids.is_empty() {
                    write!(text, " | {name} {}", ids.join(" ")).expect("to a string");
                }
            }
            self.say(text);
        }
        for invited in &registry.invited {
            self.say(format!("invited {}{}", invited.address, if invited.learner { " learner" } else { "" }));
        }
        for (pattern, settings) in &registry.policies.list {
            let settings = String::from_utf8_lossy(settings);
            self.say(format!("policy {pattern} {settings}, version {}", registry.policies.version));
        }
    }
}

fn kind_of(text: &str) -> ShardKind {
    ShardKind::new(text).expect("a kind")
}

fn command(line: &Line<'_>) -> RegistryCommand {
    let host = || line.host();
    let instance = || line.number("instance").expect("instance=");
    match line.verb {
        "add" => RegistryCommand::AddHost {
            host: host(),
            address: line.address(),
            instance: line.number("instance"),
        },
        "policy" => RegistryCommand::SetPolicy {
            pattern: line.about[0].into(),
            settings: line.about[1].as_bytes().to_vec(),
        },
        "unpolicy" => RegistryCommand::DeletePolicy { pattern: line.about[0].into() },
        "remove" => RegistryCommand::RemoveHost { host: host() },
        "replace" => {
            RegistryCommand::ReplaceHost { host: host(), instance: instance(), address: line.address() }
        }
        "announce" => RegistryCommand::Announce {
            secured: false,
            host: host(),
            instance: instance(),
            address: line.address(),
            doors: line.doors(),
            tags: line.tags(),
            kinds: line.values.get("kind").map(|kind| kind_of(kind)).into_iter().collect(),
        },
        "address" => {
            RegistryCommand::SetAddress { host: host(), address: line.address(), doors: line.doors() }
        }
        "shard" => RegistryCommand::CreateShard {
            kind: kind_of(line.about[0]),
            name: line.about[1].into(),
            placement: line.placement(),
        },
        "update" => RegistryCommand::UpdateShard { shard: line.shard_at(0), placement: line.placement() },
        "delete" => RegistryCommand::DeleteShard { shard: line.shard_at(0) },
        "move" => RegistryCommand::MoveReplica {
            shard: line.shard_at(0),
            from: line.host_at(1),
            to: line.host_at(2),
        },
        "replica" => match (line.about[0], line.shard_at(1), line.host_at(2)) {
            ("delete", shard, host) => RegistryCommand::DeleteReplica { shard, host },
            ("promote", shard, host) => RegistryCommand::PromoteReplica { shard, host },
            ("demote", shard, host) => RegistryCommand::DemoteReplica { shard, host },
            (verb, shard, host) => RegistryCommand::CreateReplica { shard, host, learner: verb == "learner" },
        },
        "tag" => RegistryCommand::TagHost {
            host: host(),
            set: line.tags(),
            remove: line.about[1..].iter().map(|key| (*key).into()).collect(),
        },
        "missing" => line.liveness(HostLiveness::Missing),
        "lost" => line.liveness(HostLiveness::Lost),
        "back" => line.liveness(HostLiveness::Up),
        "load" => RegistryCommand::SetLoads {
            loads: vec![(line.shard_at(0), line.about[1].parse().expect("a load"))],
        },
        "drain" => RegistryCommand::DrainHost { host: host() },
        "undrain" => RegistryCommand::UndrainHost { host: host() },
        "replication" => {
            RegistryCommand::SetReplication { replication: line.about[0].parse().expect("a number") }
        }
        "invite" => RegistryCommand::Invite {
            address: line.about[0].to_owned(),
            learner: line.about.get(1) == Some(&"learner"),
        },
        "withdraw" => RegistryCommand::Withdraw { address: line.about[0].to_owned() },
        "left" => {
            let mut numbers = line.about.iter().map(|word| word.parse::<u64>().expect("a number"));
            let shard = ShardId(u32::try_from(numbers.next().expect("a shard")).expect("32 bits"));
            RegistryCommand::Left { shard, term: z4_types::Term(1), replicas: numbers.collect() }
        }
        verb => panic!("unknown verb {verb}"),
    }
}
