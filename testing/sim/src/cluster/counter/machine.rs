//! The state machine of the counter shard: a sum to which numbers are added, at once or after some time.

use bytes::{Buf as _, Bytes};
use z4_host::ReplicaFault;
use z4_machine::{ApplyOutcome, LeaderTime, LogPosition, RowMachine, RowReader, RowStore, ScheduledCommand};
use z4_types::{DurationMs, Millis, ShardTime};

/// The name of the shard, and of the kind of its state machine.
pub const KIND: &str = "counter";

/// How many delayed additions are done at once when an alarm goes off. The limit is low, so that several alarms are
/// often needed.
const DUE_MAX: usize = 2;

/// The key of the row with the sum.
const SUM: &[u8] = b"sum";
/// The key of the row with the number that the next delayed addition gets.
const NEXT: &[u8] = b"next";
/// The first byte of the keys of delayed additions. After it come the time when the addition is due, and its number.
const LATER: u8 = b'l';

/// The state machine of the counter. See the documentation of the module.
pub struct CounterMachine;

/// A command of the counter.
#[derive(Debug, Clone, Copy)]
pub(super) enum Command {
    /// Adds a number after some time, or at once if the time is zero.
    Add(u64, DurationMs),
    /// Adds the delayed numbers that are due.
    AddDue,
}

impl Command {
    /// Returns the command as bytes.
    #[must_use]
    pub(super) fn encode(self) -> Bytes {
        let (amount, delay) = match self {
            Self::Add(amount, delay) => (amount, delay.0),
            Self::AddDue => (0, 0),
        };
        [amount.to_le_bytes(), delay.to_le_bytes()].concat().into()
    }

    fn decode(mut command: &[u8]) -> Self {
        match (command.get_u64_le(), command.get_u64_le()) {
            (0, _) => Self::AddDue,
            (amount, delay) => Self::Add(amount, DurationMs(delay)),
        }
    }
}

/// Applies the counter's commands. The answer to a command is the sum after it. If the sum changes, the event
/// contains the old and the new one.
impl RowMachine for CounterMachine {
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        let before = number(rows, SUM)?;
        let mut sum = before;
        match Command::decode(command) {
            Command::Add(amount, DurationMs(0)) => sum += amount,
            Command::Add(amount, delay) => {
                let number = number(rows, NEXT)?;
                rows.put(NEXT, &(number + 1).to_le_bytes());
                let key = [&due_key(at.time.elapsed + delay)[..], &number.to_be_bytes()].concat();
                rows.insert(&key, &amount.to_le_bytes());
            }
            Command::AddDue => {
                let mut due = Vec::new();
                rows.scan(&[LATER], Some(&due_key(at.time.elapsed + DurationMs(1))), &mut |key, amount| {
                    sum += u64::from_le_bytes(amount.try_into().expect("eight bytes"));
                    due.push(key.to_vec());
                    due.len() < DUE_MAX
                })?;
                due.iter().for_each(|key| rows.delete(key));
            }
        }
        let outcome = ApplyOutcome::from(sum.to_le_bytes().to_vec());
        if sum == before {
            return Ok(outcome);
        }
        rows.put(SUM, &sum.to_le_bytes());
        Ok(outcome.with_event([before.to_le_bytes(), sum.to_le_bytes()].concat()))
    }

    fn query(&self, rows: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(number(rows, SUM)?.to_le_bytes().to_vec().into())
    }

    fn alarm(&self, rows: &dyn RowReader, _: &LeaderTime) -> Result<Option<ScheduledCommand>, ReplicaFault> {
        let mut first = None;
        rows.scan(&[LATER], Some(&[LATER + 1]), &mut |key, _| {
            first = Some(Millis((&key[1..]).get_u64()));
            false
        })?;
        Ok(first.map(|at| ScheduledCommand { at, command: Command::AddDue.encode(), grows: false }))
    }
}

fn due_key(due: Millis) -> [u8; 9] {
    let mut key = [LATER; 9];
    key[1..].copy_from_slice(&due.0.to_be_bytes());
    key
}

fn number(rows: &dyn RowReader, key: &[u8]) -> Result<u64, ReplicaFault> {
    Ok(rows.get(key)?.map_or(0, |row| u64::from_le_bytes((*row).try_into().expect("eight bytes"))))
}
