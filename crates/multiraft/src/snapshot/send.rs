//! The leader's side of a snapshot.

use bytes::Bytes;
use z4_consensus::Message;
use z4_store::SnapshotReader;
use z4_types::ShardId;

use super::{AGAIN_TICKS, GIVE_UP_TICKS, INSTALL_TICKS_MAX, SnapshotJob, WINDOW_CHUNKS};
use crate::frame_part::FramePart;

/// A snapshot that is being sent. The parent module explains how.
pub(crate) struct SnapshotSender {
    stream: u64,
    /// About how large the rows are.
    bytes: u64,
    offer: Message,
    /// Reads the rows of the snapshot from a frozen view. None while another thread uses it.
    reader: Option<SnapshotReader>,
    /// The next chunk to read.
    next: u32,
    /// The receiver has asked for all chunks before this one.
    until: u32,
    /// The receiver has lost this chunk and those after it.
    rewind: Option<u32>,
    /// Whether all chunks were read once.
    at_end: bool,
    idle_ticks: u32,
    /// For this many more ticks, a request to send again has probably crossed our last chunks.
    in_flight_ticks: u32,
    /// For how many ticks the receiver has been silent after the last chunk.
    installing_ticks: u32,
}

impl SnapshotSender {
    /// Prepares to send a snapshot. Its receiver has not asked for any of it yet. `offer` contains the index of the
    /// reader's view.
    pub(crate) fn new(offer: Message, reader: SnapshotReader) -> Self {
        let stream = reader.stream();
        Self {
            stream,
            bytes: reader.bytes_about(),
            offer,
            reader: Some(reader),
            next: 0,
            until: 0,
            rewind: None,
            at_end: false,
            idle_ticks: 0,
            in_flight_ticks: 0,
            installing_ticks: 0,
        }
    }

    /// Returns the id of the replica that the snapshot is sent to.
    pub(crate) fn to(&self) -> u64 {
        self.offer.to()
    }

    /// Returns the number of the stream.
    pub(crate) fn stream(&self) -> u64 {
        self.stream
    }

    /// Returns a number that grows as the receiver confirms chunks, or None while it seems to be installing them.
    pub(crate) fn progress(&self) -> Option<u32> {
        // Every follower seems silent for a tick or two after the leader has checked its quorum.
        (self.installing_ticks < AGAIN_TICKS).then_some(self.until.saturating_sub(WINDOW_CHUNKS))
    }

    /// Returns the message that offers the snapshot to its receiver.
    pub(crate) fn offer(&self) -> FramePart {
        FramePart::Offer { stream: self.stream, bytes: self.bytes, message: self.offer.clone() }
    }

    /// Takes a request of the receiver, and returns what to read for it.
    pub(crate) fn wanted(
        &mut self,
        shard: ShardId,
        stream: u64,
        next: u32,
        again: bool,
    ) -> Option<SnapshotJob> {
        if stream != self.stream {
            return None;
        }
        (self.idle_ticks, self.installing_ticks) = (0, 0);

        // If the chunks were late because our disk was slow, they are on their way now. If they are really lost, the
        // receiver asks once more.
        let is_lost = again && self.in_flight_ticks == 0;
        let resumes = next > self.next;
        if self.reader.is_some() && (is_lost || resumes) {
            self.rewind = Some(next);
            self.at_end = false;
        }
        self.until = next.saturating_add(WINDOW_CHUNKS);
        self.read(shard)
    }

    /// Takes back the reader, and returns what to read next.
    pub(crate) fn was_read(
        &mut self,
        shard: ShardId,
        reader: SnapshotReader,
        at_end: bool,
    ) -> Option<SnapshotJob> {
        self.next = reader.next_number();
        self.at_end = at_end;
        self.in_flight_ticks = AGAIN_TICKS / 2;
        self.reader = Some(reader);
        self.read(shard)
    }

    fn read(&mut self, shard: ShardId) -> Option<SnapshotJob> {
        let next = self.rewind.unwrap_or(self.next);
        if self.at_end && self.rewind.is_none() || next >= self.until {
            return None;
        }
        let reader = self.reader.take()?;
        let (seek, count) = (self.rewind.take(), self.until - next);
        Some(SnapshotJob::Read { shard, to: self.to(), reader, seek, count })
    }

    /// Called at every tick. Returns false if the snapshot must be given up, and a message to send, if one is due.
    /// `answers` says whether the receiver answers heartbeats.
    pub(crate) fn tick(&mut self, answers: bool) -> (bool, Option<FramePart>) {
        self.in_flight_ticks = self.in_flight_ticks.saturating_sub(1);
        if self.at_end && !answers {
            // It is silent while it installs the rows. If we gave up, its first word afterwards would get it a new
            // snapshot.
            self.installing_ticks += 1;
            return (self.installing_ticks < INSTALL_TICKS_MAX, None);
        }
        self.installing_ticks = 0;
        self.idle_ticks += 1;
        // Nobody has asked for the snapshot yet, so perhaps the offer was lost.
        let offer = (self.until == 0 && self.idle_ticks.is_multiple_of(AGAIN_TICKS)).then(|| self.offer());
        (self.idle_ticks < GIVE_UP_TICKS, offer)
    }

    /// Returns the message that sends this chunk.
    pub(crate) fn chunk(&self, bytes: Vec<u8>) -> FramePart {
        FramePart::Chunk { to: self.to(), bytes: Bytes::from(bytes) }
    }
}
