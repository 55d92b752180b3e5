//! Hostile and broken clients. In each test, an honest client must not notice the attack.

use std::pin::Pin;
use std::task::{Context, Poll};

use http_body::Frame;
use tonic::body::Body;
use tonic::codegen::{Service as _, http};

use super::*;

/// The time limit for each step of these tests, much longer than a step takes.
const SOON: Duration = Duration::from_secs(30);
/// The size of the largest message that a server accepts, in bytes.
const MESSAGE_BYTES_MAX: u32 = 16 << 20;
const CREATE: &str = "/z4.v1.Tasks/BatchCreateTasks";

/// A request that sends these bytes, and then neither continues nor ends.
struct Stops(Option<Bytes>);

impl http_body::Body for Stops {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.0.take().map_or(Poll::Pending, |bytes| Poll::Ready(Some(Ok(Frame::data(bytes)))))
    }
}

/// Returns the beginning of a message that announces `length` bytes.
fn announcing(length: u32, bytes: &[u8]) -> Bytes {
    [&[0][..], &length.to_be_bytes(), bytes].concat().into()
}

/// Sends a body that no library would send, and returns the status of the answer.
async fn send(z4: &Served, path: &str, body: Body) -> Status {
    let mut request = http::Request::new(body);
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = path.parse().expect("a path");
    let headers = request.headers_mut();
    headers.insert("te", http::HeaderValue::from_static("trailers"));
    headers.insert("content-type", http::HeaderValue::from_static("application/grpc"));
    let mut channel = z4.channel.clone();
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.expect("connects");
    let answer = channel.call(request).await.expect("answers");
    Status::from_header_map(answer.headers()).expect("is refused at once")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_are_announced_but_not_sent_use_no_memory() {
    let z4 = std::sync::Arc::new(Served::start().await);
    let mut attack = tokio::task::JoinSet::new();
    for _ in 0..64 {
        let z4 = std::sync::Arc::clone(&z4);
        let body = Body::new(Stops(Some(announcing(MESSAGE_BYTES_MAX, &[0x0a]))));
        attack.spawn(async move { send(&z4, CREATE, body).await });
    }
    // If the announced lengths counted, three of these calls would use up all memory.
    until("the calls have arrived", async || z4.number("calls").await >= 10).await;
    let large = v1::NewTask { payload: vec![7; 1 << 20].into(), ..Default::default() };
    let request =
        v1::BatchCreateTasksRequest { queue: "mail".into(), tasks: vec![large; 7], ..Default::default() };
    z4.tasks().batch_create_tasks(request).await.expect("there is memory for messages that are really sent");
    // The calls end by themselves.
    while let Some(ended) = tokio::time::timeout(SOON, attack.join_next()).await.expect("each ends") {
        let failure = Failure::from_status(&ended.expect("no panic"));
        assert_eq!(failure.reason, reason::DEADLINE_EXCEEDED, "{failure}");
    }
    z4.until_memory_is_released().await;
    std::sync::Arc::into_inner(z4).expect("nobody else has it").stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_with_millions_of_empty_items_is_refused_before_all_of_it_arrived() {
    let z4 = Served::start().await;
    // Field 2 is a task, here with 0 bytes.
    let items = [0x12, 0].repeat(500_000);
    let begun = Body::new(Stops(Some(announcing(MESSAGE_BYTES_MAX, &items))));
    let status = tokio::time::timeout(SOON, send(&z4, CREATE, begun))
        .await
        .expect("the answer comes before the whole message has arrived");
    let failure = Failure::from_status(&status);
    assert_eq!(
        (status.code(), &*failure.reason),
        (Code::InvalidArgument, reason::BATCH_TOO_LARGE),
        "{failure}"
    );
    assert!(failure.message.contains("too many items"), "{failure}");

    // The limit for a batch is accepted, and one more task is refused for that reason.
    let batch = |count| v1::BatchCreateTasksRequest {
        queue: "mail".into(),
        tasks: vec![v1::NewTask::default(); count],
        ..Default::default()
    };
    z4.tasks().batch_create_tasks(batch(8_192)).await.expect("created");
    refused(
        z4.tasks().batch_create_tasks(batch(8_193)).await,
        Code::InvalidArgument,
        reason::BATCH_TOO_LARGE,
    );
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_message_is_reported_as_the_callers_mistake() {
    let z4 = Served::start().await;
    for path in
        [CREATE, "/z4.v1.Admin/Ping", "/z4.v1.Queues/GetQueueSettings", "/grpc.health.v1.Health/Check"]
    {
        let body = Body::new(Stops(Some(announcing(9, &[0xff; 9]))));
        let status = tokio::time::timeout(SOON, send(&z4, path, body)).await.expect("ends");
        let failure = Failure::from_status(&status);
        assert_eq!(
            (status.code(), &*failure.reason),
            (Code::InvalidArgument, reason::MESSAGE_MALFORMED),
            "{path}"
        );
    }
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_does_not_read_its_answers_is_disconnected_and_others_are_served() {
    z4_testkit::begin_exclusive_test();
    const CALLS: usize = 300;
    let z4 = Served::start().await;
    let large = v1::NewTask { payload: vec![7; 1 << 20].into(), ..Default::default() };
    let request =
        v1::BatchCreateTasksRequest { queue: "mail".into(), tasks: vec![large; 2], ..Default::default() };
    z4.tasks().batch_create_tasks(request).await.expect("created");
    let page = || v1::ListTasksRequest { queue: "mail".into(), ..Default::default() };

    let deaf = Channel::from_shared(format!("http://{}", z4.address)).expect("an address");
    let deaf = TasksClient::new(deaf.initial_stream_window_size(0).connect_lazy());
    let mut attack = tokio::task::JoinSet::new();
    for _ in 0..CALLS {
        let mut deaf = deaf.clone();
        attack.spawn(async move { deaf.list_tasks(page()).await });
    }
    let well = async {
        let mut answered = 0;
        while answered < 20 {
            match z4.tasks().list_tasks(page()).await {
                Ok(listed) => {
                    assert_eq!(listed.into_inner().tasks.len(), 2);
                    answered += 1;
                }
                // This ends when the client that does not read is disconnected.
                Err(status) => assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}"),
            }
        }
    };
    tokio::time::timeout(SOON, well).await.expect("is served");
    // The connection of this client was closed. Otherwise its calls would never end.
    while let Some(ended) = tokio::time::timeout(SOON, attack.join_next()).await.expect("each ends") {
        ended.expect("no panic").expect_err("it has read nothing");
    }
    z4.until_calls(0).await;
    z4.stop().await;
}
