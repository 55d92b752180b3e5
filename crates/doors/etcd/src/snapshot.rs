//! Snapshots that a real etcd can be restored from.
//!
//! `etcdctl snapshot save` downloads the store as a file in the format of etcd. So you can always go back to etcd, and
//! all tools for its backups work. The file has the current pairs and the leases, but no history.
//!
//! The pairs are read page by page at one revision, so a snapshot needs little memory however large the store is. They
//! are read twice, because the file begins with numbers that are only known at the end (see `bbolt.rs`).
//!
//! # How it differs from a snapshot of etcd
//! etcd stores pairs in the order of their revisions. We read them in the order of their keys. So each pair is stored
//! as if it belonged to the newest revision, and everything before that is marked as compacted. The revisions that
//! clients see are in the value, and they are right.
//!
//! # Caveats
//! - If the snapshot takes longer than old revisions are kept, it fails. Nothing is wrong with the part that was sent,
//!   but its checksum is missing, and `etcdctl` reports the error.

mod bbolt;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use z4_kv::{
    KeyRange, KeyValuePair, KvResponse, LEASE_SECONDS_MIN, LeaseId, RangeQuery, ReadRequest, ResponseBody,
    Revision,
};
use z4_types::Failure;

use crate::store::{Store, unexpected};
use crate::{VERSION, failures, pb, responses};
use bbolt::{Head, Writer};

/// The size of the parts in which a snapshot file is sent, in bytes. etcd uses the same size.
const PART_BYTES: usize = 32 << 10;
/// About how many bytes of key-value pairs the store returns at a time.
const PAGE_BYTES: usize = 2 << 20;

type Part = Result<pb::SnapshotResponse, Status>;

/// Sends a snapshot of the key-value store as a database file of etcd, in parts.
pub(crate) fn snapshot(store: Store) -> ReceiverStream<Part> {
    let (parts, stream) = mpsc::channel(1);

    tokio::spawn(async move {
        let sent = tokio::select! {
            sent = send(&store, &parts) => sent,
            () = parts.closed() => return,
            () = store.service().stopping() => Err(z4_host::Error::Stopping.into()),
        };
        if let Err(failure) = sent {
            // If the client is gone, nobody needs to know.
            drop(parts.send(Err(failures::status(failure))).await);
        }
    });
    ReceiverStream::new(stream)
}

/// Creates and sends the snapshot file. Returns when everything was sent, or the client has disconnected.
async fn send(store: &Store, parts: &mpsc::Sender<Part>) -> Result<(), Failure> {
    store.may_read(&KeyRange::prefix(b""))?;
    store.call().audit_series("keys-exported", "", 1, || "read all keys for a snapshot".into()).await;

    // A page is in memory both as pairs and as a part of the file.
    let _pages = store.memory.take(store.session.claim(), 2 * PAGE_BYTES)?;
    let revision = store.own().ask_here(&ReadRequest::Status).await?.revision;
    let leases = leases(store).await?;
    let _leases = store.memory.take(store.session.claim(), size_of_val(&leases[..]))?;

    // The first time only to learn what the head says.
    let head = write(store, revision, &leases, None).await?;
    let Some(head) = head else { return Ok(()) };
    let mut out = Parts {
        store,
        parts,
        left: head.file_bytes(),
        hash: Sha256::new(),
        header: store.headers().at(revision),
    };
    if out.send(head.encode()).await?.is_break() {
        return Ok(());
    }
    let again = write(store, revision, &leases, Some(&mut out)).await?;
    if again.is_some_and(|again| again != head) {
        return Err(z4_service::defect("the keys of an old revision changed while they were being read"));
    }
    let checksum = out.hash.finalize().to_vec();
    let last = pb::SnapshotResponse {
        remaining_bytes: 0,
        blob: checksum.into(),
        header: out.header,
        version: VERSION.into(),
    };
    drop(parts.send(Ok(last)).await);
    Ok(())
}

/// Sends the snapshot file to the client in parts.
struct Parts<'a> {
    store: &'a Store,
    parts: &'a mpsc::Sender<Part>,
    /// How many bytes of the file were not sent yet.
    left: u64,
    hash: Sha256,
    header: Option<pb::ResponseHeader>,
}

