//! What the tests of the store have in common.

pub(crate) mod replica;

use std::collections::BTreeMap;

use z4_env::MemoryDisk;

/// Cuts the power, unless it is off already, and turns it on again.
pub(crate) fn lose_power(disk: &MemoryDisk) {
    disk.crash();
    disk.restart();
}

/// Returns all rows of a shard.
pub(crate) fn rows(
    scan: impl FnOnce(&[u8], &[u8], &mut z4_store::RowVisitor<'_>) -> Result<(), z4_store::Error>,
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, z4_store::Error> {
    let mut rows = BTreeMap::new();
    let mut last: Option<Vec<u8>> = None;
    scan(&[], &[255; 100], &mut |key, value| {
        assert!(last.as_deref().is_none_or(|last| last < key), "rows come in order, once");
        last = Some(key.to_vec());
        rows.insert(key.to_vec(), value.to_vec());
        true
    })?;
    Ok(rows)
}
