//! Renders each page of the dashboard once. How the pages look and behave is tested in a browser, which takes longer.

use std::time::Duration;

use z4_client::{
    Client, KeyPolicy, LeaseOptions, NewBatch, NewTask, QueuePatch, SchedulePatch, TaskId, TaskPatch, Verdict,
};
use z4_proto::etcd::{PutRequest, RequestOp, TxnRequest, request_op};
use z4_proto::v1::{ExportTasksByIdRequest, ImportTasksRequest};
use z4_testkit::{TIMEOUT, http, until};
use z4_types::queue_settings::SETTINGS;

/// Each page, and a text on it that comes from the data. `ID` stands for the id of a dead task.
const PAGES: &[(&str, &str)] = &[
    ("", "shop/mail"),
    ("queues", "shop/mail"),
    ("queue?name=shop/mail", "<figure"),
    ("failures?name=shop/mail", "mailbox is full"),
    ("batches?name=reports", "the yearly report"),
    ("groups?name=shop/mail", "tenant-7"),
    ("consumers?name=reports", "poller-1"),
    ("workers", "poller-1"),
    ("settings?name=shop/mail", "for 4 min"),
    ("search?q=mail", "reminder"),
    ("tasks?queue=shop/mail&state=dead", "mailbox is full"),
    ("task?id=ID", "bill for ann"),
    ("types", "send_bill"),
    ("type?queue=shop/mail&type=send_bill", "mailbox is full"),
    ("events?pattern=shop/*", "mailbox is full"),
    ("users", "key-reader"),
    ("new-user", "key-reader"),
    ("edit-queue?queue=shop/mail&rate=5/s", "z4t queue set shop/mail --rate 5/s<"),
    ("edit-schedule?queue=shop/mail&name=weekly", "@every 7d"),
    ("edit-task?id=ID", "bill for ann"),
    ("copy-task?id=ID", "--type send_bill"),
    ("retry-ticked?id=ID", "send_bill"),
    ("pause-queues?pattern=shop/*", "Pause 1 queue"),
    ("schedules", "@every 7d"),
    ("schedule?queue=shop/mail&name=weekly", "@every 7d"),
    ("keys", "colour"),
    ("key?key=colour", "dark red"),
    ("sql?statement=SELECT+dead_retention_ms+FROM+queues", "240000"),
    ("cluster", "peer1"),
    ("audit", "dead_retention=4m"),
    ("pause-queue?queue=shop/mail", "z4t queue pause shop/mail"),
    ("resume-queue?queue=shop/mail", "z4t queue resume shop/mail"),
    ("purge-queue?queue=shop/mail", "z4t queue purge shop/mail"),
    ("run-task?id=ID", "z4t task run 01"),
    ("reschedule-task?id=ID&time=4+min", "in 4 min"),
    ("retry-task?id=ID", "z4t task redrive 01"),
    ("cancel-task?id=ID", "z4t task cancel 01"),
    ("run-tasks?queue=shop/mail", "1 task"),
    ("retry-tasks?queue=shop/mail", "1 task"),
    ("cancel-tasks?queue=shop/mail&filter=priority%3D128", "2 tasks"),
    ("new-schedule?queue=shop/mail&name=x&cron=17+8+*+*+MON", "08:17"),
    ("pause-schedule?queue=shop/mail&name=weekly", "z4t schedule pause shop/mail weekly"),
    ("resume-schedule?queue=shop/mail&name=weekly", "z4t schedule resume shop/mail weekly"),
    ("run-schedule?queue=shop/mail&name=weekly", "z4t schedule run shop/mail weekly"),
    ("delete-schedule?queue=shop/mail&name=weekly", "z4t schedule delete shop/mail weekly"),
    ("drain-host?host=peer1", "z4t host drain peer1"),
    ("undrain-host?host=peer1", "z4t host undrain peer1"),
];
const QUEUE: &str = "shop/mail";

#[tokio::test]
async fn each_page_shows_its_data() {
    let mut servers = crate::server("env");
    servers.start().await.expect("starts");
    let client = Client::builder(servers.addresses()).timeout(TIMEOUT).build().expect("an address");
    let dead = fill(&client).await.to_string();
    let address = servers[0].metrics.address();
    let get = async |page: &str| {
        let request = format!("GET /{}", page.replace("ID", &dead));
        let (status, html) = http(&address, &request, &[], "").await.expect("an answer");
        assert_eq!(status, 200, "{request}: {html}");
        html
    };

    // The overview comes from a survey, which runs every few seconds.
    until("the overview has the queue", async || get("").await.contains(QUEUE)).await;
    for (page, text) in PAGES {
        let html = get(page).await;
        assert!(html.contains(text), "/{page} lacks {text:?}: {html}");
    }

    let settings = get("settings?name=shop/mail").await;
    assert_eq!(settings.matches("<dt>").count(), SETTINGS.len(), "each setting has a line");
}

