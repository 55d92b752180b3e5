//! Long loops of background threads, which must not keep a core from requests. [`z4_env::share_cpu`] explains why.

/// The clock is read once for this many rows. A row takes between a tenth of a microsecond and a few microseconds.
const ROWS_PER_CHECK: usize = 16;

/// Returns the same rows, and lets other threads run between them.
pub(crate) fn sharing_cpu<T>(rows: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    rows.enumerate().map(|(number, row)| {
        if number.is_multiple_of(ROWS_PER_CHECK) {
            z4_env::share_cpu();
        }
        row
    })
}
