//! State machines whose commands, answers, events and rows are Rust types instead of bytes.
//!
//! The encoding is JSON. A binary format would be faster, but commands stay in the log and rows on disk while the
//! program changes, and JSON still reads after a field was added or the variants of an enum were reordered. A machine
//! that needs the speed implements [`RowMachine`] with an encoding of its own.
//!
//! # Invariants
//! - A command that the leader cannot decode never gets into the log, so no later build can run it. Its caller gets the
//!   reason, and so does that of a question.
//! - A replica that cannot decode a command in the log stops. The others may have run it, so it must not be skipped.
//! - From cluster version 3 on, a command is undone and refused if one of its rows or events could not be read back.

use std::borrow::Cow;
use std::sync::Once;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use z4_machine::{
    ApplyOutcome, LeaderTime, LogPosition, RowMachine, RowReader, RowStore, ScheduledCommand, StreamQuery,
    StreamSink,
};
use z4_types::{ErrorKind, Millis, ReplicaFault, ShardTime};

/// How the reason begins if a command is undone. It is stored in answers, so it must not be reworded.
const UNREADABLE: &str = "the JSON of a row or an event could not be read back";

/// A state machine with serde types. Give it to a host as [`JsonMachine`], and call it through
/// [`Shard::typed`](crate::Shard::typed). The documentation of the crate has an example.
///
/// The rules of [`RowMachine`] hold here too. In particular, equal values must have equal JSON on every replica: use
/// `BTreeMap` instead of `HashMap`. And raise [`TypedMachine::version`] when you add a command, or a field of one.
pub trait TypedMachine: Send + 'static {
    /// What callers propose.
    type Command: Serialize + DeserializeOwned;
    /// What a command returns. Use a `Result` if commands can be refused.
    type Answer: Serialize + DeserializeOwned;
    /// What callers ask.
    type Query: Serialize + DeserializeOwned;
    /// What a query returns.
    type Reply: Serialize + DeserializeOwned;
    /// What watchers receive. Use `()` if there are no events.
    type Event: Serialize + DeserializeOwned;

    /// Runs a command. See [`RowMachine::apply`].
    ///
    /// # Errors
    /// Only pass on the faults of `context`. A fault stops the replica.
    fn apply(
        &self,
        context: &mut CommandContext<'_, Self::Event>,
        command: Self::Command,
    ) -> Result<Self::Answer, ReplicaFault>;

    /// Answers a query. See [`RowMachine::query`].
    ///
    /// # Errors
    /// Only pass on the faults of `table`.
    fn query(&self, table: &TableReader<'_>, query: Self::Query) -> Result<Self::Reply, ReplicaFault>;

    /// Returns a function that answers a query with any number of replies. See [`RowMachine::stream_query`].
    fn stream_query(&self, _query: Self::Query) -> Option<TypedStream<Self::Reply>> {
        None
    }

    /// Returns the next command that the machine itself wants to run, and its elapsed time. See [`RowMachine::alarm`].
    ///
    /// # Errors
    /// Only pass on the faults of `table`.
    fn alarm(
        &self,
        _table: &TableReader<'_>,
        _lead: &LeaderTime,
    ) -> Result<Option<(Millis, Self::Command)>, ReplicaFault> {
        Ok(None)
    }

    /// Returns the newest version of the machine that this build can run. See [`RowMachine::version`].
    fn version() -> u32 {
        1
    }

    /// Returns the version that has introduced `command`. See [`RowMachine::since`].
    fn since(_command: &Self::Command) -> u32 {
        1
    }

    /// Returns whether `command` can take disk space for good. If so, it is refused while the disk is full.
    fn grows(_command: &Self::Command) -> bool {
        true
    }
}

/// Sends the replies to a query, from a frozen table. See [`TypedMachine::stream_query`].
pub type TypedStream<Reply> =
    Box<dyn FnOnce(&TableReader<'_>, &mut StreamSink<'_, Reply>) -> Result<(), ReplicaFault> + Send>;

/// Turns a [`TypedMachine`] machine into one that a host can run:
/// `MachineCatalog::new().with("locks", |_| Json(Locks))`.
#[derive(Debug, Clone, Copy, Default)]
pub struct JsonMachine<M>(pub M);

/// Reads the rows of a [`TypedMachine`] machine. Its methods fail if storage fails or a row has another type.
pub struct TableReader<'a> {
    rows: &'a dyn RowReader,
    /// The current time of the shard.
    pub now: ShardTime,
}

