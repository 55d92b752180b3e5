//! What a server does if its SQL port is taken.

use std::net::TcpListener;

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
