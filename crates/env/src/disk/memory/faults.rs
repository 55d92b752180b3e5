//! The faults of the simulated disk, and counters for them.
//!
//! Faults can happen by chance ([`DiskFaults`], with random numbers from the disk's own generator), by schedule (at the
//! n-th call of a kind, or the n-th call of all), or when a test causes them (flipped bits, crashes). All of them are
//! counted, so that a batch of seeds can prove that each fault really happened.
//!
//! # Invariants
//! - Counting uses no random numbers and influences no decision. So reading [`DiskCounters`] never changes a run.
//! - A fault with chance 0 uses no random numbers. So turning a fault off does not change when the others happen.

/// Chances and sizes of faults. All chances are per million calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskFaults {
    /// The chance that a read fails with EIO.
    pub read_eio_ppm: u32,
    /// The chance that a write or a change of a file's length fails with EIO, after part of it was done.
    pub write_eio_ppm: u32,
    /// The chance that a sync fails with EIO. The sectors that it did not write count as clean in the page cache, so
    /// they will never be written.
    pub sync_eio_ppm: u32,
    /// The chance that creating, renaming, removing or syncing a file name fails with EIO and has no effect.
    pub name_eio_ppm: u32,
    /// The chance that a write also makes some earlier writes to the same file durable, as the kernel can do at any
    /// time. That is how a sector can have neither its last synced content nor its newest content after a crash.
    pub writeback_ppm: u32,
    /// The chance that a call takes a random time of up to `stall_ms_max`; see `MemoryDisk::on_stall`.
    pub stall_ppm: u32,
    /// The longest time that a stalled call takes, milliseconds.
    pub stall_ms_max: u32,
    /// Whether a crash can keep a change of a directory although it loses an earlier one. POSIX allows this, but file
    /// systems with a journal do not do it.
    pub names_in_any_order: bool,
}

impl Default for DiskFaults {
    /// Returns the settings of a disk without faults. The kernel still writes some data on its own.
    fn default() -> Self {
        Self {
            read_eio_ppm: 0,
            write_eio_ppm: 0,
            sync_eio_ppm: 0,
            name_eio_ppm: 0,
            writeback_ppm: 50_000,
            stall_ppm: 0,
            stall_ms_max: 0,
            names_in_any_order: false,
        }
    }
}

impl DiskFaults {
    /// Returns the chance of EIO for `op`.
    pub(crate) fn eio_ppm(&self, op: DiskOp) -> u32 {
        match op {
            DiskOp::Read => self.read_eio_ppm,
            DiskOp::Write | DiskOp::SetLen => self.write_eio_ppm,
            DiskOp::Sync => self.sync_eio_ppm,
            DiskOp::Open | DiskOp::Rename | DiskOp::Remove | DiskOp::SyncDir => self.name_eio_ppm,
            DiskOp::Look => 0,
        }
    }
}

/// The kinds of calls to a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskOp {
    /// Opening a file: `Disk::open`, and the file behind `Disk::lock_dir`.
    Open,
    /// Reading a part of a file: `File::read_exact_at`.
    Read,
    /// Writing a part of a file: `File::write_all_at`.
    Write,
    /// Changing the length of a file: `File::set_len`.
    SetLen,
    /// Making the content of a file durable: `File::sync_data`.
    Sync,
    /// Renaming a file: `Disk::rename`.
    Rename,
    /// Removing a file: `Disk::remove`.
    Remove,
    /// Making the names in a directory durable: `Disk::sync_dir`. A `Disk::create_dir_all` counts as one such call.
    SyncDir,
    /// Calls that only read information: `len`, `list`, `exists`, `space`.
    Look,
}

impl DiskOp {
    const ALL: [(Self, &str); 9] = [
        (Self::Open, "open"),
        (Self::Read, "read"),
        (Self::Write, "write"),
        (Self::SetLen, "set_len"),
        (Self::Sync, "sync"),
        (Self::Rename, "rename"),
        (Self::Remove, "remove"),
        (Self::SyncDir, "sync_dir"),
        (Self::Look, "look"),
    ];
}

