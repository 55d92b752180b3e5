//! Measures for how long the holder of a spared lease has stayed away, although the shard was serving.
//!
//! After an outage, the leader spares leases so that their holders can come back. If each new leader began anew, the
//! lease of a dead worker would last as long as leaders keep changing. A flag "was spared" would be too harsh: that
//! leader may have lived only for a moment, and then a living holder has had no chance.
//!
//! So leaders spare a lease in short steps. If the next step follows on time, the shard had a working leader at both
//! ends of this one, and it counts. Every replica sees the steps in the log, so a new leader knows the sum. Any other
//! change of the lease, such as an extension by its holder, clears it.
//!
//! # Invariants
//! - The sums are only in memory, so no row may depend on them. They only guide what a leader proposes.
//!
//! # Caveats
//! - A restart, a snapshot or a move of the bucket forgets them. That can only make a lease last longer.
//!
//! Sources: ADR-0046.

use std::collections::BTreeMap;

use crate::clock::Elapsed;

use z4_types::{DurationMs, LeaseToken};

/// A step counts if a leader looks at the lease at most this long after its end.
const ON_TIME: DurationMs = DurationMs(500);

/// What is known about a lease whose last change was that it was spared.
#[derive(Debug, Clone, Copy)]
struct ConsumerAbsence {
    /// The sum of the earlier steps that count.
    earlier: DurationMs,
    /// When the present step began, in the elapsed time of the bucket.
    from: Elapsed,
    /// When it ends.
    until: Elapsed,
}

impl ConsumerAbsence {
    /// Returns the sum for a leader that looks at the lease `now`.
    fn total(&self, now: Elapsed) -> DurationMs {
        if now > self.until + ON_TIME {
            return self.earlier;
        }
        DurationMs(self.earlier.0 + now.since(self.from).0)
    }
}

/// The leases of a bucket that were spared, and have not changed since.
#[derive(Debug, Default)]
pub(crate) struct LeaseAbsences(BTreeMap<LeaseToken, ConsumerAbsence>);

impl LeaseAbsences {
    /// Returns how long the holder of a lease has been absent.
    pub(crate) fn total(&self, lease: LeaseToken, now: Elapsed) -> DurationMs {
        self.0.get(&lease).map_or(DurationMs(0), |absence| absence.total(now))
    }

    /// Starts the next step, after `earlier` ones.
    pub(crate) fn extend(&mut self, lease: LeaseToken, earlier: DurationMs, from: Elapsed, until: Elapsed) {
        self.0.insert(lease, ConsumerAbsence { earlier, from, until });
    }

    pub(crate) fn clear(&mut self, lease: LeaseToken) {
        self.0.remove(&lease);
    }
}
