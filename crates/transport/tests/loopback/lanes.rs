//! Frames arrive in order, urgent ones overtake bulk ones, and lanes reconnect after any failure.

use z4_env::{Frame, PeerNetwork};
use z4_testkit::until;
use z4_transport::{Config, ReceivedFrame, SizeLimits, TrafficLane};

use crate::common::{Node, config, host, start, start_on, start_with};

async fn pair() -> (Node, Node) {
    let (a, b) = (start("a"), start("b"));
    a.dial(&[("b", &b.address)]);
    (a, b)
}

/// Returns a message that contains this number. Its length varies from nothing to much more than a buffer.
fn numbered(number: u32) -> Vec<u8> {
    let len = [0, 1, 100, 5_000, 40_000, 300_000][number as usize % 6];
    [&number.to_le_bytes()[..], &vec![number as u8; len]].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_arrive_whole_and_in_order_on_each_lane() {
    let (a, mut b) = pair().await;
    for number in 0..600 {
        a.send("b", number % 3 == 0, &numbered(number)).await;
    }
    let mut next = [0, 1];
    for _ in 0..600 {
        let (from, ReceivedFrame { lane, body, .. }) = b.next().await;
        assert_eq!(from, host("a"));
        let next = &mut next[usize::from(lane == TrafficLane::Bulk)];
        assert_eq!(body, numbered(*next), "{lane} frame {next}");
        *next += if lane == TrafficLane::Bulk && *next % 3 == 1 {
            1
        } else if lane == TrafficLane::Bulk {
            2
        } else {
            3
        };
    }
    until("all is counted as sent", async || {
        let status = a.status_of("b");
        status.urgent.sent.frames + status.bulk.sent.frames == 600
    })
    .await;
    let (status, incoming) = (a.status_of("b"), b.status_of("a"));
    assert_eq!(status.urgent.sent, incoming.from_urgent.received);
    assert_eq!(status.bulk.sent, incoming.from_bulk.received);
    assert_eq!(status.bulk.connects, 1);
    assert!(incoming.last_contact_ms.is_some() && status.last_contact_ms.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_urgent_frame_passes_a_hundred_megabytes_of_bulk() {
    let (a, mut b) = pair().await;
    let mut port = a.transport.port();
    let sender = std::thread::spawn(move || {
        let mut sent = 0;
        while sent < 200 {
            if port.send(&host("b"), Frame { urgent: false, body: vec![1; 512 << 10] }) {
                sent += 1;
            } else {
                std::thread::yield_now();
            }
        }
    });
    // The handler keeps what it receives, so the bulk lane stops at its memory limit. Not all bulk frames can arrive
    // before the urgent one.
    let mut kept = Vec::new();
    while b.status_of("a").from_bulk.held_bytes < 60 << 20 {
        kept.push(b.next().await);
    }
    a.send("b", true, b"urgent").await;
    loop {
        let (from, arrival) = b.next().await;
        if arrival.lane == TrafficLane::Urgent {
            assert_eq!(&arrival.body[..], b"urgent");
            break;
        }
        kept.push((from, arrival));
    }
    assert!(kept.len() < 130, "bulk stopped at its room of 64 MiB, and {} frames came", kept.len());
    let mut arrived = kept.len();
    drop(kept);
    while arrived < 200 {
        drop(b.next().await);
        arrived += 1;
    }
    sender.join().expect("every frame was taken in the end");
    until("the room is free again", async || b.status_of("a").from_bulk.held_bytes == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_keeps_everything_makes_the_senders_lane_full() {
    let sizes = SizeLimits {
        bulk_room_bytes: 1 << 20,
        bulk_queue_bytes: 1 << 20,
        bulk_frame_bytes: 64 << 10,
        ..SizeLimits::default()
    };
    let small = |name| Config { sizes, ..config(name) };
    let (a, mut b) = (start_with(small("a")), start_with(small("b")));
    a.dial(&[("b", &b.address)]);
    a.connected("b").await;
    let body = vec![0; 60 << 10];
    // We do not know how much the two sockets can hold. Once they are full, the queue fills up and stays full.
    until("the lane is full", async || {
        while a.transport.send(&host("b"), Frame { urgent: false, body: body.clone() }) {}
        b.status_of("a").from_bulk.held_bytes > 900 << 10
    })
    .await;
    assert!(a.status_of("b").bulk.dropped.frames > 0);
    assert!(a.status_of("b").bulk.waiting.bytes <= 1 << 20);
    assert!(b.status_of("a").from_bulk.held_bytes <= 1 << 20);
    drop(b.next().await);
    let before = b.status_of("a").from_bulk.received.frames;
    drop(b.next().await);
    until("room makes the reader go on", async || b.status_of("a").from_bulk.received.frames > before).await;
    assert_eq!(a.status_of("b").bulk.connects, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_restarts_on_its_port_is_found_again() {
    let (a, mut b) = pair().await;
    a.send("b", true, b"before").await;
    assert_eq!(b.body().await, b"before");
    b.transport.shutdown().await;
    until("a has noticed", async || !a.status_of("b").urgent.connected).await;
    let mut b = start_on(config("b"), b.port.clone());
    a.connected("b").await;
    a.send("b", true, b"after").await;
    assert_eq!(b.body().await, b"after");
    let status = a.status_of("b");
    assert!(status.urgent.connects == 2 && status.urgent.failures > 0, "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_address_is_dialled_and_the_old_connection_dropped() {
    let (a, mut b) = pair().await;
    a.send("b", false, b"here").await;
    assert_eq!(b.body().await, b"here");
    let mut elsewhere = start("b");
    a.dial(&[("b", &elsewhere.address)]);
    until("the old lanes end", async || !b.status_of("a").from_bulk.connected).await;
    a.connected("b").await;
    a.send("b", false, b"there").await;
    assert_eq!(elsewhere.body().await, b"there");
    assert_eq!(a.status_of("b").address, elsewhere.address);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_without_a_listener_costs_a_bounded_queue_and_no_time() {
    let gone = start("b");
    let address = gone.address.clone();
    gone.transport.shutdown().await;
    let a = start("a");
    a.dial(&[("b", &address)]);
    let taken = (0..100_000)
        .filter(|_| a.transport.send(&host("b"), Frame { urgent: true, body: vec![0; 1_000] }))
        .count();
    let status = a.status_of("b");
    assert!(taken < 100_000 && status.urgent.dropped.frames > 0, "{taken} taken, {status:?}");
    assert!(status.urgent.waiting.frames <= 8_192 && status.urgent.waiting.bytes <= 8 << 20);
    a.fails("b", "cannot reach").await;
    until("frames that waited for two attempts are dropped", async || {
        a.status_of("b").urgent.waiting.frames == 0
    })
    .await;
    assert!(!a.transport.send(&host("nobody"), Frame { urgent: true, body: Vec::new() }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frame_too_large_for_its_lane_is_dropped_and_the_lane_lives() {
    let (a, mut b) = pair().await;
    assert!(!a.transport.send(&host("b"), Frame { urgent: true, body: vec![0; (1 << 20) + 1] }));
    a.send("b", true, &vec![7; 1 << 20]).await;
    assert_eq!(b.body().await.len(), 1 << 20);
    assert_eq!(a.status_of("b").urgent.dropped.frames, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_sends_what_waits_and_says_goodbye() {
    let mut patient = config("a");
    patient.timing.grace = std::time::Duration::from_secs(20);
    let (a, mut b) = (start_with(patient), start("b"));
    a.dial(&[("b", &b.address)]);
    a.connected("b").await;
    b.dial(&[("a", &a.address)]);
    b.connected("a").await;
    (0..1_000u32).for_each(|number| {
        assert!(a.transport.send(&host("b"), Frame { urgent: false, body: number.to_le_bytes().to_vec() }));
    });
    a.transport.shutdown().await;
    for number in 0..1_000u32 {
        assert_eq!(b.body().await, number.to_le_bytes());
    }
    until("its incoming lanes are closed", async || !b.status_of("a").from_bulk.connected).await;
    until("the goodbye is kept until the next failure", async || b.status_of("a").urgent.failures > 0).await;
    assert!(!b.status_of("a").urgent.connected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_leaves_the_set_loses_its_lanes_but_is_not_told_that_it_was_removed() {
    let (a, b) = pair().await;
    b.dial(&[("a", &a.address)]);
    a.accepted("b").await;
    b.accepted("a").await;
    a.dial(&[]);
    until("what a dialled is closed", async || !b.status_of("a").from_urgent.connected).await;
    assert!(!a.transport.send(&host("b"), Frame { urgent: true, body: Vec::new() }));
    until("what b dialled was closed, too", async || b.status_of("a").urgent.failures > 0).await;
    until("b was told", async || !b.recorder.refused.lock().is_empty()).await;
    assert_eq!(b.recorder.refused.lock()[0].1.reason, z4_transport::RefusalReason::UnknownHost);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lane_ends_when_we_learn_that_it_leads_to_another_disk() {
    let (a, _b) = pair().await;
    a.connected("b").await;

    let refusal =
        z4_transport::HandshakeRefusal::new(z4_transport::RefusalReason::WrongInstance, "b had another disk");
    a.recorder.refuse.lock().insert(host("b"), refusal);
    until("the urgent lane has ended", async || !a.status_of("b").urgent.connected).await;
    until("the bulk lane has ended", async || !a.status_of("b").bulk.connected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_transport_frees_its_port_and_its_lanes() {
    let (a, b) = pair().await;
    a.connected("b").await;
    let port = b.port.clone();
    drop(b);
    until("a has noticed", async || !a.status_of("b").urgent.connected).await;
    drop(port.listen());
}