#[tokio::test]
async fn a_confirmation_changes_only_what_it_has_shown() {
    let mut servers = crate::server("env");
    servers.start().await.expect("starts");
    let client = Client::builder(servers.addresses()).timeout(TIMEOUT).build().expect("an address");
    let address = servers[0].metrics.address();
    let later = || NewTask::new("old").delay(Duration::from_secs(3_600));

    for page in ["cancel-task", "run-task", "reschedule-task", "cancel-ticked", "run-ticked"] {
        let id = client.create(QUEUE, later()).await.expect("a task");
        let question = format!("{page}?id={id}");
        let form = hidden_fields(&address, &question).await;
        let etag = client.update(id, TaskPatch::new().payload("new")).await.expect("it waits").etag;
        submit(&address, page, &format!("{form}&time=5m")).await;
        assert_eq!(client.get(id).await.expect("exists").etag, etag, "{page}");

        submit(&address, page, &format!("{}&time=5m", hidden_fields(&address, &question).await)).await;
        assert!(!client.get(id).await.is_ok_and(|task| task.etag == etag), "{page}");
    }

    // Imported tasks keep their ids, so they look older than the question.
    let first = client.create("restored", later()).await.expect("a task");
    let request = ExportTasksByIdRequest { ids: vec![first.to_string()] };
    let lines = client.export_tasks_by_id(request).await.expect("exports").lines;
    client.cancel(&[first]).await.expect("a result").remove(0).expect("it waits");
    let shown = client.create("restored", later()).await.expect("a task");
    let form = hidden_fields(&address, "purge-queue?queue=restored").await;
    client
        .import_tasks(ImportTasksRequest { queue: "restored".into(), lines, ..Default::default() })
        .await
        .expect("imports");
    submit(&address, "purge-queue", &form).await;
    assert!(client.get(shown).await.is_err());
    assert_eq!(client.get_queue("restored").await.expect("exists").waiting, 1);
}

/// Returns what a browser would send for the hidden fields of a page. None of their values needs escaping.
async fn hidden_fields(address: &str, page: &str) -> String {
    let (_, html) = http(address, &format!("GET /{page}"), &[], "").await.expect("an answer");
    let fields = html.split(r#"<input type="hidden" name=""#).skip(1);
    let fields = fields.filter_map(|rest| Some(rest.split_once(r#"">"#)?.0.replace(r#"" value=""#, "=")));
    Vec::from_iter(fields).join("&")
}

async fn submit(address: &str, page: &str, form: &str) {
    http(address, &format!("POST /{page}"), &[], form).await.expect("an answer");
}

/// Creates something of everything that the dashboard shows. Returns the id of a dead task.
async fn fill(client: &Client) -> TaskId {
    let settings = QueuePatch::new().events_kept(100).dead_retention(Duration::from_secs(240));
    client.create_queue(QUEUE, settings).await.expect("a queue");
    let weekly = SchedulePatch::new().cron("@every 1w");
    client.create_schedule(QUEUE, "weekly", weekly).await.expect("a schedule");
    let later = NewTask::new("reminder")
        .key("mail", KeyPolicy::Fail)
        .group("tenant-7")
        .delay(Duration::from_secs(3_600));
    client.create(QUEUE, later).await.expect("a task");

    client.open_batch(NewBatch::new("reports").description("the yearly report")).await.expect("a batch");
    client.create("reports", NewTask::new("held")).await.expect("a task");
    let lease = LeaseOptions {
        consumer: "poller-1".into(),
        lease: Some(10 * TIMEOUT),
        ..LeaseOptions::one("reports")
    };
    client.lease(lease).await.expect("it is due");

    let put = PutRequest { key: "colour".into(), value: "dark red".into(), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    client.kv_txn(TxnRequest { success, ..TxnRequest::default() }).await.expect("a key");

    let dead =
        client.create(QUEUE, NewTask::new("bill for ann").task_type("send_bill")).await.expect("a task");
    let leased = client.lease(LeaseOptions::one(QUEUE)).await.expect("it is due");
    let verdict = Verdict::NackDead { reason: "mailbox is full".into() };
    client.settle(&[leased[0].settle(verdict)]).await.expect("settles");
    dead
}
