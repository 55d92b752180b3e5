//! Reads frames from a socket: many small ones with one system call, and large ones directly into their own memory.
//!
//! Every body gets its own allocation of exactly its size. So a frame that the handler keeps does not keep others in
//! memory. What was read into the common buffer is copied; the rest of a large body is read directly into its place.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{error::Elapsed, timeout};

use crate::error::Error;
use crate::frame::{BadFrame, FrameHeader, HEAD_BYTES};
use crate::status::LastContact;

/// How many bytes to read from the socket at once.
const READ_BYTES: usize = 128 << 10;
/// If at least this many bytes of a frame's body are missing, they are read directly into the memory of the body
/// instead of the common buffer.
const DIRECT_BYTES_MIN: usize = 32 << 10;

/// Reads the frames of one connection.
pub(crate) struct FrameReader<'a> {
    socket: &'a mut (dyn AsyncRead + Send + Unpin),
    buffer: BytesMut,
    /// The longest time without receiving anything. After that, the reader returns an error.
    silence: Duration,
    contact: Option<Arc<LastContact>>,
}

impl<'a> FrameReader<'a> {
    /// Creates a reader that fails after `silence` without data, and notes in `contact` when it receives some.
    pub(crate) fn new(
        socket: &'a mut (dyn AsyncRead + Send + Unpin),
        silence: Duration,
        contact: Option<Arc<LastContact>>,
    ) -> Self {
        Self { socket, buffer: BytesMut::new(), silence, contact }
    }

    /// Reads from the socket into the buffer that all frames share. Returns how many bytes, or 0 at the end of the
    /// connection.
    async fn fill(&mut self) -> Result<usize, Error> {
        self.buffer.reserve(READ_BYTES);
        let read = timeout(self.silence, self.socket.read_buf(&mut self.buffer)).await;
        self.heard(read)
    }

    /// Reads from the socket directly into `body`, which still lacks `lacking` bytes.
    async fn fill_in_place(&mut self, body: &mut BytesMut, lacking: usize) -> Result<usize, Error> {
        let mut rest = body.limit(lacking);
        let read = timeout(self.silence, self.socket.read_buf(&mut rest)).await;
        self.heard(read)
    }

    fn heard(&self, read: Result<io::Result<usize>, Elapsed>) -> Result<usize, Error> {
        let silence_ms = u64::try_from(self.silence.as_millis()).unwrap_or(u64::MAX);
        let count = read.map_err(|_| Error::Silent(silence_ms))??;
        if let Some(contact) = &self.contact {
            contact.touch();
        }
        Ok(count)
    }

    /// Returns the header of the next frame. The body may have at most `len_max` bytes.
    ///
    /// # Errors
    /// [`Error::Closed`] if the connection ended between two frames; otherwise a timeout, a failed socket or a bad
    /// header.
    pub(crate) async fn head(&mut self, len_max: usize) -> Result<FrameHeader, Error> {
        while self.buffer.len() < HEAD_BYTES {
            if self.fill().await? == 0 {
                return Err(if self.buffer.is_empty() { Error::Closed } else { BadFrame::Half.into() });
            }
        }
        let bytes = self.buffer.first_chunk().expect("a whole head was read");
        let head = FrameHeader::read(bytes, len_max)?;
        self.buffer.advance(HEAD_BYTES);
        Ok(head)
    }

    /// Returns the body of the frame whose header is `head`, after verifying its checksum.
    ///
    /// # Errors
    /// A timeout, a failed socket, an early end, or a wrong checksum.
    pub(crate) async fn body(&mut self, head: &FrameHeader) -> Result<Bytes, Error> {
        let mut body = BytesMut::with_capacity(head.len);
        loop {
            let here = self.buffer.len().min(head.len - body.len());
            body.extend_from_slice(&self.buffer[..here]);
            self.buffer.advance(here);
            let lacking = head.len - body.len();
            if lacking == 0 {
                break;
            }
            let count = if lacking >= DIRECT_BYTES_MIN {
                self.fill_in_place(&mut body, lacking).await?
            } else {
                self.fill().await?
            };
            if count == 0 {
                return Err(BadFrame::Half.into());
            }
        }
        head.check(&body)?;
        Ok(body.freeze())
    }
}
