//! The leader's driver hangs. Clients that know no other host are served all the same, and the host is named.

use std::time::Duration;

use tokio::time::timeout;
use z4_client::NewTask;
use z4_proto::v1::{self, tasks_client::TasksClient};
use z4_server_sim::world::simulated_test;
use z4_service::{Deadline, LeaseRequest};
use z4_testkit::{TIMEOUT, until};
use z4_types::{ErrorKind, QueueName};

use super::consumers::{connect, draining, end_of};
use super::machines::{Cluster, NAMES};

#[test]
fn p17_a_host_that_hangs_passes_its_calls_on_and_is_named() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let later = cluster
            .client(0)
            .create("mail", NewTask::new("later").delay(10 * TIMEOUT))
            .await
            .expect("is created");
        let mut stream = draining(&cluster, "mail").await;
        let sick = cluster.leader("mail").await;
        let other = (sick + 1) % NAMES.len();

        // One long poll waits on the leader itself, and one was forwarded to it.
        let polls = [sick, other].map(|at| {
            let session = cluster.machines[at].session();
            let lease =
                LeaseRequest { wait: TIMEOUT, ..LeaseRequest::new(QueueName::new("mail").expect("a name")) };
            let deadline = Deadline::of(Some(TIMEOUT), Duration::from_secs(60));
            tokio::spawn(async move { session.call_until(deadline).tasks().lease(lease).await })
        });
        cluster.machines[sick].hang().await;
        assert_eq!(end_of(&mut stream).await.kind, ErrorKind::Unavailable);

        let mut plain = TasksClient::new(connect(&cluster, sick).await);
        for _ in &polls {
            let push = v1::CreateTaskRequest {
                queue: "mail".into(),
                task: Some(v1::NewTask::default()),
                ..Default::default()
            };
            plain.create_task(push).await.expect("is passed on");
        }
        for poll in polls {
            let leased = timeout(TIMEOUT, poll).await.expect("ends").expect("no panic");
            assert_eq!(leased.expect("goes on at the next leader").len(), 1);
        }
        let stale = v1::GetTaskRequest { id: later.to_string(), stale: true, ..Default::default() };
        plain.get_task(stale).await.expect("another replica answers");

        // Its own replica of the registry applies nothing, but calls need the newest users and buckets.
        let [sick_host, other_host] = [sick, other].map(|at| cluster.machines[at].handle());
        other_host.invite("127.0.0.1:1", false).await.expect("the others have a majority");
        until("the sick host knows the change", async || !sick_host.registry().invited.is_empty()).await;

        assert!(!sick_host.is_ready());
        for at in [sick, other] {
            let is_named = async || {
                let shards = cluster.client(at).list_shards().await.expect("answers");
                z4_proto::impairment(&shards, NAMES[sick]).is_some()
                    && z4_proto::failures_tolerated(&shards) == 0
            };
            until("the host is named, and does not count", is_named).await;
        }
        let asked = cluster.client(sick).can_stop(v1::CanStopRequest { host: NAMES[other].into() }).await;
        assert!(!asked.expect("answers").needed_by.is_empty());

        let plan = cluster.machines[other].session().call().recovery().plan_restore(true).await.map(drop);
        assert!(plan.expect_err("would hang").to_string().contains("is impaired"));

        cluster.machines[sick].resume();
        let is_well = |host: &z4_host::HostHandle| host.is_ready() && host.impaired_hosts().is_empty();
        until("all is well again", async || {
            cluster.machines.iter().all(|machine| is_well(&machine.handle()))
        })
        .await;
    });
}
