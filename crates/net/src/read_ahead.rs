//! A read buffer that exists only while much data arrives.
//!
//! rustls reads 4 KiB at a time. With a buffer in between, a large batch needs an eighth of the system calls. But
//! 20,000 idle connections with such a buffer would take 625 MiB.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use crate::socket::Socket;

const BUFFER_BYTES: usize = 32 << 10;

pub(crate) struct ReadAhead {
    pub(crate) socket: Socket,
    buffer: Vec<u8>,
    /// How many bytes of the buffer the reader has got.
    taken: usize,
    /// Whether the last read of the socket has filled all its room, so that more is probably waiting.
    expects_more: bool,
}

impl ReadAhead {
    /// Creates a reader that returns `first`, and then the bytes of the socket.
    pub(crate) fn new(first: Vec<u8>, socket: Socket) -> Self {
        Self { socket, buffer: first, taken: 0, expects_more: false }
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.buffer.is_empty() {
            if !std::mem::take(&mut this.expects_more) {
                ready!(Pin::new(&mut this.socket).poll_read(cx, out))?;
                this.expects_more = out.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            let mut buffer = Vec::with_capacity(BUFFER_BYTES);
            let count = ready!(pin!(this.socket.read_buf(&mut buffer)).poll(cx))?;
            this.expects_more = count == BUFFER_BYTES;
            this.buffer = buffer;
        }

        let rest = &this.buffer[this.taken..];
        let count = rest.len().min(out.remaining());
        out.put_slice(&rest[..count]);
        this.taken += count;
        if this.taken == this.buffer.len() {
            this.buffer = Vec::new();
            this.taken = 0;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReadAhead {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(cx)
    }
}
