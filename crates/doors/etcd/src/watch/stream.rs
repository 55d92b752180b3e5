//! One watch stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{BoxStream, StreamExt as _};
use prost::Message as _;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use z4_kv::{
    HistoryPage, KeyRange, NO_WATCHER, ReadRequest, ResponseBody, Revision, RevisionEvents, RevisionOffset,
    WatchNotice, WatchNoticeKind, Watchers,
};
use z4_port::{MessageStream, RequestAborted};
use z4_proto::reason;
use z4_service::{PoolKind, PoolPermit};
use z4_types::{ClusterVersion, ErrorKind, Failure};

use super::fragment::fragments;
use super::outbox::{BATCH_BYTES, Sender};
use crate::pb::watch_request::RequestUnion;
use crate::store::{Store, unexpected};
use crate::watch_hub::{InboxBatch, Subscription, WatchHub, event_bytes};
use crate::{failures, pb, requests, responses};

/// About how many changes are read from the history at a time.
const HISTORY_CHANGES: u64 = 1_000;
/// How long to wait before we try again if the history could not be read.
const HISTORY_RETRY: Duration = Duration::from_millis(100);
/// How long a new watcher waits until this host has caught up with the leader. It takes longer only if there is no
/// leader, or this host is overloaded.
const PRESENT_WAIT: Duration = Duration::from_secs(1);
/// How often a quiet watcher gets a progress report, if its client wants them. Kubernetes recommends this value for
/// etcd, whose default is ten minutes.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// How often we check whether there is a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the leader may be missing before the stream ends, if its client wants that.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// About how much memory a watcher takes besides its keys, in its stream and in the hub.
const WATCHER_BYTES: usize = 768;
/// Why etcd cancels a watcher whose keys the client may not read.
const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// Serves one watch stream of a client, which can have many watchers.
pub(super) struct Stream {
    store: Store,
    hub: Arc<WatchHub>,
    subscription: Subscription,
    watchers: Watchers,
    /// Up to this revision, the stream has got all events from the hub, or was told that some are missing.
    revision: Revision,
    /// Options of each watcher, such as progress reports, by its id.
    wishes: BTreeMap<i64, WatchOptions>,
    responses: Sender,
    /// Whether a page of the history is being sent. Its memory is taken until the client has read it.
    holds_page: bool,
    /// Whether the stream ends if there is no leader.
    needs_leader: bool,
    /// When we last saw that the store has a leader.
    led: Instant,
    /// When we last checked for a leader. Requests and events must not put off the next check.
    looked: Instant,
}

struct WatchOptions {
    range: KeyRange,
    /// Whether large responses are split into several messages, because the client has asked for it.
    fragment: bool,
    /// When the next progress report is due. None: the client does not want any.
    progress_at: Option<Instant>,
    _memory: PoolPermit,
}

/// Where the requests of a watch stream come from.
pub(super) enum Requests {
    /// A stream of gRPC.
    Stream(Box<MessageStream<pb::WatchRequest>>),
    /// The requests of a client that sends JSON.
    Decoded(BoxStream<'static, pb::WatchRequest>),
}

impl Requests {
    async fn next(&mut self) -> Result<Option<pb::WatchRequest>, RequestAborted> {
        match self {
            Self::Stream(requests) => Ok(requests.next().await?.map(|(request, _)| request)),
            Self::Decoded(requests) => Ok(requests.next().await),
        }
    }
}

/// Why a stream ends.
enum End {
    /// The client has disconnected.
    Gone,
    /// There was an error, which the client gets.
    Failed(Failure),
}

impl From<Failure> for End {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<RequestAborted> for End {
    fn from(broken: RequestAborted) -> Self {
        match broken {
            RequestAborted::Gone(_) => Self::Gone,
            RequestAborted::Refused(failure) => Self::Failed(failure),
        }
    }
}

impl Stream {
    pub(super) fn new(store: Store, hub: &Arc<WatchHub>, responses: Sender, needs_leader: bool) -> Self {
        Self {
            store,
            hub: Arc::clone(hub),
            subscription: hub.subscribe(),
            watchers: Watchers::default(),
            revision: Revision(0),
            wishes: BTreeMap::new(),
            responses,
            holds_page: false,
            needs_leader,
            led: Instant::now(),
            looked: Instant::now(),
        }
    }

