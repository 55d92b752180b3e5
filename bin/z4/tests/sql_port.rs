//! What a server does if its SQL port is taken, or its file of users is wrong.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

fn server(dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_z4"));
    command.args(["server", "--print-ports"]).current_dir(dir).env_clear();
    command.envs([("Z4_PEER_ID", "one"), ("Z4_BOOTSTRAP_CLUSTER", "true")]);
    command.envs(["Z4_SERVICE_PORT", "Z4_PEER_PORT", "Z4_METRICS_PORT"].map(|port| (port, "0")));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

#[tokio::test]
async fn a_host_starts_without_the_default_port_and_says_so() {
    // If this fails, somebody else has the port, which is just as good.
    let _taken = TcpListener::bind("127.0.0.1:3306");
    let dir = tempfile::tempdir().expect("a folder");
    let mut host = server(dir.path()).spawn().expect("starts");
    let line = BufReader::new(host.stdout.take().expect("a pipe")).lines().next();
    let ports: serde_json::Value = serde_json::from_str(&line.expect("a line").expect("text")).expect("JSON");
    let client = z4_client::Client::builder([format!("127.0.0.1:{}", ports["service_port"])]);
    let client = client.timeout(Duration::from_secs(60)).build().expect("a client");
    let (ping, answer) = (client.ping().await, client.sql("SELECT 1", false).await);
    host.kill().expect("is running");
    let log = host.wait_with_output().expect("ends").stderr;
    assert!(ports["sql_port"].is_null());
    assert!(ping.expect("answers").warnings.concat().contains("Z4_SQL_PORT"));
    assert!(String::from_utf8_lossy(&log).contains("Z4_SQL_PORT"));
    assert_eq!(answer.expect("SQL over gRPC still works").rows.len(), 1);
}

#[test]
fn a_host_does_not_start_without_the_port_or_the_users_that_it_was_given() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = taken.local_addr().expect("bound").port().to_string();
    for (variable, value) in [("Z4_SQL_PORT", &*port), ("Z4_SQL_USERS", "missing")] {
        let dir = tempfile::tempdir().expect("a folder");
        let ended = server(dir.path()).env(variable, value).output().expect("runs");
        assert_eq!(ended.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&ended.stderr).contains(variable));
    }
}
