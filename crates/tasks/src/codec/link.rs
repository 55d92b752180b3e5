//! The bytes of links between buckets: their steps and notices (`docs/FORMATS.md`, "Links between buckets").

use z4_types::{ByteReader, MalformedBytes, TaskId, put_len, put_u64, put_u128};

use super::fields::{read_bucket, read_list};
use crate::ReplicaFault;
use crate::workflow::link::{DependencyLinkCommand, DependencyNotice, DependencyStatus, DependencyStatuses};

impl DependencyLinkCommand {
    /// Appends the bytes of the step.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Link(to, tasks) => {
                out.push(1);
                out.extend_from_slice(&to.number().to_le_bytes());
                put_len(out, tasks.len());
                tasks.iter().for_each(|task| put_u128(out, task.0));
            }
            Self::Notify(notices) => put_notices(out, 2, notices),
            Self::Forget(notices) => put_notices(out, 3, notices),
        }
    }

    /// Reads the bytes of a step.
    ///
    /// # Errors
    /// If they are damaged, or if a newer version wrote them.
    pub fn decode(bytes: &[u8]) -> Result<Self, ReplicaFault> {
        Ok(Self::read(ByteReader::new(bytes))?)
    }

    pub(super) fn read(mut reader: ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let reader = &mut reader;
        let step = match reader.u8("step of a link")? {
            1 => Self::Link(read_bucket(reader)?, read_list(reader, read_task)?),
            2 => Self::Notify(read_list(reader, DependencyNotice::read)?),
            3 => Self::Forget(read_list(reader, DependencyNotice::read)?),
            _ => return Err(MalformedBytes("unknown step of a link")),
        };
        reader.end("bytes behind a step of a link").map(|()| step)
    }
}

impl DependencyNotice {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_u128(out, self.task.0);
        out.extend_from_slice(&self.to.number().to_le_bytes());
        put_u64(out, self.link);
        put_u64(out, self.bound);
        out.push(if self.is_done { 1 } else { 2 });
    }

    pub(crate) fn read_row(value: &[u8]) -> Result<Self, MalformedBytes> {
        let reader = &mut ByteReader::new(value);
        let notice = Self::read(reader)?;
        reader.end("bytes behind a notice").map(|()| notice)
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let (task, to) = (read_task(reader)?, read_bucket(reader)?);
        let (link, bound) = (reader.u64("link")?, reader.u64("bound of a notice")?);
        match reader.u8("ending")? {
            ending @ (1 | 2) => Ok(Self { task, to, link, bound, is_done: ending == 1 }),
            _ => Err(MalformedBytes("unknown ending")),
        }
    }
}

pub(super) fn put_standings(out: &mut Vec<u8>, standings: &DependencyStatuses) {
    put_len(out, standings.len());
    for (task, standing) in standings {
        put_u128(out, task.0);
        match standing {
            DependencyStatus::Open(link) => {
                out.push(0);
                put_u64(out, *link);
            }
            DependencyStatus::Done => out.push(1),
            DependencyStatus::Failed => out.push(2),
            DependencyStatus::Unknown => out.push(3),
            DependencyStatus::Forgotten => out.push(4),
        }
    }
}

pub(super) fn read_standings(reader: &mut ByteReader<'_>) -> Result<DependencyStatuses, MalformedBytes> {
    read_list(reader, |reader| {
        let task = read_task(reader)?;
        match reader.u8("standing")? {
            0 => Ok((task, DependencyStatus::Open(reader.u64("link")?))),
            1 => Ok((task, DependencyStatus::Done)),
            2 => Ok((task, DependencyStatus::Failed)),
            3 => Ok((task, DependencyStatus::Unknown)),
            4 => Ok((task, DependencyStatus::Forgotten)),
            _ => Err(MalformedBytes("unknown standing")),
        }
    })
}

fn put_notices(out: &mut Vec<u8>, kind: u8, notices: &[DependencyNotice]) {
    out.push(kind);
    put_len(out, notices.len());
    notices.iter().for_each(|notice| notice.write(out));
}

fn read_task(reader: &mut ByteReader<'_>) -> Result<TaskId, MalformedBytes> {
    reader.u128("task id").map(TaskId)
}