    /// Serves the watch stream of one client until it ends.
    pub(super) async fn run(mut self, mut requests: Requests) {
        if let Err(End::Failed(failure)) = self.serve(&mut requests).await {
            let status = failures::status(failure);
            // If the client is gone, nobody needs to know.
            drop(self.responses.send(Err(status)).await);
        }
    }

    async fn serve(&mut self, requests: &mut Requests) -> Result<(), End> {
        let (service, responses) = (self.store.service().clone(), self.responses.clone());
        service.key_store()?;
        tokio::select! {
            () = self.begin() => {}
            () = responses.closed() => return Err(End::Gone),
            () = service.stopping() => return Err(Failure::from(z4_host::Error::Stopping).into()),
            () = sleep(LEADER_TIMEOUT) => return Err(failures::no_leader().into()),
        }
        let mut is_half_closed = false;
        loop {
            tokio::select! {
                request = requests.next(), if !is_half_closed => match request? {
                    Some(request) => self.take(request).await?,
                    // As in etcd, a client that has no more requests still gets its events.
                    None => is_half_closed = true,
                },
                () = self.subscription.filled() => {
                    self.hub.turn().await;
                    self.deliver_new().await?;
                }
                () = sleep_until(self.next_look()) => self.look().await?,
                () = responses.closed() => return Err(End::Gone),
                () = service.stopping() => return Err(Failure::from(z4_host::Error::Stopping).into()),
            }
        }
    }

    /// Waits until the hub knows the current revision, which it does shortly after the host has started.
    async fn begin(&mut self) {
        self.hub.reached(Revision(1)).await;
        self.revision = self.subscription.take().revision;
        self.watchers = Watchers::new(self.revision);
    }

    async fn take(&mut self, request: pb::WatchRequest) -> Result<(), End> {
        // Every answer names the revision up to which the stream has all events.
        self.reach_the_present().await;
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(&create).await,
            Some(RequestUnion::CancelRequest(cancel)) => {
                self.deliver_new().await?;
                let notice = self.watchers.cancel(cancel.watch_id);
                self.send(notice).await
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.deliver_new().await?;
                let notice = self.watchers.progress();
                self.send(notice).await
            }
            // etcd ignores requests that it does not know, too.
            None => Ok(()),
        }
    }

    /// Waits until this host has the events of all changes that were answered before now. So a client that sets a key
    /// and then watches it does not get its own change as an event, whichever host it uses. Without a leader, nobody
    /// knows whether there are newer changes, so this gives up after a moment.
    async fn reach_the_present(&self) {
        if let Ok(status) = self.store.own().within(PRESENT_WAIT).status().await {
            drop(timeout(PRESENT_WAIT, self.hub.reached(status.revision)).await);
        }
    }

    async fn create(&mut self, create: &pb::WatchCreateRequest) -> Result<(), End> {
        let watch = requests::watch(create);
        let mut range = watch.range.clone();
        if range.key.is_empty() {
            range.key = [0][..].into();
        }
        match self.store.may_read(&range) {
            Err(failure) if failure.kind == ErrorKind::Denied => return self.refuse(DENIED).await,
            allowed => allowed?,
        }

        let bytes = WATCHER_BYTES + range.key.len() + range.end.len();
        let memory = match self.store.session.take(PoolKind::KeyWatchers, bytes) {
            Ok(memory) => memory,
            Err(full) => {
                return self.refuse(&format!("etcdserver: too many watchers: {}", full.message)).await;
            }
        };

        // First the events of the other watchers, because the new one starts after them.
        let taken = self.subscription.watch(range.clone());
        self.deliver(taken).await?;
        let created = self.watchers.create(watch);
        if created.kind == WatchNoticeKind::Created {
            let progress_at = create.progress_notify.then(|| Instant::now() + PROGRESS_EVERY);
            self.wishes.insert(
                created.id,
                WatchOptions { range, fragment: create.fragment, progress_at, _memory: memory },
            );
        } else {
            self.subscription.unwatch(&range);
        }
        self.send(Some(created)).await?;
        self.catch_up().await
    }

    /// Refuses a new watcher. As in etcd, the other watchers of the stream go on.
    async fn refuse(&self, why: &str) -> Result<(), End> {
        let response = pb::WatchResponse {
            header: self.store.headers().at(self.revision),
            watch_id: NO_WATCHER,
            created: true,
            canceled: true,
            cancel_reason: why.to_owned(),
            ..Default::default()
        };
        self.responses.send(Ok(vec![response])).await.map_err(|_| End::Gone)
    }

