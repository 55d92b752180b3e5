//! Tasks that have to run after others.

use tonic::Code;
use z4_client::{ErrorKind, ListTasks, NewTask, OnDependencyFailure, TaskId, TaskState, Verdict};
use z4_proto::{reason, v1};

use super::{Served, client, refused, task};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_is_delivered_when_the_tasks_it_waits_for_have_ended() {
    let z4 = Served::start().await;
    let client = client(&z4);
    let cut = client.create("video", NewTask::new("cut")).await.expect("created");
    let other = client.create("video", NewTask::new("subtitles")).await.expect("created");
    let after = NewTask::new("publish").after([cut, other]);
    let publish = client.create("video", after).await.expect("created");
    let known = client.get(publish).await.expect("is there");
    assert_eq!((known.state, known.blockers, known.after), (TaskState::Blocked, 2, vec![cut, other]));
    let blocked = ListTasks { queue: "video".into(), state: Some(TaskState::Blocked), ..Default::default() };
    let listed = client.list(blocked).await.expect("a page").items;
    assert_eq!(listed.iter().map(|task| task.id).collect::<Vec<_>>(), [publish]);

    let leased = z4.lease("video", 5, 20).await.expect("leases");
    assert_eq!(leased.len(), 2, "not the third");
    let waiting = z4.lease("video", 5, 20);
    let (next, done) = tokio::join!(waiting, async {
        let words = leased.iter().map(|task| (task.id.parse().expect("an id"), task.token));
        let word = |(id, token): (TaskId, u64)| {
            z4_client::Settlement::new(id, z4_client::LeaseToken(token), Verdict::Ack)
        };
        client.settle(&words.map(word).collect::<Vec<_>>()).await
    });
    done.expect("acked");
    assert_eq!(next.expect("leases")[0].id, publish.to_string());
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn if_a_task_fails_the_tasks_that_wait_for_it_are_cancelled_or_run() {
    let z4 = Served::start().await;
    let client = client(&z4);
    let build = client.create("deploy", NewTask::new("build")).await.expect("created");
    let out = client.create("deploy", NewTask::new("out").after([build])).await.expect("created");
    let behind = client.create("deploy", NewTask::new("tell").after([out])).await.expect("created");
    let clean = NewTask::new("clean").after([build]).on_failure(OnDependencyFailure::Run);
    let clean = client.create("deploy", clean).await.expect("created");
    assert!(client.cancel(&[build]).await.expect("an answer")[0].is_ok());
    for id in [out, behind] {
        let gone = client.get(id).await.expect_err("it is cancelled");
        assert_eq!(gone.kind(), ErrorKind::NotFound, "{gone}");
    }
    assert_eq!(client.get(clean).await.expect("is there").state, TaskState::Due);
    let late = client.create("deploy", NewTask::new("late").after([build])).await.expect_err("is gone");
    assert_eq!((late.kind(), late.reason()), (ErrorKind::Conflict, reason::AFTER_FAILED));
    assert_eq!(late.task(), Some(build));
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_list_of_tasks_to_wait_for_is_checked() {
    let z4 = Served::start().await;
    let id = z4.create("mail", task("x")).await.expect("created");
    let after = |after: Vec<String>| v1::NewTask { after, ..task("y") };
    refused(
        z4.create("mail", after(vec!["no id".into()])).await,
        Code::InvalidArgument,
        reason::TASK_ID_INVALID,
    );
    refused(
        z4.create("mail", after(vec![id.clone(); 10_001])).await,
        Code::InvalidArgument,
        reason::FIELD_INVALID,
    );
    let alone = v1::NewTask { on_failure: 2, ..task("y") };
    refused(z4.create("mail", alone).await, Code::InvalidArgument, reason::FIELD_INVALID);
    let policy = v1::NewTask { on_failure: 9, ..after(vec![id]) };
    refused(z4.create("mail", policy).await, Code::InvalidArgument, reason::FIELD_INVALID);
    z4.stop().await;
}
