//! Lends views of this host's shards to statements that run on other hosts.
//!
//! The other host opens a view, reads pages from it, and closes it. It may die in between, so each view also expires
//! when its statement must have ended. Pages are read by other threads than statements. Otherwise two hosts whose
//! threads all wait for each other's pages would get stuck.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::timeout;
use tonic::{Request, Response, Status, async_trait};
use z4_grpc::{Call, Door};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_types::Kind;

use crate::pages::{self, ShardView};
use crate::pb::{CloseRequest, Closed, OpenRequest, Opened, Page, ReadRequest, views_server};
use crate::threads::Threads;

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
    door: Door,
    keep_max: Duration,
    threads: Arc<Threads<()>>,
    lent: Arc<Mutex<Lent>>,
}

impl Views {
    pub(crate) fn new(door: Door, threads: usize, keep_max: Duration) -> Self {
        Self {
            door,
            keep_max,
            threads: Arc::new(Threads::new("z4-sql-pages", threads)),
            lent: Arc::default(),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }

    async fn lend(&self, call: Call<'_>, request: OpenRequest) -> Result<Opened, Failure> {
        let view = ShardView::take(call, request, Arc::default()).await?;
        let id = call.handle().request_id().0.to_be_bytes().to_vec();
        let opened = Opened { view: id.clone(), address: self.door.address(), ..view.describe() };
        let mut lent = self.lock();
        if lent.len() >= VIEWS_MAX {
            let what = "too many SQL statements are reading from this host; try again later";
            return Err(Failure::new(Kind::Overloaded, reason::OVERLOADED, what));
        }
        let (views, keep) = (self.clone(), Duration::from_millis(request.keep_ms).min(self.keep_max));
        let expiry = tokio::spawn(async move {
            drop(timeout(keep.min(UNREAD_MAX), views.door.stopping()).await);
            let was_read = views.lock().get(&id).is_some_and(|loan| loan.was_read);
            if was_read {
                drop(timeout(keep.saturating_sub(UNREAD_MAX), views.door.stopping()).await);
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
        let view = self.lock().get_mut(&request.view).map(|loan| {
            loan.was_read = true;
            Arc::clone(&loan.view)
        });
        let gone = "the view has expired, or the host was restarted";
        let view = view.ok_or_else(|| Failure::new(Kind::Unavailable, reason::SQL_ERROR, gone))?;
        self.threads.run(move |()| pages::read(&view, &request)).await.map_err(crate::errno::to_failure)?
    }

    fn take_back(&self, id: &[u8]) {
        if let Some(Loan { view, expiry, .. }) = self.lock().remove(id) {
            expiry.abort();
            view.stop.stop(z4_sql::Error::interrupted());
            // The view may be the last owner of a working set, and freeing one takes many milliseconds.
            tokio::task::spawn_blocking(move || drop(view));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Lent> {
        self.lent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl views_server::Views for Views {
    async fn open(&self, request: Request<OpenRequest>) -> Result<Response<Opened>, Status> {
        self.door.unary(request, |call, request| self.lend(call, request)).await
    }

    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<Page>, Status> {
        self.door.unary(request, |_, request| self.page(request)).await
    }

    async fn close(&self, request: Request<CloseRequest>) -> Result<Response<Closed>, Status> {
        self.take_back(&request.get_ref().view);
        Ok(Response::new(Closed {}))
    }
}
