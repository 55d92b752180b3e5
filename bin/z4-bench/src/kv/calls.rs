//! The few calls of etcd's API that the benchmarks need.
//!
//! The load generator shares the machine with the servers. So it writes requests by hand, and only counts the pairs
//! and events in an answer instead of decoding them.
//!
//! Sources: `etcd.proto` for the field numbers.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::unary::Unary;
use crate::load_streams::{Link, TIMEOUT, connect};
use crate::wire::{Fields, Frame, Reply, Value, bytes_field, varint_field};

/// How long to wait before a request is repeated that a busy server has refused.
const RETRY_AFTER: Duration = Duration::from_millis(10);

/// A key, given by a number. Keys are sorted like their numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key([u8; 16]);

impl Key {
    fn new(mut number: u64) -> Self {
        let mut key = *b"bench/0000000000";
        for digit in key["bench/".len()..].iter_mut().rev() {
            *digit += (number % 10) as u8;
            number /= 10;
        }
        Self(key)
    }
}

/// An encoded answer of the server.
pub(super) struct EncodedAnswer(Bytes);

impl Reply for EncodedAnswer {
    fn read(bytes: Bytes) -> Result<Self, Status> {
        Ok(Self(bytes))
    }
}

impl EncodedAnswer {
    /// Returns the revision in the header.
    pub(super) fn revision(&self) -> u64 {
        self.header(3)
    }

    fn header(&self, field: u64) -> u64 {
        parts(&self.0, 1).next().map_or(0, |header| number(header, field))
    }

    /// For a range: returns the number of pairs in the answer, and the number of keys in the whole range.
    pub(super) fn page(&self) -> (u64, u64) {
        (parts(&self.0, 2).count() as u64, number(&self.0, 4))
    }

    /// For a watch stream: returns the id of the watcher.
    pub(super) fn watcher(&self) -> u64 {
        number(&self.0, 2)
    }

    /// For a watch stream: returns the version of the key after each event. It is 0 if the key was deleted.
    pub(super) fn versions(&self) -> impl Iterator<Item = u64> {
        parts(&self.0, 11).flat_map(|event| parts(event, 2)).map(|pair| number(pair, 4))
    }
}

/// Returns the value of a field that is a number. Protobuf leaves out zeros.
fn number(message: &[u8], wanted: u64) -> u64 {
    let found = Fields(message).find_map(|field| match field {
        Ok((field, Value::Number(number))) if field == wanted => Some(number),
        _ => None,
    });
    found.unwrap_or(0)
}

/// Returns all values of a field that is a message.
fn parts(message: &[u8], wanted: u64) -> impl Iterator<Item = &[u8]> {
    Fields(message).filter_map(move |field| match field {
        Ok((field, Value::Bytes(part))) if field == wanted => Some(part),
        _ => None,
    })
}

/// A connection to a server. Its clones share the connection.
#[derive(Clone)]
pub(super) struct Caller(Unary);

impl Caller {
    pub(super) async fn connect(address: &str) -> Result<Self> {
        Ok(Self(Unary::connect(address).await?))
    }

    /// Returns whether the server answers, and says that it is the leader.
    pub(super) async fn is_leader(&mut self) -> bool {
        let status = self.call("/etcdserverpb.Maintenance/Status", Vec::new()).await;
        status.is_ok_and(|status| number(&status.0, 4) == status.header(2))
    }

    /// Sets a key. `lease` is 0 for none.
    pub(super) async fn put(&mut self, key: u64, value: &[u8], lease: u64) -> Result<EncodedAnswer> {
        let mut request = Vec::with_capacity(value.len() + 40);
        write_put(&mut request, key, value);
        varint_field(&mut request, 3, lease);
        self.call("/etcdserverpb.KV/Put", request).await
    }

    /// Sets several keys in one transaction.
    pub(super) async fn put_all(&mut self, keys: impl Iterator<Item = u64>, value: &[u8]) -> Result<()> {
        let mut request = Vec::with_capacity(keys.size_hint().0 * (value.len() + 32));
        let (mut put, mut operation, mut count) = (Vec::new(), Vec::new(), 0);
        for key in keys {
            put.clear();
            operation.clear();
            write_put(&mut put, key, value);
            bytes_field(&mut operation, 2, &put);
            bytes_field(&mut request, 2, &operation);
            count += 1;
        }
        let done = parts(&self.call("/etcdserverpb.KV/Txn", request).await?.0, 3).count();
        ensure!(done == count, "a transaction has set {done} of {count} keys");
        Ok(())
    }