/// A key, and its value before a change if it had one.
type PreviousRow = (Vec<u8>, Option<Vec<u8>>);

/// What a command of a [`TypedMachine`] machine works with: the rows, its place in the log, and its events.
pub struct CommandContext<'a, E> {
    rows: &'a mut dyn RowStore,
    /// The index and the time of the command. Use this time and never a clock.
    pub at: LogPosition,
    /// The events of the command so far.
    pub events: Vec<E>,
    /// Each changed key with its previous row, oldest first. `None` if the command cannot be refused.
    undo_log: Option<Vec<PreviousRow>>,
    /// A fault while reading a previous row. It is reported when the command ends.
    undo_fault: Option<ReplicaFault>,
}

impl<'a> TableReader<'a> {
    /// Returns a table over `rows`, for example over a [`MemoryStore`](crate::MemoryStore) in a test.
    pub fn new(rows: &'a dyn RowReader, now: ShardTime) -> Self {
        Self { rows, now }
    }

    /// Returns the value of `key`.
    pub fn get<V: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<V>, ReplicaFault> {
        self.rows.get(key.as_ref())?.map(|row| decode_row(key.as_ref(), &row)).transpose()
    }

    /// Returns the first `limit` rows with `from <= key < to`, in the order of their keys.
    pub fn range<V: DeserializeOwned>(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, V)>, ReplicaFault> {
        let mut found = Vec::new();
        self.rows.scan(from, to, &mut |key, row| {
            found.push(decode_row(key, row).map(|value| (key.to_vec(), value)));
            found.len() < limit
        })?;
        found.into_iter().take(limit).collect()
    }

    /// Gives each row with `from <= key < to` to `visit`, in the order of their keys, until that fails. Only a few rows
    /// are in memory at a time.
    pub fn for_each<V: DeserializeOwned>(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        mut visit: impl FnMut(&[u8], V) -> Result<(), ReplicaFault>,
    ) -> Result<(), ReplicaFault> {
        let mut result = Ok(());
        self.rows.scan(from, to, &mut |key, row| {
            result = decode_row(key, row).and_then(|value| visit(key, value));
            result.is_ok()
        })?;
        result
    }
}

impl<'a, E> CommandContext<'a, E> {
    /// Returns a context over `rows`, for example over a [`MemoryStore`](crate::MemoryStore) in a test.
    pub fn new(rows: &'a mut dyn RowStore, at: LogPosition) -> Self {
        Self { rows, at, events: Vec::new(), undo_log: None, undo_fault: None }
    }

    /// Returns the rows for reading, with all changes so far.
    #[must_use]
    pub fn table(&self) -> TableReader<'_> {
        TableReader::new(&*self.rows, self.at.time)
    }

    /// Returns the value of `key`. See [`TableReader::get`].
    pub fn get<V: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<V>, ReplicaFault> {
        self.table().get(key)
    }

    /// Adds or replaces a row. Fails if `value` cannot be written as JSON.
    ///
    /// It also fails if the JSON could not be read back, because it has a number that is not finite or more than 127
    /// levels. If you return that fault, the replica goes on: the command is undone, and its caller gets the reason.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: &impl Serialize) -> Result<(), ReplicaFault> {
        self.check_readable(value)?;
        let row = encode(value)?;
        self.remember(key.as_ref());
        self.rows.put(key.as_ref(), &row);
        Ok(())
    }

    /// Removes a row if it exists.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) {
        self.remember(key.as_ref());
        self.rows.delete(key.as_ref());
    }

    /// Sends an event to the watchers of the shard.
    pub fn emit(&mut self, event: E) {
        self.events.push(event);
    }

    fn check_readable(&self, value: &impl Serialize) -> Result<(), ReplicaFault> {
        let checked =
            if self.undo_log.is_some() { z4_types::JsonReader::SameType.check(value) } else { Ok(()) };
        checked.map_err(|why| ReplicaFault { kind: ErrorKind::Invalid, what: format!("{UNREADABLE}: {why}") })
    }

    /// Notes the row of a key that is about to change.
    fn remember(&mut self, key: &[u8]) {
        let Some(undo_log) = &mut self.undo_log else { return };
        match self.rows.get(key) {
            Ok(row) => undo_log.push((key.to_vec(), row.map(Cow::into_owned))),
            Err(fault) => self.undo_fault = Some(fault),
        }
    }

    fn undo(self) {
        for (key, row) in self.undo_log.into_iter().flatten().rev() {
            match row {
                Some(row) => self.rows.put(&key, &row),
                None => self.rows.delete(&key),
            }
        }
    }
}

