//! Tests a port with gRPC and plain HTTP, and with careless and malicious clients.

#![expect(clippy::disallowed_methods, reason = "the tests use bare sockets")]

use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::routing::{get, post};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use z4_port::PortBuilder;
use z4_testkit::until;
use z4_testkit_hosts::{DoorContext, TestHost, TestHosts};

/// A test fails after this time. It is much longer than anything here takes.
const SOON: Duration = Duration::from_secs(30);
/// The size of a large answer, bytes.
const LARGE_BYTES: usize = 8 << 20;

struct Served {
    /// What it keeps of the door is the task that serves the port.
    host: TestHost<JoinHandle<()>>,
    address: String,
}

impl Served {
    /// Starts a port with a few routes, and with the services that every port has.
    async fn start(connections: usize) -> Self {
        let open = move |DoorContext { service, listener }| {
            service.pool(z4_service::PoolKind::Connections).resize(connections);
            let mut port = PortBuilder::new(service);
            let routes = Router::new()
                .route("/version", get(async || "1"))
                .route("/length", post(async |body: Bytes| body.len().to_string()))
                .route("/large", get(async || vec![b'x'; LARGE_BYTES]));
            port.add_routes(routes);
            tokio::spawn(port.serve(listener))
        };
        let mut host = TestHosts::with_doors(1, open).remove(0);
        host.start_alone();
        Self { address: host.address(), host }
    }

    async fn stop(mut self) {
        self.host.close_doors();
        until("the port has closed", async || self.host.doors().is_finished()).await;
        self.host.stop();
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(&self.address).await.expect("connects")
    }

    /// Sends bytes over a new connection, and returns everything that the server answers.
    async fn ask(&self, request: &[u8]) -> String {
        let mut stream = self.connect().await;
        // The server may answer before it has read everything.
        drop(stream.write_all(request).await);
        let mut answer = Vec::new();
        drop(timeout(SOON, stream.read_to_end(&mut answer)).await.expect("is answered"));
        String::from_utf8(answer).expect("text")
    }

    fn health(&self) -> HealthClient<Channel> {
        let endpoint = Channel::from_shared(format!("http://{}", self.address)).expect("an address");
        HealthClient::new(endpoint.connect_lazy())
    }
}

fn post_of(length: usize, body: &str) -> Vec<u8> {
    let head = "POST /length HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length:";
    format!("{head} {length}\r\n\r\n{body}").into_bytes()
}

