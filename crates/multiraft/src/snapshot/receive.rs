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

/// The wait before asking again doubles each time that asking has not helped, up to this many ticks.
const AGAIN_TICKS_MAX: u32 = 8 * AGAIN_TICKS;
/// While the link or our disk is busy, timeouts are this many times as long. They still end, because other shards can
/// keep a link busy after our chunks were lost.
const BUSY_FACTOR: u32 = 30;

/// A snapshot that is being received. The parent module explains how.
pub(crate) struct SnapshotReceiver {
    stream: u64,
    offer: Message,
    /// The staging file. None while it is being opened or written.
    staging: Option<IncomingSnapshot>,
    /// The next chunk that is needed.
    next: u32,
    waiting: VecDeque<Bytes>,
    /// Ticks since the last useful chunk.
    idle_ticks: u32,
    /// How many of the latest of these ticks were without traffic from the sender's host.
    quiet_ticks: u32,
    /// Ticks since the last useful chunk or the last request to send again.
    waited_ticks: u32,
    /// The current timeout for asking again.
    again_ticks: u32,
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
        let receiving = Self {
            stream,
            offer,
            staging: None,
            next: 0,
            waiting: VecDeque::new(),
            idle_ticks: 0,
            quiet_ticks: 0,
            waited_ticks: 0,
            again_ticks: AGAIN_TICKS,
        };
        (receiving, SnapshotJob::Stage { shard, stream })
    }

    /// Returns the number of the stream.
    pub(crate) fn stream(&self) -> u64 {
        self.stream
    }

    /// Returns the message that has offered the snapshot.
    pub(crate) fn offer(&self) -> &Message {
        &self.offer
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
            (self.idle_ticks, self.quiet_ticks, self.waited_ticks) = (0, 0, 0);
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
                if staging.next_number() > self.next {
                    self.again_ticks = AGAIN_TICKS;
                }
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
    /// `is_link_busy` says whether much data has arrived from the sender's host since the last tick.
    pub(crate) fn tick(&mut self, is_link_busy: bool) -> (bool, Option<FramePart>) {
        let is_writing = self.staging.is_none();
        self.idle_ticks += 1;
        self.waited_ticks += 1;
        self.quiet_ticks = if is_link_busy || is_writing { 0 } else { self.quiet_ticks + 1 };

        let is_overdue = self.quiet_ticks.min(self.waited_ticks) >= self.again_ticks
            || self.waited_ticks >= BUSY_FACTOR * self.again_ticks;
        let asks_again = is_overdue && !is_writing;
        if asks_again {
            self.waited_ticks = 0;
            self.again_ticks = AGAIN_TICKS_MAX.min(2 * self.again_ticks);
        }

        // Until the staging file is open, we do not know which chunks we have.
        let knows_position = !is_writing || self.next > 0;
        let keeps_alive = knows_position && self.idle_ticks.is_multiple_of(AGAIN_TICKS);
        let goes_on = self.quiet_ticks < GIVE_UP_TICKS && self.idle_ticks < BUSY_FACTOR * AGAIN_TICKS_MAX;
        (goes_on, (asks_again || keeps_alive).then(|| self.want(asks_again)))
    }
}
