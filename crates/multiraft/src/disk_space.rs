//! How much disk space there is, and what may still use it.
//!
//! A full disk is a trap. The work that would free space, such as acks, purges and checkpoints, needs some space
//! itself. So a part of the disk is reserved for that. Whatever takes space for good, above all new tasks, is refused
//! before the *reserve* is touched, while work on existing tasks goes on. So consumers can empty the host, and then
//! it accepts new tasks again by itself.
//!
//! ```text
//! |<--- written --->|<- in memory, to be written ->|<---- free space ---->|<----- reserve ----->|
//!                                                         nearly full ^  full ^     spent ^
//! ```
//! Deleted rows count as written until a merge has removed them, which takes seconds. If the log and the
//! base are on the same file system, the space that the log still needs does not count for the base.
//!
//! # Invariants
//! - To leave a level takes more free space than to stay above it: a quarter of the reserve. Otherwise every
//!   checkpoint could change the level, and with it what callers may do and which host leads.
//! # Not here
//! - When the disks are checked: `runner.rs`. What is refused: the state machines decide, according to [`Admission`].
//! # Caveats
//! - Other programs can use up the reserve. Then the log and the checkpoints wait until there is space again. Nothing
//!   is lost.

use z4_env::Space;

use crate::machine::Admission;

/// There is a warning if the free part of a disk is smaller than the disk divided by this number.
const NEARLY_PART: u64 = 20;
/// Before a disk counts as less full again, it needs this much more free space than when it became fuller, in
/// percent of the reserve.
const BACK_PERCENT: u64 = 25;

/// How full the disks of a host are. The fuller disk counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fullness {
    /// There is enough space.
    #[default]
    Ample,
    /// Everything is still accepted, but the disk will be full soon.
    NearlyFull,
    /// Only the reserve is left. What takes space for good is refused.
    Full,
    /// Half of the reserve is used. Results and error texts of consumers are refused or shortened, and followers
    /// decline entries that the others can commit without them.
    Spent,
}

/// Space that is reserved for work that frees space, bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reserve {
    /// Space that is reserved for the log. Free disk space counts, and so does the space in log files that exist
    /// already.
    pub log: u64,
    /// Space that is reserved for the database. It should be enough for about two checkpoints.
    pub base: u64,
}

/// The file systems of a host. Both can be the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disks {
    /// The file system with the log.
    pub log: Space,
    /// The file system with the database.
    pub base: Space,
}

/// What a host has on its disks and in memory, bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Holding {
    /// How many bytes the log can still write into files that exist already.
    pub log_room: u64,
    /// Changes that are only in memory so far.
    pub in_memory: u64,
}

/// The free space of a host. See the documentation of the module.
#[derive(Debug)]
pub struct Room {
    reserve: Reserve,
    fullness: Fullness,
    /// How many bytes can still be used, not counting the reserve.
    left: u64,
    /// How much of the reserve for the database is still free, bytes.
    reserve_left: u64,
}

impl Disks {
    /// Returns the file system of which the smaller part is free.
    #[must_use]
    pub fn fuller(&self) -> Space {
        let Self { log, base } = *self;
        let times = |free: u64, total: u64| u128::from(free) * u128::from(total);
        if times(log.free, base.total) < times(base.free, log.total) { log } else { base }
    }
}

impl Fullness {
    /// Returns what a host accepts if its disks are this full.
    #[must_use]
    pub fn admission(self) -> Admission {
        match self {
            Self::Ample | Self::NearlyFull => Admission::All,
            Self::Full => Admission::FreeingOnly,
            Self::Spent => Admission::BareOnly,
        }
    }

    /// Returns how full a disk is, from the number of that level. The first level is 0.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        [Self::Ample, Self::NearlyFull, Self::Full, Self::Spent].get(usize::from(number)).copied()
    }

    /// Returns the name of this level, as used in the configuration and in answers.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Ample => "ample",
            Self::NearlyFull => "nearly_full",
            Self::Full => "full",
            Self::Spent => "spent",
        }
    }

    /// Returns a warning that says what this level means and what to do, or None if nothing is wrong.
    #[must_use]
    pub fn warning(self) -> Option<&'static str> {
        match self {
            Self::Ample => None,
            Self::NearlyFull => Some(
                "the disk is nearly full: soon new tasks will be refused. Make it larger, remove what else is on it, consume or \
                 purge tasks, or keep finished ones for a shorter time",
            ),
            Self::Full => Some(
                "the disk is full: new tasks are refused, schedules wait; consumers, acks, cancels and purges go on. Make it \
                 larger, remove what else is on it, consume or purge tasks, or keep finished ones for a shorter time",
            ),
            Self::Spent => Some(
                "the disk is full and half of its reserve is used: new tasks and results are refused, schedules wait, the \
                 reasons of failures are not kept. Make it larger, remove what else is on it, or purge tasks",
            ),
        }
    }
}

impl Room {
    /// Returns the state before the disks were checked: there is enough space.
    #[must_use]
    pub fn new(reserve: Reserve) -> Self {
        Self { reserve, fullness: Fullness::Ample, left: u64::MAX, reserve_left: reserve.base }
    }

