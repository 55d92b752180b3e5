//! Calls to shards from any host, while hosts fail and replicas move.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use tokio::sync::RwLock;
use tokio::time::timeout;
use z4_embed::{
    ApplyOutcome, Bytes, CommandBatch, CommandContext, Error, ErrorKind, HostHandle, HostId, Index,
    JsonMachine, LeaderTime, LogPosition, MachineCatalog, Millis, PlacementRules, ReplicaFault, RequestId,
    RowMachine, RowReader, RowStore, Shard, ShardId, ShardTime, ShardWatch, TableReader, TypedMachine,
};
use z4_testkit::{TIMEOUT, until};
use z4_testkit_hosts::TestHosts;

/// Counts its commands. The answer and the event are the new count; a long command is its own event.
struct Count {
    /// The name of the host, which is the answer to the question "where".
    host: String,
    /// Commands wait while a test holds this.
    gate: Arc<RwLock<()>>,
    /// How often the question "hang" was asked. It waits for the gate too.
    hangs: Arc<AtomicU32>,
}

impl RowMachine for Count {
    fn check(command: &Bytes) -> Result<(), String> {
        assert_ne!(command, "panic", "a bug");
        Ok(())
    }

    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        _: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        drop(self.gate.blocking_read());
        let count = Bytes::from((rows.get(b"count")?.map_or(0, |row| number(&row)) + 1).to_string());
        rows.put(b"count", &count);
        Ok(ApplyOutcome::from(count.clone()).with_event(if command.len() > 100 {
            command.clone()
        } else {
            count
        }))
    }

    fn query(&self, rows: &dyn RowReader, _: ShardTime, question: &Bytes) -> Result<Bytes, ReplicaFault> {
        if question == "hang" {
            self.hangs.fetch_add(1, SeqCst);
            drop(self.gate.blocking_read());
        }
        let count = rows.get(b"count")?.unwrap_or_default().into_owned();
        Ok(if question == "where" { self.host.clone().into() } else { count.into() })
    }
}

/// Keeps words. By itself, it deletes the word "old" and reports that as an event.
struct Words;

impl TypedMachine for Words {
    type Command = (String, bool);
    type Answer = ();
    type Query = usize;
    type Reply = Vec<String>;
    type Event = String;

    fn apply(
        &self,
        context: &mut CommandContext<'_, String>,
        (word, keep): (String, bool),
    ) -> Result<(), ReplicaFault> {
        if keep {
            return context.put(&word, &word);
        }
        context.delete(&word);
        context.emit(word);
        Ok(())
    }

    fn query(&self, table: &TableReader<'_>, limit: usize) -> Result<Vec<String>, ReplicaFault> {
        Ok(table.range(b"", None, limit)?.into_iter().map(|(_, word)| word).collect())
    }

    fn alarm(
        &self,
        table: &TableReader<'_>,
        lead: &LeaderTime,
    ) -> Result<Option<(Millis, (String, bool))>, ReplicaFault> {
        Ok(table.get("old")?.map(|word| (lead.since, (word, false))))
    }
}

struct Cluster {
    hosts: TestHosts,
    hangs: Arc<AtomicU32>,
    gate: Arc<RwLock<()>>,
}

impl Cluster {
    fn host(&self, at: usize) -> HostHandle {
        self.hosts[at].handle().into()
    }

    /// Starts the first host alone, and lets the others join it.
    async fn start(count: usize) -> Self {
        let gate = Arc::<RwLock<()>>::default();
        let hangs = Arc::<AtomicU32>::default();
        let mut hosts = TestHosts::new(count).configure(|config| {
            let (host, gate) = (config.host.0.clone(), Arc::clone(&gate));
            let hangs = Arc::clone(&hangs);
            let count =
                move |_| Count { host: host.clone(), gate: Arc::clone(&gate), hangs: Arc::clone(&hangs) };
            config.machines =
                MachineCatalog::new().with("count", count).with("words", |_| JsonMachine(Words));
            (config.task_shards, config.sizes.segment_bytes, config.bootstrap) = (0, 4 << 20, true);
        });
        // With port 0, a new host does not listen for an older cluster first.
        hosts[0].config.advertise = "127.0.0.1:0".into();
        for at in 0..count {
            if at > 0 {
                let registry = hosts[0].host().registry();
                hosts[at].config =
                    hosts[at].config.clone().with_join(registry.members().map(|member| &member.address));
            }
            hosts[at].start_as_library().await;
            hosts[at].host().wait_until_settled(ShardId(0), TIMEOUT).await.expect("the registry is in place");
            until("the registry knows the kinds of all hosts", async || {
                hosts[0]
                    .host()
                    .newest_registry()
                    .await
                    .map(|registry| registry.members().all(|member| member.announced))
            })
            .await;
        }
        Self { hosts, hangs, gate }
    }

