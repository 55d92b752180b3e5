//! State machines that are a plain value in memory.
//!
//! Some state is easiest to write as an ordinary Rust value: a map of locks, a tree, a queue. But a value in memory is
//! lost when the process ends, so it must be saved. Saving all of it after each command would be far too slow.
//!
//! [`InMemoryMachine`] does what many databases do. It keeps two things in rows: the value as it was last saved, and
//! the commands since then. After a restart it loads the saved value and runs the commands again. When the commands
//! take more bytes than the saved value, it saves the value again and deletes them. So each byte of a command costs
//! about one more byte of saving, however large the value is.
//!
//! ```text
//! rows:  "s" 0, "s" 1, …  the saved value, in pieces        "c" 812 0, "c" 812 1, "c" 813 0, …  the commands since, by entry
//! ```
//! # Invariants
//! - The rows alone decide when the value is saved. So a replica that was restarted saves it at the same command as the
//!   others, and their rows stay equal.
//!
//! # Caveats
//! - The shard waits while a large value is saved, for up to ten minutes. If that is too long, keep the state in rows
//!   instead.
//! - Replicas can only compare their values when these are saved. So a small value is saved after every entry, and a
//!   large one also when its oldest command is a minute old.

use std::io;

use bytes::Bytes;
use z4_types::{DurationMs, ErrorKind, Index, Millis, ReplicaFault, ShardTime};

use crate::apply::{ApplyOutcome, LeaderTime, LogPosition, RowMachine, ScheduledCommand, StreamQuery};
use crate::rows::{RowReader, RowStore};

const SAVED: u8 = b's';
const COMMAND: u8 = b'c';
/// The saved value is split into rows of this many bytes.
const PIECE_BYTES: usize = 64 << 10;
/// The value is saved again only when the commands since the last time take at least this many bytes, however
/// small the value is.
const COMMANDS_BYTES_MIN: usize = 64 << 10;
/// A value of at most this many bytes is saved after every entry.
const SMALL_BYTES: usize = 4 << 10;
/// Any value is saved after an entry that comes this long after the oldest command in the rows.
const COMMANDS_AGE_MAX: DurationMs = DurationMs(60_000);

/// A state machine that is a plain value. It can be written to a stream and read back. See [`InMemoryMachine`].
pub trait ValueMachine: Send + 'static {
    /// Runs a command, as [`RowMachine::apply`] does. After a restart the last commands run again.
    fn apply(&mut self, at: &LogPosition, command: &Bytes) -> ApplyOutcome;

    /// Checks whether `command` may be proposed.
    ///
    /// # Errors
    /// See [`RowMachine::check`].
    fn check(_command: &Bytes) -> Result<(), String>
    where
        Self: Sized,
    {
        Ok(())
    }

    /// Returns the newest version of the machine that this build can run. See [`RowMachine::version`].
    fn version() -> u32
    where
        Self: Sized,
    {
        1
    }

    /// Returns the version that has introduced `command`. See [`RowMachine::since`].
    fn since(_command: &Bytes) -> u32
    where
        Self: Sized,
    {
        1
    }

    /// Answers a question.
    fn query(&self, now: ShardTime, question: &Bytes) -> Bytes;

    /// Returns a function that answers with a stream, as [`crate::RowMachine::stream_query`] does. It should ignore the
    /// rows. Give it a copy of what it needs, such as an `Arc` that later commands do not change.
    fn stream_query(&self, _now: ShardTime, _question: &Bytes) -> Option<StreamQuery> {
        None
    }

    /// Writes the whole value. Equal values must write equal bytes, so mind the order of hash maps.
    /// Only an empty value can write nothing.
    ///
    /// # Errors
    /// Pass on the errors of the stream.
    fn save(&self, to: &mut dyn io::Write) -> io::Result<()>;

    /// Fills a new value with what [`ValueMachine::save`] wrote.
    ///
    /// # Errors
    /// Pass on the errors of the stream, and return one if the bytes make no sense. The replica stops.
    fn load(&mut self, from: &mut dyn io::Read) -> io::Result<()>;

    /// Returns the next command that the machine itself wants to run, as [`RowMachine::alarm`] does.
    fn alarm(&self, _lead: &LeaderTime) -> Option<ScheduledCommand> {
        None
    }
}

