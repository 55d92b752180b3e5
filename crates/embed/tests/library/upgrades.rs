//! Two builds of a state machine in one cluster.

use z4_embed::{
    CommandContext, HostHandle, JsonMachine, MachineCatalog, PlacementRules, ReplicaFault, TableReader,
    TypedMachine,
};
use z4_testkit::until;
use z4_testkit_hosts::TestHosts;

/// A command is the version that has introduced it, and its answer is the version under which it has run.
struct Build<const VERSION: u32>;

impl<const VERSION: u32> TypedMachine for Build<VERSION> {
    type Command = u32;
    type Answer = u32;
    type Query = ();
    type Reply = ();
    type Event = ();

    fn version() -> u32 {
        VERSION
    }

    fn since(command: &u32) -> u32 {
        *command
    }

    fn apply(&self, context: &mut CommandContext<'_, ()>, command: u32) -> Result<u32, ReplicaFault> {
        let version = context.at.version;
        assert!(command <= version && version <= VERSION);
        context.put("row", &version).map(|()| version)
    }

    fn query(&self, _: &TableReader<'_>, (): ()) -> Result<(), ReplicaFault> {
        Ok(())
    }
}

fn build<const VERSION: u32>() -> MachineCatalog {
    MachineCatalog::new().with("notes", |_| JsonMachine(Build::<VERSION>))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_command_waits_for_all_hosts_and_then_the_old_build_is_refused() {
    let mut hosts = TestHosts::new(3)
        .configure(|config| (config.machines, config.task_shards) = (build::<1>(), 0))
        .form();
    let restart = |hosts: &mut TestHosts, at: usize, machines| {
        hosts[at].stop();
        hosts[at].config.machines = machines;
        hosts[at].start();
    };
    until("the cluster has versions", async || hosts[0].handle().registry().upgrade.current.number > 0).await;
    restart(&mut hosts, 0, build::<2>());
    let first: HostHandle = hosts[0].handle().into();
    let shard = until("there is a shard", async || {
        first.create_shard("notes", "n", PlacementRules::new()).await.map(Some)
    })
    .await;
    let notes = shard.clone().typed::<Build<2>>();

    for leader in [1, 0] {
        until("it leads", async || first.move_leader(shard.id(), &hosts[leader].id()).await.map(Some)).await;
        let refusal = notes.propose(&2).await.expect_err("the others are old").to_string();
        assert!(refusal.contains("needs version 2 of notes"), "{refusal}");
    }
    until("the upgrade has begun", async || first.registry().upgrade_state()).await;
    assert!(first.finish_upgrade().await.is_err());

    for (at, machines) in [(1, build::<2>()), (2, build::<2>()), (1, build::<1>()), (1, build::<2>())] {
        restart(&mut hosts, at, machines);
        assert_eq!(until("it answers", async || notes.propose(&1).await.map(Some)).await.value, 1);
    }
    until("the upgrade finishes", async || first.finish_upgrade().await.map(Some)).await;
    assert_eq!(until("the new command runs", async || notes.propose(&2).await.map(Some)).await.value, 2);

    hosts[2].stop();
    let refusal = z4_host::Host::start_alone(&hosts[2].config.clone().with_machines(build::<1>()), |_| {})
        .err()
        .expect("it is too old")
        .to_string();
    assert!(refusal.contains("needs a build with version 2 of the state machine notes"), "{refusal}");
}
