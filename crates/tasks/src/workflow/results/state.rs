//! What a bucket keeps in memory about the readers of results. Only the parent module can access the fields.

use std::cell::Cell;

/// Caches whether a bucket may have readers or pins. Most have none, and then the end of a task reads nothing here.
#[derive(Debug, Default)]
pub(crate) struct ResultReaders {
    pub(super) may_exist: Cell<Option<bool>>,
}
