//! The SQLite connection that runs compiled statements, and the fence around it.
//!
//! The connection holds no data: its tables are virtual, and read from the statement's source. Only the compiler's
//! output runs here. In case the compiler has a bug, an authorizer still allows nothing but reading.
//!
//! SQLite cannot be interrupted while it sorts in memory, and a million rows take it a second. When it has temporary
//! files, it sorts two megabytes at a time and merges them row by row. So we give it temporary files, in its own file
//! system `memdb`. They are in memory, count towards [`limit_memory`], and never compete with the log for the disk.

mod aggregates;
mod cursor;
mod memory;
mod plan;
mod table;

use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, OpenFlags};

pub(crate) use cursor::{READS, Reads};
pub(crate) use memory::prepare;
pub use memory::{limit_memory, share_memory};
pub use plan::METADATA_PAIRS_MAX;
pub(crate) use plan::{NO_END_MS, Plan};

use crate::error::{Result, UNREADABLE};
use crate::functions::{Cell, FUNCTIONS};
use crate::running;

/// How many instructions SQLite runs before it asks whether to go on: some tens of microseconds.
const CHECK_INSTRUCTIONS: i32 = 1000;

pub(crate) fn open() -> Result<Connection> {
    memory::count_allocations();
    let mut connection = Connection::open_with_flags_and_vfs("z4", OpenFlags::default(), "memdb")?;
    connection.execute_batch("PRAGMA temp_store = FILE")?;
    connection.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0)?;
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    for &function in FUNCTIONS.values() {
        let (name, arguments) = match function.name {
            // The operator MATCH calls the function of this name.
            "_match" => ("match".to_owned(), 2),
            name => (format!("z4_{name}"), -1),
        };
        connection.create_scalar_function(name.as_str(), arguments, flags, move |context| {
            let values = (0..context.len()).map(|at| context.get_raw(at));
            let mut few = [ValueRef::Null; 3];
            let call = || match few.get_mut(..values.len()) {
                Some(few) => {
                    few.iter_mut().zip(values).for_each(|(slot, value)| *slot = value);
                    function.call(few)
                }
                None => function.call(&values.collect::<Vec<_>>()),
            };
            running::callback(|| match call() {
                Err(error) if error.code == UNREADABLE => Ok(Cell::Null),
                result => result,
            })
        })?;
    }
    aggregates::register(&connection, flags)?;
    table::register(&connection)?;
    connection.progress_handler(CHECK_INSTRUCTIONS, Some(|| running::callback(running::check).is_err()))?;
    connection.authorizer(Some(authorize))?;
    Ok(connection)
}

fn authorize(context: AuthContext<'_>) -> Authorization {
    /// The functions of SQLite that the compiler uses.
    const BUILT_IN: &str = "coalesce concat_ws count cume_dist dense_rank first_value group_concat lag last_value lead \
                            match max min nth_value ntile percent_rank rank row_number";
    match context.action {
        AuthAction::Select | AuthAction::Recursive | AuthAction::Read { .. } => Authorization::Allow,
        AuthAction::Function { function_name: name }
            if name.starts_with("z4_") || BUILT_IN.split(' ').any(|known| known == name) =>
        {
            Authorization::Allow
        }
        _ => Authorization::Deny,
    }
}
