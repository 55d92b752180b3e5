//! Runs three hosts in one process, with real sockets and disks. They form a cluster, add a host, lose a host, and
//! lose a disk.

mod absence;
mod addresses;
mod bootstrap;

mod copies;
mod leaving;

mod placing;
mod securing;
mod unknown_peers;

use std::time::Duration;

use z4_host::{Config, HostHandle};
use z4_registry::{Registry, RegistryCommand};
use z4_service::{DueFilter, Session, TaskListQuery};
use z4_task_shard::{ScheduleChange, SchedulePause};
use z4_tasks::command::{NewTask, SetMode};
use z4_tasks::{ListFilter, OverlapPolicy, QueueSettings, ScheduleInfo, SchedulePatch, ScheduleSlotOutcome};
use z4_testkit::{TIMEOUT, until};
use z4_testkit_hosts::TestHosts;
use z4_types::{BucketId, ErrorKind, HostId, QueueName, ShardId, ShardKind, reason};

/// The hosts of a test, and what the tests wait for.
struct Machines {
    all: TestHosts,
}

impl Machines {
    fn running(&self) -> Vec<HostHandle> {
        self.all.running()
    }

    /// Waits until every running host has a registry for which `registry` returns true.
    async fn agree(&self, what: &str, registry: impl Fn(&Registry) -> bool) {
        until(what, || async { self.running().iter().all(|h| registry(&h.registry())).then_some(()) }).await;
    }

    /// Waits until each Raft group has exactly the voters that the registry wants, and `count` of them.
    async fn have_voters(&self, count: usize) {
        until("every shard has its voters", || async {
            let mut led = 0;
            for handle in self.running() {
                let registry = handle.registry();
                for status in handle.replicas().await.ok()?.iter().filter(|status| status.leading) {
                    let wanted: Vec<u64> =
                        registry.shard(status.shard)?.voters().map(|replica| replica.id).collect();
                    let members = &status.membership;
                    let others = members.learners.len() + members.voters_outgoing.len();
                    if members.voters != wanted || wanted.len() != count || others > 0 {
                        return None;
                    }
                    led += 1;
                }
            }
            (led == 3).then_some(())
        })
        .await;
    }

    /// Returns a client of the first host that is alive.
    fn session(&self) -> Session {
        self.all.iter().find(|host| host.is_alive()).expect("one is alive").session()
    }

    /// Pushes a task into `queue` on the host that leads it. Returns the position of that host.
    async fn push(&self, queue: &QueueName) -> usize {
        until("a task is pushed", || async {
            let at = self.leader(queue)?;
            let created =
                self.all[at].session().call().tasks().push(queue.clone(), None, &[task()]).await.ok()?;
            assert!(created[0].is_ok(), "{created:?}");
            Some(at)
        })
        .await
    }

    /// Returns the position of the host that leads the shard of `queue`.
    fn leader(&self, queue: &QueueName) -> Option<usize> {
        self.all.iter().position(|host| {
            host.is_alive() && shard_of(host.host(), queue).is_some_and(|shard| host.host().leads(shard))
        })
    }

    /// Waits until the leaders of all `queues` have applied a policy that allows this many attempts.
    async fn follow(&self, queues: &[QueueName], attempts: u32) {
        for queue in queues {
            let setup = async || self.session().call().queues().setup(queue).await;
            until("the policy holds", async || {
                setup().await.is_ok_and(|setup| setup.config.effective.max_attempts == attempts)
            })
            .await;
        }
    }

    /// Checks that this many tasks are waiting in `queue`.
    async fn count(&self, queue: &QueueName, waiting: u64) {
        let counts =
            until("the tasks are counted", async || self.session().call().queues().counts(queue).await.ok())
                .await;
        assert_eq!(counts.stats.waiting, waiting, "every task exists exactly once");
    }

    /// Waits until a schedule has created at least `count` tasks. Returns the schedule.
    async fn fired(&self, queue: &QueueName, name: &str, count: u64) -> ScheduleInfo {
        until("slots fire", || async {
            let (_, info) = self.session().call().schedules().get(queue, name).await.ok()?;
            (info.counts.fired >= count).then_some(info)
        })
        .await
    }
}

