//! Turns the rows of a statement into packets, on the statement's own thread.
//!
//! A short result is returned as a whole when the statement ends. A long one goes to the connection in parts. If the
//! client does not keep up, the statement waits, so a result of any size needs the memory of three parts.

use tokio::sync::mpsc;
use z4_sql::{Column, Error, Result, ResultSink, Type, Value};

use crate::memory::{Memory, MemoryShare};
use crate::wire::encode::Packets;

/// A part is sent once it has this size.
const PART_BYTES: usize = 64 << 10;

/// The two forms of rows.
#[derive(Clone, Copy)]
pub(crate) enum RowFormat {
    Text,
    Binary,
}

/// Returns the columns as a client is told about them. MariaDB's server has no type for JSON, so some programs that use
/// its library cannot read such a column. Its ODBC driver is one of them. They get text.
pub(crate) fn for_client(columns: &[Column], json_as_text: bool) -> Vec<Column> {
    let ty = |column: &Column| if json_as_text && column.ty == Type::Json { Type::Text } else { column.ty };
    columns.iter().map(|column| Column { name: column.name.clone(), ty: ty(column) }).collect()
}

pub(crate) struct Results {
    form: RowFormat,
    json_as_text: bool,
    status: u8,
    types: Vec<Type>,
    packets: Packets,
    memory: Memory,
    parts: mpsc::Sender<(Packets, MemoryShare)>,
}

impl Results {
    /// Returns a sink, and the receiver of all its parts but the last. Dropping the receiver ends the statement.
    pub(crate) fn new(
        form: RowFormat,
        json_as_text: bool,
        status: u8,
        packets: Packets,
        memory: Memory,
    ) -> (Self, mpsc::Receiver<(Packets, MemoryShare)>) {
        let (parts, receiver) = mpsc::channel(1);
        (Self { form, json_as_text, status, types: Vec::new(), packets, memory, parts }, receiver)
    }

    /// Returns the last part.
    pub(crate) fn rest(self) -> Packets {
        self.packets
    }
}

impl ResultSink for Results {
    fn columns(&mut self, columns: &[Column]) -> Result<()> {
        self.types = columns.iter().map(|column| column.ty).collect();
        self.packets.head(&for_client(columns, self.json_as_text), self.status);
        Ok(())
    }

    fn row(&mut self, values: &[Value<'_>]) -> Result<()> {
        // A row can have the same large value in hundreds of columns, so we look before we copy.
        let length = |value: &Value<'_>| match value {
            Value::Text(text) => text.len(),
            Value::Blob(bytes) => bytes.len(),
            _ => 0,
        };
        let room = self.memory.take_if_large(values.iter().map(length).sum())?;
        match self.form {
            RowFormat::Text => self.packets.text_row(&self.types, values),
            RowFormat::Binary => self.packets.binary_row(&self.types, values)?,
        }
        drop(room);
        if self.packets.bytes.len() >= PART_BYTES {
            let (next, share) =
                (Packets::starting_at(self.packets.sequence), self.memory.take(self.packets.bytes.len())?);
            let part = std::mem::replace(&mut self.packets, next);
            self.parts.blocking_send((part, share)).map_err(|_| Error::interrupted())?;
        }
        Ok(())
    }
}