    /// Creates a shard with replicas on these hosts, and returns it as the last host sees it.
    async fn count_on(&self, hosts: &[&str]) -> Shard {
        let placement =
            hosts.iter().fold(PlacementRules::new().voters(hosts.len() as u32), |all, host| all.pin(*host));
        let created = self.host(0).create_shard("count", "count", placement).await.expect("creates");
        self.host(0).wait_until_settled(created.id(), TIMEOUT).await.expect("is placed");
        self.host(self.hosts.len() - 1).shard("count").await.expect("exists")
    }

    /// Stops a host without a hand-over.
    fn stop(&mut self, name: &[u8]) {
        self.hosts.iter_mut().find(|host| host.id().0.as_bytes() == name).expect("a host").stop();
    }
}

fn number(bytes: &[u8]) -> u64 {
    std::str::from_utf8(bytes).expect("text").parse().expect("a number")
}

async fn next(watch: &mut ShardWatch) -> Vec<u64> {
    let events = timeout(TIMEOUT, watch.next()).await.expect("events arrive").expect("watches");
    events.items.iter().map(|event| number(event)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_a_replica_writes_reads_and_watches_while_others_fail() {
    let mut cluster = Cluster::start(4).await;
    let shard = cluster.count_on(&["a", "b", "c"]).await;
    let mut watch = shard.watch(Index(0));
    let batch = CommandBatch::from(vec!["add"; 500]).with_id(RequestId(1));
    let first = shard.propose_batch(batch.clone()).await.expect("proposes");
    assert!(first.items.iter().map(|answer| number(answer)).eq(1..=500));
    assert!(next(&mut watch).await.into_iter().eq(1..=500));
    // The shard can go to its preferred leader between two calls.
    let leader = until("the leader is the one that answers", || async {
        let leader = shard.leader().await.expect("has a leader");
        let answers = shard.query_batch(["", "where"]).await.expect("answers").items;
        assert_eq!(answers[0], "500");
        (answers[1] == leader.0).then_some(leader)
    })
    .await;

    cluster.stop(leader.0.as_bytes());
    assert_eq!(shard.propose_batch(batch).await, Ok(first), "the next leader knows the request");
    let (events, index) = tokio::join!(next(&mut watch), shard.commit("add"));
    assert_eq!(events, [501]);
    let index = index.expect("commits");
    for host in &cluster.hosts.running()[..2] {
        until("the replica has the entry", || async { host.query_stale(shard.id(), "", index).await.ok() })
            .await;
        let here =
            HostHandle::from(host.clone()).shard("count").await.expect("exists").query_stale("where").await;
        assert_eq!(here.expect("answers").bytes, host.identity().host.0, "no replica is nearer than its own");
    }

    shard.wait_for(index).await.expect("is applied");
    cluster.stop(&shard.query_stale("where").await.expect("answers").bytes);
    assert_eq!(shard.query_stale("").await.expect("the last replica answers").bytes, "501");
    let error = shard.query("").await.expect_err("there is no majority");
    assert_matches!(error, Error::ShardUnavailable { .. });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_continues_after_the_only_replica_has_moved() {
    let cluster = Cluster::start(3).await;
    let (shard, host) = (cluster.count_on(&["a"]).await, cluster.host(2));
    let mut watch = shard.watch(Index(0));
    shard.propose("add").await.expect("proposes");
    assert_eq!(next(&mut watch).await, [1]);
    shard.propose("add").await.expect("proposes");
    host.move_replica(shard.id(), &HostId("a".into()), &HostId("b".into())).await.expect("moves");
    host.wait_until_settled(shard.id(), TIMEOUT).await.expect("has moved");
    assert_eq!(shard.query("where").await.expect("answers").bytes, "b");
    shard.propose("add").await.expect("proposes");
    assert_eq!([next(&mut watch).await, next(&mut watch).await], [[2], [3]]);

    host.delete_shard(shard.id()).await.expect("deletes");
    assert_eq!(watch.next().await, Err(Error::NoSuchShard(shard.id())));
    assert_eq!(shard.propose("add").await, Err(Error::NoSuchShard(shard.id())));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_on_a_learner_that_is_cut_off_does_not_believe_that_nothing_happens() {
    let mut cluster = Cluster::start(2).await;
    let (shard, host) = (cluster.count_on(&["a"]).await, cluster.host(1));
    host.create_replica(shard.id(), &HostId("b".into()), true).await.expect("is created");
    host.wait_until_settled(shard.id(), TIMEOUT).await.expect("has its copy");
    let index = shard.propose("add").await.expect("proposes").index;
    until("the learner has the entry", || async {
        cluster.hosts[1].host().query_stale(shard.id(), "", index).await.ok()
    })
    .await;
    cluster.stop(b"a");
    let mut watch = shard.watch(Index(0));
    assert_eq!(next(&mut watch).await, [1], "the learner tells what it has");
    let error = timeout(TIMEOUT, watch.next()).await.expect("ends").expect_err("no voter answers");
    assert_matches!(error, Error::ShardUnavailable { .. });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_beyond_the_history_is_told_so_and_the_rest_survives_a_restart() {
    let mut cluster = Cluster::start(1).await;
    let (shard, mut indexes) = (cluster.count_on(&["a"]).await, Vec::new());
    for _ in 0..20 {
        indexes.push(shard.propose(vec![7; 1_000_000]).await.expect("proposes").index);
    }
    cluster.hosts[0].take().shutdown().await.expect("stops");
    assert_eq!(shard.query("").await, Err(Error::Stopping));
    drop(shard);
    cluster.hosts[0].start_as_library().await;
    let shard = cluster.host(0).shard("count").await.expect("exists");
    let gone = Error::EventsGone { shard: shard.id(), up_to: indexes[3] };
    assert_eq!(shard.watch(indexes[2]).next().await.err(), Some(gone));
    let mut watch = shard.watch(indexes[3]);
    for index in &indexes[4..] {
        assert_eq!(watch.next().await.expect("is kept").index, *index);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_answers_while_the_machine_is_busy() {
    let cluster = Cluster::start(1).await;
    let shard = cluster.count_on(&["a"]).await;
    shard.propose("add").await.expect("proposes");
    let closed = cluster.gate.write().await;
    let first = shard.commit("add").await.expect("commits");
    let second =
        shard.commit_batch(["add", "add"]).await.expect("commits behind an entry that is not applied");
    assert!(first < second);
    let (answer, ()) = tokio::join!(shard.query(""), async { drop(closed) });
    assert_eq!(answer.expect("answers").bytes, "4");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_typed_machine_works_and_bad_calls_harm_nothing() {
    let cluster = Cluster::start(1).await;
    let host = cluster.host(0);
    assert_eq!(host.registry().shards.iter().count(), 1, "there are no task shards");
    assert_eq!(host.shard("words").await.err(), Some(Error::NoShardNamed("words".into())));
    let create = |kind, name| host.create_shard(kind, name, PlacementRules::new());
    let bytes = create("words", "words").await.expect("creates");
    assert_eq!(create("words", "words").await.expect("exists").id(), bytes.id());
    assert!(matches!(create("count", "words").await, Err(Error::Registry(_))), "the name is taken");
    assert!(matches!(create("wrods", "other").await, Err(Error::Registry(_))), "no host has this kind");
    assert_matches!(host.shard(&host.registry().shards[ShardId(0)].name).await, Err(Error::BadCall(_)));
    assert!(matches!(
        cluster.hosts[0].host().propose(ShardId(0), "no command").await,
        Err(Error::BadCall(_))
    ));
    assert!(matches!(create("kv", "kv").await, Err(Error::BadCall(_))), "the kind is built in");
    assert_eq!(bytes.propose(vec![0; 5 << 20]).await.expect_err("too large").kind(), ErrorKind::Invalid);
    assert_eq!(bytes.propose("no JSON").await.expect_err("is refused").kind(), ErrorKind::Invalid);
    let other = create("count", "count").await.expect("creates").typed::<Words>();
    assert!(matches!(other.query(&1).await, Err(Error::BadCall(_))), "it has other types");

    let words = bytes.typed::<Words>();
    let added =
        words.propose_batch(&["two", "old", "one"].map(|word| (word.into(), true))).await.expect("proposes");
    assert_eq!(words.watch(added.index).next().await.expect("the alarm rings").items, ["old"]);
    let lists = words.query_batch(&[0, 1, 9]).await.expect("answers").value;
    assert_eq!(lists, [vec![], vec!["one"], vec!["one", "two"]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_query_that_hangs_stops_only_one_replica() {
    let cluster = Cluster::start(3).await;
    let shard = cluster.count_on(&["a", "b"]).await;
    shard.leader().await.expect("has a leader");
    let _closed = cluster.gate.write().await;

    shard.query_stale("hang").await.expect_err("hangs");
    assert_eq!(cluster.hangs.load(SeqCst), 1);
    shard.query_stale("").await.expect("the other replica answers");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_check_and_a_batch_with_too_many_items_are_refused() {
    let cluster = Cluster::start(2).await;
    let shard = cluster.count_on(&["a"]).await;
    let errors = [
        shard.propose("panic").await.err(),
        shard.propose_batch(vec![""; 10_001]).await.err(),
        shard.query_batch(vec![""; 10_001]).await.err(),
    ];
    assert_eq!(errors.map(|error| error.map(|error| error.kind())), [Some(ErrorKind::Invalid); 3]);
    assert_eq!(shard.propose("add").await.expect("proposes").bytes, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_is_told_about_a_rescue_even_if_it_resumes_at_a_lost_entry() {
    let cluster = Cluster::start(1).await;
    let shard = cluster.count_on(&["a"]).await;
    let index = shard.propose("add").await.expect("proposes").index;
    let is_told = async |watch: &mut ShardWatch| {
        matches!(timeout(TIMEOUT, watch.next()).await, Ok(Err(Error::EventsGone { .. })))
    };
    let mut watch = shard.watch(Index(0));
    assert_eq!(next(&mut watch).await, [1]);

    let id = shard.id();
    let voter = cluster.host(0).registry().replicas_of(id)[0].id;
    let renewal = z4_types::CounterFloor { floor: 1 << 40, is_restore: false };
    let takeover = z4_host::ForcedMembership { voter, learners: Vec::new(), renewal };
    let handle = cluster.hosts[0].handle();
    let term = handle.router().local.look(move |driver| driver.take_over(id, &takeover)).await;
    term.expect("the host runs").expect("takes over");
    let first = shard.propose("add").await.expect("proposes").index;
    for _ in 0..10 {
        shard.propose("add").await.expect("proposes");
    }

    assert!(is_told(&mut watch).await);
    assert!(is_told(&mut shard.watch(Index(index.0 + 5))).await);
    assert!(is_told(&mut shard.watch(Index(first.0 + 1_000))).await);
    assert_eq!(next(&mut shard.watch(first)).await, [3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_host_joins_without_a_vote() {
    z4_testkit::begin_test();
    let dir = tempfile::tempdir().expect("a directory");
    let config = |name| z4_embed::Config::new(name, dir.path().join(name), "127.0.0.1:0");
    let first = z4_embed::Host::start(config("a")).await.expect("starts");
    let addresses = Vec::from_iter(first.registry().members().map(|member| member.address.clone()));
    let _standby =
        z4_embed::Host::start(config("b").with_join(addresses).with_standby()).await.expect("joins");

    let roles = until("both hosts are members", async || {
        let roles = Vec::from_iter(first.registry().members().map(|member| member.is_standby()));
        (roles.len() == 2).then_some(roles)
    });
    assert_eq!(roles.await, [false, true]);
}
