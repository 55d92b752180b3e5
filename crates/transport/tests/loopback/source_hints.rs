//! Tests dialling a host at the address from which it has connected, while its name does not resolve.

use std::assert_matches;
use std::sync::Arc;

use z4_testkit::{ReservedPort, TIMEOUT};
use z4_transport::{Config, Error};

use crate::common::{Node, config, host, start, start_on, start_with};

/// Returns an address that DNS does not know, with the port of `address`.
fn unknown_name(address: &str) -> String {
    format!("b.invalid:{}", address.rsplit_once(':').expect("has a port").1)
}

fn advertising(name: &str, address: &str) -> Config {
    let mut config = config(name);
    config.identity.address = address.to_owned();
    config
}

/// Connects `b` to `a`, and waits until `a` is reading from it.
async fn call_in(a: &mut Node, b: &Node) {
    b.dial(&[("a", &a.address)]);
    b.send("a", true, b"hello").await;
    a.body().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lanes_calls_and_questions_reach_a_host_that_has_connected() {
    let port = Arc::new(ReservedPort::reserve());
    let address = unknown_name(&port.address());
    let (mut a, b) = (start("a"), start_on(advertising("b", &address), port));
    a.dial(&[("b", &address)]);
    call_in(&mut a, &b).await;

    a.connected("b").await;
    a.transport.call(&host("b"), &address, b"call").await.expect("b answers");
    a.transport.ask(&address, Some(&host("b")), "ask".into(), TIMEOUT).await.expect("b answers");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_else_is_accepted_at_a_hint_and_the_error_is_that_of_the_name() {
    let mut other_disk = config("b");
    other_disk.identity.instance = 2;
    for mut bystander in [config("c"), other_disk] {
        // As behind NAT, the source address of b with its advertised port leads to another process.
        let port = Arc::new(ReservedPort::reserve());
        let address = unknown_name(&port.address());
        bystander.identity.address.clone_from(&address);
        let _bystander = start_on(bystander, port);
        let (mut a, b) = (start("a"), start_with(advertising("b", &address)));
        call_in(&mut a, &b).await;

        let answer = a.transport.ask(&address, Some(&host("b")), "ask".into(), TIMEOUT).await;
        assert_matches!(answer, Err(Error::Unresolved { .. }));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_question_from_a_stranger_leaves_no_hint() {
    let port = Arc::new(ReservedPort::reserve());
    let address = unknown_name(&port.address());
    let (a, b) = (start("a"), start_on(advertising("b", &address), port));
    b.transport.ask(&a.address, None, "ask".into(), TIMEOUT).await.expect("a answers");

    let answer = a.transport.ask(&address, Some(&host("b")), "ask".into(), TIMEOUT).await;
    assert_matches!(answer, Err(Error::Unresolved { .. }));
}
