//! The changes of the key-value store, for the watchers of a host.
//!
//! If the host has a replica, the feed listens to it, which costs nothing. Otherwise it asks the nearest replica for
//! the events after the last ones, again and again. That brings all changes over the network, so drop such a feed when
//! nobody watches. A feed also turns to other replicas if its host becomes an outlier.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use z4_host::{Error, EventCursor, EventWatch, FeedUpdate, Idempotency, Route};
use z4_kv::{ReadRequest, Revision, decode_answer};
use z4_types::{Failure, Index, ShardId};

use crate::refusals::defect;
use crate::service::Service;

/// All changes of the key-value store. A door has one for all its watchers, and checks what each of them may read.
pub struct KvChangeFeed {
    service: Service,
    shard: ShardId,
    source: Source,
}

enum Source {
    Here(EventWatch),
    /// The entry after which to ask next, and the news up to there that were not returned yet.
    Elsewhere(EventCursor, VecDeque<FeedUpdate>),
}

impl Source {
    fn elsewhere() -> Self {
        Self::Elsewhere(EventCursor::new(Index(0)), [FeedUpdate::Missed(Index(0))].into())
    }
}

/// What has happened in the key-value store.
#[derive(Debug, Clone)]
pub enum KvFeedUpdate {
    /// The next revisions, each as the bytes of [`z4_kv::RevisionEvents`].
    Revisions(Arc<[Bytes]>),
    /// The changes up to this revision are not in the feed; read the history for them. This is always the first news.
    Missed(Revision),
}

impl KvChangeFeed {
    /// Opens a feed.
    ///
    /// # Errors
    /// If this host does not belong to a cluster, is stopping, or has too many watchers.
    pub async fn open(service: &Service) -> Result<Self, Failure> {
        let shard = service.key_store()?;
        let handle = service.handle();
        let source = match handle.router().unless_outlier(shard, handle.watch(shard, None)).await {
            Err(Error::NoReplica(_)) => Source::elsewhere(),
            watch => Source::Here(watch?),
        };
        Ok(Self { service: service.clone(), shard, source })
    }

    /// Returns whether the feed listens to a replica on this host.
    #[must_use]
    pub fn is_here(&self) -> bool {
        matches!(self.source, Source::Here(_))
    }

    /// Waits for the next news.
    ///
    /// # Errors
    /// If no replica answers. Open another feed then.
    pub async fn next(&mut self) -> Result<KvFeedUpdate, Failure> {
        if self.is_here() {
            let router = Arc::clone(self.service.handle().router());
            match router.unless_outlier(self.shard, self.read()).await {
                Err(Error::NoReplica(_)) => self.source = Source::elsewhere(),
                news => return Ok(news?),
            }
        }
        Ok(self.read().await?)
    }

    async fn read(&mut self) -> Result<KvFeedUpdate, Error> {
        let (handle, status) = (self.service.handle(), || ReadRequest::Status.encode());
        let news = match &mut self.source {
            Source::Here(watch) => watch.next().await?,
            Source::Elsewhere(cursor, received) => loop {
                if let Some(news) = received.pop_front() {
                    break news;
                }
                let (next, news) = handle.router().events(self.shard, *cursor).await?;
                (*cursor, *received) = (next, news.into());
            },
        };
        let missed = match news {
            FeedUpdate::Events { events, .. } => return Ok(KvFeedUpdate::Revisions(events)),
            FeedUpdate::Missed(index) => index,
        };
        let state = match &mut self.source {
            Source::Here(watch) => handle
                .query_stale(self.shard, status(), missed)
                .await
                .inspect(|state| watch.skip_to(state.index))?,
            Source::Elsewhere(cursor, _) => {
                let answered = handle
                    .router()
                    .query(Route::new(self.shard, Idempotency::Reads), vec![status()], Some(missed))
                    .await?;
                answered.into_only().inspect(|state| cursor.after = state.index)?
            }
        };
        let answer = decode_answer(&state.bytes).ok().and_then(Result::ok);
        Ok(KvFeedUpdate::Missed(
            answer.ok_or_else(|| defect("the store did not report its revision"))?.revision,
        ))
    }
}