/// Kinds of faults that happened, and kinds of damage that crashes did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum InjectedFault {
    /// The power failed.
    Crash,
    /// The process was killed. Nothing on the disk changed.
    Kill,
    /// A sector that was not synced lost its new content.
    SectorLost,
    /// A sector that was not synced kept its new content.
    SectorKept,
    /// A sector that was not synced has the first part of its new content and the rest of its old content.
    SectorTorn,
    /// A file length that was not synced was lost, completely or partly.
    LengthLost,
    /// A directory operation that was not synced was lost.
    NameLost,
    /// A directory operation that was not synced was kept.
    NameKept,
    /// A read failed.
    ReadEio,
    /// A write or a change of the length failed.
    WriteEio,
    /// A sync failed.
    SyncEio,
    /// A directory operation failed.
    NameEio,
    /// The disk was full.
    DiskFull,
    /// A bit was flipped.
    Rot,
    /// The kernel wrote some sectors of a block without being asked to.
    Writeback,
    /// A call stalled.
    Stall,
}

impl InjectedFault {
    const ALL: [(Self, &str); 16] = [
        (Self::Crash, "crash"),
        (Self::Kill, "kill"),
        (Self::SectorLost, "sector_lost"),
        (Self::SectorKept, "sector_kept"),
        (Self::SectorTorn, "sector_torn"),
        (Self::LengthLost, "length_lost"),
        (Self::NameLost, "name_lost"),
        (Self::NameKept, "name_kept"),
        (Self::ReadEio, "read_eio"),
        (Self::WriteEio, "write_eio"),
        (Self::SyncEio, "sync_eio"),
        (Self::NameEio, "name_eio"),
        (Self::DiskFull, "disk_full"),
        (Self::Rot, "rot"),
        (Self::Writeback, "writeback"),
        (Self::Stall, "stall"),
    ];

    /// Returns the fault to count when `op` fails with EIO.
    pub(crate) fn eio(op: DiskOp) -> Self {
        match op {
            DiskOp::Read | DiskOp::Look => Self::ReadEio,
            DiskOp::Write | DiskOp::SetLen => Self::WriteEio,
            DiskOp::Sync => Self::SyncEio,
            DiskOp::Open | DiskOp::Rename | DiskOp::Remove | DiskOp::SyncDir => Self::NameEio,
        }
    }
}

/// How often each kind of call was made and each fault happened since the disk was created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskCounters {
    ops: [u64; DiskOp::ALL.len()],
    injected: [u64; InjectedFault::ALL.len()],
}

impl DiskCounters {
    /// Returns how many calls of kind `op` were made, including failed ones.
    #[must_use]
    pub fn op(&self, op: DiskOp) -> u64 {
        self.ops[op as usize]
    }

    /// Returns how many calls were made.
    #[must_use]
    pub fn ops(&self) -> u64 {
        self.ops.iter().sum()
    }

    /// Returns how often `fault` happened.
    #[must_use]
    pub fn injected(&self, fault: InjectedFault) -> u64 {
        self.injected[fault as usize]
    }

    /// Returns all counters with their names: first calls, then faults, always in the same order.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let ops = DiskOp::ALL.iter().map(|(op, name)| (*name, self.op(*op)));
        ops.chain(InjectedFault::ALL.iter().map(|(fault, name)| (*name, self.injected(*fault))))
    }

    /// Adds the counters of another disk, for totals over many seeds.
    pub fn add(&mut self, other: &Self) {
        for (sum, more) in self.ops.iter_mut().zip(other.ops) {
            *sum += more;
        }
        for (sum, more) in self.injected.iter_mut().zip(other.injected) {
            *sum += more;
        }
    }

    pub(crate) fn called(&mut self, op: DiskOp) {
        self.ops[op as usize] += 1;
    }

    /// Counts that `fault` has happened.
    pub fn fired(&mut self, fault: InjectedFault) {
        self.injected[fault as usize] += 1;
    }
}
