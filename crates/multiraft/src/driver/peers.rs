//! Messages between hosts: frames in both directions, and snapshots on both sides.
//!
//! # Invariants
//! - A message is accepted only from the host that has the sending replica. `z4-host` decides which hosts can send
//!   frames at all.
//! - A message is accepted only by the replica id that it names. So a host whose disk was replaced never answers for
//!   its predecessor.
//! - While the rows of a shard are being replaced, its messages are dropped, except for snapshot chunks. The
//!   consensus engine repeats what matters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use z4_consensus::{Membership, Message, ReplicationMode, SnapshotMeta};
use z4_env::{Frame, LogLimiter};
use z4_store::{SnapshotReader, StagedSnapshot};
use z4_types::{ErrorKind, HostId, Index, PlantedBug, ReplicaFault, ShardId};
use z4_wal::ShardRecord;

use super::probes::ProbePacer;
use super::retention::LogRetention;
use super::{Driver, Promise};
use crate::frame_part::{BadFrame, FramePart, FrameParts, HealingMessage};
use crate::leaders::ShardLeader;
use crate::machine::StateMachine;
use crate::replica::PeerDigest;
use crate::snapshot::{
    Outcome, ReceiveAction, SENDING_MAX, SnapshotJob, SnapshotJobResult, SnapshotReceiver, SnapshotSender,
    SnapshotWatch, StagingState,
};

/// What the log must do before it takes the next batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogInstruction {
    /// Drop the entries of the shard up to this index: [`z4_wal::Wal::release`].
    Release(ShardId, Index),
    /// Remove everything of the shard: [`z4_wal::Wal::forget`].
    Forget(ShardId),
    /// Remove the damaged log that was set aside: [`z4_wal::Wal::drop_aside`].
    DropAside,
}

/// The time between two log messages about frames that cannot be read. Each message says how many there were.
const BAD_FRAMES_GAP: Duration = Duration::from_secs(10);

/// A frame of this size shows that its lane is busy. Health probes are smaller.
const BUSY_FRAME_BYTES: usize = 16 << 10;

/// A snapshot that the consensus engine has accepted, and whose rows are not in the base yet.
struct Installation {
    offer: Message,
    /// What must wait for the rows.
    record: ShardRecord,
    promise: Promise,
    /// Whether the staging file was damaged, and is being received again.
    is_refetching: bool,
}

/// What the driver remembers for exchanging messages and snapshots with other hosts.
pub(super) struct Peers {
    pub(super) retention: LogRetention,
    pub(super) watch: SnapshotWatch,
    /// The hosts from which a large frame, or a part of one, has arrived since the last tick.
    pub(super) busy_lanes: BTreeSet<HostId>,
    probes: ProbePacer,
    sending: BTreeMap<(ShardId, u64), SnapshotSender>,
    receiving: BTreeMap<ShardId, SnapshotReceiver>,
    /// Snapshots that are complete on disk, and that the consensus engine knows.
    staged: BTreeMap<ShardId, (Message, StagedSnapshot)>,
    installations: BTreeMap<ShardId, Installation>,
    pub(super) work: Vec<SnapshotJob>,
    /// Jobs that found the disk full. They are tried again with the next tick.
    retries: Vec<SnapshotJob>,
    pub(super) orders: Vec<LogInstruction>,
    leaders: BTreeMap<ShardId, ShardLeader>,
    /// Replicas that were removed. The log forgets them with the next batch, or with the current one; after that
    /// their rows are deleted.
    forgets: Vec<ShardId>,
    forgetting: Vec<ShardId>,
    deleting: BTreeSet<ShardId>,
    /// Limits the log messages about frames that cannot be read.
    bad_frames: LogLimiter,
    /// Limits the log messages about snapshots that do not fit on the disk.
    large_snapshots: LogLimiter,
}

impl Default for Peers {
    fn default() -> Self {
        Self {
            retention: LogRetention::default(),
            watch: SnapshotWatch::default(),
            busy_lanes: BTreeSet::new(),
            probes: ProbePacer::default(),
            sending: BTreeMap::new(),
            receiving: BTreeMap::new(),
            staged: BTreeMap::new(),
            installations: BTreeMap::new(),
            work: Vec::new(),
            retries: Vec::new(),
            orders: Vec::new(),
            leaders: BTreeMap::new(),
            forgets: Vec::new(),
            forgetting: Vec::new(),
            deleting: BTreeSet::new(),
            bad_frames: LogLimiter::new(BAD_FRAMES_GAP),
            large_snapshots: LogLimiter::new(Duration::from_secs(60)),
        }
    }
}

