//! How values lie in a page.
//!
//! A page has three buffers, however many rows it has. Each cell is one number: an integer, a time, the bits of a
//! double, or the place of a text or a blob in the other two buffers. So writing a value allocates nothing, the engine
//! can borrow it, and the rows of a page can be filled in any order.
//!
//! Sources: `docs/FORMATS.md`, "SQL pages".

use std::fmt::Write as _;

use z4_sql::{Type, Value};
use z4_types::{DurationMs, Millis, TaskId};

use crate::pb::{Page, Position};

pub(super) const NULL: i64 = i64::MIN;
/// A page ends once it has this size. It then still fits into the cache of a core.
pub(super) const PAGE_BYTES: usize = 256 << 10;

/// A value that can be put into a page.
pub(crate) trait Cell {
    /// Returns the cell, after adding its text or its bytes to the page.
    fn put(&self, page: &mut Page) -> i64;
}

/// Returns the value of a cell, or `None` if the page is damaged.
#[inline]
pub(crate) fn value(page: &Page, cell: usize, ty: Type) -> Option<Value<'_>> {
    let cell = *page.cells.get(cell)?;
    let span = (cell >> 32) as u32 as usize..cell as u32 as usize;
    Some(match ty {
        _ if cell == NULL => Value::Null,
        Type::Text | Type::Json => Value::Text(page.texts.get(span)?),
        Type::Blob => Value::Blob(page.blobs.get(span)?),
        Type::Int => Value::Int(cell),
        Type::Double => Value::Double(f64::from_bits(cell as u64)),
        Type::DateTime(_) => Value::DateTime(cell.checked_mul(1_000)?),
        Type::Null | Type::Decimal(_) | Type::Date | Type::Time(_) => return None,
    })
}

/// Returns the value of a cell of `tasks.id`, after writing it into `text`.
pub(crate) fn task_id<'a>(page: &Page, cell: usize, text: &'a mut String) -> Option<Value<'a>> {
    let Value::Blob(bytes) = value(page, cell, Type::Blob)? else { return None };
    text.clear();
    write!(text, "{}", TaskId(u128::from_le_bytes(bytes.try_into().ok()?))).ok()?;
    Some(Value::Text(text))
}

pub(crate) fn size(page: &Page) -> usize {
    page.cells.len() * size_of::<i64>() + page.texts.len() + page.blobs.len()
}

/// Returns the cell for the text that `write` appends.
#[inline]
pub(super) fn text(page: &mut Page, write: impl FnOnce(&mut String)) -> i64 {
    let start = page.texts.len();
    write(&mut page.texts);
    span(start, page.texts.len())
}

fn span(start: usize, end: usize) -> i64 {
    (start as i64) << 32 | end as i64
}

/// Fills a page row by row. Tasks have a faster way of their own.
pub(crate) struct Builder<'a> {
    columns: &'a [String],
    page: Page,
}

impl<'a> Builder<'a> {
    pub(crate) fn new(columns: &'a [String]) -> Self {
        Self { columns, page: Page::default() }
    }

    /// Adds a row, given as the names and values of all columns of its table.
    pub(crate) fn row(&mut self, values: &[(&str, &dyn Cell)]) {
        for column in self.columns {
            let column = if column == "namespace" { "queue" } else { column };
            let (_, value) = values.iter().find(|(name, _)| *name == column).expect("a row has all columns");
            let cell = value.put(&mut self.page);
            self.page.cells.push(cell);
        }
        self.page.rows += 1;
    }

    pub(super) fn wants(&self, column: &str) -> bool {
        self.columns.iter().any(|wanted| wanted == column)
    }

    pub(super) fn is_full(&self, rows: u32) -> bool {
        self.page.rows >= rows || size(&self.page) >= PAGE_BYTES
    }

    pub(crate) fn finish(self, next: Option<Position>) -> Page {
        Page { next, ..self.page }
    }
}

macro_rules! cells {
    ($($ty:ty: |$value:pat_param, $page:pat_param| $cell:expr;)*) => {$(
        impl Cell for $ty {
            #[inline]
            fn put(&self, $page: &mut Page) -> i64 {
                let $value = self;
                $cell
            }
        }
    )*};
}

cells! {
    bool: |value, _| i64::from(*value);
    u8: |value, _| i64::from(*value);
    u32: |value, _| i64::from(*value);
    i64: |value, _| *value;
    u64: |value, _| i64::try_from(*value).unwrap_or(i64::MAX);
    f64: |value, _| value.to_bits() as i64;
    DurationMs: |value, page| value.0.put(page);
    Millis: |value, _| value.0.min(Millis::MAX_NAMEABLE.0) as i64;
    TaskId: |id, page| text(page, |out| write!(out, "{id}").expect("a string takes all text"));
    &str: |value, page| text(page, |out| out.push_str(value));
    String: |value, page| value.as_str().put(page);
    &[u8]: |bytes, page| {
        page.blobs.extend_from_slice(bytes);
        span(page.blobs.len() - bytes.len(), page.blobs.len())
    };
}

impl<T: Cell> Cell for Option<T> {
    #[inline]
    fn put(&self, page: &mut Page) -> i64 {
        self.as_ref().map_or(NULL, |value| value.put(page))
    }
}
