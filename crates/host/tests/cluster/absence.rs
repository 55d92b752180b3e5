//! A host returns after the cluster's members have changed. It must catch up, or at least not start a second cluster.

use z4_registry::Registry;
use z4_testkit::{TIMEOUT, until};
use z4_testkit_hosts::TestHosts;

use crate::{Machines, queue};

/// The position of the host that is away. The two before it are the other founders, and the two after it join later.
const ABSENT: usize = 2;

impl Machines {
    async fn with_one_absent() -> Self {
        let mut machines = Self { all: TestHosts::new(5) };
        let peers = Vec::from_iter(machines.all.iter().take(3).map(|host| (host.id(), host.peer.address())));
        for founder in machines.all.iter_mut().take(3) {
            founder.config.initial_peers.clone_from(&peers);
            founder.start();
        }
        machines.have_voters(3).await;
        machines.agree("all are recorded", |registry| registry.hosts.iter().all(|host| host.announced)).await;

        machines.all[ABSENT].stop();
        let (first, absent) = (machines.all[0].handle(), machines.all[ABSENT].id());
        until("it is drained", async || first.drain(&absent).await.is_ok()).await;
        machines
    }

    async fn add(&mut self, at: usize) {
        self.all[at].start();
        let (first, id, address) = (self.all[0].handle(), self.all[at].id(), self.all[at].peer.address());
        until("it is added", async || first.add_peer(id.clone(), address.clone(), TIMEOUT).await.is_ok())
            .await;
    }

    /// Replaces the founders at these positions with the two later hosts, which the absent one is then told to join.
    async fn replace(&mut self, founders: &[usize]) {
        self.add(3).await;
        self.add(4).await;
        for &at in founders {
            let (newcomer, founder) = (self.all[3].handle(), self.all[at].id());
            until("it is removed", async || newcomer.remove_peer(&founder).await == Ok(0)).await;
            if self.all[at].is_alive() {
                self.all[at].stop();
            }
        }
        self.all[ABSENT].config.join = vec![self.all[3].peer.address()];
    }

    /// Waits until the absent host refuses a rescue without the other founders, in these words.
    async fn refuses_rescue(&self, words: &str) {
        let lost = [0, 1].map(|at| self.all[at].id());
        let session = self.all[ABSENT].session();
        until("it refuses a rescue", async || match session.call().recovery().plan_rescue(&lost).await {
            Err(failure) if failure.message.contains(words) => Ok(Some(())),
            other => Err(format!("{other:?}")),
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_at_a_new_address_finds_a_cluster_whose_members_were_all_replaced() {
    let mut machines = Machines::with_one_absent().await;
    machines.replace(&[0, 1]).await;
    let _old = machines.all[ABSENT].change_ports();
    machines.all[ABSENT].start();

    let (absent, address) = (machines.all[ABSENT].id(), machines.all[ABSENT].peer.address());
    let newcomer = machines.all[4].id();
    let is_current = |registry: &Registry| {
        registry.host(&newcomer).is_some()
            && registry.host(&absent).is_some_and(|host| host.address == address)
    };
    machines.agree("it has caught up, and all know its address", is_current).await;
    machines.push(&queue("mail")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_host_learns_that_from_a_member_that_it_has_never_met() {
    let mut machines = Machines::with_one_absent().await;
    machines.replace(&[ABSENT, 0, 1]).await;
    machines.all[ABSENT].start();

    machines.refuses_rescue("was removed from the cluster").await;
    assert_eq!(machines.all[ABSENT].handle().majority_advice(), None);
    let removed = machines.all[ABSENT].handle();
    until("it may erase its data and rejoin", async || removed.is_data_obsolete().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rescue_does_not_overlook_a_survivor_that_joined_while_its_host_was_away() {
    let mut machines = Machines::with_one_absent().await;
    machines.add(3).await;
    let newcomer = machines.all[3].handle();
    until("it votes in every shard", async || {
        let replicas = newcomer.replicas().await.expect("it runs");
        replicas.iter().filter(|status| status.membership.voters.contains(&status.replica)).count() == 3
    })
    .await;
    machines.all[0].kill();
    machines.all[1].kill();
    machines.all[ABSENT].start();

    machines.refuses_rescue(&format!("host {} has newer data", machines.all[3].id())).await;
}