impl Peers {
    /// Returns whether there are removed replicas that the log must forget.
    pub(super) fn takes_forgets(&self) -> bool {
        !self.forgets.is_empty()
    }

    pub(super) fn is_receiving(&self, shard: ShardId) -> bool {
        self.receiving.contains_key(&shard)
    }

    /// Removes the receiver of `shard`, unless it belongs to another stream by now.
    fn take_receiving(&mut self, shard: ShardId, stream: u64) -> Option<SnapshotReceiver> {
        self.receiving.get(&shard).filter(|receiving| receiving.stream() == stream)?;
        self.receiving.remove(&shard)
    }

    /// Begins to receive the snapshot again that `shard` is installing, unless its replica was removed.
    fn refetch(&mut self, shard: ShardId, stream: u64) {
        let Some(installation) = self.installations.get_mut(&shard) else { return };
        installation.is_refetching = true;
        let (receiving, work) = SnapshotReceiver::new(shard, stream, installation.offer.clone());
        self.receiving.insert(shard, receiving);
        self.work.push(work);
    }

    /// Returns a fault if a damaged snapshot could not be received again. Only a restart resets the engine then.
    pub(super) fn check_refetches(&self) -> Result<(), ReplicaFault> {
        let mut refetching = self.installations.iter().filter(|(_, installation)| installation.is_refetching);
        let Some((shard, _)) = refetching.find(|(shard, _)| !self.is_receiving(**shard)) else {
            return Ok(());
        };
        let what = format!(
            "shard {shard}: a received snapshot is damaged on disk, and its sender no longer has it; restart this host"
        );
        Err(ReplicaFault { kind: ErrorKind::Internal, what })
    }

    pub(super) fn began_write(&mut self) {
        self.forgetting.append(&mut self.forgets);
    }

    /// Called when the log has forgotten the removed replicas, so that their rows can be deleted.
    pub(super) fn ended_write(&mut self) {
        self.work.extend(self.forgetting.drain(..).map(SnapshotJob::Delete));
    }

    /// Notes the leader of a shard, and returns whether it has changed.
    pub(super) fn seen_leader(&mut self, shard: ShardId, leader: ShardLeader) -> bool {
        self.leaders.insert(shard, leader) != Some(leader)
    }

    /// Removes everything about a replica that was removed, and starts to delete its log and its rows.
    pub(super) fn remove(&mut self, shard: ShardId) {
        self.sending.retain(|(of, _), _| *of != shard);
        self.receiving.remove(&shard);
        self.work.extend(self.staged.remove(&shard).map(|(_, staged)| SnapshotJob::Discard(staged)));
        self.installations.remove(&shard);
        self.leaders.remove(&shard);
        self.orders.push(LogInstruction::Forget(shard));
        self.forgets.push(shard);
        self.deleting.insert(shard);
    }

    /// Tells the log, before the next batch, that the database has the entries up to `through`.
    pub(super) fn release(&mut self, shard: ShardId, through: Index) {
        self.orders.push(LogInstruction::Release(shard, through));
    }

    /// Returns whether there is still data of a replica that was removed.
    pub(super) fn is_removing(&self, shard: ShardId) -> bool {
        self.deleting.contains(&shard)
    }
}

impl<M: StateMachine> Driver<M> {
    /// Takes a frame from the driver of another host.
    ///
    /// # Errors
    /// If the consensus engine has failed. The host must stop.
    pub fn receive(&mut self, from: &HostId, body: Bytes) -> Result<(), ReplicaFault> {
        if body.len() >= BUSY_FRAME_BYTES && !self.peers.receiving.is_empty() {
            self.peers.busy_lanes.insert(from.clone());
        }

        let parts = match FrameParts::new(body) {
            Ok(parts) => parts,
            Err(error) => {
                self.dropped(from, &error);
                return Ok(());
            }
        };

        self.monitor.advance(self.clock.unmoved_ns());
        for part in parts {
            match part {
                Ok((_, FramePart::Heartbeat(heartbeat))) => self.hibernation.hear(from, heartbeat),
                Ok((_, FramePart::Health(report))) => self.hear_health(from, report),
                Ok((_, FramePart::Probe(probe))) => self.monitor.hear_probe(from, probe),
                Ok((shard, part)) => {
                    if !part.is_urgent() {
                        self.monitor.hear_bulk(from);
                    }
                    self.hear(from, shard, part)?;
                }
                Err(error) => self.dropped(from, &error),
            }
        }
        Ok(())
    }

