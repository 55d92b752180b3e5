//! Digests of the state of a replica, to find out whether all replicas are equal (P11).
//!
//! Replicas apply the same entries at different times. So each replica remembers its digest at every [`EVERY`]th
//! index. The leader sends its own to the others, and they compare it as soon as they have applied that index.
//!
//! # Not here
//! - What the digest contains: `z4-store`. What happens if there is a difference: `replica.rs` stops the replica.
//! - Users' state machines: `replica/divergence.rs`.

use std::collections::VecDeque;

use z4_types::Index;

/// A digest of the state is kept for every log index that is a multiple of this.
const EVERY: u64 = 256;
/// How many digests are kept.
const KEPT: usize = 16;

/// The digests of a replica. See the documentation of the module.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    /// The digests of this replica, oldest first.
    noted: VecDeque<(Index, u64)>,
    /// Digests of the leader at indexes that are not applied here yet.
    awaited: VecDeque<(Index, u64)>,
    /// The newest digest, until [`Digests::take_news`] returns it.
    news: Option<(Index, u64)>,
}

impl Digests {
    /// Adds the digest of the state after the entry at `index`.
    ///
    /// # Errors
    /// Returns the digest of the leader if it is different.
    pub(crate) fn applied(&mut self, index: Index, digest: u64) -> Result<(), u64> {
        if !index.0.is_multiple_of(EVERY) {
            return Ok(());
        }
        if self.noted.len() == KEPT {
            self.noted.pop_front();
        }
        self.noted.push_back((index, digest));
        self.news = Some((index, digest));
        let awaited = self.awaited.iter().find(|(at, _)| *at == index).map(|(_, theirs)| *theirs);
        self.awaited.retain(|(at, _)| *at > index);
        match awaited {
            Some(theirs) if theirs != digest => Err(theirs),
            _ => Ok(()),
        }
    }

    /// Compares our digest with that of the leader at `index`, or does so later if that entry is not applied yet.
    ///
    /// # Errors
    /// Returns the digest of the leader if it is different.
    pub(crate) fn compare(&mut self, index: Index, theirs: u64) -> Result<(), u64> {
        if let Some((_, mine)) = self.noted.iter().find(|(at, _)| *at == index) {
            return if *mine == theirs { Ok(()) } else { Err(theirs) };
        }
        if self.noted.back().is_none_or(|(newest, _)| *newest < index) {
            if self.awaited.len() == KEPT {
                self.awaited.pop_front();
            }
            self.awaited.push_back((index, theirs));
        }
        Ok(())
    }

    /// Returns the last digest, if it is new since the last call.
    pub(crate) fn take_news(&mut self) -> Option<(Index, u64)> {
        self.news.take()
    }

    /// Returns all digests that are kept, oldest first.
    pub(crate) fn all(&self) -> Vec<(Index, u64)> {
        self.noted.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_digest_is_found_whoever_comes_first() {
        let mut digests = Digests::default();
        assert_eq!(digests.compare(Index(256), 7), Ok(()), "not applied yet");
        assert_eq!(digests.applied(Index(255), 1), Ok(()));
        assert_eq!(digests.take_news(), None);
        assert_eq!(digests.applied(Index(256), 8), Err(7));
        let mut digests = Digests::default();
        assert_eq!(digests.applied(Index(512), 5), Ok(()));
        assert_eq!(digests.take_news(), Some((Index(512), 5)));
        assert_eq!((digests.compare(Index(512), 5), digests.compare(Index(512), 6)), (Ok(()), Err(6)));
        assert_eq!(digests.compare(Index(256), 9), Ok(()), "older ones are not known any more");
        for at in 3..100 {
            assert_eq!(digests.applied(Index(at * 256), at), Ok(()));
        }
        assert_eq!(digests.all().len(), KEPT);
    }
}