/// Turns a [`ValueMachine`] into a state machine, and saves it.
///
/// ```
/// # use std::io;
/// # use bytes::Bytes;
/// # use z4_machine::{RowMachine, LogPosition, InMemoryMachine, MemoryStore, ApplyOutcome, ShardTime, ValueMachine};
/// /// Counts the commands.
/// #[derive(Default)]
/// struct Count(u64);
///
/// impl ValueMachine for Count {
///     fn apply(&mut self, _: &LogPosition, _: &Bytes) -> ApplyOutcome {
///         self.0 += 1;
///         self.0.to_string().into()
///     }
///     fn query(&self, _: ShardTime, _: &Bytes) -> Bytes {
///         self.0.to_string().into()
///     }
///     fn save(&self, to: &mut dyn io::Write) -> io::Result<()> {
///         to.write_all(&self.0.to_le_bytes())
///     }
///     fn load(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
///         let mut bytes = [0; 8];
///         from.read_exact(&mut bytes)?;
///         self.0 = u64::from_le_bytes(bytes);
///         Ok(())
///     }
/// }
///
/// let (mut rows, mut machine) = (MemoryStore::new(), InMemoryMachine::new(Count::default));
/// machine.apply(&mut rows, &LogPosition::default(), &"one".into()).expect("works");
/// let mut restarted = InMemoryMachine::new(Count::default);
/// restarted.reload(&rows).expect("works");
/// assert_eq!(restarted.apply(&mut rows, &LogPosition::default(), &"two".into()).expect("works").answer, "2");
/// ```
pub struct InMemoryMachine<V, N> {
    new: N,
    value: V,
    /// How many rows the saved value has.
    pieces: u32,
    saved_bytes: usize,
    /// The rows of commands, in order: the index of the entry, and the number within it.
    commands: Vec<(Index, u32)>,
    commands_bytes: usize,
    /// The elapsed time of the first of these commands.
    oldest: Option<Millis>,
}

impl<V: ValueMachine, N: Fn() -> V + Send + 'static> InMemoryMachine<V, N> {
    /// Returns a state machine. `new` makes an empty value.
    pub fn new(new: N) -> Self {
        Self {
            value: new(),
            new,
            pieces: 0,
            saved_bytes: 0,
            commands: Vec::new(),
            commands_bytes: 0,
            oldest: None,
        }
    }

    fn remember(&mut self, rows: &mut dyn RowStore, at: &LogPosition, command: &[u8]) {
        let number = match self.commands.last() {
            Some((index, number)) if *index == at.index => number + 1,
            _ => 0,
        };
        let mut row = at.encode();
        row.extend_from_slice(command);
        rows.insert(&command_key(at.index, number), &row);
        self.oldest.get_or_insert(at.time.elapsed);
        self.commands.push((at.index, number));
        self.commands_bytes += row.len();
    }

    fn save(&mut self, rows: &mut dyn RowStore) -> Result<(), ReplicaFault> {
        // All replicas save at the same command. If a long save counted as a hang, they would all stop. But a small
        // value has no reason to take long, so then another replica should take over.
        if self.saved_bytes + self.commands_bytes > PIECE_BYTES {
            rows.expect_long_call();
        }
        let mut pieces = Pieces { rows, piece: Vec::with_capacity(PIECE_BYTES), count: 0, bytes: 0 };
        let saved = self.value.save(&mut pieces);
        saved.map_err(|error| ReplicaFault {
            kind: ErrorKind::Internal,
            what: format!("a state machine could not be saved: {error}"),
        })?;
        if !pieces.piece.is_empty() {
            pieces.end_piece();
        }
        let (count, bytes) = (pieces.count, pieces.bytes);
        (count..self.pieces).for_each(|surplus| rows.delete(&piece_key(surplus)));
        for (index, number) in self.commands.drain(..) {
            rows.delete(&command_key(index, number));
        }
        (self.pieces, self.saved_bytes, self.commands_bytes, self.oldest) = (count, bytes, 0, None);
        Ok(())
    }
}

