//! The service `v3lockpb.Lock`, for clients that do not have locks of their own.
//!
//! A call waits until the lock is free, for as long as its client does. `concurrency.rs` explains how.

use std::sync::Arc;

use tonic::{Request, Response, Status, async_trait};
use z4_kv::{Command, Delete, KeyRange};
use z4_types::Failure;

use crate::concurrency::wait_in_line;
use crate::failures;
use crate::proto::v3lockpb::lock_server::Lock;
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use crate::store::Store;
use crate::watch_hub::WatchHub;

pub(crate) struct LockService {
    pub(crate) store: Store,
    pub(crate) hub: Arc<WatchHub>,
}

#[async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        self.store
            .unary(request, async |store, request| lock(store.patient(), &self.hub, request).await)
            .await
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        self.store.unary(request, unlock).await
    }
}

async fn lock(store: Store, hub: &Arc<WatchHub>, request: LockRequest) -> Result<LockResponse, Failure> {
    let expired = || failures::unknown("mutex: session is expired");
    let who = (&request.name[..], request.lease);
    let (place, revision) = wait_in_line(&store, hub, who, Default::default(), expired).await?;
    Ok(LockResponse { header: store.headers().at(revision), key: place.key })
}

async fn unlock(store: Store, request: UnlockRequest) -> Result<UnlockResponse, Failure> {
    let delete = Delete { range: KeyRange::key(request.key), previous: false };
    let answer = store.run(&Command::Delete(delete)).await?;
    Ok(UnlockResponse { header: store.headers().at(answer.revision) })
}
