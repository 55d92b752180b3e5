//! The register as a user would write it, once with rows and once with its state in memory.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::{Buf as _, Bytes};
use z4_env::MemoryDisk;
use z4_host::{MachineCatalog, ReplicaFault};
use z4_machine::{ApplyOutcome, InMemoryMachine, LogPosition, RowMachine, RowReader, RowStore, ValueMachine};
use z4_types::ShardTime;

use super::files::InFile;
use crate::linearizability::Call;

/// The kind of the register's shards, and the name of the first one.
pub(crate) const KIND: &str = "register";
/// The key of the only row.
const ROW: &[u8] = b"value";
/// A write is sent as a compare-and-set that expects this value, which matches all others.
const ANY: u64 = u64::MAX;

/// Whether the program of a host has a bug that makes its registers panic. Clones share the answer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Defect(Arc<AtomicBool>);

struct InRows(Defect);

struct InVariable(Defect, u64);

/// Adds the register to the state machines of a host. With a `disk`, it keeps a file of its own there.
pub(crate) fn add_to(
    machines: MachineCatalog,
    in_memory: bool,
    disk: Option<MemoryDisk>,
    defect: Defect,
) -> MachineCatalog {
    let machines = if let Some(disk) = disk {
        machines.with_files(KIND, move |_| InFile {
            value: InVariable(defect.clone(), 0),
            disk: disk.clone(),
            dir: "".into(),
        })
    } else if in_memory {
        machines.with(KIND, move |_| {
            let defect = defect.clone();
            InMemoryMachine::new(move || InVariable(defect.clone(), 0))
        })
    } else {
        machines.with(KIND, move |_| InRows(defect.clone()))
    };
    machines.with_first_shard(KIND)
}

/// Returns the command for `call`. None for a read, which is a query.
pub(super) fn command(call: Call) -> Option<Bytes> {
    let expected = if let Call::CompareAndSet { expected, .. } = call { expected } else { ANY };
    Some([expected.to_le_bytes(), call.new_value()?.to_le_bytes()].concat().into())
}

impl Defect {
    /// Adds the bug or removes it. Returns whether it was there.
    pub(crate) fn set(&self, is_there: bool) -> bool {
        self.0.swap(is_there, Relaxed)
    }

    /// Panics if the bug is there. This is expected, so no message is printed.
    fn strike(&self) {
        if self.0.load(Relaxed) {
            std::panic::resume_unwind(Box::new("the register has a bug"));
        }
    }
}

impl RowMachine for InRows {
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        _: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        let found = value_in(rows)?;
        rows.put(ROW, &value_after(found, command).to_le_bytes());
        // The panic comes after the change, which must then be undone.
        self.0.strike();
        Ok(found.to_le_bytes().to_vec().into())
    }

    fn query(&self, rows: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(value_in(rows)?.to_le_bytes().to_vec().into())
    }
}

impl ValueMachine for InVariable {
    fn apply(&mut self, _: &LogPosition, command: &Bytes) -> ApplyOutcome {
        let found = self.1;
        self.1 = value_after(found, command);
        self.0.strike();
        found.to_le_bytes().to_vec().into()
    }

    fn query(&self, _: ShardTime, _: &Bytes) -> Bytes {
        self.1.to_le_bytes().to_vec().into()
    }

    fn save(&self, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&self.1.to_le_bytes())
    }

    fn load(&mut self, input: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        input.read_exact(&mut bytes)?;
        self.1 = u64::from_le_bytes(bytes);
        Ok(())
    }
}

fn value_in(rows: &dyn RowReader) -> Result<u64, ReplicaFault> {
    Ok(rows.get(ROW)?.map_or(0, |row| (&row[..]).get_u64_le()))
}

fn value_after(found: u64, mut command: &[u8]) -> u64 {
    let (expected, new) = (command.get_u64_le(), command.get_u64_le());
    if expected == ANY || expected == found { new } else { found }
}