impl<V: ValueMachine, N: Fn() -> V + Send + 'static> RowMachine for InMemoryMachine<V, N> {
    fn check(command: &Bytes) -> Result<(), String> {
        V::check(command)
    }

    fn version() -> u32 {
        V::version()
    }

    fn since(command: &Bytes) -> u32 {
        V::since(command)
    }

    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        let outcome = self.value.apply(at, command);
        self.remember(rows, at, command);
        if self.commands_bytes > self.saved_bytes.max(COMMANDS_BYTES_MIN) {
            self.save(rows)?;
        }
        Ok(outcome)
    }

    fn end_entry(&mut self, rows: &mut dyn RowStore, at: &LogPosition) -> Result<(), ReplicaFault> {
        let is_due =
            |oldest| self.saved_bytes <= SMALL_BYTES || at.time.elapsed.since(oldest) >= COMMANDS_AGE_MAX;
        if self.oldest.is_some_and(is_due) { self.save(rows) } else { Ok(()) }
    }

    fn query(&self, _: &dyn RowReader, now: ShardTime, question: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(self.value.query(now, question))
    }

    fn stream_query(&self, now: ShardTime, question: &Bytes) -> Option<StreamQuery> {
        self.value.stream_query(now, question)
    }

    fn reload(&mut self, rows: &dyn RowReader) -> Result<(), ReplicaFault> {
        self.value = (self.new)();
        (self.pieces, self.saved_bytes, self.commands_bytes, self.oldest) = (0, 0, 0, None);
        self.commands.clear();
        rows.scan(&[SAVED], Some(&[SAVED + 1]), &mut |_, piece| {
            self.pieces += 1;
            self.saved_bytes += piece.len();
            true
        })?;
        if self.pieces > 0 {
            let loaded = self.value.load(&mut Saved { rows, next: 0, piece: Vec::new(), at: 0 });
            loaded.map_err(|error| {
                ReplicaFault::corrupt(format!("a saved state machine cannot be loaded: {error}"))
            })?;
        }
        let mut malformed = false;
        rows.scan(&[COMMAND], Some(&[COMMAND + 1]), &mut |key, row| {
            let Some((at, number, command)) = read_command(key, row) else {
                malformed = true;
                return false;
            };
            self.value.apply(&at, &Bytes::copy_from_slice(command));
            self.oldest.get_or_insert(at.time.elapsed);
            self.commands.push((at.index, number));
            self.commands_bytes += row.len();
            true
        })?;
        if malformed {
            Err(ReplicaFault::corrupt("a command of a state machine cannot be read"))
        } else {
            Ok(())
        }
    }

    fn alarm(&self, _: &dyn RowReader, lead: &LeaderTime) -> Result<Option<ScheduledCommand>, ReplicaFault> {
        Ok(self.value.alarm(lead))
    }
}

fn piece_key(number: u32) -> [u8; 5] {
    let mut key = [SAVED; 5];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

fn command_key(index: Index, number: u32) -> [u8; 13] {
    let mut key = [COMMAND; 13];
    key[1..9].copy_from_slice(&index.0.to_be_bytes());
    key[9..].copy_from_slice(&number.to_be_bytes());
    key
}

/// Returns the place of a command in the log, its number within its entry, and its bytes.
fn read_command<'r>(key: &[u8], mut row: &'r [u8]) -> Option<(LogPosition, u32, &'r [u8])> {
    let number = u32::from_be_bytes(key.get(9..)?.try_into().ok()?);
    Some((LogPosition::take(&mut row, false)?, number, row))
}

/// A stream that is written to rows.
struct Pieces<'a> {
    rows: &'a mut dyn RowStore,
    /// The bytes that are not written to a row yet. Invariant: fewer than a full row has.
    piece: Vec<u8>,
    count: u32,
    bytes: usize,
}

impl Pieces<'_> {
    fn end_piece(&mut self) {
        self.rows.put(&piece_key(self.count), &self.piece);
        self.count += 1;
        self.bytes += self.piece.len();
        self.piece.clear();
    }
}

impl io::Write for Pieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PIECE_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..taken]);
        if self.piece.len() == PIECE_BYTES {
            self.rows.expect_long_call();
            self.end_piece();
        }
        Ok(taken)
    }

    /// Does nothing: pieces are cut by size alone, however often a value flushes.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A stream that is read from rows, one at a time.
struct Saved<'a> {
    rows: &'a dyn RowReader,
    next: u32,
    piece: Vec<u8>,
    at: usize,
}

