//! Attacks on the peer port by a host that is not a member. It knows the cluster id, because every handshake
//! contains it.

#![expect(clippy::disallowed_methods, reason = "the tests use bare sockets")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use z4_env::{Clock, Frame, RealClock};
use z4_testkit::until;
use z4_transport::{
    BoxedFuture, ConnectionPurpose, HandshakeRefusal, HostIdentity, PeerHandler, ReceivedFrame,
    RefusalReason, Transport,
};
use z4_types::{ClusterId, HostId};

use crate::{Machines, formed, queue};

/// The highest term that is accepted. After it, no further election would be possible. Messages with higher terms
/// are refused.
const LAST_TERM: u64 = (1 << 62) - 1;
/// Without an attack, a cluster does not reach this term during a test.
const HONEST_TERM_MAX: u64 = 1 << 20;
/// How many names the attacker uses.
const NAMES: u64 = 1_000;

/// An attacker's side of the transport: it connects to everybody, and ignores all messages.
struct Stranger;

impl PeerHandler for Stranger {
    fn admit(&self, _: &HostIdentity, _: ConnectionPurpose) -> Result<(), HandshakeRefusal> {
        Ok(())
    }
    fn frame(&self, _: &HostId, _: ReceivedFrame) {}
    fn answer(&self, _: HostIdentity, _: Bytes) -> BoxedFuture<'static, Bytes> {
        Box::pin(async { Bytes::new() })
    }
}

/// A member whose registry wrongly says that this host was removed, as one of release 0.2.0 can.
struct MistakenMember(HostId);

