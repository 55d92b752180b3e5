//! The remedies that lie ahead in a replica's log, and applying entries with them.
//!
//! A remedy comes later in the log than the entry that it is for. A replica that has the bug waits for it. But after an
//! upgrade, the entry may pass on replay, and must still be applied as it was the first time. So a replica notes
//! remedies as soon as it sees them, and at its start it searches the whole log.
//!
//! Sources: ADR-0067.

use std::sync::Arc;

use z4_consensus::LogPosition;
use z4_store::ShardStore;
use z4_types::{CaughtFault, Index, LogEntry};

use crate::containment::{ApplyError, Remedy, diagnose, enact, is_bug, is_remedy};
use crate::machine::StateMachine;

/// The remedies whose own entries are not applied yet, in log order. Nearly always there are none.
#[derive(Debug, Clone, Default)]
pub(super) struct Remedies(Vec<LoggedRemedy>);

#[derive(Debug, Clone)]
struct LoggedRemedy {
    at: LogPosition,
    remedy: Arc<Remedy>,
    is_committed: bool,
}

impl Remedies {
    /// Finds the remedies in a log that is known to be committed up to `commit`.
    pub(super) fn in_log(entries: &[LogEntry], commit: Index) -> Self {
        Self(entries.iter().filter_map(|entry| LoggedRemedy::of(entry, entry.index <= commit)).collect())
    }

    /// Notes that an entry is committed.
    #[inline]
    pub(super) fn note_committed(&mut self, entry: &LogEntry) {
        // The log has reached an uncertain remedy, or has gone on in a later term without it.
        self.0.retain(|known| {
            known.is_committed || entry.index < known.at.index && entry.term <= known.at.term
        });

        if let Some(new) = LoggedRemedy::of(entry, true)
            && let Err(place) = self.0.binary_search_by_key(&entry.index, |known| known.at.index)
        {
            self.0.insert(place, new);
        }
    }

    /// Drops the remedies up to `applied`.
    pub(super) fn forget_through(&mut self, applied: Index) {
        self.0.retain(|known| known.at.index > applied);
    }

    pub(super) fn committed(&self) -> impl Iterator<Item = &Remedy> {
        self.0.iter().filter(|known| known.is_committed).map(|known| &*known.remedy)
    }

    /// Returns the remedy for an entry. If two leaders have proposed one, the first counts.
    pub(super) fn of(&self, index: Index) -> Option<&Remedy> {
        self.committed().find(|remedy| remedy.index == index)
    }

    /// Returns the first entry that must wait until we know whether its remedy is committed.
    pub(super) fn first_uncertain(&self) -> Option<Index> {
        self.0.iter().filter(|known| !known.is_committed).map(|known| known.remedy.index).min()
    }

    /// Applies an entry that is not a change of members.
    pub(super) fn apply<M: StateMachine>(
        &self,
        machine: &mut M,
        store: &mut ShardStore,
        entry: &LogEntry,
        is_leading: bool,
    ) -> Result<(), ApplyError> {
        if entry.data.is_empty() {
            return Ok(());
        }
        if machine.containable().is_none() {
            return Ok(machine.apply(store, entry, is_leading)?);
        }
        if is_remedy(entry) {
            // It has had its effect, unless this build cannot read it.
            return Ok(Remedy::decode(entry).map(drop)?);
        }

        let remedy = self.of(entry.index);
        let savepoint = store.savepoint();
        let applied = CaughtFault::catch(|| {
            if let Some(remedy) = remedy {
                enact(machine.containable().expect("checked above"), store, remedy)?;
            }
            machine.apply(store, entry, is_leading)
        });
        let Err(failure) = applied else {
            store.release(savepoint);
            return Ok(());
        };

        store.roll_back(savepoint);
        if !is_bug(&failure.fault, store) {
            return Err(failure.fault.into());
        }
        let diagnosis = diagnose(machine.containable().expect("checked above"), store, entry, remedy)?;
        Err(ApplyError::Bug(Box::new((failure, diagnosis))))
    }
}

impl LoggedRemedy {
    fn of(entry: &LogEntry, is_committed: bool) -> Option<Self> {
        let remedy = is_remedy(entry).then(|| Remedy::decode(entry))?;
        Some(Self { at: LogPosition::of(entry), remedy: Arc::new(remedy.ok()?), is_committed })
    }
}
