//! Runs `z4 server` as a process: what signals do to it, and what it tells operators.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::{interval, timeout};
use z4_proto::v1;
use z4_proto::v1::admin_client::AdminClient;
use z4_proto::v1::tasks_client::TasksClient;

/// A test fails after this time. It normally takes a second.
const PATIENCE: Duration = Duration::from_secs(60);

struct Server {
    child: Child,
    ports: serde_json::Value,
    _dir: tempfile::TempDir,
}

impl Server {
    /// Starts a server through the command `through`, and waits until it is ready.
    async fn start(through: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut child = Command::new(through)
            .args([env!("CARGO_BIN_EXE_z4"), "server", "--peer-id", "a", "--print-ports"])
            .envs(["SERVICE", "PEER", "METRICS", "SQL"].map(|port| (format!("Z4_{port}_PORT"), "0")))
            .env("Z4_BOOTSTRAP_CLUSTER", "true")
            .current_dir(&dir)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("starts");
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().expect("piped")).read_line(&mut line).await.expect("reads");
        let server = Self { child, ports: serde_json::from_str(&line).expect("the ports"), _dir: dir };
        server.until_shown("/readyz", r#""ready":true"#).await;
        server
    }

    async fn until_shown(&self, path: &str, words: &str) {
        let (mut page, mut ticks) = (String::new(), interval(Duration::from_millis(20)));
        let shown = timeout(PATIENCE, async {
            while !page.contains(words) {
                ticks.tick().await;
                let address = format!("127.0.0.1:{}", self.ports["metrics_port"]);
                let mut stream = TcpStream::connect(address).await.expect("the server runs");
                stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.expect("sends");
                page.clear();
                stream.read_to_string(&mut page).await.expect("reads");
            }
        });
        assert!(shown.await.is_ok(), "{path} does not show {words}: {page}");
    }

    /// Sends signals, expects that the server stops properly, and returns its log.
    async fn stop_by(self, signals: &[&str]) -> String {
        let id = self.child.id().expect("it runs");
        for signal in signals {
            Command::new("sh").args(["-c", &format!("kill -{signal} {id}")]).status().await.expect("sends");
        }
        let output = timeout(PATIENCE, self.child.wait_with_output()).await.expect("stops").expect("reads");
        let log = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success() && log.contains("stopped"), "{}: {log}", output.status);
        log
    }
}

#[tokio::test]
async fn a_closing_terminal_stops_the_server_properly() {
    // If the tests run under `nohup`, a child inherits that SIGHUP is ignored. It does not inherit a handler.
    let _handler = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup()).expect("listens");
    let log = Server::start("env").await.stop_by(&["HUP"]).await;
    assert!(log.contains("SIGHUP"), "{log}");
}

#[tokio::test]
async fn under_nohup_the_server_outlives_its_terminal() {
    let log = Server::start("nohup").await.stop_by(&["HUP", "TERM"]).await;
    assert!(log.contains("SIGTERM") && !log.contains("SIGHUP"), "{log}");
}

#[tokio::test]
async fn operators_see_tasks_by_queue_calls_by_code_rates_and_votes() {
    let server = Server::start("env").await;
    let address = format!("http://127.0.0.1:{}", server.ports["service_port"]);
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
    let address = format!("127.0.0.1:{}", server.ports["service_port"]);
    let client = z4_client::Client::builder([address]).fail_fast(true).build().expect("a valid address");
    let _stream = client.pull(z4_client::Pull::new("mail")).await.expect("opens");
    server.until_shown("/metrics", r#"method="/z4.v1.Admin/Info",code="OK""#).await;
}
