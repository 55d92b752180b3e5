//! The values of lease rows: which tasks are leased, and to whom.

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

/// The stored value for several leases with the same end and owner. See `lifecycle/shared_leases.rs`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SharedLeaseRow {
    pub(crate) owner: LeaseOwner,
    /// For each lease, its token minus the one in the key, and its task. Invariant: ascending by token.
    pub(crate) members: Vec<(u8, TaskId)>,
}

impl SharedLeaseRow {
    const MEMBER_BYTES: usize = 15;

    /// Returns whether a stored value is a shared row. It never has one of the two lengths of a [`LeaseRow`].
    pub(crate) fn is_shared(value: &[u8]) -> bool {
        !matches!(value.len(), 14 | LeaseRow::BYTES)
    }

    pub(crate) fn has(&self, offset: u8) -> bool {
        self.members.iter().any(|(other, _)| *other == offset)
    }

    /// Removes a lease, and returns whether it was there.
    #[inline]
    pub(crate) fn remove(&mut self, offset: u8) -> bool {
        let position = self.members.iter().position(|(other, _)| *other == offset);
        position.map(|position| self.members.remove(position)).is_some()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.owner.0.to_le_bytes());
        for (offset, id) in &self.members {
            out.push(*offset);
            out.extend_from_slice(&within(*id));
        }
    }

    pub(crate) fn read(key: &[u8], value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        let owner = LeaseOwner(reader.u64("shared lease owner")?);
        let (stored @ [_, ..], []) = reader.rest().as_chunks::<{ Self::MEMBER_BYTES }>() else {
            return Err(MalformedBytes("invalid length of a shared lease row"));
        };

        let mut members = Vec::with_capacity(stored.len());
        for [offset, id @ ..] in stored {
            members.push((*offset, read_within(key, id)?));
        }
        Ok(Self { owner, members })
    }
}