fn get_of(path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").into_bytes()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_port_answers_grpc_and_plain_http() {
    let z4 = Served::start(16).await;
    let known = z4.health().check(HealthCheckRequest::default()).await;
    known.expect("gRPC over HTTP/2 is answered");
    let answer = z4.ask(&get_of("/version")).await;
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("\r\n\r\n1"), "{answer}");
    let answer = z4.ask(&post_of(300_000, &"x".repeat(300_000))).await;
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("\r\n\r\n300000"), "{answer}");
    let answer = z4.ask(&get_of("/nothing")).await;
    assert!(answer.starts_with("HTTP/1.1 404") && answer.contains("gRPC"), "{answer}");

    let mut client = tonic::client::Grpc::new(
        Channel::from_shared(format!("http://{}", z4.address)).expect("an address").connect_lazy(),
    );
    client.ready().await.expect("connects");
    let codec = tonic_prost::ProstCodec::<HealthCheckRequest, HealthCheckRequest>::default();
    let path = "/z4.v9.Tasks/Fly".parse().expect("a path");
    let refused = client.unary(Request::new(HealthCheckRequest::default()), path, codec).await;
    let refused = refused.expect_err("there is no such method");
    assert_eq!(refused.code(), Code::Unimplemented);
    assert!(refused.message().contains("/z4.v9.Tasks/Fly"), "{refused:?}");
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_health_watch_reports_the_shutdown_and_does_not_delay_it() {
    let z4 = Served::start(16).await;
    let mut watch = z4.health().watch(HealthCheckRequest::default()).await.expect("opens").into_inner();
    let mut next_status = async || {
        let message = timeout(SOON, watch.message()).await.expect("the stream does not hang");
        message.expect("no error").map(|message| message.status())
    };
    while next_status().await.expect("a status") != ServingStatus::Serving {}

    z4.host.close_doors();

    assert_eq!(next_status().await, Some(ServingStatus::NotServing));
    assert_eq!(next_status().await, None);
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_calls_can_be_made_at_once_on_one_connection() {
    let z4 = Served::start(16).await;
    let mut calls = tokio::task::JoinSet::new();
    let client = z4.health();
    for _ in 0..1_000 {
        let mut client = client.clone();
        calls.spawn(async move { client.check(HealthCheckRequest::default()).await });
    }
    for answer in calls.join_all().await {
        answer.expect("is answered");
    }
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_requests_that_are_too_large_or_too_slow_are_refused() {
    let z4 = Served::start(16).await;
    let answer = z4.ask(&post_of(17 << 20, "x")).await;
    assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("16777216"), "{answer}");
    // The request announces a longer body than it sends.
    let answer = z4.ask(&post_of(100, "x")).await;
    assert!(answer.starts_with("HTTP/1.1 504") && answer.contains("did not arrive"), "{answer}");
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_without_a_complete_request_make_room_for_others() {
    let z4 = Served::start(2).await;
    let mut idle = z4.connect().await;
    let mut slow = z4.connect().await;
    slow.write_all(b"GET /version HTTP/1.1\r\nhos").await.expect("writes");
    let mut clients = Vec::new();
    for _ in 0..300 {
        clients.push(z4.connect().await);
    }
    for _ in 0..2 {
        let mut client = z4.connect().await;
        client.write_all(b"GET /version HTTP/1.1\r\nhost: localhost\r\n\r\n").await.expect("writes");
        assert_eq!(timeout(SOON, client.read_u8()).await.expect("soon").expect("is answered"), b'H');
        clients.push(client);
    }
    for stream in [&mut idle, &mut slow] {
        let mut rest = Vec::new();
        drop(timeout(SOON, stream.read_to_end(&mut rest)).await.expect("was closed"));
        assert!(rest.is_empty());
    }
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_on_all_connections_do_not_lock_out_other_clients() {
    const CONNECTIONS: usize = 4;
    let z4 = Served::start(CONNECTIONS).await;
    let mut streams = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut client = z4.health();
        let mut watching = client.watch(HealthCheckRequest::default()).await.expect("opens").into_inner();
        watching.message().await.expect("no error").expect("the first status");
        streams.push((client, watching));
    }
    let answered = async { while !z4.ask(&get_of("/version")).await.ends_with("1") {} };
    timeout(SOON, answered).await.expect("gets in");
    for (_, watching) in &mut streams[..CONNECTIONS / 4 * 3] {
        let quiet = timeout(Duration::ZERO, watching.message()).await;
        assert!(!matches!(quiet, Ok(Err(_))), "older streams stay: {quiet:?}");
    }
    drop(streams);
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_do_not_read_plain_answers_lose_their_connections() {
    let z4 = Served::start(64).await;
    let mut deaf = Vec::new();
    for _ in 0..16 {
        let mut stream = z4.connect().await;
        stream.write_all(&get_of("/large")).await.expect("writes");
        deaf.push(stream);
    }
    let read = async {
        loop {
            let answer = z4.ask(&get_of("/large")).await;
            if answer.len() > LARGE_BYTES {
                return;
            }
            assert!(answer.starts_with("HTTP/1.1 429") && answer.contains("retry-after: 1"), "{answer}");
        }
    };
    timeout(SOON, read).await.expect("gets its answer");
    drop(deaf);
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_few_refusals_wait_for_a_client_that_does_not_read_them() {
    const CALLS: usize = 100;
    const WAITING_MAX: usize = 8;
    let z4 = Served::start(16).await;
    for window in [0, 1] {
        let mut builder = h2::client::Builder::new();
        let opening = builder.initial_window_size(window).handshake::<_, Bytes>(z4.connect().await);
        let (mut client, connection) = opening.await.expect("connects");
        let connection = tokio::spawn(connection);

        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..CALLS {
            let request = axum::http::Request::get("http://unknown.example/version").body(());
            client = client.ready().await.expect("the connection stays");
            let (response, _) = client.send_request(request.expect("is valid"), true).expect("sends");
            calls.spawn(async move {
                let mut body = response.await?.into_body();
                while body.data().await.transpose()?.is_some() {}
                Ok::<_, h2::Error>(())
            });
        }
        for _ in WAITING_MAX..CALLS {
            let ended = timeout(SOON, calls.join_next()).await.expect("the server gives up");
            let error = ended.expect("some are left").expect("no panic").expect_err("is reset");
            assert_eq!(error.reason(), Some(h2::Reason::ENHANCE_YOUR_CALM));
        }
        connection.abort();
    }
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_paths_that_exist_are_named_in_the_metrics() {
    let z4 = Served::start(16).await;
    let too_large = String::from_utf8(post_of(17 << 20, "x")).expect("text");
    z4.ask(too_large.replace("/length", "/made-up").as_bytes()).await;
    z4.ask(&get_of("/version")).await;
    let counts = z4.host.handle().calls().all();
    let is_named = |path: &str| counts.iter().any(|(name, ..)| name == path);
    assert_eq!((is_named("/version"), is_named("/made-up")), (true, false));
    z4.stop().await;
}