    /// Reads up to `limit` of `keys`, at `revision` or, if that is 0, now. The read is linearizable.
    pub(super) async fn range(
        &mut self,
        keys: Range<u64>,
        limit: u64,
        revision: u64,
    ) -> Result<EncodedAnswer> {
        let mut request = key_range(keys);
        varint_field(&mut request, 3, limit);
        varint_field(&mut request, 4, revision);
        self.call("/etcdserverpb.KV/Range", request).await
    }

    /// Reads like [`Caller::range`], and checks that none of the keys is missing.
    pub(super) async fn page(&mut self, keys: Range<u64>, limit: u64, revision: u64) -> Result<()> {
        let all = keys.end - keys.start;
        let (pairs, count) = self.range(keys, limit, revision).await?.page();
        ensure!(
            (pairs, count) == (all.min(limit), all),
            "a page of {all} keys has {pairs} pairs and counts {count}"
        );
        Ok(())
    }

    /// Reads a key from the replica of the server that is asked, and checks that it is there.
    pub(super) async fn get_stale(&mut self, key: u64) -> Result<()> {
        let mut request = key_range(key..key + 1);
        varint_field(&mut request, 7, 1);
        let (pairs, _) = self.call("/etcdserverpb.KV/Range", request).await?.page();
        ensure!(pairs == 1, "a stale read of one key has {pairs} pairs");
        Ok(())
    }

    /// Creates a lease with this id.
    pub(super) async fn grant(&mut self, id: u64, seconds: u64) -> Result<()> {
        let mut request = Vec::new();
        varint_field(&mut request, 1, seconds);
        varint_field(&mut request, 2, id);
        self.call("/etcdserverpb.Lease/LeaseGrant", request).await.map(drop)
    }

    /// Compacts the history, and waits until the old versions are removed.
    pub(super) async fn compact(&mut self, revision: u64) -> Result<()> {
        let mut request = Vec::new();
        varint_field(&mut request, 1, revision);
        varint_field(&mut request, 2, 1);
        let call = self.0.call("/etcdserverpb.KV/Compact", &request, Some(2 * TIMEOUT.as_secs()));
        timeout(2 * TIMEOUT, call).await.context("compact")??.context("compact").map(drop)
    }

    /// Makes a call, and repeats it while the server is too busy.
    async fn call(&mut self, method: &'static str, request: Vec<u8>) -> Result<EncodedAnswer> {
        let begin = Instant::now();
        loop {
            let answer = timeout(TIMEOUT, self.0.call(method, &request, None)).await;
            match answer.context(method)?.context(method)? {
                Err(status) if status.code() == Code::ResourceExhausted && begin.elapsed() < TIMEOUT => {
                    sleep(RETRY_AFTER).await;
                }
                answer => return answer.map(EncodedAnswer).context(method),
            }
        }
    }
}

/// Opens a connection with one stream, and creates `count` watchers of `keys` on it. Their ids begin with 0.
pub(super) async fn watch(address: &str, keys: Range<u64>, count: usize) -> Result<Link<EncodedAnswer>> {
    let mut stream = Link::<EncodedAnswer>::open(connect(address).await?, "/etcdserverpb.Watch/Watch", 1);
    let mut request = Vec::new();
    bytes_field(&mut request, 1, &key_range(keys));
    let request = Frame { head: Vec::new(), body: request.into() };
    for _ in 0..count {
        stream.send(request.clone())?;
        let answer = stream.must_come().await.context("watch")?;
        ensure!((number(&answer.0, 3), number(&answer.0, 4)) == (1, 0), "a watcher was refused");
    }
    Ok(stream)
}

fn write_put(out: &mut Vec<u8>, key: u64, value: &[u8]) {
    bytes_field(out, 1, &Key::new(key).0);
    bytes_field(out, 2, value);
}

/// Returns the first two fields of a request to read or watch keys. A single key has no end.
fn key_range(keys: Range<u64>) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    bytes_field(&mut out, 1, &Key::new(keys.start).0);
    if keys.end > keys.start + 1 {
        bytes_field(&mut out, 2, &Key::new(keys.end).0);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_sorted_like_their_numbers() {
        assert_eq!(&Key::new(4_711).0, b"bench/0000004711");
        assert!([0, 9, 10, 99, 100, 1_000_000_000].map(Key::new).is_sorted_by(|a, b| a < b));
    }
}