impl PeerHandler for MistakenMember {
    fn admit(&self, peer: &HostIdentity, _: ConnectionPurpose) -> Result<(), HandshakeRefusal> {
        if peer.host == self.0 {
            return Err(HandshakeRefusal::new(RefusalReason::Removed, "it was removed"));
        }
        Ok(())
    }
    fn frame(&self, _: &HostId, _: ReceivedFrame) {}
    fn answer(&self, _: HostIdentity, _: Bytes) -> BoxedFuture<'static, Bytes> {
        Box::pin(async { Bytes::new() })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_is_told_of_its_removal_gives_up_its_leaderships_until_that_is_withdrawn() {
    let mut machines = formed().await;
    machines.agree("all are recorded", |registry| registry.hosts.iter().all(|host| host.announced)).await;
    machines.all.wait_for_preferred_leaders();
    let mail = queue("mail");
    let leader = machines.push(&mail).await;
    let (mistaken, other) = ((leader + 1) % 3, (leader + 2) % 3);

    let member = &mut machines.all[mistaken];
    let own = member.handle().identity().clone();
    let identity = HostIdentity {
        cluster: own.cluster,
        cluster_name: own.cluster_name,
        host: own.host,
        instance: own.instance,
        address: member.peer.address(),
    };
    member.stop();
    let listener = z4_net::Listener::from(member.peer.listen());
    let handler = Arc::new(MistakenMember(machines.all[leader].id()));
    let transport =
        Transport::start(z4_transport::Config::new(identity, 1), listener, handler).expect("starts");

    until("the leader believes it", async || machines.all[leader].handle().is_removed()).await;
    until("the third host leads", async || machines.leader(&mail) == Some(other)).await;
    let warnings = machines.all[leader].handle().warnings();
    assert!(warnings.iter().any(|text| text.contains("is rejecting all calls")), "{warnings:?}");

    // The member catches up with the registry.
    drop(transport);
    machines.all[mistaken].start();
    until("the host serves again", async || machines.all[leader].handle().is_joined()).await;
}

/// Returns a message of the driver with a heartbeat from a leader that does not exist (`docs/FORMATS.md`, "Driver
/// frame").
fn heartbeat(shard: u32, to: u64) -> Vec<u8> {
    let mut message = vec![1, 7, 0, 0];
    [to, 1_000_000, LAST_TERM].iter().for_each(|number| message.extend_from_slice(&number.to_le_bytes()));
    let mut frame = vec![1, 1];
    frame.extend_from_slice(&shard.to_le_bytes());
    frame.extend_from_slice(&(message.len() as u32).to_le_bytes());
    frame.extend_from_slice(&message);
    frame
}

async fn terms_are_honest(machines: &Machines) {
    for handle in machines.running() {
        for status in handle.replicas().await.expect("it runs") {
            assert!(
                status.term.0 < HONEST_TERM_MAX,
                "an unknown host has set the term of shard {}",
                status.shard
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_heartbeat_of_an_unknown_host_does_not_reach_raft() {
    let mut machines = formed().await;
    let cluster = machines.all[0].handle().identity().cluster;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let identity = HostIdentity {
        cluster,
        cluster_name: machines.all[0].config.cluster_name.clone(),
        host: HostId("stranger".into()),
        instance: 99,
        address: listener.local_addr().expect("bound").to_string(),
    };
    let config = z4_transport::Config::new(identity, 1);
    let stranger = Transport::start(config, listener, Arc::new(Stranger)).expect("starts");
    let addresses: BTreeMap<HostId, String> =
        machines.all.iter().map(|machine| (machine.id(), machine.peer.address())).collect();
    stranger.set_peers(&addresses);
    let registry = machines.all[0].handle().registry();
    until("its frames have arrived, or it was turned away twice by everybody", || async {
        for replica in registry.shards.iter().flat_map(|shard| shard.replicas.iter().map(|r| (shard.id, r))) {
            let (shard, replica) = replica;
            stranger.send(&replica.host, Frame { urgent: true, body: heartbeat(shard.0, replica.id) });
        }
        let peers = stranger.status().peers;
        peers.values().all(|peer| peer.urgent.sent.frames > 2 || peer.urgent.failures > 1).then_some(())
    })
    .await;
    let mail = queue("mail");
    let leader = machines.push(&mail).await;
    terms_are_honest(&machines).await;
    // The hosts can still elect a leader.
    machines.all[leader].stop();
    machines.push(&mail).await;
    terms_are_honest(&machines).await;
    assert!(machines.running()[0].registry().host(&HostId("stranger".into())).is_none());
}

/// Returns the first message of a connection, in which `name` asks for a connection for urgent messages
/// (`docs/FORMATS.md`, "Peer protocol").
fn hello(cluster: ClusterId, name: &str, address: &str) -> Vec<u8> {
    let mut body = vec![1];
    body.extend_from_slice(&cluster.0.to_le_bytes());
    body.extend_from_slice(&99_u64.to_le_bytes());
    for text in ["z4", name, address, ""] {
        body.extend_from_slice(&(text.len() as u16).to_le_bytes());
        body.extend_from_slice(text.as_bytes());
    }
    let mut hello = b"z4peer".to_vec();
    for number in [1, 1, body.len() as u16] {
        hello.extend_from_slice(&number.to_le_bytes());
    }
    let crc = crc32c(&[&hello[..], &body].concat());
    hello.extend_from_slice(&crc.to_le_bytes());
    hello.extend_from_slice(&body);
    hello
}

fn crc32c(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ (0x82F6_3B78 & (crc & 1).wrapping_neg()))
    })
}

/// The attacker gives an address with each name. If we tried to connect to all of them for ever, we would be busy
/// with that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_hosts_are_forgotten_however_many_names_they_use() {
    let machines = formed().await;
    let target = &machines.all[0];
    let cluster = target.handle().identity().cluster;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let dialled = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&dialled);
    tokio::spawn(async move {
        while listener.accept().await.is_ok() {
            counted.fetch_add(1, Relaxed);
        }
    });
    let clock = RealClock::new();
    let began = clock.monotonic_ns();
    for number in 0..NAMES {
        let mut socket = TcpStream::connect(target.peer.address()).await.expect("it listens");
        socket.write_all(&hello(cluster, &format!("stranger{number}"), &address)).await.expect("is taken");
        let mut reply = [0; 17];
        socket.read_exact(&mut reply).await.expect("it replies");
        assert_eq!((&reply[..6], reply[16]), (&b"z4peer"[..], 3), "unknown host");
    }
    machines.push(&queue("mail")).await;

    // Four hosts are asked at a time, and each keeps its place for a second. It gets two questions: one for its
    // registry, and one for its life.
    let dialled = dialled.load(Relaxed);
    let seconds = (clock.monotonic_ns() - began) / 1_000_000_000;
    let allowed = 2 * 4 * (seconds + 2);
    assert!(dialled <= allowed, "{dialled} connections to unknown hosts, {allowed} are allowed");
}