    fn dropped(&self, from: &HostId, error: &BadFrame) {
        if let Some(others) = self.peers.bad_frames.allow(self.clock.monotonic_ns()) {
            tracing::warn!(host = %from, %error, others, "a frame could not be read; the rest of it was dropped");
        }
    }

    /// Returns the frames to send to other hosts, in order.
    pub fn take_frames(&mut self) -> Vec<(HostId, Frame)> {
        self.post.take()
    }

    /// Tells the driver that a frame for `host` was dropped. Leaders then find out again what its replicas have.
    pub fn unreachable(&mut self, host: &HostId) {
        // Hibernating replicas have sent nothing.
        for shard in self.hibernation.active() {
            if let Some(local) = self.replicas.get_mut(shard).filter(|local| local.is_leading()) {
                for replica in self.post.replicas_on(*shard, host) {
                    local.consensus.report_unreachable(replica);
                }
            }
        }
    }

    /// Returns the disk jobs for snapshots and removed replicas. Run them on another thread, and then call
    /// [`Driver::snapshot_done`].
    pub fn snapshot_work(&mut self) -> Vec<SnapshotJob> {
        std::mem::take(&mut self.peers.work)
    }

    /// Returns what the log must do before it takes the next batch.
    pub fn log_orders(&mut self) -> Vec<LogInstruction> {
        std::mem::take(&mut self.peers.orders)
    }

    fn hear(&mut self, from: &HostId, shard: ShardId, part: FramePart) -> Result<(), ReplicaFault> {
        // A message alone never creates a replica. Only the registry decides where replicas are.
        let to = part.to();
        let declines = self.declines_entries(shard) || self.monitor.declines_entries();
        let Some(local) = self.replicas.get_mut(&shard).filter(|local| local.consensus.replica() == to)
        else {
            return Ok(());
        };
        if local.installing && !matches!(part, FramePart::Chunk { .. }) {
            return Ok(());
        }

        // Only members can send messages, and only for themselves.
        if part.from().is_some_and(|replica| !self.post.stands_on(shard, replica, from)) {
            return Ok(());
        }

        match part {
            FramePart::Healing { what: HealingMessage::Routes(routes), .. } => {
                for (replica, host) in &routes {
                    self.post.stands_on(shard, *replica, host);
                }
            }
            FramePart::Healing { from: sender, to, what } => {
                // The asker may have lost the latest changes of the registry too, and not know whom else to ask.
                if matches!(what, HealingMessage::Inquiry { is_new: true, .. }) {
                    let routes = self
                        .post
                        .replicas(shard)
                        .filter_map(|id| Some((id, self.post.host_of(shard, id)?.clone())));
                    let what = HealingMessage::Routes(routes.collect());
                    self.post.put(shard, &FramePart::Healing { to: sender, from: to, what });
                }
                local.hear_healing(sender, from, what);
                self.heal(shard);
            }

            // This comes after healing, which is how a replica that ignores Raft gets well again.
            _ if local.ignores(&part) => return Ok(()),
            // A snapshot must come as an offer. Without the rows, the engine must not see it.
            FramePart::Message(message) if message.snapshot().is_some() => {}
            FramePart::Heartbeat(_) | FramePart::Health(_) | FramePart::Probe(_) => {}
            FramePart::Message(message) if declines => local.step(message.without_entries())?,
            FramePart::Message(message) => local.step(message)?,

            FramePart::Offer { stream, bytes, message } => self.offered(shard, stream, bytes, message)?,
            FramePart::Want { from, stream, next, again, .. } => {
                if let Some(sending) = self.peers.sending.get_mut(&(shard, from)) {
                    self.peers.work.extend(sending.wanted(shard, stream, next, again));
                }
            }
            FramePart::Chunk { bytes, .. } => {
                if let Some(receiving) = self.peers.receiving.get_mut(&shard) {
                    self.peers.work.extend(receiving.chunk(shard, bytes));
                }
            }

            FramePart::Compare { from, index, digest, is_backed, .. } => {
                local.hear_digest(from, PeerDigest { index, digest, is_backed });
            }
            FramePart::Digest { index, digest, .. } => {
                if !local.is_leading() {
                    local.compare(index, digest);
                }
            }
        }
        self.dirty.insert(shard);
        Ok(())
    }