    /// Sends the events that have arrived from the hub to the client.
    async fn deliver_new(&mut self) -> Result<(), End> {
        let taken = self.subscription.take();
        self.deliver(taken).await
    }

    async fn deliver(&mut self, taken: InboxBatch) -> Result<(), End> {
        for events in &taken.events {
            // Sending needs the stream, but not its watchers. If it fails, the stream ends.
            let mut watchers = std::mem::take(&mut self.watchers);
            self.send(watchers.notify(events)).await?;
            self.watchers = watchers;
        }
        if taken.missed {
            self.watchers.fall_behind();
        }
        self.revision = taken.revision;
        self.watchers.skip_to(taken.revision);
        self.catch_up().await
    }

    /// Reads events that some watchers have missed from the store's history, and sends them.
    async fn catch_up(&mut self) -> Result<(), End> {
        while let Some(question) = self.watchers.missing(HISTORY_CHANGES) {
            // Unlike live events, a page is this stream's own copy. Without room, it is dropped and read again later.
            let bytes_max = self.store.memory.permit_bytes_max();
            let page = match self.history(&question).await? {
                Some(ResponseBody::History(page)) => Some(page),
                Some(body) => return Err(unexpected(&body).into()),
                None => None,
            };
            let bytes = page.as_ref().map_or(bytes_max, |page| page_bytes(page).min(bytes_max));
            let Ok(mut memory) = self.store.memory.take(self.store.session.claim(), bytes) else {
                drop(page);
                self.wait_for_memory(bytes).await?;
                continue;
            };
            let page = match page {
                Some(page) => page,
                None => Box::pin(self.large_revision(question, bytes_max)).await?,
            };
            memory.shrink_to(page_bytes(&page));

            let mut watchers = std::mem::take(&mut self.watchers);
            self.holds_page = true;
            self.send(watchers.catch_up(&page)).await?;
            self.holds_page = false;
            self.watchers = watchers;
        }
        Ok(())
    }

    /// Reads the first revision of `question` in parts. If that fails, or it has more than `bytes_max`, the page says
    /// that it was compacted. Its watchers' clients then read their keys again.
    async fn large_revision(&self, question: ReadRequest, bytes_max: usize) -> Result<HistoryPage, End> {
        let ReadRequest::History { from: revision, ranges, .. } = question else {
            unreachable!("watchers ask for the history")
        };
        let previous = self.watchers.miss_previous_pairs();
        let has_parts = self.store.service().handle().registry().has_version(ClusterVersion::THIRD);

        let (mut events, mut bytes, mut from) = (Vec::new(), 0, RevisionOffset::default());
        while has_parts && bytes <= bytes_max {
            let question = ReadRequest::RevisionPart { revision, from, previous, ranges: ranges.clone() };
            let Some(ResponseBody::HistoryPart { mut page, rest }) = self.history(&question).await? else {
                break;
            };
            from = rest;
            bytes += page_bytes(&page);

            // A page without events says that the revision was compacted meanwhile.
            let Some(RevisionEvents { events: Some(part), .. }) = page.events.first_mut() else {
                return Ok(page);
            };
            events.append(part);
            if page.next > revision {
                *part = events;
                return Ok(page);
            }
        }

        tracing::warn!(
            revision = revision.0,
            "a revision is too large to watch, so its watchers were cancelled"
        );
        let oldest = revision.next();
        Ok(HistoryPage {
            revision: self.revision,
            oldest,
            events: Vec::new(),
            next: revision,
            quiet: Vec::new(),
        })
    }

    async fn wait_for_memory(&self, bytes: usize) -> Result<(), End> {
        let service = self.store.service();
        while !self.store.memory.has_room(self.store.session.claim(), bytes) {
            if self.responses.is_closed() {
                return Err(End::Gone);
            }
            if service.is_stopping() {
                return Err(End::Failed(z4_host::Error::Stopping.into()));
            }
            sleep(HISTORY_RETRY).await;
        }
        Ok(())
    }