impl Parts<'_> {
    /// Sends bytes in parts. Returns `Break` if the client has disconnected.
    async fn send(&mut self, bytes: Vec<u8>) -> Result<ControlFlow<()>, Failure> {
        self.hash.update(&bytes);
        let mut bytes = Bytes::from(bytes);
        while !bytes.is_empty() {
            let blob = bytes.split_to(PART_BYTES.min(bytes.len()));
            self.left -= blob.len() as u64;
            let (header, version) = (self.header, VERSION.to_owned());
            let part = pb::SnapshotResponse { header, remaining_bytes: self.left, blob, version };
            let Some(slot) = self.store.memory.reserve(self.store.session.claim(), self.parts).await? else {
                return Ok(ControlFlow::Break(()));
            };
            slot.send(Ok(part));
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Creates the snapshot file, and sends its pages to `out`, except for the first ones, which can only be written
/// at the end. Returns these, or `None` if the client has disconnected.
async fn write(
    store: &Store,
    revision: Revision,
    leases: &[pb::StoredLease],
    mut out: Option<&mut Parts<'_>>,
) -> Result<Option<Head>, Failure> {
    let mut file = Writer::new();
    for name in ["alarm", "auth", "authRoles", "authUsers", "cluster"] {
        file.end_bucket(name);
    }
    let range = RangeQuery {
        range: KeyRange::prefix(b""),
        revision: revision.0.cast_signed(),
        ..RangeQuery::default()
    };
    let mut next = Some(ReadRequest::Part { range: range.clone(), after: None });
    let mut number = 0;
    let mut leases = BTreeMap::from_iter(leases.iter().map(|lease| (LeaseId::from(lease.id), *lease)));
    while let Some(question) = next.take() {
        let KvResponse { body, .. } = store.ask_here(&question).await?;
        let ResponseBody::Range { pairs, more, .. } = body else { return Err(unexpected(&body)) };
        if let Some(last) = pairs.last().filter(|_| more) {
            let after = Some(KeyValuePair { value: Bytes::new(), ..last.clone() });
            next = Some(ReadRequest::Part { range: range.clone(), after });
        }
        for pair in pairs {
            // The leases are newer than the pairs. If one has ended in between, etcd would keep its keys forever.
            if pair.lease != LeaseId(0) {
                let (id, ttl) = (pair.lease.into(), LEASE_SECONDS_MIN);
                leases.entry(pair.lease).or_insert(pb::StoredLease { id, ttl, remaining_ttl: ttl });
            }
            file.put(&stored(revision, number), &responses::pair(pair).encode_to_vec());
            number += 1;
        }
        let pages = file.take();
        if let Some(out) = &mut out
            && out.send(pages).await?.is_break()
        {
            return Ok(None);
        }
    }
    file.end_bucket("key");
    for lease in leases.values() {
        file.put(&lease.id.to_be_bytes(), &lease.encode_to_vec());
    }
    file.end_bucket("lease");
    file.end_bucket("members");
    file.end_bucket("members_removed");
    // Everything before this revision is gone. The other two are set when etcd restores the file.
    file.put(b"consistent_index", &1_u64.to_be_bytes());
    file.put(b"finishedCompactRev", &stored(revision, 0));
    file.put(b"scheduledCompactRev", &stored(revision, 0));
    file.put(b"term", &1_u64.to_be_bytes());
    file.end_bucket("meta");
    let pages = file.take();
    if let Some(out) = out
        && out.send(pages).await?.is_break()
    {
        return Ok(None);
    }
    Ok(Some(file.finish()))
}

/// Returns the key under which etcd stores a change: its revision, and its number within that revision.
fn stored(revision: Revision, number: u64) -> Vec<u8> {
    [&revision.0.to_be_bytes()[..], b"_", &number.to_be_bytes()].concat()
}

/// Returns all leases, sorted by the bytes of their ids.
async fn leases(store: &Store) -> Result<Vec<pb::StoredLease>, Failure> {
    let KvResponse { body, .. } = store.ask_here(&ReadRequest::Leases).await?;
    let ResponseBody::Leases(mut ids) = body else { return Err(unexpected(&body)) };
    ids.sort_unstable();
    let mut leases = Vec::with_capacity(ids.len());
    for id in ids {
        let question = ReadRequest::Lease { id: id.into(), with_keys: false };
        match store.ask_here(&question).await?.body {
            // It may have ended since.
            ResponseBody::LeaseState { seconds: 0, .. } => {}
            ResponseBody::LeaseState { left_seconds, seconds, .. } => {
                leases.push(pb::StoredLease { id: id.into(), ttl: seconds, remaining_ttl: left_seconds });
            }
            body => return Err(unexpected(&body)),
        }
    }
    Ok(leases)
}