    /// Updates how full the disks are.
    pub fn look(&mut self, disks: &Disks, holding: &Holding) {
        let Reserve { log, base } = self.reserve;
        let log_left = disks.log.free.saturating_add(holding.log_room);
        let shared = disks.log.filesystem == disks.base.filesystem;
        let for_log = if shared { log.saturating_sub(holding.log_room) } else { 0 };
        let base_left = disks.base.free.saturating_sub(for_log).saturating_sub(holding.in_memory);
        let percent = |left: u64, reserve: u64| u128::from(left) * 100 / u128::from(reserve.max(1));
        let there = percent(log_left, log).min(percent(base_left, base));
        // There is no such warning for the disk of the log, because the log never takes more than a few files.
        let nearly = base_left < disks.base.total / NEARLY_PART;
        // It takes more free space to leave a level than to stay above it.
        let is = |level: Fullness, limit: u64| {
            there < u128::from(limit + if self.fullness >= level { BACK_PERCENT } else { 0 })
        };
        self.fullness = if is(Fullness::Spent, 50) {
            Fullness::Spent
        } else if is(Fullness::Full, 100) {
            Fullness::Full
        } else if nearly || is(Fullness::NearlyFull, 200) {
            Fullness::NearlyFull
        } else {
            Fullness::Ample
        };
        self.left = base_left.saturating_sub(base);
        self.reserve_left = base_left.min(base);
    }

    /// Returns how full the disks are.
    #[must_use]
    pub fn fullness(&self) -> Fullness {
        self.fullness
    }

    /// Returns how many bytes can still be used for good: the free space without the reserve.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.left
    }

    /// Returns the size of the largest snapshot that there is room for, bytes. For a while it is on the disk twice,
    /// next to the rows that it replaces. It may use half of what is left of the reserve, because a small snapshot is
    /// how a full replica learns of a purge.
    #[must_use]
    pub fn snapshot_bytes_max(&self) -> u64 {
        self.left.saturating_add(self.reserve_left / 2) / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESERVE: Reserve = Reserve { log: 64, base: 256 };

    fn disks(free: u64, log_filesystem: u64) -> Disks {
        let space = Space { free, total: 1_000, filesystem: 7 };
        Disks { log: Space { filesystem: log_filesystem, ..space }, base: space }
    }

    fn after(room: &mut Room, disks: &Disks, holding: &Holding) -> Fullness {
        room.look(disks, holding);
        room.fullness()
    }

    #[test]
    fn a_disk_that_fills_up_is_told_of_before_the_reserve_is_touched_and_left_slowly() {
        let mut room = Room::new(RESERVE);
        let holding = Holding { log_room: 64, ..Holding::default() };
        let seen = [600, 511, 256, 255, 128, 127, 128, 191, 192, 256, 319, 320, 575, 576]
            .map(|free| after(&mut room, &disks(free, 7), &holding));
        use Fullness::{Ample, Full, NearlyFull, Spent};
        let expected = [
            Ample, NearlyFull, NearlyFull, Full, Full, Spent, Spent, Spent, Full, Full, Full, NearlyFull,
            NearlyFull, Ample,
        ];
        assert_eq!(seen, expected);
        assert_eq!(expected.map(Fullness::admission)[9], Admission::FreeingOnly);
    }

    #[test]
    fn what_waits_in_memory_counts_as_written() {
        let holding = Holding { log_room: 64, ..Holding::default() };
        let judged = |holding: Holding, log: u64| {
            let mut room = Room::new(RESERVE);
            room.look(&disks(600, log), &holding);
            (room.fullness(), room.left())
        };
        assert_eq!(judged(holding, 7), (Fullness::Ample, 344));
        assert_eq!(judged(Holding { in_memory: 400, ..holding }, 7), (Fullness::Full, 0));
        let log_wants = Holding { log_room: 4, ..holding };
        assert_eq!(judged(log_wants, 7), (Fullness::Ample, 284), "they share the disk");
        assert_eq!(judged(log_wants, 8), (Fullness::Ample, 344));
        let mut room = Room::new(RESERVE);
        let log_is_full = Disks { log: Space { free: 0, total: 100, filesystem: 8 }, ..disks(600, 7) };
        assert_eq!(after(&mut room, &log_is_full, &log_wants), Fullness::Spent);
    }

    #[test]
    fn the_fuller_disk_is_that_with_the_smaller_free_part_not_with_fewer_free_bytes() {
        let small = Space { free: 5, total: 10, filesystem: 1 };
        let large = Space { free: 100, total: 1_000, filesystem: 2 };
        assert_eq!(Disks { log: small, base: large }.fuller(), large);
        assert_eq!(Disks { log: large, base: small }.fuller(), large);
    }

    #[test]
    fn one_twentieth_of_a_large_disk_is_nearly_full() {
        let mut room = Room::new(RESERVE);
        let space = Space { free: 4_999, total: 100_000, filesystem: 1 };
        let large = Disks { log: space, base: space };
        assert_eq!(
            after(&mut room, &large, &Holding { log_room: 64, ..Holding::default() }),
            Fullness::NearlyFull
        );
    }
}
