//! Lends views of this host's shards to statements that run on other hosts.
//!
//! The other host opens a view, reads pages from it, and closes it. It may die in between, so each view also expires
//! when its statement must have ended. Pages are read by other threads than statements. Otherwise two hosts whose
//! threads all wait for each other's pages would get stuck.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::AbortHandle;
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

/// The views by their ids, each with the task that makes it expire.
type Lent = HashMap<Vec<u8>, (Arc<ShardView>, AbortHandle)>;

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
        let view = ShardView::take(call, request).await?;
        let id = call.handle().request_id().0.to_be_bytes().to_vec();
        let opened = Opened { view: id.clone(), address: self.door.address(), ..view.describe() };
        let mut lent = self.lock();
        if lent.len() >= VIEWS_MAX {
            let what = "too many SQL statements are reading from this host; try again later";
            return Err(Failure::new(Kind::Overloaded, reason::OVERLOADED, what));
        }
        let (views, keep) = (self.clone(), Duration::from_millis(request.keep_ms).min(self.keep_max));
        let expiry = tokio::spawn(async move {
            drop(tokio::time::timeout(keep, views.door.stopping()).await);
            views.take_back(&id);
        });
        lent.insert(opened.view.clone(), (Arc::new(view), expiry.abort_handle()));
        Ok(opened)
    }

    async fn page(&self, request: ReadRequest) -> Result<Page, Failure> {
        let view = self.lock().get(&request.view).map(|(view, _)| Arc::clone(view));
        let gone = "the view has expired, or the host was restarted";
        let view = view.ok_or_else(|| Failure::new(Kind::Unavailable, reason::SQL_ERROR, gone))?;
        self.threads.run(move |()| pages::read(&view, &request)).await.map_err(crate::errno::to_failure)?
    }

    fn take_back(&self, id: &[u8]) {
        if let Some((view, expiry)) = self.lock().remove(id) {
            expiry.abort();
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
