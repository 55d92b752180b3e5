//! A machine that counts its commands, in all three styles of storage, with bugs on request.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Barrier};

use bytes::Bytes;
use z4_machine::{
    ApplyOutcome, FileMachine, InMemoryMachine, LogPosition, LongQuery, RowMachine, RowReader, RowStore,
    ValueMachine,
};
use z4_types::{Index, ReplicaFault, ShardTime};

use crate::MachineFactory;

/// Makes the stream of a machine with its own files longer than the window of a snapshot.
const PADDING_BYTES: u64 = 3 << 20;

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Bug {
    #[default]
    None,
    /// Panics in the middle of the command "poison", and of loading a snapshot into its own files.
    Panics,
    /// Has this number in its state, but does not show it in answers.
    Differs(u64),
    /// Cannot sync its own files while a file named `full` is beside them.
    FillsDisk,
}

#[derive(Default)]
struct Count {
    bug: Bug,
    count: u64,
    file: PathBuf,
    gate: Option<Arc<Barrier>>,
}

pub(super) const STYLES: [fn(Bug) -> MachineFactory; 3] = [rows, memory, files];

pub(super) fn rows(bug: Bug) -> MachineFactory {
    MachineFactory::Rows(Arc::new(move |_| Box::new(Count { bug, ..Count::default() })))
}

pub(super) fn memory(bug: Bug) -> MachineFactory {
    MachineFactory::Rows(Arc::new(move |_| {
        Box::new(InMemoryMachine::new(move || Count { bug, ..Count::default() }))
    }))
}

/// Returns a machine in memory that meets the test at `gate` twice: when saving begins, and before it ends.
pub(super) fn slow_to_save(gate: Arc<Barrier>) -> MachineFactory {
    let new = move || Count { gate: Some(Arc::clone(&gate)), ..Count::default() };
    MachineFactory::Rows(Arc::new(move |_| Box::new(InMemoryMachine::new(new.clone()))))
}

/// Returns a machine with its own files that does the same.
pub(super) fn files_slow_to_save(gate: Arc<Barrier>) -> MachineFactory {
    MachineFactory::Files(Arc::new(move |_| {
        Box::new(Count { gate: Some(Arc::clone(&gate)), ..Count::default() })
    }))
}

pub(super) fn files(bug: Bug) -> MachineFactory {
    MachineFactory::Files(Arc::new(move |_| Box::new(Count { bug, ..Count::default() })))
}

fn first_number(text: &[u8]) -> u64 {
    String::from_utf8_lossy(text).split(' ').next().and_then(|word| word.parse().ok()).unwrap_or(0)
}

impl ValueMachine for Count {
    fn apply(&mut self, _: &LogPosition, command: &Bytes) -> ApplyOutcome {
        self.count += 1;
        assert!(self.bug != Bug::Panics || command != "poison", "poisoned");
        ApplyOutcome::from(self.count.to_string()).with_event(format!("event {}", self.count))
    }
    fn query(&self, _: ShardTime, question: &Bytes) -> Bytes {
        assert!(!question.ends_with(b"poison"), "poisoned");
        self.count.to_string().into()
    }
    fn save(&self, to: &mut dyn io::Write) -> io::Result<()> {
        if let Some(gate) = &self.gate {
            gate.wait();
            gate.wait();
        }
        write!(to, "{} {}", self.count, self.digest())
    }
    fn load(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        io::read_to_string(from).map(|text| self.count = first_number(text.as_bytes()))
    }
}

impl RowMachine for Count {
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        rows.put(b"count", format!("{} {}", self.count + 1, self.digest()).as_bytes());
        Ok(ValueMachine::apply(self, at, command))
    }
    fn query(&self, _: &dyn RowReader, now: ShardTime, question: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(ValueMachine::query(self, now, question))
    }
    fn long_query(&self, now: ShardTime, question: &Bytes) -> Option<LongQuery> {
        let (mut copy, question) =
            (Self::default(), question.starts_with(b"long").then(|| question.clone())?);
        Some(Box::new(move |rows| copy.reload(rows).map(|()| ValueMachine::query(&copy, now, &question))))
    }
    fn reload(&mut self, rows: &dyn RowReader) -> Result<(), ReplicaFault> {
        rows.get(b"count").map(|row| self.count = first_number(&row.unwrap_or_default()))
    }
}

impl FileMachine for Count {
    fn open(&mut self, dir: &Path) -> io::Result<Index> {
        self.file = dir.join("count");
        let text = std::fs::read_to_string(&self.file).unwrap_or_default();
        let (count, index) = text.split_once(' ').unwrap_or_default();
        self.count = first_number(count.as_bytes());
        Ok(Index(first_number(index.as_bytes())))
    }
    fn apply(&mut self, at: &LogPosition, command: &Bytes) -> io::Result<ApplyOutcome> {
        Ok(ValueMachine::apply(self, at, command))
    }
    fn query(&self, now: ShardTime, question: &Bytes) -> io::Result<Bytes> {
        Ok(ValueMachine::query(self, now, question))
    }
    fn sync(&mut self, index: Index) -> io::Result<()> {
        if self.bug == Bug::FillsDisk && self.file.with_file_name("full").exists() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        std::fs::write(&self.file, format!("{} {index}", self.count))
    }
    fn save(&mut self) -> io::Result<Box<dyn io::Read + Send>> {
        ValueMachine::save(self, &mut io::sink())?;
        Ok(Box::new(io::repeat(b'0').take(PADDING_BYTES).chain(io::Cursor::new(self.count.to_string()))))
    }
    fn load(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        assert!(!self.file.exists(), "the directory is empty");
        std::fs::write(&self.file, "half")?;
        assert!(self.bug != Bug::Panics, "poisoned");
        ValueMachine::load(self, from)
    }
    fn digest(&self) -> u64 {
        if let Bug::Differs(number) = self.bug { number } else { 0 }
    }
}
