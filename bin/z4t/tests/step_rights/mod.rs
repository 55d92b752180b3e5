//! The rights for follow-ups, dead letters, batches and predecessors, as in the tables of ADR-0057 and ADR-0058.

use std::collections::BTreeMap;
use std::fmt::Debug;

use z4_client::{
    Client, Error, ErrorKind, FollowUp, Grant, LeaseOptions, NewBatch, NewTask, QueuePatch, Target, Task,
    Verdict, target,
};
use z4_testkit::until;
use z4_types::{labels, reason};

use crate::{ADMIN, Cluster};

impl Cluster {
    /// Returns the client of a new user with just these rights, each of which is written as `VERB:QUEUE`.
    async fn with_rights(&self, rights: &[&str]) -> Client {
        let mut verbs = BTreeMap::<&str, Vec<String>>::new();
        for right in rights.iter().chain(&["read:unrelated"]) {
            let (verb, queue) = right.split_once(':').expect("a right");
            verbs.entry(queue).or_default().push(verb.into());
        }
        let grants = verbs.into_iter().map(|(queue, verbs)| Grant {
            target: Some(Target { kind: Some(target::Kind::Queues(queue.into())), ..Target::default() }),
            verbs,
        });

        let name = format!("u{}", &z4_client::request_id()[..12]);
        self.0[0].patient_admin().create_role(&name, grants.collect()).await.expect("a role");
        let login = self.user(&format!("{name} --role {name}"));
        Client::from_url(login.trim_start_matches("--url ")).expect("a URL")
    }

    /// Checks that `call` is denied without any one of `rights`, and returns its answer with all of them.
    async fn needs<T: Debug>(&self, rights: &[&str], call: impl AsyncFn(Client) -> Result<T, Error>) -> T {
        for missing in rights {
            let others = Vec::from_iter(rights.iter().copied().filter(|right| right != missing));
            let error = call(self.with_rights(&others).await).await.expect_err(missing);
            assert_eq!(error.kind(), ErrorKind::Denied, "without {missing}: {error}");
        }
        call(self.with_rights(rights).await).await.expect("these rights are enough")
    }
}

/// Settles the next task of a queue.
async fn work(client: &Client, queue: &str, verdict: Verdict) -> Result<Task, Error> {
    let task = until("a task is due", async || {
        client.lease(LeaseOptions::one(queue)).await.map(|mut all| all.pop())
    })
    .await;
    client.settle(&[task.settle(verdict)]).await?.remove(0).map(|()| task)
}

#[tokio::test]
async fn follow_ups_and_results_need_rights_on_the_other_queue() {
    let z4 = Cluster::start().await;
    let admin = z4.0[0].patient_admin();
    let charge = admin.create("charge", NewTask::new("")).await.expect("a task");
    let ship = admin.create("ship", NewTask::new("").after([charge])).await.expect("a task");

    let ack =
        Verdict::AckThen { result: "paid".into(), follow_ups: vec![FollowUp::new("mail", NewTask::new(""))] };
    let refused = work(&z4.with_rights(&["consume:charge"]).await, "charge", ack.clone()).await;
    assert_eq!(refused.expect_err("it may not push").reason(), reason::FOLLOW_UPS_REFUSED);
    assert_eq!(admin.get(charge).await.expect("it is open").failures, 1);
    work(&z4.with_rights(&["consume:charge", "push:mail"]).await, "charge", ack).await.expect("acked");

    let before = z4.needs(&["consume:ship", "read:charge"], async |user| user.predecessors(ship).await).await;
    assert_eq!((before[0].result_hidden, before[0].result.len()), (true, 0));
    for right in ["consume:charge", "read-payloads:charge"] {
        let before = z4
            .with_rights(&["consume:ship", "read:charge", right])
            .await
            .predecessors(ship)
            .await
            .expect("a list");
        assert_eq!(before[0].result, "paid");
    }
}

#[tokio::test]
async fn a_dead_letter_queue_is_no_way_to_read_or_fill_another_queue() {
    let z4 = Cluster::start().await;
    let admin = z4.0[0].patient_admin();
    admin.create("mail", NewTask::new("")).await.expect("a task");
    let set =
        async |user: Client| user.update_queue("mail", QueuePatch::new().dead_letter_queue("dead")).await;
    z4.needs(&["configure:mail", "read-payloads:mail", "push:dead"], set).await;

    work(&admin, "mail", Verdict::NackDead { reason: "no".into() }).await.expect("it dies");
    let letter = work(&admin, "dead", Verdict::Unstarted).await.expect("it has moved");
    let send_back = async |user: Client| user.send_back(&[letter.id]).await?.remove(0);
    assert_eq!(z4.needs(&["change:dead", "read-payloads:dead", "push:mail"], send_back).await, "mail");
    assert!(z4.run(&format!("{ADMIN} audit"), 0).contains("send back 1 task"));

    let forged = NewTask::new("").metadata(labels::DEAD_QUEUE, "mail");
    z4.needs(&["push:dead", "push:mail"], async |user| user.create("dead", forged.clone()).await).await;
}

#[tokio::test]
async fn follow_ups_can_overdraw_a_quota_and_their_task_does_not_die_of_it() {
    let z4 = Cluster::start().await;
    let admin = z4.0[0].patient_admin();
    let login = z4.user("worker --role producer --role consumer --pushes-per-second 1");
    let worker = Client::from_url(login.trim_start_matches("--url ")).expect("a URL");

    for (count, is_accepted) in [(30, true), (500, true), (1, false)] {
        let id = admin.create("charge", NewTask::new("").max_attempts(1)).await.expect("a task");
        let follow_ups = vec![FollowUp::new("mail", NewTask::new("")); count];
        let acked = work(&worker, "charge", Verdict::AckThen { result: "".into(), follow_ups }).await;
        assert_eq!(acked.is_ok(), is_accepted, "{count}: {acked:?}");
        assert_eq!(admin.get(id).await.expect("it is kept").failures, 0);
    }
}

#[tokio::test]
async fn a_batch_needs_rights_on_its_home_and_on_the_queues_that_it_changes() {
    let z4 = Cluster::start().await;
    let new = NewBatch::new("home").task("parts", NewTask::new("")).on_end("ended", NewTask::new(""));
    let id = z4
        .needs(&["push:home", "push:parts", "push:ended"], async |user| user.open_batch(new.clone()).await)
        .await;
    z4.needs(&["consume:home", "push:parts"], async |user| {
        user.create("parts", NewTask::new("").batch(id)).await
    })
    .await;

    let batch = z4.needs(&["read:home"], async |user| user.get_batch(id).await).await;
    assert_eq!(batch.queues, ["home"], "the names of other queues are hidden");
    z4.needs(&["read:home"], async |user| user.list_batches("home", false, "").await).await;
    z4.needs(&["push:home"], async |user| user.close_batch(id).await).await;
    z4.needs(&["change:home", "change:parts"], async |user| user.retry_batch(id).await).await;
    z4.needs(&["change:home", "change:parts"], async |user| user.cancel_batch(id).await).await;
}
