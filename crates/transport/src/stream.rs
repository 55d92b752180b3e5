//! A connection as its two halves, so that a task can read and write at the same time.
//!
//! # Caveats
//! - `z4-net` has only plain TCP so far. So we trust anybody who can reach the port and knows the cluster id.

use z4_net::{Reader, Writer};

/// A connection, with one half for reading and one for writing. Dropping both closes it.
pub(crate) struct Stream {
    /// Reads what the other host sends.
    pub reader: Reader,
    /// Writes what we send to the other host. If the writer supports vectored writes, we use them.
    pub writer: Writer,
}

impl From<z4_net::Stream> for Stream {
    fn from(whole: z4_net::Stream) -> Self {
        let (reader, writer) = whole.split();
        Self { reader, writer }
    }
}
