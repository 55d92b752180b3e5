//! How fast the log's disk is. That decides whether entries are compressed, and which thread writes a batch.
//!
//! Compressing and decompressing take about 5 ns for each byte, on the thread of all shards. A local SSD writes a byte
//! in 1 ns, and a cheap network disk in 8. The time of a small batch is that of the sync alone, so it is subtracted.
//!
//! Sources: ADR-0062, ADR-0063.

/// Entries and batches count as large from this size on.
const LARGE_BYTES: usize = 32 << 10;
/// The log counts as slow if it writes less than 200 MB/s.
const SLOW_NS_PER_BYTE: u64 = 5;
/// If a sync takes longer than this, waking two threads adds little to it.
const QUICK_NS: u64 = 1_000_000;
/// Larger batches go to the log's thread, because their tasks share the cost of waking it.
const QUICK_BYTES: usize = 4 << 10;
/// The limit of `votes`. It keeps a single stall from switching compression on.
const VOTES_MAX: i8 = 8;

/// See the documentation of the module.
#[derive(Debug, Default)]
pub(crate) struct LogSpeed {
    /// How long the last small batch took.
    sync_ns: u64,
    /// Goes up with each large batch that was slow, and down with each other one.
    votes: i8,
}

impl LogSpeed {
    pub(crate) fn wrote(&mut self, bytes: u64, took_ns: u64) {
        if bytes < LARGE_BYTES as u64 {
            self.sync_ns = took_ns;
            return;
        }

        self.sync_ns = self.sync_ns.min(took_ns);
        let was_slow = took_ns - self.sync_ns > bytes * SLOW_NS_PER_BYTE;
        self.votes = (self.votes + if was_slow { 1 } else { -1 }).clamp(-VOTES_MAX, VOTES_MAX);
    }

    /// Returns whether a batch with so many bytes will probably be on disk within a millisecond.
    pub(crate) fn is_quick(&self, bytes: usize) -> bool {
        bytes < QUICK_BYTES && self.sync_ns < QUICK_NS
    }

    /// Returns the size from which entries should be compressed, if any should.
    pub(crate) fn compress_from(&self) -> Option<usize> {
        (self.votes > 0).then_some(LARGE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_with_little_bandwidth_gets_compressed_entries() {
        let mut speed = LogSpeed::default();
        for (sync_ns, ns_per_byte, is_slow) in
            [(1_000_000, 8, true), (5_000_000, 1, false), (100_000, 1, false)]
        {
            for bytes in [300, 200_000].repeat(20) {
                speed.wrote(bytes, sync_ns + bytes * ns_per_byte);
            }
            speed.wrote(200_000, 1_000_000_000);
            assert_eq!(speed.compress_from().is_some(), is_slow);
        }
    }
}
