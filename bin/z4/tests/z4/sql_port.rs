//! What a server does if its SQL port is taken, and the columns that SQL makes from the settings of queues.

use std::net::TcpListener;
use std::time::Duration;

use z4_client::QueuePatch;
use z4_testkit::TIMEOUT;

use crate::server;

#[tokio::test]
async fn a_host_starts_without_the_default_port_and_says_so() {
    // If this fails, somebody else has the port, which is just as good.
    let _taken = TcpListener::bind("127.0.0.1:3306");
    let mut host = server("env");
    host[0].command.env_remove("Z4_SQL_PORT").arg("--print-ports");
    host.start().await.expect("starts");
    let client = z4_client::Client::builder(host.addresses()).timeout(TIMEOUT).build().expect("a client");
    assert!(client.ping().await.expect("answers").warnings.concat().contains("Z4_SQL_PORT"));
    assert_eq!(client.sql("SELECT 1", false).await.expect("SQL over gRPC still works").rows.len(), 1);

    let log = host[0].log();
    assert!(log.contains("Z4_SQL_PORT"));
    let line = log.lines().find(|line| line.contains("service_port")).expect("it has printed its ports");
    let ports: serde_json::Value = serde_json::from_str(line).expect("JSON");
    assert!(ports["sql_port"].is_null() && ports["service_port"] == host[0].service.number(), "{ports}");
}

#[test]
fn a_host_does_not_start_without_the_port_that_it_was_given() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let host = &mut server("env")[0];
    host.set("Z4_SQL_PORT", taken.local_addr().expect("bound").port().to_string());
    host.start().expect("runs");
    assert_eq!(host.wait().expect("ends").code(), Some(1));
    assert!(host.log().contains("Z4_SQL_PORT"));
}

#[tokio::test]
async fn the_columns_of_settings_keep_their_places_and_units() {
    let mut servers = server("env");
    servers.start().await.expect("starts");
    let client = servers[0].admin_builder().timeout(TIMEOUT).build().expect("an address");
    let limits = QueuePatch::new().rate(0.5, None).group_rate(2.5, None).group_serial(true);
    let settings = limits.retention(Duration::from_secs(7), Some(9)).dead_letter_queue("dead");
    client.create_queue("mail", settings).await.expect("a queue");

    let answer = client.sql("SELECT * FROM queues", false).await.expect("an answer");
    let mut row = String::new();
    for (column, cell) in answer.columns.iter().zip(&answer.rows[0].cells) {
        let value = cell.value.as_deref().map_or("NULL".into(), String::from_utf8_lossy);
        row += &format!(" {}={value}", column.name);
    }
    let expected = "cancelled_total=0 lease_ms=30000 max_attempts=20 default_priority=128 max_backlog=NULL \
        concurrency=NULL rate_per_second=0.5 retry_initial_ms=1000 retry_max_ms=3600000 ttl_ms=NULL \
        retention_ms=7000 retention_count=9 ageing_ms=NULL events_kept=0 group_concurrency=NULL \
        group_rate_per_second=2.5 group_serial=1 pause_note=NULL time_limit_ms=NULL dead_retention_ms=NULL \
        dead_letter_queue=dead";
    assert!(row.contains(expected), "{row}");
}
