//! The follower's side of a snapshot.

use std::collections::VecDeque;

use bytes::Bytes;
use z4_consensus::Message;
use z4_store::{ChunkHeader, IncomingSnapshot};
use z4_types::ShardId;

use super::{AGAIN_TICKS, GIVE_UP_TICKS, SnapshotJob, StagingState, WINDOW_CHUNKS};
use crate::frame_part::FramePart;

/// How many chunks can wait to be written. The sender never sends more in advance.
const WAITING_MAX: usize = 2 * WINDOW_CHUNKS as usize;

/// A snapshot that is being received. The parent module explains how.
pub(crate) struct SnapshotReceiver {
    stream: u64,
    offer: Message,
    /// The staging file. None while it is being opened or written.
    staging: Option<IncomingSnapshot>,
    /// The next chunk that is needed.
    next: u32,
    waiting: VecDeque<Bytes>,
    idle_ticks: u32,
}

/// What to do after chunks of a snapshot were written to disk.
pub(crate) enum ReceiveAction {
    /// The snapshot is not complete yet. Do this job, which writes the chunks that are waiting, and send this
    /// message. Either can be missing.
    More(Option<SnapshotJob>, Option<FramePart>),
    /// All rows are on disk. Pass the message to the consensus engine.
    Complete(Message, z4_store::StagedSnapshot),
}

impl SnapshotReceiver {
    /// Starts to receive a stream that was offered. Returns the first job as well.
    pub(crate) fn new(shard: ShardId, stream: u64, offer: Message) -> (Self, SnapshotJob) {
        let receiving =
            Self { stream, offer, staging: None, next: 0, waiting: VecDeque::new(), idle_ticks: 0 };
        (receiving, SnapshotJob::Stage { shard, stream })
    }

    /// Returns the number of the stream.
    pub(crate) fn stream(&self) -> u64 {
        self.stream
    }

    /// Takes a newer offer of the same stream. Returns a request for the next chunks, unless something is being
    /// written.
    pub(crate) fn offered(&mut self, offer: Message) -> Option<FramePart> {
        self.offer = offer;
        self.staging.is_some().then(|| self.want(true))
    }

    /// Takes a chunk, and returns what to write.
    pub(crate) fn chunk(&mut self, shard: ShardId, bytes: Bytes) -> Option<SnapshotJob> {
        let ours = ChunkHeader::peek(&bytes).is_some_and(|head| {
            head.shard == shard && head.stream == self.stream && head.number >= self.next
        });
        if ours && self.waiting.len() < WAITING_MAX {
            self.idle_ticks = 0;
            self.waiting.push_back(bytes);
        }
        self.append()
    }

    fn append(&mut self) -> Option<SnapshotJob> {
        if self.waiting.is_empty() {
            return None;
        }
        let staging = self.staging.take()?;
        Some(SnapshotJob::Append { staging, chunks: self.waiting.drain(..).collect() })
    }

    /// Takes back the staging file after it was opened or written.
    pub(crate) fn appended(mut self, appended: StagingState) -> (Option<Self>, ReceiveAction) {
        match appended {
            StagingState::Complete(staged) => {
                let offer = self.offer.clone();
                (None, ReceiveAction::Complete(offer, staged))
            }
            StagingState::More { staging, again } => {
                self.next = staging.next_number();
                self.staging = Some(staging);
                if again {
                    self.waiting.clear();
                }
                let work = self.append();
                let want = self.want(again);
                (Some(self), ReceiveAction::More(work, Some(want)))
            }
            // The next ticks ask for the chunks again. There may be disk space by then.
            StagingState::Full { staging } => {
                self.next = staging.next_number();
                self.staging = Some(staging);
                self.waiting.clear();
                (Some(self), ReceiveAction::More(None, None))
            }
        }
    }

    fn want(&self, again: bool) -> FramePart {
        FramePart::Want {
            to: self.offer.from(),
            from: self.offer.to(),
            stream: self.stream,
            next: self.next,
            again,
        }
    }

    /// Called at every tick. Returns false if the snapshot must be given up, and a message to send, if one is due.
    pub(crate) fn tick(&mut self) -> (bool, Option<FramePart>) {
        self.idle_ticks += 1;
        let ask = self.staging.is_some() && self.idle_ticks.is_multiple_of(AGAIN_TICKS);
        (self.idle_ticks < GIVE_UP_TICKS, ask.then(|| self.want(true)))
    }
}
