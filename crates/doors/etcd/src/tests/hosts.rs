//! Hosts in one process, each with this door.

use z4_port::PortBuilder;
use z4_service::{KEY_STORE, with_keys};
use z4_testkit::until;
use z4_testkit_hosts::{DoorContext, TestHost, TestHosts};
use z4_types::HostId;

use crate::{DOOR, KvMaintenance};

pub(super) type Member = TestHost<KvMaintenance>;

pub(super) struct Cluster {
    pub(super) members: TestHosts<KvMaintenance>,
    /// A host that is not started, and not one of the first members.
    outsider: Option<Member>,
}

impl Cluster {
    /// Forms a cluster, and waits until each member knows the leader of the store.
    pub(super) async fn start(hosts: usize) -> Self {
        Self::form(hosts, |members| members).await
    }

    /// Does the same as [`Cluster::start`] with a cluster secret.
    pub(super) async fn secured(hosts: usize) -> Self {
        Self::form(hosts, TestHosts::secured).await
    }

    async fn form(hosts: usize, prepare: fn(TestHosts<KvMaintenance>) -> TestHosts<KvMaintenance>) -> Self {
        let open = |DoorContext { service, listener }| {
            let mut port = PortBuilder::new(service);
            let upkeep = crate::open(&mut port);
            tokio::spawn(port.serve(listener));
            upkeep
        };
        let mut members = prepare(TestHosts::with_doors(hosts + 1, open)).configure(|config| {
            config.doors.insert(DOOR.to_owned(), config.doors["api"].clone());
            config.task_shards = 1;
            *config = with_keys(config.clone());
        });
        let this = Self { outsider: members.pop(), members: members.form() };
        until("everybody knows the leader", async || {
            this.members.iter().all(|member| leader_of(member).is_some())
        })
        .await;
        this.members.wait_for_preferred_leaders();
        this
    }

    /// Starts a host that waits to be added, and returns its address for other hosts.
    pub(super) fn start_outsider(&mut self) -> String {
        let mut outsider = self.outsider.take().expect("there is one");
        outsider.start();
        let address = outsider.peer.address();
        self.members.push(outsider);
        address
    }

    /// Returns which member leads the store.
    pub(super) async fn leader(&self) -> usize {
        let leads = |member: &Member| member.is_alive() && leader_of(member) == Some(member.id());
        until("the store has a leader", async || self.members.iter().position(leads)).await
    }

    pub(super) fn kill(&mut self, member: usize) {
        self.members[member].kill();
    }

    pub(super) fn stop(self) {
        self.members.stop();
    }
}

/// Returns who leads the store, as far as this member knows.
fn leader_of(member: &Member) -> Option<HostId> {
    member.host().leader(member.host().registry().shard_named(KEY_STORE)?.id)
}