fn shard_of(handle: &HostHandle, queue: &QueueName) -> Option<ShardId> {
    handle.registry().buckets.holder(BucketId::of(queue))
}

/// Returns the reason for which `host` refuses a push.
async fn refusal(host: &z4_testkit_hosts::TestHost) -> Option<String> {
    let pushed = host.session().call().tasks().push(queue("mail"), None, &[task()]).await;
    pushed.err().map(|failure| failure.reason.to_string())
}

fn task() -> NewTask {
    NewTask { payload: vec![7; 10].into(), ..NewTask::default() }
}

fn queue(name: &str) -> QueueName {
    QueueName::new(name).expect("valid")
}

/// Starts three hosts, and waits until they have formed a cluster.
async fn formed() -> Machines {
    let machines = formed_with(|_| {}).await;
    machines.all.wait_for_preferred_leaders();
    machines
}

async fn formed_with(change: impl Fn(&mut Config)) -> Machines {
    let machines = Machines { all: TestHosts::new(3).configure(change).form() };
    machines.have_voters(3).await;
    machines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_that_is_created_later_runs_on_all_hosts_and_survives_a_restart() {
    let mut machines = formed().await;
    let create = RegistryCommand::CreateShard {
        kind: ShardKind::TASKS,
        name: "more".into(),
        placement: z4_host::PlacementRules::new(),
    };
    machines.all[1].handle().change(create.clone()).await.expect("is created");
    machines.all[2].handle().change(create).await.expect("to create it again changes nothing");
    let shard = ShardId(3);
    let is_led = |machines: &Machines| {
        let handles = machines.running();
        async move {
            until("three voters have a leader", || async {
                let mut leaders = 0;
                for handle in &handles {
                    let replicas = handle.replicas().await.ok()?;
                    let status = replicas.iter().find(|status| status.shard == shard)?;
                    leaders += u32::from(status.leading && status.membership.voters.len() == 3);
                }
                (leaders == 1).then_some(())
            })
            .await;
        }
    };
    is_led(&machines).await;
    machines.all[0].stop();
    machines.all[0].start();
    is_led(&machines).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_hosts_form_a_cluster_and_continue_without_one_of_them() {
    let mut machines = formed().await;
    let mail = queue("mail");
    let leader = machines.push(&mail).await;
    let shard = shard_of(machines.all[leader].host(), &mail).expect("has a shard");
    for machine in machines.all.iter() {
        let (handle, leader_id) = (machine.handle(), machines.all[leader].id());
        until("every host knows the leader", async || handle.leader(shard) == Some(leader_id.clone())).await;
    }
    machines.all[leader].stop();
    let next = machines.push(&mail).await;
    assert_ne!(next, leader);
    machines.count(&mail, 2).await;
    machines.all[leader].start();
    let handle = machines.all[leader].handle();
    until("it follows and has caught up", || async {
        let replicas = handle.replicas().await.ok()?;
        let led = replicas.iter().find(|status| status.shard == shard)?;
        (led.leader > 0 && !led.leading && led.applied.0 >= 3).then_some(())
    })
    .await;
    // The leadership is handed over, and then back. On a busy machine a hand-over can fail, so it is tried again.
    let to = machines.all[leader].id();
    until("the other leads", || async {
        for other in machines.running() {
            // A host that does not lead the shard refuses.
            let _ = other.transfer_leader(shard, to.clone()).await;
        }
        handle.leads(shard).then_some(())
    })
    .await;
    machines.count(&mail, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_from_one_host_to_three_and_shrinks_again() {
    let mut machines = Machines { all: TestHosts::new(3) };
    let mail = queue("mail");
    machines.all[0].config.bootstrap = true;
    machines.all[0].start();
    machines.push(&mail).await;

    machines.all[1].start();
    let (first, waiting) = (machines.all[0].handle(), machines.all[1].handle());
    let (b, at_b) = (machines.all[1].id(), machines.all[1].peer.address());
    assert!(!waiting.is_joined());
    assert_eq!(refusal(&machines.all[1]).await.as_deref(), Some(reason::NOT_JOINED));
    let wrong = first
        .add_peer(HostId("x".into()), at_b.clone(), TIMEOUT)
        .await
        .expect_err("the host at this address is b, not x");
    assert_eq!(wrong.kind(), ErrorKind::Invalid, "{wrong}");
    first.add_peer(b.clone(), at_b.clone(), TIMEOUT).await.expect("is added");
    first.add_peer(b.clone(), at_b.clone(), TIMEOUT).await.expect("adding it again changes nothing");
    machines.have_voters(2).await;
    assert!(waiting.is_joined());

    // The host can ask any member. If that one does not lead the registry, it names the leader.
    machines.all[2].config.join = vec![at_b];
    machines.all[2].start();
    machines.have_voters(3).await;
    machines.agree("all know all", |registry| registry.members().count() == 3).await;

    machines.all[0].stop();
    machines.push(&mail).await;
    machines.count(&mail, 2).await;
    let last = machines.all[2].handle();
    until("the host that is gone is removed", || async { last.remove_peer(&HostId("a".into())).await.ok() })
        .await;
    machines.have_voters(2).await;
    machines
        .agree("it has left everywhere", |registry| {
            registry.members().count() == 2 && !registry.holds_replicas(&HostId("a".into()))
        })
        .await;
    machines.push(&mail).await;
    machines.count(&mail, 3).await;

    machines.all[0].config.bootstrap = false;
    machines.all[0].start();
    let removed = machines.all[0].handle();
    until("it is told that it was removed", || async { (!removed.is_joined()).then_some(()) }).await;
    assert_eq!(refusal(&machines.all[0]).await.as_deref(), Some(reason::NOT_JOINED));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_has_lost_its_disk_returns_with_new_replicas() {
    let mut machines = formed().await;
    let mail = queue("mail");
    machines.push(&mail).await;
    let registry = machines.all[2].handle().registry();
    let (c, old) = (machines.all[2].id(), registry.host(&machines.all[2].id()).map(|host| host.instance));
    let replica = |registry: &Registry| registry.replica_on(ShardId(0), &c).map(|replica| replica.id);
    let before = replica(&registry);
    machines.all[2].stop();
    std::fs::remove_dir_all(&machines.all[2].dir).expect("the disk is gone");
    machines.all[2].start();
    machines
        .agree("the host is admitted with a new disk and new replicas", |registry| {
            registry.is_known()
                && registry.host(&c).map(|host| host.instance) != old
                && replica(registry) > before
        })
        .await;
    machines.have_voters(3).await;
    machines.count(&mail, 1).await;
    // The replaced host votes again, so another one can stop.
    machines.all[0].stop();
    machines.push(&mail).await;
    machines.count(&mail, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_apply_on_every_shard_also_under_a_new_leader() {
    let mut machines = formed().await;
    // There are more queues than shards, so that each shard has some.
    let queues: Vec<QueueName> = (0..4).map(|number| queue(&format!("mail/{number}"))).collect();
    for queue in &queues {
        machines.push(queue).await;
    }
    let set = |attempts| QueueSettings { max_attempts: Some(attempts), ..QueueSettings::default() };
    let last = machines.all[2].session();
    last.call().queues().set_policy("mail/*", Some(&set(3))).await.expect("from any host");
    assert_eq!(
        last.call().queues().policies().expect("may").1,
        [("mail/*".to_owned(), set(3))],
        "the host that was asked knows the policy"
    );
    machines.follow(&queues, 3).await;

    let leader = until("the shard has a leader", async || machines.leader(&queues[0])).await;
    machines.all[leader].stop();
    let left = machines.session();
    until("the policy can be changed without the old leader", || async {
        left.call().queues().set_policy("mail/*", Some(&set(7))).await.ok()
    })
    .await;
    machines.follow(&queues, 7).await;
    left.call().queues().set_policy("mail/*", None).await.expect("is forgotten");
    machines.follow(&queues, 20).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_fires_each_slot_once_although_the_leader_changes() {
    let mut machines = formed().await;
    let (ticks, name) = (queue("ticks"), "tick");
    until("the schedule is set", || async {
        let patch = SchedulePatch {
            cron: Some("@every 1s".into()),
            overlap: Some(OverlapPolicy::Allow),
            ..SchedulePatch::default()
        };
        let (queue, name) = (ticks.clone(), name.to_owned());
        let change = ScheduleChange { queue, name, mode: SetMode::Upsert, etag: None, patch };
        machines.session().call().schedules().set(change).await.ok()
    })
    .await;
    let mut fired = 0;
    for _ in 0..3 {
        fired = machines.fired(&ticks, name, fired + 2).await.counts.fired;
        let Some(at) = machines.leader(&ticks) else { continue };
        machines.all[at].stop();
        fired = machines.fired(&ticks, name, fired + 2).await.counts.fired;
        machines.all[at].start();
    }
    // The schedule is paused, so that nothing changes while we read.
    let info = until("the schedule is paused", || async {
        let session = machines.session();
        let pause = SchedulePause {
            queue: ticks.clone(),
            name: name.to_owned(),
            etag: None,
            paused: true,
            note: String::new(),
            author: String::new(),
        };
        session.call().schedules().pause(pause).await.ok()?;
        session.call().schedules().get(&ticks, name).await.ok().map(|(_, info)| info)
    })
    .await;
    assert_eq!((info.counts.late, info.counts.overlapped, info.counts.refused), (0, 0, 0));
    let (rows, tasks) = until("they are read", || async {
        let session = machines.session();
        let rows = session.call().schedules().history(&ticks, name.to_owned(), 100).await.ok()?;
        let all = TaskListQuery {
            newest_first: false,
            queue: ticks.clone(),
            bounds: ListFilter::default(),
            timing: DueFilter::Any,
            filter: String::new(),
            limit: 1_000,
        };
        let page = session.call().tasks().list(all, "").await.ok()?;
        Some((rows, page.tasks))
    })
    .await;
    let slots: Vec<u64> = rows.iter().rev().map(|row| row.slot.0).collect();
    assert!(slots.len() >= 12, "{slots:?}");
    assert!(
        slots.windows(2).all(|pair| pair[1] == pair[0] + 1_000),
        "each slot once, none missing: {slots:?}"
    );
    assert!(rows.iter().all(|row| matches!(row.fate, ScheduleSlotOutcome::Fired { .. })), "{rows:?}");
    // Each time has created one task, and the task says which time it was.
    let mut said: Vec<&String> = tasks.iter().map(|task| &task.metadata[1].1).collect();
    said.sort();
    said.dedup();
    assert_eq!((tasks.len() as u64, said.len() as u64), (info.counts.fired, info.counts.fired));
}

/// A reserve that is larger than any disk, bytes. So the disk of this host counts as full.
const NO_DISK_HAS: u64 = 1 << 60;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_with_a_full_disk_does_not_lead_while_others_have_space() {
    let machines = formed_with(|config| {
        if config.host.0 == "b" {
            config.sizes.reserve.base = NO_DISK_HAS;
        }
    })
    .await;
    until("the full host leads nothing", || async {
        let replicas = machines.all[1].handle().replicas().await.ok()?;
        replicas.iter().all(|status| !status.leading && status.leader > 0).then_some(())
    })
    .await;
    for name in ["p", "q", "r", "s"] {
        assert_ne!(machines.push(&queue(name)).await, 1, "tasks are accepted by a host with space");
    }
    let warnings = || machines.all[0].handle().warnings().concat();
    until("another host warns", async || warnings().contains("host b: the disk is full")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_meets_a_full_leader_is_made_again_if_the_others_have_space() {
    use z4_host::{Error, Idempotency, Route};

    let machines = formed().await;
    until("the hosts know of each other's space, and the call gets through", async || {
        let mut answers = vec![Ok(()), Err(Error::DiskFull)];
        let attempt = |_| std::future::ready(answers.pop().expect("two are enough"));
        let route = Route::new(z4_types::ShardId(1), Idempotency::Unsafe);
        machines.all[0].handle().router().route(route, attempt).await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_refuses_tasks_if_most_hosts_have_full_disks() {
    let machines = formed_with(|config| {
        if config.host.0 != "a" {
            config.sizes.reserve.base = NO_DISK_HAS;
        }
    })
    .await;
    until("a task is refused, by the host that has room", async || {
        refusal(&machines.all[0]).await.as_deref() == Some(reason::DISK_FULL)
    })
    .await;
}
