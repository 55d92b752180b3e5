//! A connection as its two halves, so that a task can read and write at the same time.

use std::sync::Arc;

use z4_net::{HostTls, StreamReader, StreamWriter, TlsIdentity};
use z4_types::HostId;

use crate::hello::{HandshakeRefusal, RefusalReason};

/// A connection, with one half for reading and one for writing. Dropping both closes it.
pub(crate) struct Stream {
    /// Reads what the other host sends.
    pub reader: StreamReader,
    /// Writes what we send to the other host. If the writer supports vectored writes, we use them.
    pub writer: StreamWriter,
    /// The name in the other host's certificate, if the cluster secret has signed it.
    pub certified: Option<Arc<str>>,
}

impl Stream {
    /// Does the TLS handshake on a connection that was just accepted, if this host is secured.
    pub(crate) async fn accept(socket: z4_net::Stream, tls: Option<&HostTls>) -> std::io::Result<Self> {
        match tls {
            Some(tls) => tls.accept_host(socket).await.map(Self::from),
            None => Ok(socket.into()),
        }
    }

    /// Checks that the other host uses the name that its certificate has.
    pub(crate) fn check_name(&self, host: &HostId) -> Result<(), HandshakeRefusal> {
        match self.certified.as_deref().filter(|certified| *certified != host.0) {
            Some(other) => Err(HandshakeRefusal::new(
                RefusalReason::UnknownHost,
                format!("host {host} has the certificate of {other}"),
            )),
            None => Ok(()),
        }
    }
}

impl From<z4_net::Stream> for Stream {
    fn from(whole: z4_net::Stream) -> Self {
        let certified = if let TlsIdentity::Host(name) = &whole.remote().proof { name.clone() } else { None };
        let (reader, writer) = whole.split();
        Self { reader, writer, certified }
    }
}
