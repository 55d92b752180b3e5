//! Uses the store with two programs that contain an old Go client of etcd: CoreDNS 1.8.4 and Debian's `etcdctl`.
//!
//! Go clients up to 3.5.0 copy an endpoint such as `http://HOST:PORT` into the header `:authority`, where it is not
//! valid. etcd does not mind, but a strict HTTP/2 server resets every request.

use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use tokio::net::UdpSocket;
use z4_testkit::{Process, ReservedPort, say};

use super::store::{Store, WAIT};
use super::tools::{self, etcdctl};

/// The name that we ask for, and the key in which CoreDNS looks it up.
const NAME: &str = "web.z4.test";
const KEY: &str = "/skydns/test/z4/web";
/// How long we wait for the answer to one query. CoreDNS gives up on the store after five seconds.
const QUERY_TIMEOUT: Duration = Duration::from_secs(6);
/// The response code of DNS for a name that does not exist.
const NXDOMAIN: u8 = 3;

/// Runs the test. Both programs are tried, even if the first one fails.
pub(super) async fn run(store: &mut Store) -> Result<()> {
    match (status_by_url(store).await, serve_names(store).await) {
        (Err(first), Err(second)) => Err(anyhow!("{first:#}\n{second:#}")),
        (first, second) => first.and(second),
    }
}

async fn status_by_url(store: &Store) -> Result<()> {
    let urls = store.urls();
    for endpoints in [&urls[..1], &urls] {
        let status = etcdctl(endpoints, &["endpoint", "status"]).await?;
        ensure!(status.lines().count() == endpoints.len(), "etcdctl does not show each host once: {status}");
    }
    say!("etcdctl shows the status of hosts that are given as http://HOST:PORT");
    Ok(())
}

async fn serve_names(store: &mut Store) -> Result<()> {
    let (port, corefile) = (ReservedPort::reserve(), store.folder().join("Corefile"));
    let plugins = format!("bind 127.0.0.1\nerrors\netcd {{\nendpoint {}\n}}", store.urls().join(" "));
    std::fs::write(&corefile, format!("z4.test:{} {{\n{plugins}\n}}\n", port.number()))?;
    let mut command = Command::new(tools::install("coredns")?.join("coredns"));
    command.arg("-conf").arg(corefile);
    let mut coredns = Process::new(command, store.folder().join("coredns.log"));
    coredns.start()?;

    let mut answers = async |expected: Option<Ipv4Addr>| {
        let is_right = async |_: &Process| resolve(&port.address()).await.map(|found| found == expected);
        coredns.until(WAIT, &format!("{NAME} resolves to {expected:?}"), is_right).await
    };
    for address in [Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 2)] {
        etcdctl(&store.addresses, &["put", KEY, &format!(r#"{{"host":"{address}"}}"#)]).await?;
        answers(Some(address)).await?;
    }
    etcdctl(&store.addresses, &["del", KEY]).await?;
    answers(None).await?;
    say!("CoreDNS follows a key that is set, changed and deleted");
    Ok(())
}

/// Asks a DNS server for the address of [`NAME`]. Returns `None` if the name does not exist. See RFC 1035 §4.1.
async fn resolve(server: &str) -> Result<Option<Ipv4Addr>> {
    // The header: id 1, no flags, one question.
    let mut query = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in NAME.split('.') {
        query.push(u8::try_from(label.len())?);
        query.extend(label.bytes());
    }
    // The end of the name, type A, class IN.
    query.extend([0, 0, 1, 0, 1]);
    let (socket, mut buffer) = (UdpSocket::bind("127.0.0.1:0").await?, [0; 512]);
    socket.connect(server).await?;
    socket.send(&query).await?;
    let length =
        tokio::time::timeout(QUERY_TIMEOUT, socket.recv(&mut buffer)).await.context("no answer")??;
    match buffer[..length] {
        [_, _, _, flags, ..] if flags & 15 == NXDOMAIN => Ok(None),
        // One question, one answer and no other records, so the address comes last.
        [_, _, _, _, 0, 1, 0, 1, 0, 0, 0, 0, .., a, b, c, d] => Ok(Some(Ipv4Addr::new(a, b, c, d))),
        _ => Err(anyhow!("the answer has no address; its response code is {}", buffer[3] & 15)),
    }
}
