//! The history of a shard: a summary of its committed log that is kept when the log is dropped.
//!
//! In Raft, one committed log is always the beginning of another. That no longer holds if a host is restored from an
//! old copy of its disk and helps to elect a leader. Two histories show such a *fork* even if one replica is millions
//! of entries ahead.
//!
//! Sources: ADR-0037.

use xxhash_rust::xxh3::xxh3_64;
use z4_types::{ByteReader, Index, LogEntry, MalformedBytes, Term, put_len, put_u64};

/// How many terms are remembered. Terms without commands do not count.
const SPANS_MAX: usize = 32;

/// Which entries with data the last terms have committed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TermHistory {
    /// The last committed entry.
    end: (Term, Index),
    /// Oldest first.
    spans: Vec<Span>,
}

/// The entries with data of one term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Span {
    term: Term,
    first: Index,
    last: Index,
    /// The hash of the first one. After a fork, two leaders can have the same term.
    hash: u64,
}

impl TermHistory {
    /// Adds the next committed entry, unless it is known. Returns whether it is the first of its term, or the first
    /// with data.
    pub fn add(&mut self, entry: &LogEntry) -> bool {
        let &LogEntry { index, term, .. } = entry;
        if index <= self.end.1 {
            return false;
        }
        let is_first = std::mem::replace(&mut self.end, (term, index)).0 != term;
        match self.spans.last_mut() {
            _ if entry.data.is_empty() => return is_first,
            Some(span) if span.term == term => {
                span.last = index;
                return false;
            }
            _ => self.spans.push(Span { term, first: index, last: index, hash: xxh3_64(&entry.data) }),
        }
        if self.spans.len() > SPANS_MAX {
            self.spans.remove(0);
        }
        true
    }

    /// Returns the term and the index of the last entry.
    #[must_use]
    pub fn end(&self) -> (Term, Index) {
        self.end
    }

    /// Returns the first index at which the two histories are known to differ. None if one can be the beginning of the
    /// other.
    #[must_use]
    pub fn fork(&self, other: &Self) -> Option<Index> {
        self.missing_in(other).into_iter().chain(other.missing_in(self)).min()
    }

    /// Returns the first of our entries that `other` has passed without having it.
    fn missing_in(&self, other: &Self) -> Option<Index> {
        let has_passed = |term, index| other.end.0 > term || other.end.1 >= index;
        let is_remembered = |span: &&Span| other.spans.len() < SPANS_MAX || span.term >= other.spans[0].term;
        let missing = |span: &Span| match other.spans.iter().find(|theirs| theirs.term == span.term) {
            Some(theirs) if (theirs.first, theirs.hash) != (span.first, span.hash) => Some(span.first),
            Some(theirs) => {
                (theirs.last < span.last && has_passed(span.term, span.last)).then_some(theirs.last.next())
            }
            None => has_passed(span.term, span.first).then_some(span.first),
        };
        let is_crossed = other.end.0 > self.end.0 && other.end.1 <= self.end.1;
        self.spans.iter().filter(is_remembered).find_map(missing).or(is_crossed.then_some(other.end.1))
    }

    /// Appends the history as bytes.
    pub fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.end.0.0);
        put_u64(out, self.end.1.0);
        put_len(out, self.spans.len());
        for field in self.spans.iter().flat_map(|span| [span.term.0, span.first.0, span.last.0, span.hash]) {
            put_u64(out, field);
        }
    }

    /// Reads what [`TermHistory::put`] has written.
    ///
    /// # Errors
    /// If the bytes end too early.
    pub fn take(read: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let end = (Term(read.u64("term")?), Index(read.u64("index")?));
        let spans = (0..read.u32("terms")?).map(|_| {
            let (term, first) = (Term(read.u64("term")?), Index(read.u64("first")?));
            Ok(Span { term, first, last: Index(read.u64("last")?), hash: read.u64("hash")? })
        });
        Ok(Self { end, spans: spans.collect::<Result<_, _>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is an entry: its term, a colon, and its data.
    fn history(log: &str) -> TermHistory {
        let mut history = TermHistory::default();
        for (index, (term, data)) in
            (1..).map(Index).zip(log.split(' ').filter_map(|word| word.split_once(':')))
        {
            let (term, data) = (Term(term.parse().expect("a term")), data.to_owned().into());
            history.add(&LogEntry { index, term, kind: z4_types::EntryKind::Normal, data });
        }
        history
    }

    #[test]
    fn the_beginning_of_a_log_is_no_fork_even_if_it_is_forgotten() {
        let log: Vec<String> = (1..100)
            .flat_map(|term| (0..=term % 3).map(move |n| format!("{term}:{}", "x".repeat(n))))
            .collect();
        let all: Vec<TermHistory> = (0..log.len()).map(|length| history(&log[..length].join(" "))).collect();
        assert!(all.iter().all(|one| all.iter().all(|other| one.fork(other).is_none())));
    }

    #[test]
    fn forks_are_found_where_they_begin() {
        for (other, at) in [
            ("1: 1:a 3:", 3),
            ("1: 1:a 3: 3:x 3:y 3:z", 3),
            ("1: 1:a 1:b 2: 2:x", 5),
            ("1: 1:a 1:b 2: 3:", 5),
        ] {
            assert_eq!(history("1: 1:a 1:b 2: 2:c").fork(&history(other)), Some(Index(at)), "{other}");
        }
    }
}