    /// Sends a message of the consensus engine. For a snapshot, sends an offer of its rows.
    pub(super) fn say(&mut self, shard: ShardId, message: Message) -> Result<(), ReplicaFault> {
        if let Some(local) = self
            .replicas
            .get(&shard)
            .filter(|local| !message.is_answer() && !local.consensus.is_replicating(message.to()))
        {
            if !self.peers.probes.admits(shard, &message) {
                return Ok(());
            }

            // The receiver must see a fork before it lets anybody change its log.
            let history = FramePart::Healing {
                to: message.to(),
                from: message.from(),
                what: HealingMessage::History(local.health.history.clone()),
            };
            self.post.put_as(shard, &history, message.is_urgent() || message.snapshot().is_some());
        }
        if message.snapshot().is_none() {
            self.post.put(shard, &FramePart::Message(message));
            return Ok(());
        }
        let Some(local) = self.replicas.get_mut(&shard) else { return Ok(()) };
        if local.is_lent() {
            return self.between_turns(shard, move |driver| driver.say(shard, message));
        }
        let to = message.to();
        let others = self.peers.sending.keys().filter(|key| **key != (shard, to)).count();
        if others >= SENDING_MAX || local.health.is_damaged() || local.is_paused() {
            // The engine asks again with the next heartbeat.
            local.consensus.report_snapshot(to, false);
            return Ok(());
        }
        // A stopped replica may have the wrong state.
        if local.stopped().is_some() {
            return Ok(());
        }
        if local.has_own_files() {
            self.machines.save_for(local, message, self.ticks);
            return Ok(());
        }
        let reader = SnapshotReader::new(local.store.view()?);
        self.offer(shard, message, reader)
    }

    /// Offers the snapshot in `reader` to the replica that the engine's `message` is for.
    pub(super) fn offer(
        &mut self,
        shard: ShardId,
        message: Message,
        reader: SnapshotReader,
    ) -> Result<(), ReplicaFault> {
        let to = message.to();
        let meta = reader.meta();
        let membership = Membership::decode(&meta.conf).ok_or_else(|| ReplicaFault {
            kind: ErrorKind::Corrupt,
            what: format!("shard {shard}: the membership list in the working set cannot be read"),
        })?;
        let mark = SnapshotMeta { index: meta.applied, term: meta.term, membership };
        tracing::info!(%shard, replica = to, index = %mark.index, bytes = reader.bytes_about(), "offering a snapshot");
        let sending = SnapshotSender::new(message.with_snapshot_mark(&mark), reader);
        self.post.put(shard, &sending.offer());
        self.peers.sending.insert((shard, to), sending);
        self.peers.retention.offered(shard, to);
        self.peers.watch.began(shard, to);
        Ok(())
    }

    pub(crate) fn offered(
        &mut self,
        shard: ShardId,
        stream: u64,
        bytes: u64,
        message: Message,
    ) -> Result<(), ReplicaFault> {
        let Some(local) = self.replicas.get_mut(&shard) else { return Ok(()) };
        let mark = message.snapshot().expect("an offer has a mark");
        if !local.consensus.needs_snapshot(mark.index) {
            // There is nothing to install. The engine answers which entries it has.
            return local.step(message);
        }
        if let Some(receiving) = self.peers.receiving.get_mut(&shard)
            && receiving.stream() == stream
        {
            if let Some(want) = receiving.offered(message) {
                self.post.put(shard, &want);
            }
            return Ok(());
        }
        if bytes > self.snapshot_bytes_max && shard != ShardId(0) {
            if self.peers.large_snapshots.allow(self.mono_ns).is_some() {
                tracing::warn!(%shard, bytes, "the disk has no room for a snapshot, so the replica stays behind");
            }
            self.peers.watch.refused(shard, message.to());
            // The leader gives up after a while, and offers a newer one.
            return Ok(());
        }
        tracing::info!(%shard, index = %mark.index, "receiving a snapshot");
        self.peers.watch.began(shard, message.to());
        let (receiving, work) = SnapshotReceiver::new(shard, stream, message);
        self.peers.receiving.insert(shard, receiving);
        self.peers.work.push(work);
        Ok(())
    }

