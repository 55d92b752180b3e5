//! State machines that keep their state in files of their own: an embedded database, an index, a journal.

use std::io;
use std::path::Path;

use bytes::Bytes;
use z4_types::{Index, ShardTime};

use crate::apply::{ApplyOutcome, LeaderTime, LogPosition, ScheduledCommand, StreamQuery};

/// A state machine with its own files. `examples/ledger` is a complete one.
///
/// Think of the time between two calls of [`FileMachine::sync`] as one transaction. Commands change the state, and need
/// not wait for the disk, because z4 has them in its log. `sync` commits the transaction together with an index. After
/// a crash, [`FileMachine::open`] returns to the last commit and tells its index. z4 then runs the later commands
/// again.
///
/// ```text
/// open → 0   apply a, b   sync(7)   apply c   (crash)   open → 7   apply c, d   sync(12)   …
/// ```
/// The methods run on a thread that other shards do not need, so they may block. An error or a panic stops this
/// replica, except in `query` and in the stream that `save` returns.
pub trait FileMachine: Send + 'static {
    /// Opens the files in `dir`, and returns the index of the last complete [`FileMachine::sync`], or `Index(0)` if
    /// there was none. **Changes after that sync must be discarded**, or they would be made twice.
    ///
    /// This is called once, before any other method. The directory exists and belongs to this replica alone. z4
    /// deletes it when the replica leaves the host.
    ///
    /// # Errors
    /// If the files cannot be read or are damaged.
    fn open(&mut self, dir: &Path) -> io::Result<Index>;

    /// Runs a command, as [`crate::RowMachine::apply`] does.
    ///
    /// # Errors
    /// Only if storage fails. A command that makes no sense must get an answer instead.
    fn apply(&mut self, at: &LogPosition, command: &Bytes) -> io::Result<ApplyOutcome>;

    /// Checks whether `command` may be proposed.
    ///
    /// # Errors
    /// See [`RowMachine::check`](crate::RowMachine::check).
    fn check(_command: &Bytes) -> Result<(), String>
    where
        Self: Sized,
    {
        Ok(())
    }

    /// Returns the newest version of the machine that this build can run. See
    /// [`RowMachine::version`](crate::RowMachine::version).
    fn version() -> u32
    where
        Self: Sized,
    {
        1
    }

    /// Returns the version that has introduced `command`. See [`RowMachine::since`](crate::RowMachine::since).
    fn since(_command: &Bytes) -> u32
    where
        Self: Sized,
    {
        1
    }

    /// Answers a question about the current state, including changes that are not synced yet.
    ///
    /// # Errors
    /// If storage fails. The caller gets the error.
    fn query(&self, now: ShardTime, question: &Bytes) -> io::Result<Bytes>;

    /// Returns a function that answers with a stream, as [`crate::RowMachine::stream_query`] does. It should ignore the
    /// rows. Give it something that later commands do not change, such as a snapshot of your database.
    fn stream_query(&self, _now: ShardTime, _question: &Bytes) -> Option<StreamQuery> {
        None
    }

    /// Makes all changes so far durable, together with `index`. After a crash there must be both or neither. While
    /// commands arrive, this is called every few seconds or megabytes. After `open`, it can be called again with the
    /// same index.
    ///
    /// # Errors
    /// If storage fails.
    fn sync(&mut self, index: Index) -> io::Result<()>;

    /// Returns the whole state as a stream, for a replica that is new or far behind. All changes are synced when this
    /// is called. The stream is read on another thread while commands go on, and they must not change what it returns.
    ///
    /// # Errors
    /// If storage fails.
    fn save(&mut self) -> io::Result<Box<dyn io::Read + Send>>;

    /// Fills the machine with what [`FileMachine::save`] returned on another host. The machine has just opened an empty
    /// directory, and `sync` is called next. After a crash in between, all of this starts again.
    ///
    /// # Errors
    /// If storage fails or the bytes make no sense.
    fn load(&mut self, from: &mut dyn io::Read) -> io::Result<()>;

    /// Returns a checksum of the state, which replicas compare. Without it, they can only compare their answers and
    /// events. It is called after every entry, so keep a running sum instead of reading the files.
    fn digest(&self) -> u64 {
        0
    }

    /// Returns the next command that the machine itself wants to run, as [`crate::RowMachine::alarm`] does. These
    /// commands run at least 100 ms apart.
    fn alarm(&self, _lead: &LeaderTime) -> Option<ScheduledCommand> {
        None
    }
}
