//! The values of the rows with settings of queues, and of the row with the policies of the shard.

use z4_types::Millis;

use crate::codec::{ByteReader, MalformedBytes, StoredValue as _, put_long_text, put_u64};
use crate::queue::paused::PauseInfo;
use crate::settings::{Policies, QueueSettings};
use crate::workflow::requeue::RequeueJob;

const VERSION: u8 = 1;

const PAUSED: u8 = 1;
/// Flag: the circuit breaker has paused the queue, and the time at which it will try again is stored, too.
const UNTIL: u8 = 2;

/// What users have set for a queue: its settings, and whether it is paused.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Config {
    /// The etag of the queue's settings. Grows by one with each change. 0 if nothing was ever set.
    pub(crate) revision: u64,
    pub(crate) paused: Option<PauseInfo>,
    pub(crate) settings: QueueSettings,
    /// The latest requeues, oldest first. They do not change the revision.
    pub(crate) requeues: Vec<RequeueJob>,
}

impl Config {
    /// Returns whether the leader has something to do for the queue.
    pub(crate) fn has_jobs(&self) -> bool {
        self.settings.has_webhook() || self.requeues.last().is_some_and(RequeueJob::is_running)
    }

    /// Appends the value of the row with the settings of a queue.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        put_u64(out, self.revision);
        let until = self.paused.as_ref().and_then(|paused| paused.until);
        out.push(if self.paused.is_some() { PAUSED } else { 0 } | if until.is_some() { UNTIL } else { 0 });
        if let Some(PauseInfo { since, note, author, until }) = &self.paused {
            put_u64(out, since.0);
            put_long_text(out, note);
            put_long_text(out, author);
            if let Some(until) = until {
                put_u64(out, until.0);
            }
        }
        self.settings.put(out);
        if !self.requeues.is_empty() {
            self.requeues.put(out);
        }
    }

    pub(crate) fn read(value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        if reader.u8("config version")? != VERSION {
            return Err(MalformedBytes("unknown config version"));
        }
        let revision = reader.u64("config revision")?;
        let flags = reader.u8("config flags")?;
        let paused = match flags {
            0 => None,
            _ if flags & PAUSED != 0 && flags & !(PAUSED | UNTIL) == 0 => Some(PauseInfo {
                since: Millis(reader.u64("paused since")?),
                note: reader.long_text("pause note")?.to_owned(),
                author: reader.long_text("pause author")?.to_owned(),
                until: if flags & UNTIL != 0 { Some(Millis(reader.u64("paused until")?)) } else { None },
            }),
            _ => return Err(MalformedBytes("unknown config flags")),
        };
        let settings = QueueSettings::read(&mut reader)?;
        let requeues = if reader.rest().is_empty() { Vec::new() } else { Vec::read(&mut reader)? };
        reader.end("trailing bytes in the settings of a queue")?;
        Ok(Self { revision, paused, settings, requeues })
    }
}

/// Appends the value of the row with the policies.
pub(crate) fn write_policies(policies: &Policies, out: &mut Vec<u8>) {
    out.push(VERSION);
    policies.put(out);
}

pub(crate) fn read_policies(value: &[u8]) -> Result<Policies, MalformedBytes> {
    let mut reader = ByteReader::new(value);
    if reader.u8("policies version")? != VERSION {
        return Err(MalformedBytes("unknown policies version"));
    }
    let policies = Policies::read(&mut reader)?;
    reader.end("trailing bytes in the policies row")?;
    Ok(policies)
}
