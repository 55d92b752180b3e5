//! The trait of a state machine, and the values that its methods take and return.

use bytes::{Buf as _, Bytes};
use z4_types::{Index, Millis, ReplicaFault, ShardTime, Term};

use crate::rows::{RowReader, RowStore};

/// A state machine: what commands do, and how questions are answered. The documentation of the crate has an example.
///
/// The methods are called one at a time, on a thread that other shards do not need. It is not always the same thread.
pub trait RowMachine: Send + 'static {
    /// Runs a command. Every replica runs the same commands in the same order.
    ///
    /// Changes are not undone if you find out halfway that a command cannot be done: check first, then write.
    ///
    /// # Errors
    /// Return a fault only if storage fails or rows cannot be understood. It stops the replica. A command that makes no
    /// sense must get an answer instead: a fault would stop all replicas, and do so again after each restart.
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault>;

    /// Checks whether `command` may be proposed. The leader asks before the command gets into the log, and
    /// the caller gets the text as an `Invalid` error.
    ///
    /// Refuse here what this build does not understand. If `apply` refused it instead, it would be in the log, and a
    /// later build that does understand it would run it after a restart. This runs on a thread that serves callers,
    /// so it must be quick.
    ///
    /// # Errors
    /// A text for the caller.
    fn check(_command: &Bytes) -> Result<(), String>
    where
        Self: Sized,
    {
        Ok(())
    }

    /// Returns the newest version of the machine that this build can run. Raise it when you add a command, or change
    /// what one writes or answers. Keep the old behaviour while [`LogPosition::version`] is lower: hosts with the old
    /// build may still be running.
    fn version() -> u32
    where
        Self: Sized,
    {
        1
    }

    /// Returns the version that has introduced `command`. It is refused until the cluster has that version. Alarms are
    /// not checked.
    fn since(_command: &Bytes) -> u32
    where
        Self: Sized,
    {
        1
    }

    /// Called after the last command of each log entry, for work that is cheaper once for many commands.
    ///
    /// # Errors
    /// As [`RowMachine::apply`].
    fn end_entry(&mut self, _rows: &mut dyn RowStore, _at: &LogPosition) -> Result<(), ReplicaFault> {
        Ok(())
    }

    /// Answers a question about the current rows. Normal reads ask the leader; stale reads can ask any replica.
    ///
    /// # Errors
    /// If storage fails or rows cannot be understood. The caller gets the error.
    fn query(&self, rows: &dyn RowReader, now: ShardTime, question: &Bytes) -> Result<Bytes, ReplicaFault>;

    /// Returns a function that answers `question`, if that takes more than a few hundred rows. [`RowMachine::query`] is
    /// then not called.
    ///
    /// The function gets the rows as they are now, and runs on another thread. Meanwhile the machine goes on
    /// applying commands. The function sees only rows, so copy into it whatever it needs from the memory of the
    /// machine.
    fn long_query(&self, _now: ShardTime, _question: &Bytes) -> Option<LongQuery> {
        None
    }

    /// Returns a function that answers `question` with any number of items, for a caller that has asked for a stream.
    /// None refuses that caller.
    ///
    /// As with [`RowMachine::long_query`], the function gets the rows as they are now, and runs on another thread while
    /// the machine goes on.
    fn stream_query(&self, _now: ShardTime, _question: &Bytes) -> Option<StreamQuery> {
        None
    }

    /// Tries to answer a question from a few hundred rows at most, and returns None if it needs more. This saves the
    /// cost of [`RowMachine::long_query`] where only the rows tell how long a question takes. It is an optimisation:
    /// the host may or may not try it first, so the answer must be the same.
    ///
    /// # Errors
    /// As [`RowMachine::query`].
    fn short_query(&self, _rows: &dyn RowReader, _question: &Bytes) -> Result<Option<Bytes>, ReplicaFault> {
        Ok(None)
    }

    /// Does the same as [`RowMachine::short_query`]. Implement this instead if some answers depend on the time.
    ///
    /// # Errors
    /// As [`RowMachine::query`].
    fn short_query_at(
        &self,
        rows: &dyn RowReader,
        _now: ShardTime,
        question: &Bytes,
    ) -> Result<Option<Bytes>, ReplicaFault> {
        self.short_query(rows, question)
    }

    /// Rebuilds what the machine has in memory from `rows`. This is called once at the start, before any other method,
    /// and again whenever a snapshot has replaced the rows. A new shard has no rows.
    ///
    /// # Errors
    /// If storage fails or rows cannot be understood. The replica stops.
    fn reload(&mut self, _rows: &dyn RowReader) -> Result<(), ReplicaFault> {
        Ok(())
    }

    /// Called on every replica, at the same place in the log, after a rescue or a restore has taken the shard back in
    /// time. Most machines only need [`LogPosition::floor`].
    ///
    /// # Errors
    /// As [`RowMachine::apply`].
    fn renew(
        &mut self,
        _rows: &mut dyn RowStore,
        _renewal: z4_types::CounterFloor,
    ) -> Result<(), ReplicaFault> {
        Ok(())
    }

    /// Returns the next command that the machine itself wants to run, and when. For example, a lock table returns the
    /// time when the first lock expires. Only the leader asks. It asks after every entry, so the answer should take one
    /// or two reads at most.
    ///
    /// The command goes through the log like any other, and other commands can come before it. So it should say "expire
    /// what is due" rather than "expire lock 7", and `apply` should check the rows again.
    ///
    /// # Errors
    /// If storage fails or rows cannot be understood. The replica stops.
    fn alarm(
        &self,
        _rows: &dyn RowReader,
        _lead: &LeaderTime,
    ) -> Result<Option<ScheduledCommand>, ReplicaFault> {
        Ok(None)
    }

    /// Returns whether the shard stores its latest events, so that watchers can continue after a restart or on a new
    /// replica. Return false if the rows of the machine are a history already. The answer must never change.
    fn keeps_history(&self) -> bool {
        true
    }

    /// Returns a function that names the operation of a command, if this is one of z4's own machines. The replicas then
    /// reject a command that fails, instead of stopping (ADR-0067). To find it they make dry runs, so `apply` must
    /// change nothing but the rows and what `reload` rebuilds.
    #[doc(hidden)]
    fn operation_names(&self) -> Option<fn(&Bytes) -> &'static str> {
        None
    }

    /// Called on such a machine when an entry can no longer be rolled back, for effects that others can see.
    #[doc(hidden)]
    fn entry_applied(&mut self) {}

    /// Called instead of [`RowMachine::apply`] from cluster version 3 on. z4's adapters can then refuse commands that
    /// earlier releases have applied.
    #[doc(hidden)]
    fn apply_strictly(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        self.apply(rows, at, command)
    }

    /// Returns whether `answer` says that a command has changed nothing, because its entry had no room for it. From
    /// cluster version 3 on, its request id is then not remembered, so that a repeat can succeed.
    #[doc(hidden)]
    fn is_busy_answer(&self, _answer: &[u8]) -> bool {
        false
    }
}

