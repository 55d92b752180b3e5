//! Listens at the peer port before the host has a transport, to find out who expects it there.
//!
//! Members keep trying to open their lanes to each other, and name the host that they want. So it is enough to listen
//! for a moment. No connection is accepted; whoever has made one tries again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinSet;
use z4_net::{HostTls, Listener};
use z4_types::HostId;

use crate::config::Config;
use crate::handshake::{check_addressee, read_hello};
use crate::hello::{ConnectionPurpose, Hello, HostIdentity, Reply, VERSIONS};
use crate::stream::Stream;

/// How long one connection has for its first message. A silent one must not use up all the time.
const HELLO_MAX: Duration = Duration::from_millis(200);
/// Limits for the handshakes that [`turn_callers_away`] runs at once.
const CALLERS_MAX: usize = 64;
const CALLER_TIMEOUT: Duration = Duration::from_secs(2);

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

/// Closes all incoming connections, and tells those who want another host that it is not here. Sets `has_called_itself`
/// before it closes a connection that has our own identity and address.
pub async fn turn_callers_away(
    listener: &Listener,
    config: &Config,
    has_called_itself: &Arc<AtomicBool>,
) -> std::convert::Infallible {
    let mut callers = JoinSet::new();
    loop {
        let Some((socket, _)) = listener.accept_host().await else { continue };
        while callers.try_join_next().is_some() {}
        if callers.len() >= CALLERS_MAX {
            continue;
        }

        let (own, tls, has_called_itself) = (config.own(), config.tls.clone(), Arc::clone(has_called_itself));
        callers.spawn(tokio::time::timeout(CALLER_TIMEOUT, async move {
            let mut stream = Stream::accept(socket, tls.as_ref()).await.ok()?;
            let hello = read_hello(&mut stream).await.ok()?;
            let Err(refusal) = check_addressee(&own, &hello) else {
                has_called_itself.fetch_or(hello.identity == own, Ordering::SeqCst);
                return None;
            };
            let reply = Reply { versions: VERSIONS, identity: own, verdict: Err(refusal) };
            stream.writer.write_all(&reply.encode()).await.ok()?;
            stream.writer.flush().await.ok()
        }));
    }
}