impl<M: TypedMachine> JsonMachine<M> {
    fn run(
        &self,
        mut context: CommandContext<'_, M::Event>,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        let command = decode(command).map_err(|why| ReplicaFault {
            kind: ErrorKind::Unsupported,
            what: format!(
                "the log contains a command from another build: {why}; start a build that knows the command"
            ),
        })?;
        let applied = self.0.apply(&mut context, command).and_then(|answer| {
            context.events.iter().try_for_each(|event| context.check_readable(event)).map(|()| answer)
        });
        if let Some(fault) = context.undo_fault.take() {
            return Err(fault);
        }

        match applied {
            Ok(answer) => Ok(ApplyOutcome {
                answer: encode(&Ok::<_, ()>(answer))?,
                events: context.events.iter().map(encode).collect::<Result<_, _>>()?,
            }),
            Err(fault) if fault.what.starts_with(UNREADABLE) => {
                context.undo();
                Ok(encode(&Err::<(), _>(fault.what))?.into())
            }
            Err(fault) => Err(fault),
        }
    }
}

impl<M: TypedMachine> RowMachine for JsonMachine<M> {
    fn check(command: &Bytes) -> Result<(), String> {
        decode::<M::Command>(command).map(drop)
    }

    fn version() -> u32 {
        M::version()
    }

    fn since(command: &Bytes) -> u32 {
        decode(command).map_or(1, |command| M::since(&command))
    }

    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        self.run(CommandContext::new(rows, *at), command)
    }

    fn apply_strictly(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        self.run(CommandContext { undo_log: Some(Vec::new()), ..CommandContext::new(rows, *at) }, command)
    }

    fn query(&self, rows: &dyn RowReader, now: ShardTime, question: &Bytes) -> Result<Bytes, ReplicaFault> {
        encode(&match decode(question) {
            Ok(query) => Ok(self.0.query(&TableReader::new(rows, now), query)?),
            Err(why) => Err(why),
        })
    }

    fn stream_query(&self, now: ShardTime, question: &Bytes) -> Option<StreamQuery> {
        let query = self.0.stream_query(decode(question).ok()?)?;
        Some(Box::new(move |rows, send| {
            query(&TableReader::new(rows, now), &mut |reply| send(encode(&reply)?))
        }))
    }

    fn alarm(
        &self,
        rows: &dyn RowReader,
        lead: &LeaderTime,
    ) -> Result<Option<ScheduledCommand>, ReplicaFault> {
        let Some((at, command)) = self.0.alarm(&TableReader::new(rows, lead.now), lead)? else {
            return Ok(None);
        };

        // In the log, a command that cannot be decoded would stop all replicas. We are asked after every entry.
        let encoded = encode(&command)?;
        if let Err(why) = Self::check(&encoded) {
            static LOGGED: Once = Once::new();
            LOGGED.call_once(|| {
                tracing::error!(machine = std::any::type_name::<M>(), "an alarm cannot run: {why}")
            });
            return Ok(None);
        }
        Ok(Some(ScheduledCommand { at, command: encoded, grows: M::grows(&command) }))
    }
}

fn decode<T: DeserializeOwned>(call: &[u8]) -> Result<T, String> {
    serde_json::from_slice(call).map_err(|error| {
        format!("it is not JSON of the type that the state machine expects ({:.200})", error.to_string())
    })
}

fn encode(value: &impl Serialize) -> Result<Bytes, ReplicaFault> {
    serde_json::to_vec(value).map(Bytes::from).map_err(|error| ReplicaFault {
        kind: ErrorKind::Internal,
        what: format!("cannot encode a state machine value as JSON: {error}"),
    })
}

fn decode_row<V: DeserializeOwned>(key: &[u8], row: &[u8]) -> Result<V, ReplicaFault> {
    serde_json::from_slice(row).map_err(|error| {
        let (key, expected) = (key.escape_ascii(), std::any::type_name::<V>());
        ReplicaFault::corrupt(format!("the row \"{key}\" cannot be read as {expected}: {error}"))
    })
}
