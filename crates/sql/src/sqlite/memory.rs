//! Limits the memory of SQLite, and keeps one statement from taking all of it.
//!
//! SQLite has one limit for the whole process. At that limit the next allocation fails, whoever makes it. So one
//! user's large sort would end the small statements of others. Each engine stays on its thread, so we wrap SQLite's
//! allocator, count by thread, and refuse the thread that has more than its share. What our own callbacks keep for a
//! statement is counted in the same way, with a [`Reservation`].
//!
//! The allocator is also our only chance to stop SQLite while it compiles a statement: see [`prepare`].
#![expect(unsafe_code, reason = "rusqlite wraps neither the limit nor the allocator")]

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use rusqlite::limits::Limit;
use rusqlite::{Connection, Statement, ffi};

use crate::error::{Error, Result};
use crate::running;

/// How often SQLite may allocate while it compiles, before we check whether the statement must end.
const ALLOCATIONS_PER_CHECK: u32 = 16;

static LIMIT: AtomicI64 = AtomicI64::new(i64::MAX);
static USED: AtomicI64 = AtomicI64::new(0);
static INNER: OnceLock<Allocator> = OnceLock::new();

thread_local! {
    static OWN: Cell<i64> = const { Cell::new(0) };
    static IS_SHARING: Cell<bool> = const { Cell::new(false) };
    /// While SQLite compiles: how many allocations are left until the next check.
    static UNTIL_CHECK: Cell<Option<u32>> = const { Cell::new(None) };
}

/// SQLite's own allocator.
struct Allocator {
    allocate: unsafe extern "C" fn(c_int) -> *mut c_void,
    resize: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
    free: unsafe extern "C" fn(*mut c_void),
    size: unsafe extern "C" fn(*mut c_void) -> c_int,
}

/// Limits the memory that all engines of this process use together for sorting, grouping and temporary results.
pub fn limit_memory(bytes: u64) {
    count_allocations();
    let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
    LIMIT.store(bytes, Relaxed);
    // SAFETY: The function takes a number, initialises SQLite if needed, and may be called from any thread.
    unsafe { ffi::sqlite3_hard_heap_limit64(bytes) };
}

/// Sets whether the engine on this thread may only take two thirds of the memory that the others leave.
pub fn share_memory(is_sharing: bool) {
    IS_SHARING.set(is_sharing);
}

/// Memory outside of SQLite that counts toward its limit. It must be dropped on the thread that has reserved it.
#[derive(Default)]
pub(super) struct Reservation(c_int);

impl Reservation {
    pub(super) fn new(bytes: usize) -> Result<Self> {
        let mut reservation = Self::default();
        reservation.grow(bytes).map(|()| reservation)
    }

    pub(super) fn grow(&mut self, bytes: usize) -> Result<()> {
        let fits = |bytes: &c_int| has_room(*bytes) && self.0.checked_add(*bytes).is_some();
        let bytes = c_int::try_from(bytes).ok().filter(fits).ok_or_else(Error::out_of_memory)?;
        count(bytes);
        self.0 += bytes;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        count(-self.0);
    }
}

/// Compiles a statement, unless it is killed or runs out of time first.
///
/// A short statement can take minutes to compile, and SQLite rarely calls its progress handler meanwhile. However, it
/// gives up as soon as an allocation fails. `compile/expansion.rs` bounds the loops in which it doesn't allocate.
///
/// `value_bytes_max` applies until the connection's next statement is prepared.
pub(crate) fn prepare<'a>(
    connection: &'a Connection,
    sql: &str,
    value_bytes_max: usize,
) -> Result<Statement<'a>> {
    connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, value_bytes_max as i32)?;
    UNTIL_CHECK.set(Some(ALLOCATIONS_PER_CHECK));
    let statement = connection.prepare(sql);
    UNTIL_CHECK.set(None);
    Ok(statement?)
}

/// Wraps the allocator, unless that was done. It must come before any other use of SQLite.
pub(super) fn count_allocations() {
    // SAFETY: Other threads wait here before they use SQLite. The struct may be all zeros, and SQLite copies it.
    INNER.get_or_init(|| unsafe {
        let mut methods: ffi::sqlite3_mem_methods = std::mem::zeroed();
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, &raw mut methods);
        let why = "SQLite was not used yet";
        let inner = Allocator {
            allocate: methods.xMalloc.replace(allocate).expect(why),
            resize: methods.xRealloc.replace(resize).expect(why),
            free: methods.xFree.replace(free).expect(why),
            size: methods.xSize.expect(why),
        };
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods);
        inner
    });
}

fn may_take(more: c_int) -> bool {
    more <= 0 || has_room(more) && !must_stop_compiling()
}

fn has_room(more: c_int) -> bool {
    let left_by_others = LIMIT.load(Relaxed).saturating_sub(USED.load(Relaxed) - OWN.get());
    let share = if IS_SHARING.get() { left_by_others / 3 * 2 } else { left_by_others };
    OWN.get() + i64::from(more) <= share
}

fn must_stop_compiling() -> bool {
    match UNTIL_CHECK.get() {
        None => return false,
        Some(0) if running::callback(running::check).is_err() => return true,
        Some(0) => UNTIL_CHECK.set(Some(ALLOCATIONS_PER_CHECK)),
        Some(left) => UNTIL_CHECK.set(Some(left - 1)),
    }
    false
}

fn count(bytes: c_int) {
    OWN.set(OWN.get() + i64::from(bytes));
    USED.fetch_add(bytes.into(), Relaxed);
}

unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    let inner = INNER.wait();
    // SAFETY: These are SQLite's own functions, with its own argument, and only a real block is asked for its size.
    unsafe {
        let block = if may_take(bytes) { (inner.allocate)(bytes) } else { null_mut() };
        if !block.is_null() {
            count((inner.size)(block));
        }
        block
    }
}

unsafe extern "C" fn resize(old: *mut c_void, bytes: c_int) -> *mut c_void {
    let inner = INNER.wait();
    // SAFETY: SQLite passes a block of this allocator, which stays valid if we return null.
    unsafe {
        let before = (inner.size)(old);
        let block = if may_take(bytes - before) { (inner.resize)(old, bytes) } else { null_mut() };
        if !block.is_null() {
            count((inner.size)(block) - before);
        }
        block
    }
}

unsafe extern "C" fn free(block: *mut c_void) {
    let inner = INNER.wait();
    // SAFETY: SQLite passes a block of this allocator, and never null.
    unsafe {
        count(-(inner.size)(block));
        (inner.free)(block);
    }
}