impl io::Read for Saved<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.at == self.piece.len() {
            let Some(piece) = self.rows.get(&piece_key(self.next)).map_err(io::Error::other)? else {
                return Ok(0);
            };
            (self.piece, self.at, self.next) = (piece.into_owned(), 0, self.next + 1);
        }
        let read = into.len().min(self.piece.len() - self.at);
        into[..read].copy_from_slice(&self.piece[self.at..self.at + read]);
        self.at += read;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryStore;

    /// All commands in one text.
    #[derive(Default)]
    struct Words(String);

    impl ValueMachine for Words {
        fn apply(&mut self, at: &LogPosition, command: &Bytes) -> ApplyOutcome {
            self.0.push_str(std::str::from_utf8(command).expect("a word"));
            self.0.push_str(&format!("{at:?} "));
            ApplyOutcome::from(self.0.len().to_string())
        }

        fn query(&self, _: ShardTime, _: &Bytes) -> Bytes {
            self.0.clone().into()
        }

        fn save(&self, to: &mut dyn io::Write) -> io::Result<()> {
            to.write_all(self.0.as_bytes())
        }

        fn load(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
            from.read_to_string(&mut self.0).map(drop)
        }
    }

    fn machine() -> InMemoryMachine<Words, impl Fn() -> Words> {
        InMemoryMachine::new(Words::default)
    }

    fn at(index: u64) -> LogPosition {
        LogPosition {
            index: Index(index),
            time: ShardTime::new(Millis(index * 10), -3),
            floor: index / 7,
            version: 2,
            ..LogPosition::default()
        }
    }

    /// One machine keeps running. The other is restarted before each entry. Their rows must be equal at all times.
    #[test]
    fn a_restarted_machine_has_the_same_value_and_saves_it_at_the_same_command() {
        let (mut steady, mut steady_rows) = (machine(), MemoryStore::new());
        let mut rows = MemoryStore::new();
        let word = Bytes::from("x".repeat(7_000));
        let mut saves = 0;
        for index in 1..=60 {
            let mut restarted = machine();
            restarted.reload(&rows).expect("reads");
            for _ in 0..index % 3 {
                let answer = steady.apply(&mut steady_rows, &at(index), &word).expect("applies");
                assert_eq!(restarted.apply(&mut rows, &at(index), &word), Ok(answer));
                saves += u32::from(steady.commands.is_empty());
            }
            assert_eq!(rows, steady_rows, "at entry {index}");
        }
        assert!((2..10).contains(&saves), "{saves} saves");
        let mut last = machine();
        last.reload(&rows).expect("reads");
        assert_eq!(last.value.0, steady.value.0);
        assert!(rows.rows().len() > 3, "the value takes several rows");
    }

    /// Rows that note whether a call has asked for more time.
    struct Timed(MemoryStore, bool);

    impl RowReader for Timed {
        fn get(&self, key: &[u8]) -> Result<Option<std::borrow::Cow<'_, [u8]>>, ReplicaFault> {
            self.0.get(key)
        }

        fn scan(
            &self,
            from: &[u8],
            to: Option<&[u8]>,
            visit: &mut crate::RowVisitor<'_>,
        ) -> Result<(), ReplicaFault> {
            self.0.scan(from, to, visit)
        }

        fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
            self.0.get_many(keys, found)
        }
    }

    impl RowStore for Timed {
        fn insert(&mut self, key: &[u8], value: &[u8]) {
            self.0.insert(key, value);
        }

        fn put(&mut self, key: &[u8], value: &[u8]) {
            self.0.put(key, value);
        }

        fn delete(&mut self, key: &[u8]) {
            self.0.delete(key);
        }

        fn expect_long_call(&mut self) {
            self.1 = true;
        }
    }

    #[test]
    fn only_a_value_that_is_or_was_large_gets_more_time_to_save() {
        let (mut machine, mut rows) = (machine(), Timed(MemoryStore::new(), false));
        for (bytes, asks) in [(10, false), (100_000, true), (10, true), (10, false)] {
            machine.value.0 = "x".repeat(bytes);
            machine.save(&mut rows).expect("saves");
            assert_eq!(std::mem::take(&mut rows.1), asks, "{bytes}");
        }
    }

    #[test]
    fn damaged_rows_are_a_fault() {
        for (key, row) in [(&command_key(Index(1), 0)[..], &[7; 9][..]), (&piece_key(0), &[0xff])] {
            let mut rows = MemoryStore::new();
            rows.put(key, row);
            let fault = machine().reload(&rows).expect_err("is refused");
            assert_eq!(fault.kind, ErrorKind::Corrupt, "{fault}");
        }
    }
}
