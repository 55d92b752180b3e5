//! Lends views of this host's shards to statements that run on other hosts.
//!
//! The other host opens a view, reads pages from it, and closes it. It may die in between, so each view also expires
//! when its statement must have ended. Pages are read by other threads than statements. Otherwise two hosts whose
//! threads all wait for each other's pages would get stuck.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use z4_host::Error;
use z4_service::Service;
use z4_types::{Failure, Kind, ShardId, reason};

use crate::pages::{self, ShardView};
use crate::pb::{OpenRequest, Opened, Page, ReadRequest};
use crate::threads::Threads;

/// Takes a view of a shard and keeps it. Repeating this does no harm, because a view that nobody closes expires.
pub(crate) const OPEN: &str = "sql.open";
/// Reads one page of rows from a view.
pub(crate) const READ: &str = "sql.read";
/// Gives a view back. The argument is its id.
pub(crate) const CLOSE: &str = "sql.close";

/// A statement needs one view for each shard, and a cluster can have a thousand shards. Views share their memory.
const VIEWS_MAX: usize = 4_096;
/// The first page is asked for at once. If it is not, the statement has ended before it learned the id of its view.
const UNREAD_MAX: Duration = Duration::from_secs(3);

/// The views by their ids.
type Lent = HashMap<Vec<u8>, Loan>;

struct Loan {
    view: Arc<ShardView>,
    was_read: bool,
    /// The task that makes the view expire.
    expiry: AbortHandle,
}

#[derive(Clone)]
pub(crate) struct Views {
    service: Service,
    keep_max: Duration,
    threads: Arc<Threads<()>>,
    lent: Arc<Mutex<Lent>>,
}

impl Views {
    /// Lets the other hosts call [`OPEN`], [`READ`] and [`CLOSE`].
    pub(crate) fn offer(service: Service, threads: usize, keep_max: Duration) -> Self {
        let threads = Arc::new(Threads::new("z4-sql-pages", threads));
        let views = Self { service, keep_max, threads, lent: Arc::default() };
        views.offer_as(OPEN, async |views: Self, shard, request| {
            Ok(encode(&views.lend(shard, decode(request)?).await?))
        });
        views
            .offer_as(READ, async |views: Self, _, request| Ok(encode(&views.page(decode(request)?).await?)));
        views.offer_as(CLOSE, async |views: Self, _, id: Bytes| {
            views.take_back(&id);
            Ok(Bytes::new())
        });
        views
    }

    fn offer_as<Called>(
        &self,
        name: &'static str,
        function: impl Fn(Self, ShardId, Bytes) -> Called + Send + Sync + 'static,
    ) where
        Called: Future<Output = Result<Bytes, Error>> + Send + 'static,
    {
        let views = self.clone();
        self.service.handle().router().offer(name, move |shard, bytes| function(views.clone(), shard, bytes));
    }

    pub(crate) fn count(&self) -> usize {
        self.lent.lock().len()
    }

    pub(crate) async fn lend(&self, shard: ShardId, request: OpenRequest) -> Result<Opened, Error> {
        let view = ShardView::take(self.service.handle(), shard, request, Arc::default()).await?;
        let id = self.service.handle().router().local.request_id().0.to_be_bytes().to_vec();
        let opened = Opened { view: id.clone(), ..view.describe() };
        let mut lent = self.lent.lock();
        if lent.len() >= VIEWS_MAX {
            let what = "too many SQL statements are reading from this host; try again later";
            return Err(Failure::new(Kind::Overloaded, reason::OVERLOADED, what).into());
        }
        let (views, keep) = (self.clone(), Duration::from_millis(request.keep_ms).min(self.keep_max));
        let expiry = tokio::spawn(async move {
            drop(timeout(keep.min(UNREAD_MAX), views.service.stopping()).await);
            let was_read = views.lent.lock().get(&id).is_some_and(|loan| loan.was_read);
            if was_read {
                drop(timeout(keep.saturating_sub(UNREAD_MAX), views.service.stopping()).await);
            }
            views.take_back(&id);
        });
        lent.insert(
            opened.view.clone(),
            Loan { view: Arc::new(view), was_read: false, expiry: expiry.abort_handle() },
        );
        Ok(opened)
    }

    async fn page(&self, request: ReadRequest) -> Result<Page, Failure> {
        let view = self.lent.lock().get_mut(&request.view).map(|loan| {
            loan.was_read = true;
            Arc::clone(&loan.view)
        });
        let gone = "the view has expired, or the host was restarted";
        let view = view.ok_or_else(|| Failure::new(Kind::Unavailable, reason::SQL_ERROR, gone))?;
        self.threads.run(move |()| pages::read(&view, &request)).await.map_err(crate::errno::to_failure)?
    }

    fn take_back(&self, id: &[u8]) {
        if let Some(Loan { view, expiry, .. }) = self.lent.lock().remove(id) {
            expiry.abort();
            view.stop.stop(z4_sql::Error::interrupted());
            // The view may be the last owner of a working set, and freeing one takes many milliseconds.
            tokio::task::spawn_blocking(move || drop(view));
        }
    }
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Error> {
    M::decode(bytes).map_err(|_| Error::unreadable())
}