/// Answers a question from a frozen view of the rows. See [`RowMachine::long_query`].
pub type LongQuery = Box<dyn FnOnce(&dyn RowReader) -> Result<Bytes, ReplicaFault> + Send>;

/// Sends the items of an answer, from a frozen view of the rows. See [`RowMachine::stream_query`].
pub type StreamQuery =
    Box<dyn FnOnce(&dyn RowReader, &mut StreamSink<'_>) -> Result<(), ReplicaFault> + Send>;

/// Sends one item of a stream. It blocks while the reader is behind, and fails when the reader is gone.
pub type StreamSink<'a, Item = Bytes> = dyn FnMut(Item) -> Result<(), ReplicaFault> + 'a;

/// The place of a command in the log, and the time when it was proposed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogPosition {
    /// The index of the log entry that contains the command. An entry can contain several.
    pub index: Index,
    /// The term of the leader that proposed the command.
    pub term: Term,
    /// Wall time, for dates, and elapsed time, for durations. Only elapsed time never goes back.
    pub time: ShardTime,
    /// 0, until a rescue or a restore takes the shard back in time. Then it jumps far ahead. Keep numbers that must
    /// never repeat, such as fencing tokens, above it: `token.max(at.floor) + 1`.
    pub floor: u64,
    /// The version of the machine that all hosts can run. Write rows and answers as that version does.
    pub version: u32,
    /// Whether the answer is needed. If not, the machine can return an empty one and save the work.
    ///
    /// This is the only field that differs between replicas, so the rows must not depend on it. It is always
    /// true for machines on their own threads, because their answers are compared.
    pub answered: bool,
}

impl LogPosition {
    /// Returns all fields but `answered` as bytes, for storing a command that will run again.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Self { index, term, time, floor, version, answered: _ } = *self;
        [index.0, term.0, time.elapsed.0, time.ahead_ms().cast_unsigned(), floor, version.into()]
            .map(u64::to_le_bytes)
            .concat()
    }

    /// Takes what [`LogPosition::encode`] has written from the front of `bytes`. None if they are too short.
    pub fn take(bytes: &mut &[u8], answered: bool) -> Option<Self> {
        let [index, term, elapsed, ahead, floor, version] = [(); 6].map(|()| bytes.try_get_u64_le().ok());
        let time = ShardTime::new(Millis(elapsed?), ahead?.cast_signed());
        Some(Self {
            index: Index(index?),
            term: Term(term?),
            time,
            floor: floor?,
            version: version?.try_into().ok()?,
            answered,
        })
    }
}

/// The result of a command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ApplyOutcome {
    /// The answer to the caller.
    pub answer: Bytes,
    /// Events for everybody who watches the shard, on any replica.
    pub events: Vec<Bytes>,
}

impl ApplyOutcome {
    /// Adds an event.
    #[must_use]
    pub fn with_event(mut self, event: impl Into<Bytes>) -> Self {
        self.events.push(event.into());
        self
    }
}

macro_rules! answers {
    ($($answer:ty),*) => {
        $(impl From<$answer> for ApplyOutcome {
            /// Returns an answer without events.
            fn from(answer: $answer) -> Self {
                Self { answer: answer.into(), events: Vec::new() }
            }
        })*
    };
}

answers!(Bytes, Vec<u8>, String, &'static [u8], &'static str);

/// What the leader tells [`RowMachine::alarm`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderTime {
    /// The current time.
    pub now: ShardTime,
    /// The elapsed time since which the shard has been serving: this replica became the leader then, or a stall of its
    /// disks or its process ended. Before that, clients may have been unable to renew their leases. To give them time
    /// for it, let no lease end in the first second or more after `since`.
    pub since: Millis,
}

/// A command to be proposed later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledCommand {
    /// The elapsed time at which to propose the command. For a date, use [`ShardTime::elapsed_at`]. If the clock is set
    /// in the meantime, the machine is asked again.
    pub at: Millis,
    /// The command.
    pub command: Bytes,
    /// Whether the command takes disk space for good. If so, it waits while the disk is full.
    pub grows: bool,
}
