//! Runs `z4 server` as a process: what signals do to it, and what it tells operators.

use z4_proto::v1;
use z4_proto::v1::admin_client::AdminClient;
use z4_proto::v1::tasks_client::TasksClient;
use z4_testkit::{Servers, Signal, http, until};

struct Server(Servers);

impl Server {
    /// Starts a server through the command `through`, and waits until it is ready.
    async fn start(through: &str) -> Self {
        let mut server = Self(crate::server(through));
        server.0.start().await.expect("starts");
        server.until_shown("/readyz", r#""ready":true"#).await;
        server
    }

    async fn until_shown(&self, path: &str, words: &str) {
        until(&format!("{path} shows {words}"), async || {
            let (_, page) = http(&self.0[0].metrics.address(), &format!("GET {path}"), &[], "").await?;
            anyhow::ensure!(page.contains(words), "it shows {page}");
            Ok(true)
        })
        .await;
    }

    /// Sends signals, expects that the server stops properly, and returns its log.
    fn stop_by(mut self, signals: &[Signal]) -> String {
        signals.iter().for_each(|signal| self.0[0].signal(*signal).expect("it runs"));
        let (status, log) = (self.0[0].wait().expect("stops"), self.0[0].log());
        assert!(status.success() && log.contains("stopped"), "{status}: {log}");
        log
    }
}

#[tokio::test]
async fn a_closing_terminal_stops_the_server_properly() {
    // If the tests run under `nohup`, a child inherits that SIGHUP is ignored. It does not inherit a handler.
    let _handler = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup()).expect("listens");
    let log = Server::start("env").await.stop_by(&[Signal::HUP]);
    assert!(log.contains("SIGHUP"), "{log}");
}

#[tokio::test]
async fn under_nohup_the_server_outlives_its_terminal() {
    let log = Server::start("nohup").await.stop_by(&[Signal::HUP, Signal::TERM]);
    assert!(log.contains("SIGTERM") && !log.contains("SIGHUP"), "{log}");
}

#[tokio::test]
async fn operators_see_tasks_by_queue_calls_by_code_rates_and_votes() {
    let server = Server::start("env").await;
    let address = format!("http://{}", server.0[0].service.address());
    let channel = tonic::transport::Endpoint::from_shared(address).expect("valid").connect_lazy();
    let mut tasks = TasksClient::new(channel.clone());
    for queue in ["mail", "mail", ""] {
        let task = Some(v1::NewTask::default());
        let made = tasks
            .create_task(v1::CreateTaskRequest { queue: queue.into(), task, ..Default::default() })
            .await;
        assert_eq!(made.is_err(), queue.is_empty());
    }
    for line in [
        r#"z4_tasks_pushed_total{queue="mail"} 2"#,
        r#"z4_calls_total{method="/z4.v1.Tasks/CreateTask",code="OK"} 2"#,
        r#"z4_calls_total{method="/z4.v1.Tasks/CreateTask",code="INVALID_ARGUMENT"} 1"#,
    ] {
        server.until_shown("/metrics", line).await;
    }
    server.until_shown("/readyz", r#""disk":"#).await;
    let json = AdminClient::new(channel)
        .diagnostic(v1::DiagnosticRequest {})
        .await
        .expect("answers")
        .into_inner()
        .json;
    let all: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    assert!(all["shards"][0]["vote"].as_u64() > Some(0), "{json}");
    assert!(all["queues"][0].get("per_second").is_some(), "{json}");
}

/// `z4t consume` is such a consumer. If it knew only one host, it would end when that host dies.
#[tokio::test]
async fn a_consumer_that_fails_fast_still_asks_for_the_other_hosts() {
    let server = Server::start("env").await;
    let address = server.0[0].service.address();
    let client = z4_client::Client::builder([address]).fail_fast(true).build().expect("a valid address");
    let _stream = client.pull(z4_client::PullOptions::new("mail")).await.expect("opens");
    server.until_shown("/metrics", r#"method="/z4.v1.Admin/Info",code="OK""#).await;
}
