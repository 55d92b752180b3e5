//! Finds out whether a cluster expects a host at this port, before that host has an identity or a transport.
//!
//! Members keep trying to open their lanes to each other, and name the host that they want. So it is enough to listen
//! for a moment. Connections are closed without a reply; whoever has made them tries again.

use std::time::Duration;

use z4_net::{HostTls, Listener};
use z4_types::HostId;

use crate::handshake::read_hello;
use crate::hello::{ConnectionPurpose, Hello, HostIdentity};
use crate::stream::Stream;

/// How long one connection has for its first message. A silent one must not use up all the time.
const HELLO_MAX: Duration = Duration::from_millis(200);

/// Returns a host that considers `host` a member of the cluster `cluster_name`, if one connects within `timeout`.
pub async fn expected_by(
    listener: &Listener,
    tls: Option<&HostTls>,
    host: &HostId,
    cluster_name: &str,
    timeout: Duration,
) -> Option<HostIdentity> {
    let wants_us = |hello: &Hello| {
        matches!(hello.purpose, ConnectionPurpose::Lane(_))
            && hello.expects.as_ref() == Some(host)
            && hello.identity.cluster_name == cluster_name
    };
    let listening = async {
        loop {
            let Some((socket, _)) = listener.accept().await else { continue };
            let hello = async { read_hello(&mut Stream::accept(socket, tls).await.ok()?).await.ok() };
            if let Some(hello) = tokio::time::timeout(HELLO_MAX, hello).await.ok().flatten().filter(wants_us)
            {
                return hello.identity;
            }
        }
    };
    tokio::time::timeout(timeout, listening).await.ok()
}
