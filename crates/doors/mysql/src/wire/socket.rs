//! Reads and writes the packets of one connection.
//!
//! Several commands can arrive together, because some have no answer. So what was read beyond a packet is kept for the
//! next one. Output is queued as whole packets, and the queue remembers how far it was written. A statement can
//! therefore be stopped at any moment, and its error still follows the last row properly.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use z4_net::{HostTls, RemotePeer, Stream};
use z4_sql::Result;

use super::encode::{PAYLOAD_MAX, Packets};
use crate::errno;
use crate::memory::{FREE_BYTES, Memory, MemoryShare};

/// How long a client may take for a packet that it has begun, or to accept the end of an answer.
const TRANSFER_MAX: Duration = Duration::from_secs(30);
/// How long a connection may be idle. It is MySQL's default, which connection pools expect.
const IDLE_MAX: Duration = Duration::from_secs(8 * 3_600);

pub(crate) struct Socket {
    /// `None` during the TLS handshake, and after one that has failed.
    stream: Option<Stream>,
    /// That of the user who has logged in.
    pub(crate) memory: Memory,
    /// What was read and not used yet. It never grows beyond its first capacity.
    input: Vec<u8>,
    output: VecDeque<(Vec<u8>, MemoryShare)>,
    /// How much of the first element of `output` has been written.
    written: usize,
    /// The number of the next packet that we send.
    sequence: u8,
}

impl Socket {
    pub(crate) fn new(stream: Stream, memory: Memory) -> Self {
        Self {
            stream: Some(stream),
            memory,
            input: Vec::with_capacity(FREE_BYTES),
            output: VecDeque::new(),
            written: 0,
            sequence: 0,
        }
    }

    /// Does the TLS handshake that the client has asked for.
    pub(crate) async fn encrypt(&mut self, tls: &HostTls) -> Result<()> {
        // What was read ahead goes to TLS. Otherwise somebody in between could slip in packets that would count as
        // encrypted.
        let (plain, read) = (self.stream.take().ok_or_else(errno::disconnected)?, self.input.split_off(0));
        self.stream = Some(tls.upgrade(plain, read).await.map_err(|_| errno::disconnected())?);
        Ok(())
    }

    pub(crate) fn remote(&self) -> Result<&RemotePeer> {
        self.stream.as_ref().map(Stream::remote).ok_or_else(errno::disconnected)
    }

    /// Sends what is queued, and returns the next payload. After an error the connection must be closed.
    pub(crate) async fn receive(&mut self, bytes_max: usize) -> Result<(Vec<u8>, MemoryShare)> {
        self.flush_in_time().await?;
        timeout(IDLE_MAX, self.fill(1)).await.map_err(|_| errno::too_slow())??;
        timeout(TRANSFER_MAX, self.packet(bytes_max)).await.map_err(|_| errno::too_slow())?
    }

    /// Returns an empty buffer for the packets that come next.
    pub(crate) fn next_packets(&self) -> Packets {
        Packets::starting_at(self.sequence)
    }

    /// Queues a short answer.
    pub(crate) fn say(&mut self, write: impl FnOnce(&mut Packets)) {
        let mut packets = self.next_packets();
        write(&mut packets);
        self.queue((packets, MemoryShare::default()));
    }

    /// Queues an answer that may be long.
    pub(crate) fn send(&mut self, packets: Packets) -> Result<()> {
        let share = self.memory.take_if_large(packets.bytes.len())?;
        self.queue((packets, share));
        Ok(())
    }

    pub(crate) fn queue(&mut self, (packets, share): (Packets, MemoryShare)) {
        self.sequence = packets.sequence;
        match self.output.back_mut() {
            // A short answer should take one system call.
            Some((last, _)) if last.len() + packets.bytes.len() <= FREE_BYTES => last.extend(packets.bytes),
            _ if packets.bytes.is_empty() => {}
            _ => self.output.push_back((packets.bytes, share)),
        }
    }

    pub(crate) fn is_flushed(&self) -> bool {
        self.output.is_empty()
    }

    /// Sends what is queued, unless the client takes too long to read it. After an error the connection must be closed.
    pub(crate) async fn flush_in_time(&mut self) -> Result<()> {
        timeout(TRANSFER_MAX, self.flush()).await.map_err(|_| errno::too_slow())?
    }

    pub(crate) async fn flush(&mut self) -> Result<()> {
        while !self.is_flushed() {
            self.attend().await?;
        }
        Ok(())
    }

    /// Writes a little. If there is nothing to write, it reads ahead, to notice when the client leaves. Nothing is lost
    /// if the future is dropped.
    pub(crate) async fn attend(&mut self) -> Result<()> {
        let Some((bytes, _)) = self.output.front() else {
            if self.input.len() == self.input.capacity() {
                std::future::pending::<()>().await;
            }
            return self.fill(self.input.len() + 1).await;
        };
        let stream = self.stream.as_mut().ok_or_else(errno::disconnected)?;
        if self.written < bytes.len() {
            self.written += moved(stream.write(&bytes[self.written..]).await)?;
        }
        if self.written == bytes.len() {
            // TLS keeps what the socket does not take at once.
            stream.flush().await.map_err(|_| errno::disconnected())?;
            self.output.pop_front();
            self.written = 0;
        }
        Ok(())
    }

    async fn packet(&mut self, bytes_max: usize) -> Result<(Vec<u8>, MemoryShare)> {
        let mut length = self.header().await?;
        let share =
            if length > bytes_max { Err(errno::too_large()) } else { self.memory.take_if_large(length) };
        let mut payload = Vec::new();
        if share.is_ok() {
            payload.reserve_exact(length);
            self.pass(length, |part| payload.extend_from_slice(part)).await?;
        } else {
            // A client reads our error only after it has sent everything.
            self.pass(length, |_| {}).await?;
            while length == PAYLOAD_MAX {
                length = self.header().await?;
                self.pass(length, |_| {}).await?;
            }
        }
        Ok((payload, share?))
    }

    /// Reads the header of a packet, and returns the length of its payload.
    async fn header(&mut self) -> Result<usize> {
        self.fill(4).await?;
        let [low, middle, high, sequence] = *self.input.first_chunk().expect("four bytes were read");
        self.input.drain(..4);
        self.sequence = sequence.wrapping_add(1);
        Ok(u32::from_le_bytes([low, middle, high, 0]) as usize)
    }

    /// Gives the next `length` bytes to `take`, in parts.
    async fn pass(&mut self, mut length: usize, mut take: impl FnMut(&[u8])) -> Result<()> {
        while length > 0 {
            self.fill(1).await?;
            let part = length.min(self.input.len());
            take(self.input.drain(..part).as_slice());
            length -= part;
        }
        Ok(())
    }

    async fn fill(&mut self, bytes: usize) -> Result<()> {
        while self.input.len() < bytes {
            let stream = self.stream.as_mut().ok_or_else(errno::disconnected)?;
            moved(stream.read_buf(&mut self.input).await)?;
        }
        Ok(())
    }
}

fn moved(bytes: std::io::Result<usize>) -> Result<usize> {
    bytes.ok().filter(|bytes| *bytes > 0).ok_or_else(errno::disconnected)
}
