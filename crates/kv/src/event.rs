//! The events of a revision, which watchers get.
//!
//! The machine creates them while it applies a command. Later, [`crate::history()`] reads the same events from the
//! rows. If a revision has more than [`LIVE_BYTES_MAX`] bytes of events, the machine only announces the revision, and
//! watchers read the events from the rows.

use bytes::Bytes;

use crate::codec::{Decoder, Encoder, MalformedBytes, NUMBERS_BYTES, flag, flags};
use crate::pair::{KeyValuePair, LeaseId, Revision};
use crate::rows::Version;

/// If the events of a revision have more bytes than this, the machine does not send them to watchers.
pub const LIVE_BYTES_MAX: usize = 256 << 10;

/// The events of a revision, in the order in which they happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevisionEvents {
    /// The revision that these events belong to.
    pub revision: Revision,
    /// The events. None if they have too many bytes; then read them from the [`crate::HistoryPage`].
    pub events: Option<Vec<Event>>,
}

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The new pair. If the key was deleted, it contains only the key and the revision of the deletion.
    pub pair: KeyValuePair,
    /// Whether the key was deleted.
    pub deleted: bool,
    /// The previous pair. None if the key is new.
    pub previous: Option<KeyValuePair>,
}

impl RevisionEvents {
    /// Decodes an event of the machine.
    ///
    /// # Errors
    /// If the bytes cannot be decoded.
    pub fn decode(bytes: &Bytes) -> Result<Self, MalformedBytes> {
        let mut reader = Decoder::new(bytes, "event");
        let events = reader.events()?;
        reader.end()?;
        Ok(events)
    }

    /// Returns the revision of an event of the machine, without decoding the rest.
    ///
    /// # Errors
    /// If the bytes cannot be decoded.
    pub fn revision_of(bytes: &Bytes) -> Result<Revision, MalformedBytes> {
        Decoder::new(bytes, "event").number().map(Revision)
    }
}

/// This byte says that the events of a revision are missing, because they would take too many bytes.
const ANNOUNCED: u8 = 0;
/// This byte comes before each encoded event.
const EVENT: u8 = 1;
/// This byte comes after the last encoded event.
const END: u8 = 2;

impl Decoder<'_> {
    /// Reads the events of a revision.
    pub(crate) fn events(&mut self) -> Result<RevisionEvents, MalformedBytes> {
        let revision = Revision(self.number()?);
        let mut events = Vec::new();
        loop {
            match self.byte()? {
                ANNOUNCED if events.is_empty() => return Ok(RevisionEvents { revision, events: None }),
                EVENT => {}
                END => return Ok(RevisionEvents { revision, events: Some(events) }),
                _ => return Err(self.malformed()),
            }
            let flags = self.byte()?;
            let pair = self.pair()?;
            let previous = if flag(flags, 1) {
                Some(KeyValuePair { key: pair.key.clone(), ..self.version()? })
            } else {
                None
            };
            events.push(Event { pair, deleted: flag(flags, 0), previous });
        }
    }
}

impl Encoder {
    /// Writes the events of a revision.
    pub(crate) fn events(&mut self, events: &RevisionEvents) {
        self.number(events.revision.0);
        let Some(all) = &events.events else { return self.byte(ANNOUNCED) };
        for event in all {
            self.byte(EVENT);
            self.byte(flags([event.deleted, event.previous.is_some()]));
            self.pair(&event.pair);
            if let Some(previous) = &event.previous {
                self.version(
                    &previous.value,
                    [previous.created.0, previous.modified.0, previous.version, previous.lease.0],
                );
            }
        }
        self.byte(END);
    }
}

/// Collects the events of a revision while the command is applied.
pub(crate) struct EventWriter {
    revision: Revision,
    /// The encoded events. None if they have too many bytes.
    events: Option<Encoder>,
}

impl EventWriter {
    pub(crate) fn new(revision: Revision) -> Self {
        let mut events = Encoder::default();
        events.number(revision.0);
        Self { revision, events: Some(events) }
    }

    pub(crate) fn put(
        &mut self,
        key: &[u8],
        version: &Version<'_>,
        value: &[u8],
        previous: Option<(&Version<'_>, &[u8])>,
    ) {
        self.add(key, false, version, value, previous);
    }

    pub(crate) fn delete(&mut self, key: &[u8], revision: Revision, previous: (&Version<'_>, &[u8])) {
        let gone = Version {
            modified: revision,
            created: Revision(0),
            version: 0,
            part: 0,
            lease: LeaseId(0),
            value: previous.0.value,
        };
        self.add(key, true, &gone, &[], Some(previous));
    }

    fn add(
        &mut self,
        key: &[u8],
        deleted: bool,
        version: &Version<'_>,
        value: &[u8],
        previous: Option<(&Version<'_>, &[u8])>,
    ) {
        let bytes = key.len() + value.len() + previous.map_or(0, |(_, value)| value.len());
        let Some(events) = self.events.as_mut().filter(|events| events.0.len() + bytes <= LIVE_BYTES_MAX)
        else {
            self.events = None;
            return;
        };
        events.0.reserve(bytes + 3 * NUMBERS_BYTES);
        events.byte(EVENT);
        events.byte(flags([deleted, previous.is_some()]));
        events.bytes(key);
        events.version(value, numbers(version));
        if let Some((version, value)) = previous {
            events.version(value, numbers(version));
        }
    }

    pub(crate) fn finish(self) -> Bytes {
        let (mut events, end) = match self.events {
            Some(events) => (events, END),
            None => {
                let mut announced = Encoder::default();
                announced.number(self.revision.0);
                (announced, ANNOUNCED)
            }
        };
        events.byte(end);
        events.0.into()
    }
}

/// Returns the numbers that are stored with a version of a key, in the order of their encoding.
pub(crate) fn numbers(version: &Version<'_>) -> [u64; 4] {
    [version.created.0, version.modified.0, version.version, version.lease.0]
}
