//! Our tables as virtual tables of SQLite. This file only connects its callbacks with plans and cursors.
//!
//! The columns are called `c0`, `c1` and so on. They are declared without types, so SQLite never converts a value.
#![expect(unsafe_code, reason = "rusqlite's traits for virtual tables are unsafe: they prescribe a layout")]

use std::borrow::Cow;
use std::cell::RefCell;
use std::ffi::{CStr, CString, c_int};

use rusqlite::vtab::{
    Context, Filters, IndexInfo, Module, VTab, VTabConnection, VTabCursor, sqlite3_vtab, sqlite3_vtab_cursor,
};
use rusqlite::{Connection, Result};

use super::cursor::{Cursor, READS};
use super::plan::Plan;
use crate::running::{self, callback};
use crate::tables::Table;

pub(super) fn register(connection: &Connection) -> Result<()> {
    const MODULE: Module<VirtualTable> = Module::eponymous_only_module();
    for table in Table::ALL.into_iter().chain([Table::Processlist]) {
        let name = format!("z4_{}", table.name());
        connection.create_module(name.as_str(), &MODULE, Some(table))?;
        // The first use declares the table, which the authorizer would not allow later.
        connection.prepare(&format!("SELECT 1 FROM {name}"))?;
    }
    Ok(())
}

#[repr(C)]
struct VirtualTable {
    base: sqlite3_vtab,
    table: Table,
}

// SAFETY: Only SQLite uses the pointers in `base`, on the thread that has the connection.
unsafe impl Send for VirtualTable {}

// SAFETY: The struct is `repr(C)` and starts with `sqlite3_vtab`.
unsafe impl VTab for VirtualTable {
    type Aux = Table;
    type Cursor<'a> = VirtualCursor;

    fn connect(
        _: &mut VTabConnection,
        table: Option<&Table>,
        _: &str,
        _: &str,
        _: &str,
        _: &[&str],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        let table = *table.expect("every module is registered with its table");
        let columns = (0..table.columns().len()).map(|at| format!("c{at}")).collect::<Vec<_>>().join(", ");
        let declaration = match table.primary_key() {
            Some(key) => format!("CREATE TABLE x({columns}, PRIMARY KEY(c{key})) WITHOUT ROWID"),
            None => format!("CREATE TABLE x({columns})"),
        };
        Ok((CString::new(declaration)?.into(), Self { base: sqlite3_vtab::default(), table }))
    }

    fn best_index(&self, info: &mut IndexInfo) -> Result<bool> {
        callback(|| {
            running::check()?;
            let plan = Plan::choose(self.table, info)?;
            info.set_idx_num(READS.with_borrow_mut(|reads| reads.add_plan(plan))? as c_int);
            Ok(true)
        })
    }

    fn open(&self) -> Result<VirtualCursor> {
        Ok(VirtualCursor::default())
    }
}

#[derive(Default)]
#[repr(C)]
struct VirtualCursor {
    base: sqlite3_vtab_cursor,
    cursor: RefCell<Cursor>,
}

// SAFETY: The struct is `repr(C)` and starts with `sqlite3_vtab_cursor`.
unsafe impl VTabCursor for VirtualCursor {
    fn filter(&mut self, index: c_int, _: Option<&CStr>, values: &Filters<'_>) -> Result<()> {
        callback(|| {
            let plan = READS.with_borrow(|reads| reads.plans[index as usize].clone());
            READS.with_borrow(|reads| plan.check(&reads.plans))?;
            // The previous scans must give back their memory first.
            *self.cursor.get_mut() = Cursor::default();
            *self.cursor.get_mut() = Cursor::new(index as usize, &plan, plan.scans(values)?)?;
            Ok(())
        })
    }

    fn next(&mut self) -> Result<()> {
        callback(|| self.cursor.get_mut().advance())
    }

    fn eof(&self) -> bool {
        self.cursor.borrow().ended()
    }

    fn column(&self, context: &mut Context, column: c_int) -> Result<()> {
        callback(|| Ok(context.set_result(self.cursor.borrow_mut().value(column as usize)?)?))
    }

    fn rowid(&self) -> Result<i64> {
        callback(|| Ok(self.cursor.borrow().row_id()))
    }
}
