//! The bytes of one connection, in both directions, with or without TLS.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};

use crate::certificate::Certificate;
use crate::dial::machine;
use crate::error::advice;
use crate::read_ahead::ReadAhead;
use crate::socket::Socket;
use crate::tls::HostTls;
use crate::verifier::Acceptor;

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 22;

/// The half of a [`Stream`] that reads.
pub type StreamReader = Box<dyn AsyncRead + Send + Unpin>;
/// The half of a [`Stream`] that writes.
pub type StreamWriter = Box<dyn AsyncWrite + Send + Unpin>;

/// An open connection. Dropping it closes the connection. What is written may stay in a buffer until it is flushed.
pub struct Stream {
    wire: Wire,
    remote: RemotePeer,
    trust_check: Option<TrustCheck>,
}

enum Wire {
    Plain(Socket),
    Encrypted(Box<TlsStream<ReadAhead>>),
}

/// The other side of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemotePeer {
    /// Its address.
    pub address: SocketAddr,
    /// What it has proved about itself.
    pub proof: TlsIdentity,
}

/// What the other side has proved to a host in the TLS handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TlsIdentity {
    /// There was no handshake, and the connection is not encrypted.
    Plaintext,
    /// The connection is encrypted, but the other side has shown no certificate.
    Nothing,
    /// It has a trusted certificate with this common name.
    User(Arc<str>),
    /// It has the certificate of a host. If the cluster secret has signed it, this is the name of the host.
    Host(Option<Arc<str>>),
}

/// Who has accepted the other side's proof, and how often it had lost trust in something by then.
pub(crate) struct TrustCheck {
    pub(crate) tls: HostTls,
    pub(crate) checked: u64,
}

/// Calls a method of the socket, whichever kind it is.
macro_rules! on_wire {
    ($stream:expr, $method:ident($($argument:expr),*)) => {
        match &mut $stream.wire {
            Wire::Plain(socket) => Pin::new(socket).$method($($argument),*),
            Wire::Encrypted(socket) => Pin::new(socket).$method($($argument),*),
        }
    };
}

impl Stream {
    pub(crate) fn new(socket: Socket, address: SocketAddr) -> Self {
        Self {
            wire: Wire::Plain(socket),
            remote: RemotePeer { address, proof: TlsIdentity::Plaintext },
            trust_check: None,
        }
    }

    /// Returns the other side.
    #[must_use]
    pub fn remote(&self) -> &RemotePeer {
        &self.remote
    }

    /// Makes dropping this reset the connection. An ordinary close would wait behind data that does not get through.
    pub fn reset_on_drop(&self) {
        match &self.wire {
            Wire::Plain(socket) => socket.reset_on_drop(),
            Wire::Encrypted(tls) => tls.get_ref().0.socket.reset_on_drop(),
        }
    }

    /// Returns two halves that can be used at the same time. Dropping both closes the connection.
    #[must_use]
    pub fn split(self) -> (StreamReader, StreamWriter) {
        match self {
            // These halves need no lock.
            Self { wire: Wire::Plain(Socket::Real(socket)), trust_check: None, .. } => {
                let (reader, writer) = socket.into_split();
                (Box::new(reader), Box::new(writer))
            }
            whole => {
                let (reader, writer) = tokio::io::split(whole);
                (Box::new(reader), Box::new(writer))
            }
        }
    }

    /// Waits for the first byte, and leaves it to be read.
    pub(crate) async fn begins_with_tls(&self) -> io::Result<bool> {
        let Wire::Plain(socket) = &self.wire else { return Ok(false) };
        Ok(socket.peek().await?.ok_or(ErrorKind::UnexpectedEof)? == TLS_HANDSHAKE)
    }

    /// Does the server's part of a handshake. `read` is what was already read of it.
    pub(crate) async fn accept(
        self,
        acceptor: &Acceptor,
        protocols: &[&[u8]],
        read: Vec<u8>,
    ) -> io::Result<Self> {
        let address = self.remote.address;
        let handshake = async {
            let begun =
                LazyConfigAcceptor::new(rustls::server::Acceptor::default(), self.buffered(read)?).await?;
            let config = acceptor.config_for(&begun.client_hello(), protocols);
            begun.into_stream(config).await
        };
        // Its state has several kB, which the task of the connection would otherwise keep until its end.
        Ok(Self::encrypted(Box::pin(handshake).await?.into(), address))
    }

    /// Does the client's part of a handshake.
    pub(crate) async fn connect(self, config: Arc<ClientConfig>, to: &str) -> io::Result<Self> {
        let address = self.remote.address;
        let connected =
            TlsConnector::from(config).connect(server_name(to), self.buffered(Vec::new())?).await?;
        Ok(Self::encrypted(connected.into(), address))
    }

    fn buffered(self, read: Vec<u8>) -> io::Result<ReadAhead> {
        let Wire::Plain(socket) = self.wire else { return Err(io::Error::other("TLS has begun already")) };
        Ok(ReadAhead::new(read, socket))
    }

    fn encrypted(socket: TlsStream<ReadAhead>, address: SocketAddr) -> Self {
        Self {
            wire: Wire::Encrypted(Box::new(socket)),
            remote: RemotePeer { address, proof: TlsIdentity::Nothing },
            trust_check: None,
        }
    }

    /// Returns the certificates that the other side has shown.
    pub(crate) fn certificates(&self) -> &[Certificate] {
        match &self.wire {
            Wire::Plain(_) => &[],
            Wire::Encrypted(socket) => socket.get_ref().1.peer_certificates().unwrap_or_default(),
        }
    }

    pub(crate) fn vouched(self, proof: TlsIdentity, trust_check: TrustCheck) -> Self {
        Self { remote: RemotePeer { proof, ..self.remote }, trust_check: Some(trust_check), ..self }
    }

    /// Fails if the other side is no longer what it has proved to be.
    fn check_trust(&mut self) -> io::Result<()> {
        let Some(trust_check) = &self.trust_check else { return Ok(()) };
        let distrusts = trust_check.tls.distrusts();
        if distrusts != trust_check.checked {
            if trust_check.tls.proof(self.certificates())? != self.remote.proof {
                return Err(ErrorKind::PermissionDenied.into());
            }
            self.trust_check.iter_mut().for_each(|trust_check| trust_check.checked = distrusts);
        }
        Ok(())
    }
}

/// Returns the name that the certificate at `address` (host:port) must have.
pub(crate) fn server_name(address: &str) -> ServerName<'static> {
    let unnamed = || ServerName::try_from("invalid").expect("it is a DNS name");
    ServerName::try_from(machine(address).to_owned()).unwrap_or_else(|_| unnamed())
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Stream").field(&self.remote).finish()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_trust()?;
        Poll::Ready(ready!(on_wire!(self, poll_read(cx, buf))).or_else(|error| match advice(&error) {
            Some(advice) => Err(io::Error::new(ErrorKind::PermissionDenied, advice)),
            // Few programs end TLS properly. All our protocols notice a message that is cut short.
            None if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
            None => Err(error),
        }))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check_trust()?;
        on_wire!(self, poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_trust()?;
        on_wire!(self, poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_wire!(self, poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_wire!(self, poll_shutdown(cx))
    }
}
