//! A call of a [`Shard`](crate::Shard) as a value, so that this host or another one can answer it.
//!
//! Three kinds of calls are enough for all methods of a shard. Each is answered with an index and some bytes. The
//! encoding is described in `docs/FORMATS.md`, "Questions between hosts".

use std::time::Duration;

use bytes::{Buf as _, Bytes};
use z4_multiraft::{Mode, News, pack, unpack};
use z4_types::{Index, RequestId};

/// How long a replica waits for new events before it answers that there are none.
pub(crate) const EVENTS_WAIT: Duration = Duration::from_secs(2);

/// What a caller wants from a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Call {
    /// Proposes a command or a batch of them.
    Propose { mode: Mode, grows: bool, id: RequestId, command: Bytes },
    /// Asks a packed list of questions, which can be empty. With `stale`, any replica that has applied that entry may
    /// answer. The answer is a packed list too.
    Query { stale: Option<Index>, questions: Bytes },
    /// Asks for the events that follow an entry. The answer has the index to ask with next, and [`encode_news`].
    Events { after: Index },
}

impl Call {
    /// Returns whether only the leader can answer.
    pub(crate) fn needs_leader(&self) -> bool {
        matches!(self, Self::Propose { .. } | Self::Query { stale: None, .. })
    }

    /// Returns the bytes of the commands or questions.
    pub(crate) fn payload(&self) -> &[u8] {
        match self {
            Self::Propose { command: bytes, .. } | Self::Query { questions: bytes, .. } => bytes,
            Self::Events { .. } => &[],
        }
    }

    /// Appends the bytes of the call.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Propose { mode, grows, id, .. } => {
                out.extend([1, u8::from(*grows) | u8::from(mode.batch) << 1 | u8::from(mode.at_commit) << 2]);
                out.extend(id.0.to_le_bytes());
            }
            Self::Query { stale: None, .. } => out.push(2),
            Self::Query { stale: Some(at_least), .. } => {
                out.push(3);
                out.extend(at_least.0.to_le_bytes());
            }
            Self::Events { after } => {
                out.push(4);
                out.extend(after.0.to_le_bytes());
            }
        }
        out.extend_from_slice(self.payload());
    }

    /// Reads the bytes of a call. Returns None if they are not one.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        match bytes.try_get_u8().ok()? {
            1 => {
                let flags = bytes.try_get_u8().ok().filter(|flags| *flags < 8)?;
                let mode = Mode { batch: flags & 2 != 0, at_commit: flags & 4 != 0 };
                let id = RequestId(bytes.try_get_u128_le().ok()?);
                // A malformed batch in the log would stop every replica.
                let is_readable = !mode.batch || unpack(bytes.clone()).is_some();
                is_readable.then_some(Self::Propose { mode, grows: flags & 1 != 0, id, command: bytes })
            }
            2 => Some(Self::Query { stale: None, questions: bytes }),
            3 => Some(Self::Query { stale: Some(Index(bytes.try_get_u64_le().ok()?)), questions: bytes }),
            4 if bytes.len() == 8 => Some(Self::Events { after: Index(bytes.get_u64_le()) }),
            _ => None,
        }
    }
}

/// Returns the bytes of `news`: a packed list with an index and its packed events for each. Missed events are an index
/// alone.
pub(crate) fn encode_news(news: &[News]) -> Bytes {
    pack(news.iter().map(|news| match news {
        News::Events { index, events } => [&index.0.to_le_bytes()[..], &pack(events.iter())].concat(),
        News::Missed(index) => index.0.to_le_bytes().to_vec(),
    }))
}

/// Reads what [`encode_news`] has written.
pub(crate) fn decode_news(bytes: Bytes) -> Option<Vec<News>> {
    let decode = |mut item: Bytes| {
        let index = Index(item.try_get_u64_le().ok()?);
        let events = unpack(item)?;
        Some(if events.is_empty() {
            News::Missed(index)
        } else {
            News::Events { index, events: events.into() }
        })
    };
    unpack(bytes)?.into_iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_back(call: &Call) -> Option<Call> {
        let mut bytes = Vec::new();
        call.encode(&mut bytes);
        Call::decode(bytes.into())
    }

    #[test]
    fn calls_read_back_and_a_malformed_batch_is_refused() {
        let propose = |batch, command| Call::Propose {
            mode: Mode { batch, at_commit: !batch },
            grows: batch,
            id: RequestId(7),
            command,
        };
        for call in [
            propose(true, pack(["a", "b"])),
            propose(false, "no list".into()),
            Call::Query { stale: None, questions: pack(["a"]) },
            Call::Query { stale: Some(Index(3)), questions: Bytes::new() },
            Call::Events { after: Index(9) },
        ] {
            assert_eq!(read_back(&call), Some(call));
        }
        assert_eq!(read_back(&propose(true, "no list".into())), None);
    }

    #[test]
    fn an_empty_event_is_not_taken_for_missed_events() {
        let news =
            vec![News::Events { index: Index(2), events: [Bytes::new()].into() }, News::Missed(Index(5))];
        assert_eq!(decode_news(encode_news(&news)), Some(news));
    }
}
