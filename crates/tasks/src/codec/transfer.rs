//! The bytes of the steps of a move, and of a shard's state in it (`docs/FORMATS.md`, "Moving buckets").

use bytes::Bytes;
use z4_types::{BucketSet, ByteReader, MalformedBytes, Millis, ShardTime, put_len, put_u32, put_u64};

use crate::ReplicaFault;
use crate::settings::Policies;
use crate::transfer::{Attempt, CopiedRow, Frozen, MoveState, MoveStep, Phase, Step};

const STATE_VERSION: u8 = 1;

impl MoveStep {
    /// Appends the bytes of the step.
    pub fn write(&self, out: &mut Vec<u8>) {
        put_attempt(out, self.attempt);
        match &self.step {
            Step::Start(buckets) => tagged(out, 1).extend_from_slice(buckets.as_bytes()),
            Step::Prepare(buckets, limit) => {
                tagged(out, 2).extend_from_slice(buckets.as_bytes());
                put_u32(out, *limit);
            }
            Step::Rows(number, rows) => {
                put_u64(tagged(out, 3), *number);
                for (key, value) in rows {
                    put_bytes(out, key);
                    out.push(value.is_some().into());
                    value.iter().for_each(|value| put_bytes(out, value));
                }
            }
            Step::Freeze(round) => put_u32(tagged(out, 4), *round),
            Step::Thaw(round) => put_u32(tagged(out, 5), *round),
            Step::Release(round) => put_u32(tagged(out, 6), *round),
            Step::Adopt(frozen) => put_frozen(tagged(out, 7), frozen),
            Step::Delete(limit) => put_u32(tagged(out, 8), *limit),
            Step::Halt => out.push(9),
            Step::Settle(buckets) => tagged(out, 10).extend_from_slice(buckets.as_bytes()),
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
        let attempt = read_attempt(reader)?;
        let step = match reader.u8("step of a move")? {
            1 => Step::Start(read_buckets(reader)?),
            2 => Step::Prepare(read_buckets(reader)?, reader.u32("limit")?),
            3 => Step::Rows(
                reader.u64("chunk number")?,
                read_rows(reader.bytes(reader.rest().len(), "rows")?)?,
            ),
            4 => Step::Freeze(reader.u32("round")?),
            5 => Step::Thaw(reader.u32("round")?),
            6 => Step::Release(reader.u32("round")?),
            7 => Step::Adopt(read_frozen(reader)?),
            8 => Step::Delete(reader.u32("limit")?),
            9 => Step::Halt,
            10 => Step::Settle(read_buckets(reader)?),
            _ => return Err(MalformedBytes("unknown step of a move")),
        };
        reader.end("bytes behind the step of a move")?;
        Ok(Self { attempt, step })
    }
}

impl MoveState {
    /// Returns the bytes of the state.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [&[STATE_VERSION], self.closed.as_bytes(), self.buckets.as_bytes()].concat();
        let out = &mut bytes;
        put_attempt(out, self.attempt);
        match &self.phase {
            Phase::Done => out.push(0),
            Phase::Sending(round) => put_u32(tagged(out, 1), *round),
            Phase::Frozen(round, frozen) => {
                put_u32(tagged(out, 2), *round);
                put_frozen(out, frozen);
            }
            Phase::Released(frozen) => put_frozen(tagged(out, 3), frozen),
            Phase::Deleting(from) => put_bytes(tagged(out, 4), from),
            Phase::Clearing(from) => put_bytes(tagged(out, 5), from),
            Phase::Receiving(chunks, last) => {
                put_u64(tagged(out, 6), *chunks);
                put_u64(out, last.0);
            }
        }
        bytes
    }

    /// Reads the bytes of a state.
    ///
    /// # Errors
    /// If they are damaged, or if a newer version wrote them.
    pub fn decode(bytes: &[u8]) -> Result<Self, ReplicaFault> {
        let reader = &mut ByteReader::new(bytes);
        if reader.u8("move version")? != STATE_VERSION {
            return Err(MalformedBytes("unknown move version").into());
        }
        let (closed, buckets, attempt) =
            (read_buckets(reader)?, read_buckets(reader)?, read_attempt(reader)?);
        let phase = match reader.u8("phase of a move")? {
            0 => Phase::Done,
            1 => Phase::Sending(reader.u32("round")?),
            2 => Phase::Frozen(reader.u32("round")?, read_frozen(reader)?),
            3 => Phase::Released(read_frozen(reader)?),
            4 => Phase::Deleting(read_bytes(reader)?.to_vec()),
            5 => Phase::Clearing(read_bytes(reader)?.to_vec()),
            6 => Phase::Receiving(reader.u64("chunks")?, Millis(reader.u64("time of the last chunk")?)),
            _ => return Err(MalformedBytes("unknown phase of a move").into()),
        };
        reader.end("bytes behind the state of a move")?;
        Ok(Self { closed, attempt, buckets, phase })
    }
}

fn tagged(out: &mut Vec<u8>, tag: u8) -> &mut Vec<u8> {
    out.push(tag);
    out
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn read_bytes<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], MalformedBytes> {
    let len = reader.u32("length of a key or value")? as usize;
    reader.bytes(len, "key or value")
}

fn put_attempt(out: &mut Vec<u8>, attempt: Attempt) {
    put_u64(out, attempt.number);
    put_u64(out, attempt.count);
}

fn read_attempt(reader: &mut ByteReader<'_>) -> Result<Attempt, MalformedBytes> {
    Ok(Attempt { number: reader.u64("move number")?, count: reader.u64("attempt")? })
}

fn put_frozen(out: &mut Vec<u8>, frozen: &Frozen) {
    put_u64(out, frozen.at.elapsed.0);
    put_u64(out, frozen.at.wall.0);
    frozen.policies.put(out);
}

fn read_frozen(reader: &mut ByteReader<'_>) -> Result<Frozen, MalformedBytes> {
    let at =
        ShardTime { elapsed: Millis(reader.u64("elapsed time")?), wall: Millis(reader.u64("wall clock")?) };
    Ok(Frozen { at, policies: Policies::read(reader)? })
}

fn read_buckets(reader: &mut ByteReader<'_>) -> Result<BucketSet, MalformedBytes> {
    BucketSet::from_bytes(reader.bytes(BucketSet::BYTES, "buckets")?).ok_or(MalformedBytes("buckets"))
}

/// Reads the rows of a chunk. They share one allocation.
fn read_rows(bytes: &[u8]) -> Result<Vec<CopiedRow>, MalformedBytes> {
    let all = Bytes::copy_from_slice(bytes);
    let (mut reader, mut rows) = (ByteReader::new(&all), Vec::new());
    while !reader.rest().is_empty() {
        let key = all.slice_ref(read_bytes(&mut reader)?);
        rows.push(match reader.u8("row flag")? {
            0 => (key, None),
            1 => (key, Some(all.slice_ref(read_bytes(&mut reader)?))),
            _ => return Err(MalformedBytes("unknown row flag")),
        });
    }
    Ok(rows)
}
