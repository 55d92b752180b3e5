//! The answer to a query that is too large for one message.
//!
//! A caller could ask for one page after the other, but then each page shows another state. A stream shows one state
//! from its first item to its last, while commands go on. The price is that it depends on one host: if that fails, the
//! stream ends with an error, and the caller has to ask again.

use bytes::Bytes;
use z4_host::{Error, ResponseStream};
use z4_types::Index;

/// The items of an answer. See [`Shard::stream`](crate::Shard::stream). Dropping it ends the query.
pub struct ShardStream<T = Bytes> {
    items: ResponseStream,
    decode: fn(&Bytes) -> Result<T, Error>,
}

impl ShardStream {
    pub(crate) fn new(items: ResponseStream) -> Self {
        Self { items, decode: |item| Ok(item.clone()) }
    }

    pub(crate) fn decoded<T>(self, decode: fn(&Bytes) -> Result<T, Error>) -> ShardStream<T> {
        ShardStream { items: self.items, decode }
    }
}

impl<T> ShardStream<T> {
    /// Returns the last entry in the state that the items show. Watch from there to get every later change.
    #[must_use]
    pub fn index(&self) -> Index {
        self.items.index()
    }

    /// Waits for the next item. None means that the answer is complete. Dropping the future loses nothing.
    ///
    /// # Errors
    /// `Unavailable` if the host of the stream has failed, or after an hour. `Internal` if the query has failed.
    pub async fn next(&mut self) -> Result<Option<T>, Error> {
        self.items.next().await?.as_ref().map(self.decode).transpose()
    }
}
