//! A client cannot set the labels that z4 relies on, however it creates its task.

use z4_service::{LeaseRequest, Session};
use z4_tasks::command::{FollowUp, LeaseVerdict, NewTask, Settlement};
use z4_tasks::outcome::LeasedTask;
use z4_tasks::{SourceRow, SourceRowId};
use z4_testkit::TIMEOUT;
use z4_types::{DurationMs, labels};

use super::{deadline, on_a_host, push, queue};

fn forged() -> NewTask {
    let metadata = [labels::MOVED_TO, labels::DEAD_WEBHOOK_ID].map(|name| (name.to_owned(), "x".to_owned()));
    NewTask { metadata: metadata.into(), ..NewTask::default() }
}

async fn lease_without_labels(session: &Session) -> LeasedTask {
    let lease = LeaseRequest { wait: TIMEOUT / 2, ..LeaseRequest::new(queue("mail")) };
    let task = session.call_until(deadline()).tasks().lease(lease).await.expect("answers").remove(0);
    assert_eq!(task.body.metadata.to_vec(), []);
    task.pick
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_labels_are_dropped() {
    on_a_host(async |session| {
        push(session, "mail", forged()).await;
        let lease = lease_without_labels(session).await;

        let follow_ups = vec![FollowUp { queue: queue("mail"), task: forged() }];
        let ack =
            Settlement::new(lease.id, lease.token, LeaseVerdict::AckThen { result: "".into(), follow_ups });
        session.call_until(deadline()).tasks().settle(vec![ack]).await.expect("answers");
        lease_without_labels(session).await;

        let row = SourceRow { id: SourceRowId { number: 1, tag: 1 }, queue: queue("mail"), task: forged() };
        assert_eq!(session.admit_outbox_row(row, DurationMs(0)).expect("is admitted").task.metadata, []);
    })
    .await;
}
