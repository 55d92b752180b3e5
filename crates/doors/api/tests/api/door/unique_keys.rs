//! Tasks with keys: what happens if a key is taken, and how to name a task by its key.

use std::time::Duration;

use tonic::Code;
use z4_client::{Error, ErrorKind, KeyPolicy, NewTask, Obstacle};
use z4_proto::status::FailureExt as _;
use z4_proto::v1::settlement::Verdict;
use z4_proto::{reason, v1};

use super::{Served, ack, client, refused, task};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_open_task_has_a_key_and_the_policy_of_the_next_one_decides() {
    let z4 = Served::start().await;
    let client = client(&z4);
    let with = |policy| NewTask::new("two").key("k", policy).delay(2 * MINUTE);
    let first = client.make("mail", NewTask::new("one").key("k", KeyPolicy::Fail).delay(MINUTE)).await;
    let first = first.expect("the key is free");
    assert!(!first.existed);

    let taken = client.make("mail", with(KeyPolicy::Fail)).await.expect_err("the key is taken");
    assert_eq!((taken.kind(), taken.reason()), (ErrorKind::AlreadyExists, reason::KEY_TAKEN));
    assert_eq!(taken.task(), Some(first.id), "who has it");
    let kept = client.make("mail", with(KeyPolicy::Keep)).await.expect("an answer");
    assert_eq!((kept.id, kept.existed), (first.id, true));
    assert_eq!(client.get(first.id).await.expect("is there").payload, "one");
    let pushed = client.make("mail", with(KeyPolicy::Debounce)).await.expect("an answer");
    assert_eq!((pushed.id, pushed.existed), (first.id, true));
    let known = client.get_by_key("mail", "k").await.expect("is there");
    assert_eq!((known.id, known.key.as_deref()), (first.id, Some("k")));
    assert_eq!(known.payload, "two");
    let other = client.make("mail", NewTask::new("now").key("k", KeyPolicy::Replace)).await.expect("made");
    assert!(other.id != first.id && !other.existed);

    let leased = z4.lease("mail", 1, 20).await.expect("leases").remove(0);
    assert_eq!((leased.id, leased.key.as_str()), (other.id.to_string(), "k"));
    let held = client.make("mail", with(KeyPolicy::Replace)).await.expect_err("it is leased");
    assert_eq!((held.reason(), held.task()), (reason::KEY_TAKEN, Some(other.id)));
    let keys = ["k".to_owned(), "none".to_owned()];
    let results = client.cancel_by_key("mail", &keys).await.expect("an answer");
    assert!(results[0].is_ok());
    assert_eq!(results[1].as_ref().map_err(|error| error.reason()), Err(reason::TASK_NOT_FOUND));
    let gone = client.get_by_key("mail", "k").await.expect_err("it was cancelled");
    assert_eq!((gone.kind(), gone.reason()), (ErrorKind::NotFound, reason::TASK_NOT_FOUND));
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_coalesce_one_task_runs_and_one_waits() {
    let z4 = Served::start().await;
    let client = client(&z4);
    let push = async |text: &str| {
        let task = NewTask::new(text.to_owned()).key("doc", KeyPolicy::Coalesce);
        client.make("index", task).await.expect("is never refused")
    };
    let first = push("one").await;
    let runs = z4.lease("index", 1, 20).await.expect("leases").remove(0);
    let (second, third) = (push("two").await, push("three").await);
    assert!(second.id != first.id && !second.existed);
    assert_eq!((third.id, third.existed), (second.id, true));
    let waits = client.explain(second.id).await.expect("is there");
    assert_eq!((waits.obstacle(), &waits.blockers[..]), (Obstacle::Blocked, &[first.id.to_string()][..]));
    assert!(z4.settle(vec![ack(&runs.id, runs.token)]).await.is_empty());
    let runs = z4.lease("index", 1, 20).await.expect("leases").remove(0);
    assert_eq!((runs.id, &runs.payload[..]), (second.id.to_string(), &b"three"[..]));

    let after = NewTask::new("x").key("doc", KeyPolicy::Coalesce).after([first.id]);
    let refused = client.make("index", after).await.expect_err("a task with this key is already waiting");
    assert_eq!(refused.kind(), ErrorKind::Invalid);
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_can_be_explained_run_and_redriven_by_key() {
    let z4 = Served::start().await;
    let client = client(&z4);
    let keyed = NewTask::new("x").key("k", KeyPolicy::Fail).delay(MINUTE);
    let id = client.create("mail", keyed).await.expect("the key is free");
    let explained = async || client.explain_by_key("mail", "k").await.expect("is there");
    let said = explained().await;
    assert_eq!((said.obstacle(), said.task), (Obstacle::NotDue, id.to_string()));

    let keys = ["none".to_owned(), "k".to_owned()];
    let not_found = |result: &Result<(), Error>| {
        assert_eq!(result.as_ref().map_err(Error::reason), Err(reason::TASK_NOT_FOUND));
    };
    let ran = client.run_by_key("mail", &keys).await.expect("an answer");
    not_found(&ran[0]);
    assert_eq!((&ran[1], explained().await.obstacle()), (&Ok(()), Obstacle::NoConsumer));
    let early = client.redrive_by_key("mail", &keys[1..], None).await.expect("an answer");
    assert_eq!(early[0].as_ref().map_err(Error::reason), Err(reason::TASK_STATE), "it is not dead");

    let leased = z4.lease("mail", 1, 20).await.expect("leases").remove(0);
    let nack = v1::Nack { dead: true, ..Default::default() };
    let word = v1::Settlement { verdict: Some(Verdict::Nack(nack)), ..ack(&leased.id, leased.token) };
    assert!(z4.settle(vec![word]).await.is_empty());
    assert_eq!(explained().await.obstacle(), Obstacle::Dead);
    let redriven = client.redrive_by_key("mail", &keys, Some(0.001)).await.expect("an answer");
    not_found(&redriven[0]);
    assert_eq!((&redriven[1], explained().await.obstacle()), (&Ok(()), Obstacle::NotDue), "the rate holds");

    let unknown = client.explain_by_key("mail", "none").await.expect_err("there is none");
    assert_eq!((unknown.kind(), unknown.reason()), (ErrorKind::NotFound, reason::TASK_NOT_FOUND));
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_names_tasks_either_by_id_or_by_key() {
    let z4 = Served::start().await;
    let mut api = z4.tasks();
    let (ids, queue, keys) = (vec!["x".to_owned()], "mail".to_owned(), vec!["k".to_owned()]);
    let (id, key) = ("x".to_owned(), "k".to_owned());
    let wrong = (Code::InvalidArgument, reason::FIELD_INVALID);
    let explain = v1::ExplainTaskRequest { id, queue: queue.clone(), key };
    refused(api.explain_task(explain).await, wrong.0, wrong.1);
    let keyless = v1::ExplainTaskRequest { queue: queue.clone(), ..Default::default() };
    refused(api.explain_task(keyless).await, wrong.0, wrong.1);

    let run = v1::RunTasksRequest { queue: queue.clone(), keys: keys.clone(), ..Default::default() };
    refused(api.run_tasks(v1::RunTasksRequest { ids: ids.clone(), ..run.clone() }).await, wrong.0, wrong.1);
    refused(api.run_tasks(v1::RunTasksRequest { etags: ids.clone(), ..run.clone() }).await, wrong.0, wrong.1);
    let selection = Some(v1::Selection { queue: queue.clone(), ..Default::default() });
    refused(api.run_tasks(v1::RunTasksRequest { selection, ..run.clone() }).await, wrong.0, wrong.1);
    let none = v1::RunTasksRequest { keys: Vec::new(), ..run.clone() };
    refused(api.run_tasks(none).await, wrong.0, reason::BATCH_EMPTY);
    let long = v1::RunTasksRequest { keys: vec!["k".repeat(256)], ..run };
    refused(api.run_tasks(long).await, wrong.0, wrong.1);

    let redrive = v1::RedriveTasksRequest { queue, keys, ..Default::default() };
    refused(api.redrive_tasks(v1::RedriveTasksRequest { ids, ..redrive.clone() }).await, wrong.0, wrong.1);
    let delays = vec![z4_proto::Duration { seconds: 1, nanos: 0 }];
    refused(api.redrive_tasks(v1::RedriveTasksRequest { delays, ..redrive }).await, wrong.0, wrong.1);
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_key_fields_of_a_new_task_are_checked() {
    let z4 = Served::start().await;
    let check = async |task: v1::NewTask, field: &str| {
        let status = z4.create("mail", task).await.expect_err("is refused");
        assert_eq!(z4_types::Failure::from_status(&status).field.as_deref(), Some(field));
    };
    let keyed = |key: &str| v1::NewTask { key: key.into(), ..task("x") };
    check(keyed(&"k".repeat(256)), "task.key").await;
    check(v1::NewTask { key_policy: 2, ..task("x") }, "task.key_policy").await;
    check(v1::NewTask { key_policy: 99, ..keyed("k") }, "task.key_policy").await;
    let window = Some(z4_proto::Duration { seconds: 1, nanos: 0 });
    check(v1::NewTask { key_window: window, ..task("x") }, "task.key_window").await;
    let both = v1::GetTaskRequest { id: "x".into(), queue: "mail".into(), key: "k".into(), stale: false };
    let mut api = z4.tasks();
    refused(api.get_task(both).await, Code::InvalidArgument, reason::FIELD_INVALID);
    let batch = v1::BatchCreateTasksRequest {
        queue: "mail".into(),
        tasks: vec![keyed("k"), keyed("k"), v1::NewTask { key_policy: 2, ..keyed("k") }],
        request_id: String::new(),
    };
    let reply = api.batch_create_tasks(batch).await.expect("an answer").into_inner();
    assert_eq!((reply.errors.len(), reply.errors[0].index, &reply.existed[..]), (1, 1, &[2][..]));
    let metadata = reply.errors[0].failure.as_ref().expect("a failure").metadata.clone();
    assert_eq!(metadata.get("taskId"), Some(&reply.ids[0]));
    z4.stop().await;
}
