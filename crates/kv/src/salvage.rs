//! Makes the store consistent again after some of its rows were lost for good (ADR-0042).
//!
//! The current pairs and the leases are what counts, and their indexes are built again. The history would contradict
//! them, because keys have gone without being deleted. So it only tells us their names, and is then compacted.

use std::collections::{BTreeMap, BTreeSet};

use z4_machine::DamagedRows;
use z4_types::{Millis, ReplicaFault, SalvageLosses};

use crate::counts::KeyCounts;
use crate::machine::read_lease;
use crate::rows::{self, META, Meta, PRESENT, Value, Version, unreadable};
use crate::txn_limits::EntryWork;
use crate::unchanged_ranges::CompactedSummary;
use crate::{LeaseId, Revision, changes};

/// Mends the rows, and returns what is lost. The revision jumps to `floor`, so that watchers read again.
///
/// If entries of the log `are_waiting`, it stays as it is: they may have been answered before, and compare revisions.
///
/// # Errors
/// If storage fails.
pub fn salvage(
    rows: &mut dyn DamagedRows,
    floor: u64,
    are_waiting: bool,
) -> Result<SalvageLosses, ReplicaFault> {
    let mut losses = SalvageLosses::default();
    name_lost_keys(rows, &mut losses)?;
    if rows.is_doubtful(rows::RETENTION) {
        losses.add("settings", "", "", "the setting for how much history to keep may be lost");
    }

    let history = [rows::EXISTENCE, rows::UPDATE, rows::ANCHOR, rows::MARK, rows::SWEEP];
    for letter in history.into_iter().chain([rows::COUNT, rows::ATTACHED, rows::LEASE_END]) {
        rows.clear(&[letter])?;
    }
    rows.each(&[rows::LEASE], &mut |rows, row, value| {
        let [_, end] = rows::numbers(value, "lease")?;
        rows.put(&rows::lease_end(Millis(end), LeaseId(number(row)?)), &[]);
        Ok(())
    })?;
    index_pairs(rows, &mut losses)?;

    let mut meta = Meta::read(rows)?;
    if are_waiting && !rows.is_doubtful(META) {
        losses.add(
            "history",
            "",
            "",
            "old revisions are compacted; watchers are not notified of lost keys, so restart them",
        );
    } else {
        meta.revision = meta.revision.max(Revision(floor));
        losses.add("history", "", "", "old revisions are compacted, and watchers have to read again");
    }
    meta.compacted = meta.revision;
    rows.put(META, &meta.to_row());

    let mut forgotten = CompactedSummary::default();
    forgotten.requested = meta.revision;
    forgotten.write(rows);
    Ok(losses)
}

fn name_lost_keys(rows: &mut dyn DamagedRows, losses: &mut SalvageLosses) -> Result<(), ReplicaFault> {
    // Keys that have not changed since the last compaction leave no other trace.
    for gap in
        rows.gaps().iter().filter(|gap| gap.start[..] < [PRESENT + 1][..] && gap.end[..] > [PRESENT][..])
    {
        let bound = |row: &[u8], otherwise: &str| match row {
            [PRESENT, key @ .., 0] | [PRESENT, key @ ..] => format!("\"{:.200}\"", text(key)),
            _ => otherwise.to_owned(),
        };
        let range = format!(
            "keys between {} and {} may be lost",
            bound(&gap.start, "the first"),
            bound(&gap.end, "the last")
        );
        losses.add("key-range", "", "", &range);
    }

    // The revision of the last change of each doubtful key, and whether that has deleted it.
    let mut last_changes = BTreeMap::new();
    for letter in [rows::EXISTENCE, rows::UPDATE] {
        rows.each(&[letter], &mut |rows, row, part| {
            for change in changes::of(part) {
                let change = change?;
                if rows.is_doubtful(&rows::present(change.key)) {
                    let last = last_changes.entry(change.key.to_vec()).or_insert((0, false));
                    *last = (number(row)?, change.deleted).max(*last);
                }
            }
            Ok(())
        })?;
    }

    for (key, (revision, is_deleted)) in last_changes {
        let row = rows::present(&key);
        let modified =
            rows.get(&row)?.map(|pair| Version::read(&pair).map(|version| version.modified)).transpose()?;
        match modified {
            Some(modified) if is_deleted && modified.0 < revision => rows.delete(&row),
            None if !is_deleted => losses.add("key-lost", "", &text(&key), "is lost"),
            _ => {}
        }
    }
    Ok(())
}

/// Counts the pairs and attaches them to their leases. Deletes those that are incomplete, and unused values.
fn index_pairs(rows: &mut dyn DamagedRows, losses: &mut SalvageLosses) -> Result<(), ReplicaFault> {
    // The counts expect that all pairs in the rows were counted. So we take them out, and add them one by one.
    let mut pairs = Vec::new();
    rows.each(&[PRESENT], &mut |rows, row, pair| {
        pairs.push((row.to_vec(), pair.to_vec()));
        rows.delete(row);
        Ok(())
    })?;

    let rule = Meta::read(rows)?.markers;
    let mut counts = KeyCounts::read(rows)?;
    let mut values = BTreeSet::new();
    for (row, pair) in pairs {
        let key = &row[1..];
        let version = Version::read(&pair)?;
        let value = (version.value == Value::Apart).then(|| rows::value(version.modified, key));
        if let Some(value) = &value
            && rows.get(value)?.is_none()
        {
            losses.add("key-lost", "", &text(key), "is lost");
            continue;
        }

        if version.lease != LeaseId(0) {
            if read_lease(rows, version.lease)?.is_none() {
                losses.add("key-lost", "", &text(key), "is deleted, because its lease is lost");
                continue;
            }
            rows.put(&rows::attached(version.lease, key), &[]);
        }

        if rows.is_doubtful(&row) {
            losses.add("key-outdated", "", &text(key), "may go back to an older value");
        }
        values.extend(value);
        rows.put(&row, &pair);
        counts.add(rows, rule, key, &mut EntryWork::default())?;
    }

    rows.each(&[rows::VALUE], &mut |rows, row, _| {
        if !values.contains(row) {
            rows.delete(row);
        }
        Ok(())
    })
}

/// Reads the number that follows the letter in the key of a row.
fn number(row: &[u8]) -> Result<u64, ReplicaFault> {
    row[1..]
        .first_chunk()
        .map(|bytes| u64::from_be_bytes(*bytes))
        .ok_or_else(|| unreadable("lease or change"))
}

fn text(key: &[u8]) -> String {
    std::str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), str::to_owned)
}
