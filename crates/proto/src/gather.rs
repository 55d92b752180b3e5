//! A socket that sends small messages together.
//!
//! A program with many calls on one connection has many tasks that write to it. HTTP/2 writes as soon as one of
//! them has something to send. So if eight answers become ready at the same moment, they take eight system calls,
//! wake up the other side eight times, and cause eight separate requests in return.
//!
//! [`CoalescingSocket`] lets all other tasks that can run now go first, and writes after that. Then everything that
//! they have to send needs only one call. It never waits for messages that may not come: if nothing else can run, it
//! writes at once.
//!
//! ```text
//!   task 1 ─► HTTP/2 ─► the socket lets the others run     task 1 ─┐
//!   task 2 ─► HTTP/2 adds its message              then    task 2 ─┼─► one write
//!   task 3 ─► HTTP/2 adds its message                      task 3 ─┘
//! ```
//!
//! Small pieces are copied into a buffer here, so that the header of a large message is not sent alone.
//!
//! # Caveats
//! - The writer must flush. HTTP/2 always does.
//!
//! Source: the "loopy writer" of grpc-go, which also lets others run before it flushes a small batch.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::codegen::http::Uri;
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::{Channel, Endpoint};
use z4_net::ClientTls;

// Names from 0.2.0, kept so that existing programs compile.
#[doc(hidden)]
pub use self::CoalescingSocket as Gather;

/// Pieces of up to this many bytes are copied into the buffer. Larger ones, such as the frames of a batch of tasks,
/// are written without a copy.
const SMALL_BYTES: usize = 4 << 10;
/// The buffer is written when it has this many bytes.
const GATHERED_BYTES: usize = 16 << 10;

/// A socket that collects small messages for a moment and sends them together. See the documentation of the module.
#[derive(Debug)]
pub struct CoalescingSocket<S> {
    stream: S,
    /// Small pieces that were not written yet.
    small: BytesMut,
    /// Whether the other tokio tasks have had a chance to run since the last flush.
    waited: bool,
}

impl<S: AsyncWrite + Unpin> CoalescingSocket<S> {
    /// Returns a socket that collects the small writes to `stream`.
    pub fn new(stream: S) -> Self {
        Self { stream, small: BytesMut::new(), waited: false }
    }

    /// Returns the socket itself.
    pub fn get_ref(&self) -> &S {
        &self.stream
    }

    fn poll_write_small(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.small.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.small))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.small.advance(written);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, piece: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        if piece.len() <= SMALL_BYTES {
            if !this.waited {
                this.waited = true;
                // When a task wakes itself, it runs again after all others that can run now.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if this.small.len() + piece.len() > GATHERED_BYTES {
                ready!(this.poll_write_small(cx))?;
            }
            this.small.extend_from_slice(piece);
            return Poll::Ready(Ok(piece.len()));
        }
        while !this.small.is_empty() {
            let both = [IoSlice::new(&this.small), IoSlice::new(piece)];
            let written = ready!(Pin::new(&mut this.stream).poll_write_vectored(cx, &both))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let of_small = written.min(this.small.len());
            this.small.advance(of_small);
            if written > of_small {
                return Poll::Ready(Ok(written - of_small));
            }
        }
        Pin::new(&mut this.stream).poll_write(cx, piece)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_small(cx))?;
        self.waited = false;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_small(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    /// Returns false, so that HTTP/2 copies small messages into a single piece before it writes them.
    fn is_write_vectored(&self) -> bool {
        false
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

/// Returns a channel to `endpoint` that sends small requests together in one write. It connects when it is first
/// used. This must be called inside a tokio runtime.
#[must_use]
pub fn channel(endpoint: &Endpoint) -> Channel {
    endpoint.connect_with_connector_lazy(Dial(endpoint.get_connect_timeout(), None))
}

/// Does the same as [`channel`] with TLS. The scheme of `endpoint` does not matter.
#[must_use]
pub fn secured_channel(endpoint: &Endpoint, tls: &ClientTls) -> Channel {
    endpoint.connect_with_connector_lazy(Dial(endpoint.get_connect_timeout(), Some(tls.clone())))
}

/// Connects to `endpoint`, and returns a channel like that of [`channel`].
///
/// # Errors
/// If nobody listens there.
pub async fn connect(endpoint: &Endpoint) -> Result<Channel, tonic::transport::Error> {
    endpoint.connect_with_connector(Dial(endpoint.get_connect_timeout(), None)).await
}

/// Opens connections that collect small writes and send them together. The first value is how long that may take.
#[derive(Clone)]
struct Dial(Option<Duration>, Option<ClientTls>);

impl Service<Uri> for Dial {
    type Response = TokioIo<CoalescingSocket<z4_net::Stream>>;
    type Error = z4_net::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (timeout, tls) = (self.0.unwrap_or(Duration::MAX), self.1.clone());
        Box::pin(async move {
            let address = uri.authority().map_or("", |authority| authority.as_str());
            let stream = match tls {
                Some(tls) => tls.dial(address, &[b"h2"], timeout).await?,
                None => z4_net::dial(address, timeout).await?,
            };
            Ok(TokioIo::new(CoalescingSocket::new(stream)))
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// A socket that counts how often it is written to.
    struct Counting<S>(S, usize);

    impl<S: AsyncWrite + Unpin> AsyncWrite for Counting<S> {
        fn poll_write(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            piece: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.1 += 1;
            Pin::new(&mut self.0).poll_write(cx, piece)
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_shutdown(cx)
        }
    }

    #[tokio::test]
    async fn small_writes_are_joined_and_large_ones_keep_their_order() {
        let (ours, mut theirs) = tokio::io::duplex(1 << 20);
        let mut gather = CoalescingSocket::new(Counting(ours, 0));
        let mut sent = Vec::new();
        for piece in [vec![1; 9], vec![2; 100], vec![3; 1_000]] {
            gather.write_all(&piece).await.expect("taken");
            sent.extend(piece);
        }
        assert_eq!(gather.stream.1, 0, "nothing is sent before the flush");
        gather.flush().await.expect("written");
        assert_eq!(gather.stream.1, 1);

        for piece in [vec![4; 9], vec![5; SMALL_BYTES + 1], vec![6; SMALL_BYTES], vec![7; 9]] {
            gather.write_all(&piece).await.expect("taken");
            sent.extend(piece);
        }
        gather.shutdown().await.expect("written");
        let mut came = Vec::new();
        theirs.read_to_end(&mut came).await.expect("whole");
        assert_eq!(came, sent);
    }

    #[tokio::test]
    async fn tasks_that_can_run_do_so_before_anything_is_sent() {
        let (ours, mut theirs) = tokio::io::duplex(64);
        let mut gather = CoalescingSocket::new(ours);
        let other = tokio::spawn(async {});
        gather.write_all(b"a").await.expect("taken");
        assert!(other.is_finished(), "other tasks have run");
        gather.flush().await.expect("written");
        assert_eq!(theirs.read_u8().await.expect("came"), b'a');
    }
}