    /// Starts to install the rows of a snapshot. The record for the log has to wait for them.
    pub(super) fn install(
        &mut self,
        shard: ShardId,
        mark: &SnapshotMeta,
        record: ShardRecord,
        promise: Promise,
    ) -> Result<(), ReplicaFault> {
        let staged =
            self.peers.staged.remove(&shard).filter(|(_, staged)| staged.meta().applied == mark.index);
        let Some((offer, staged)) = staged else {
            let what = format!(
                "shard {shard}: the engine has a snapshot at {} whose rows are missing on this host",
                mark.index
            );
            return Err(ReplicaFault { kind: ErrorKind::Internal, what });
        };
        let record = match record {
            record if PlantedBug::SnapshotWithoutHardState.is_on() => {
                ShardRecord { hard_state: None, ..record }
            }
            record => record,
        };
        if PlantedBug::SnapshotRecordBeforeRows.is_on() {
            self.collected.records.push(record.clone());
        }
        self.peers.installations.insert(shard, Installation { offer, record, promise, is_refetching: false });
        self.peers.work.push(SnapshotJob::Install(staged));
        Ok(())
    }

    /// Takes the result of a [`SnapshotJob`].
    ///
    /// # Errors
    /// If storage fails. The host must stop.
    pub fn snapshot_done(&mut self, done: SnapshotJobResult) -> Result<(), ReplicaFault> {
        match done.0 {
            Outcome::Nothing => {}
            Outcome::Repair(shard, done) => {
                if let Some(local) = self.replicas.get_mut(&shard) {
                    local.repair_done(done)?;
                    self.memory.count(&local.store);
                }
                self.heal(shard);
            }
            Outcome::Failed(error) => return Err(error.into()),

            // Sending. The transfer may have ended or begun again while these chunks were read.
            Outcome::Read { shard, to, reader, chunks, at_end } => {
                let stream = reader.stream();
                if let Some(sending) = self.peers.sending.get_mut(&(shard, to))
                    && sending.stream() == stream
                {
                    self.peers.retention.sent(shard, to, chunks.iter().map(Vec::len).sum());
                    for chunk in chunks {
                        self.post.put(shard, &sending.chunk(chunk));
                    }
                    self.peers.work.extend(sending.was_read(shard, reader, at_end));
                }
            }
            Outcome::NotRead { shard, to } => self.give_up_sending(shard, to),

            // Receiving. We can give up at any point, because the leader offers its snapshot again.
            Outcome::Staged { shard, stream, appended } => {
                if matches!(appended, StagingState::Full { .. }) {
                    self.note_refused_snapshot(shard);
                }
                // If another stream has replaced this one, its file is deleted together with the next one.
                if let Some(receiving) = self.peers.take_receiving(shard, stream) {
                    let (receiving, received) = receiving.appended(appended);
                    self.peers.receiving.extend(receiving.map(|receiving| (shard, receiving)));
                    self.received(shard, received)?;
                }
            }
            Outcome::NotStaged { shard, stream } => {
                self.note_refused_snapshot(shard);
                self.peers.take_receiving(shard, stream);
            }

            // Installing and deleting are decided already, so they are repeated until they succeed.
            Outcome::Installed { shard, applied, rows } => {
                self.between_turns(shard, move |driver| driver.installed(shard, applied, rows))?;
            }
            Outcome::NotInstalled(staged) => {
                self.note_refused_snapshot(staged.shard());
                self.peers.retries.push(SnapshotJob::Install(staged));
            }
            Outcome::StagingDamaged { shard, stream } => {
                self.note_refused_snapshot(shard);
                self.peers.refetch(shard, stream);
            }
            Outcome::Deleted(shard) => drop(self.peers.deleting.remove(&shard)),
            Outcome::NotDeleted(shard) => self.peers.retries.push(SnapshotJob::Delete(shard)),
        }
        Ok(())
    }

    fn note_refused_snapshot(&mut self, shard: ShardId) {
        if let Some(local) = self.replicas.get(&shard) {
            self.peers.watch.refused(shard, local.consensus.replica());
        }
    }

