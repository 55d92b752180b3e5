//! Types, attempts and recent tasks, and the orders and filters that find them.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finished_task_is_found_with_its_type_and_its_attempts() {
    let z4 = Served::new(Served::hosts(1).form().remove(0));
    let metadata = [("user".to_owned(), "u1".to_owned())].into();
    let typed = v1::NewTask { r#type: "receipt".into(), max_attempts: Some(2), metadata, ..task("order 17") };
    let id = z4.create("mail", typed).await.expect("creates");

    let first = z4.lease("mail", 1, 10).await.expect("leases").remove(0);
    assert_eq!((&*first.r#type, first.metadata.len(), first.is_last_attempt), ("receipt", 1, false));
    let stack_trace = format!("top{}bottom", "x".repeat(50_000));
    let nack = v1::Nack {
        reason: "row 7".into(),
        stack_trace,
        delay: Some(PbDuration::default()),
        ..Default::default()
    };
    let verdict = Some(v1::settlement::Verdict::Nack(nack));
    assert!(z4.settle(vec![v1::Settlement { verdict, ..ack(&id, first.token) }]).await.is_empty());
    let second = z4.lease("mail", 1, 10).await.expect("leases").remove(0);
    assert!(second.is_last_attempt);
    z4.settle(vec![v1::Settlement { run_micros: 2_000_000, log: "sent".into(), ..ack(&id, second.token) }])
        .await;

    let done = z4.get(&id).await.expect("is kept by default");
    let [failed, succeeded] = &done.attempts[..] else { panic!("{done:?}") };
    let trace = &failed.stack_trace;
    assert!(trace.starts_with("top") && trace.ends_with("bottom") && trace.len() <= 8 << 10);
    assert_eq!((&*succeeded.log, done.run_time), ("sent", Some(PbDuration { seconds: 2, nanos: 0 })));

    let newer = z4.create("mail", task("other")).await.expect("creates");
    let list = async |filter: &str, order_by: &str| {
        let request = v1::ListTasksRequest {
            queue: "mail".into(),
            include_finished: true,
            filter: filter.into(),
            order_by: order_by.into(),
            ..Default::default()
        };
        let page = z4.tasks().list_tasks(request).await;
        page.map(|page| Vec::from_iter(page.into_inner().tasks.into_iter().map(|task| task.id)))
    };
    for filter in ["type = receipt", "label = u1", "payload:17", &format!("cause = {}", done.cause)] {
        assert_eq!(list(filter, "").await.expect("lists"), [&*id], "{filter}");
    }
    assert_eq!(list("", "deliver_at desc").await.expect("lists"), [&*newer, &*id]);
    assert_eq!(list("", "run_time desc").await.expect("lists"), [&*id, &*newer]);
    refused(list("", "colour").await, Code::InvalidArgument, reason::FIELD_INVALID);
    z4.stop().await;
}
