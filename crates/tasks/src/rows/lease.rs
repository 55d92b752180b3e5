//! The value of a lease row: which task is leased, and to whom.

use z4_types::TaskId;

use super::key::{read_within, within};
use crate::LeaseOwner;
use crate::codec::{ByteReader, MalformedBytes};

/// The stored value for a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaseRow {
    pub(crate) id: TaskId,
    /// The consumer that has the lease. Takes no space in the row if the consumer is not known.
    pub(crate) owner: LeaseOwner,
}

impl LeaseRow {
    /// The largest size in bytes of the stored value for a lease. Storage keeps values of up to 22 bytes without an
    /// allocation. To fit, the task id is written without its bucket, which is also in the key.
    pub(crate) const BYTES: usize = 22;

    /// Writes the stored value for the lease into `out`, and returns the part of `out` that is used.
    pub(crate) fn write<'o>(&self, out: &'o mut [u8; Self::BYTES]) -> &'o [u8] {
        out[..14].copy_from_slice(&within(self.id));
        out[14..].copy_from_slice(&self.owner.0.to_le_bytes());
        if self.owner == LeaseOwner::NONE { &out[..14] } else { out }
    }

    /// Reads the row of a lease. Part of the data is in its key.
    pub(crate) fn read(key: &[u8], value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        let id = read_within(key, reader.bytes(14, "lease id")?)?;
        let owner =
            if reader.rest().is_empty() { LeaseOwner::NONE } else { LeaseOwner(reader.u64("lease owner")?) };
        reader.end("trailing bytes in a lease row")?;
        Ok(Self { id, owner })
    }
}