    pub(super) fn received(&mut self, shard: ShardId, received: ReceiveAction) -> Result<(), ReplicaFault> {
        match received {
            ReceiveAction::More(work, want) => {
                self.peers.work.extend(work);
                if let Some(want) = want {
                    self.post.put(shard, &want);
                }
                Ok(())
            }
            ReceiveAction::Complete(offer, staged) => self.completed(shard, offer, staged),
        }
    }

    /// Takes a snapshot whose rows are all in the staging file.
    fn completed(
        &mut self,
        shard: ShardId,
        offer: Message,
        staged: StagedSnapshot,
    ) -> Result<(), ReplicaFault> {
        let local = self.replicas.get_mut(&shard);
        let staged = staged.with_attachment(local.as_ref().is_some_and(|local| local.has_own_files()));
        if let Some(installation) = self.peers.installations.get_mut(&shard)
            && std::mem::take(&mut installation.is_refetching)
        {
            self.peers.work.push(SnapshotJob::Install(staged));
            return Ok(());
        }

        let Some(local) = local.filter(|local| !local.installing && !local.health.is_silent()) else {
            self.peers.work.push(SnapshotJob::Discard(staged));
            return Ok(());
        };
        local.step(offer.clone())?;
        self.dirty.insert(shard);
        // The engine may have received newer entries from the log in the meantime.
        if local.consensus.has_snapshot() {
            let older = self.peers.staged.insert(shard, (offer, staged));
            self.peers.work.extend(older.map(|(_, staged)| SnapshotJob::Discard(staged)));
        } else {
            self.peers.work.push(SnapshotJob::Discard(staged));
        }
        Ok(())
    }

    fn installed(&mut self, shard: ShardId, applied: Index, rows: u64) -> Result<(), ReplicaFault> {
        // If the replica was removed in the meantime, its rows are about to be deleted.
        let Some(Installation { record, promise, .. }) = self.peers.installations.remove(&shard) else {
            return Ok(());
        };
        let Some(local) = self.replicas.get_mut(&shard) else { return Ok(()) };
        local.installed()?;
        self.peers.watch.installed(shard, local.consensus.replica());
        tracing::info!(%shard, index = %applied, rows, "a snapshot was installed");
        local.clock.applied(local.machine.time(), self.now, self.mono_ns);
        self.peers.orders.push(LogInstruction::Release(shard, applied));
        self.collected.records.push(record);
        self.collected_promises.push(promise);
        self.heal(shard);
        Ok(())
    }

    fn give_up_sending(&mut self, shard: ShardId, to: u64) {
        self.peers.sending.remove(&(shard, to));
        if let Some(local) = self.replicas.get_mut(&shard) {
            local.consensus.report_snapshot(to, false);
            self.dirty.insert(shard);
        }
    }

    /// Called at every tick. Repeats messages about snapshots that got no answer, and gives up on snapshots that
    /// have made no progress for too long.
    pub(super) fn tick_snapshots(&mut self) {
        self.peers.work.append(&mut self.peers.retries);
        self.peers.probes.tick();
        self.peers.watch.tick();

        let mut given_up = Vec::new();
        for ((shard, to), sending) in &mut self.peers.sending {
            let progress =
                self.replicas.get(shard).map(|local| local.consensus.progress()).unwrap_or_default();
            let waiting =
                progress.iter().find(|peer| peer.replica == *to && peer.state == ReplicationMode::Snapshot);
            let (goes_on, offer) = sending.tick(waiting.is_some_and(|peer| peer.recent_active));
            self.peers.watch.running(*shard, *to, sending.progress().filter(|_| waiting.is_some()));
            if !goes_on || waiting.is_none() {
                given_up.push((*shard, *to));
            } else if let Some(offer) = offer {
                self.post.put(*shard, &offer);
            }
        }
        given_up.into_iter().for_each(|(shard, to)| self.give_up_sending(shard, to));

        let post = &mut self.post;
        let busy_lanes = std::mem::take(&mut self.peers.busy_lanes);
        self.peers.receiving.retain(|shard, receiving| {
            // Only the sender judges progress, because it knows whether this stream is still needed.
            let offer = receiving.offer();
            self.peers.watch.running(*shard, offer.to(), None);

            let is_link_busy =
                post.host_of(*shard, offer.from()).is_some_and(|host| busy_lanes.contains(host));
            let (goes_on, want) = receiving.tick(is_link_busy);
            if let Some(want) = want {
                post.put(*shard, &want);
            }
            goes_on
        });
    }
}