    /// Reads a part of the store's history. The answer must include all changes whose events have already arrived
    /// from the hub. Returns `None` if it would be too large.
    async fn history(&self, question: &ReadRequest) -> Result<Option<ResponseBody>, End> {
        loop {
            match self.store.call().keys().ask_stale(question).await {
                Ok(Ok(answer)) if answer.revision < self.revision => {}
                Ok(Ok(answer)) => return Ok(Some(answer.body)),
                Ok(Err(z4_kv::Error::AnswerTooLarge)) => return Ok(None),
                Ok(Err(refusal)) => return Err(failures::refused(refusal).into()),
                Err(failure) if self.store.is_worth_retrying(&failure) => {}
                Err(failure) => return Err(failure.into()),
            }
            if self.responses.is_closed() {
                return Err(End::Gone);
            }
            sleep(HISTORY_RETRY).await;
        }
    }

    async fn send(&mut self, notices: impl IntoIterator<Item = WatchNotice>) -> Result<(), End> {
        let (headers, mut batch, mut bytes) = (self.store.headers(), Vec::new(), 0);
        for notice in notices {
            let wishes = self.wishes.get_mut(&notice.id);
            // The port ends a stream whose user loses a right. But while the client does not read, it cannot see a
            // right that is granted and taken back, and a watcher can be created in between.
            if wishes.as_ref().is_some_and(|wishes| self.store.may_read(&wishes.range).is_err()) {
                let what = "the user's permissions have changed; restart the watch";
                return Err(Failure::new(ErrorKind::Unavailable, reason::RIGHTS_CHANGED, what).into());
            }
            let fragment = wishes.as_ref().is_some_and(|wishes| wishes.fragment);
            if let Some(WatchOptions { progress_at: Some(at), .. }) = wishes {
                // Only quiet watchers need reports.
                *at = Instant::now() + PROGRESS_EVERY;
            }
            if let WatchNoticeKind::Canceled | WatchNoticeKind::Compacted(_) = notice.kind
                && let Some(wishes) = self.wishes.remove(&notice.id)
            {
                self.subscription.unwatch(&wishes.range);
            }
            let response = responses::notice(notice, headers);
            for part in fragments(response, fragment) {
                bytes += part.encoded_len();
                batch.push(part);
                if bytes > BATCH_BYTES {
                    bytes = 0;
                    self.send_batch(std::mem::take(&mut batch)).await?;
                    self.hub.turn().await;
                }
            }
        }
        if !batch.is_empty() {
            self.send_batch(batch).await?;
        }
        Ok(())
    }

    /// Waits until the connection takes a batch. A client that holds no page may be as slow as it likes.
    async fn send_batch(&self, batch: Vec<pb::WatchResponse>) -> Result<(), End> {
        let slot = if self.holds_page {
            self.store.memory.reserve(self.store.session.claim(), &self.responses).await?
        } else {
            self.responses.reserve().await.ok()
        };
        slot.ok_or(End::Gone)?.send(Ok(batch));
        Ok(())
    }

    /// Returns when to check for due progress reports, for the leader, and whether this host was removed.
    fn next_look(&self) -> Instant {
        let reports = self.wishes.values().filter_map(|wishes| wishes.progress_at).min();
        let leader = self.needs_leader.then(|| self.looked + POLL_INTERVAL);
        reports.into_iter().chain(leader).fold(self.looked + PROGRESS_EVERY, Instant::min)
    }

    async fn look(&mut self) -> Result<(), End> {
        // A host that was removed gets no more events. The client would take that for a quiet store, and wait for ever.
        if self.store.service().handle().is_removed() {
            let what = "the key-value store has moved to other hosts; restart the watch from the next revision that you need";
            return Err(failures::failure(ErrorKind::Unavailable, what).into());
        }
        if self.store.service().handle().is_cut_off() {
            let what = "this host's network is dropping large messages; restart the watch on another host";
            return Err(failures::failure(ErrorKind::Unavailable, what).into());
        }

        let now = Instant::now();
        self.looked = now;
        if self.needs_leader {
            if self.store.is_led() {
                self.led = now;
            } else if now - self.led > LEADER_TIMEOUT {
                return Err(failures::no_leader().into());
            }
        }
        self.deliver_new().await?;
        let mut notices = Vec::new();
        for (id, wishes) in &mut self.wishes {
            if let Some(at) = wishes.progress_at.as_mut().filter(|at| **at <= now) {
                *at = now + PROGRESS_EVERY;
                notices.extend(self.watchers.progress_of(*id));
            }
        }
        self.send(notices).await
    }
}

/// Returns about how much memory the events of a page take.
fn page_bytes(page: &HistoryPage) -> usize {
    let events = page.events.iter().flat_map(|revision| revision.events.iter().flatten());
    events.map(|event| size_of_val(event) + event_bytes(event)).sum()
}
