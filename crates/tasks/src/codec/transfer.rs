//! The bytes of the steps of a move, and of a shard's state in it (`docs/FORMATS.md`, "Moving buckets").

use bytes::Bytes;
use z4_types::{BucketSet, ByteReader, MalformedBytes, Millis, ShardTime, put_long_bytes, put_u32, put_u64};

use crate::ReplicaFault;
use crate::settings::Policies;
use crate::transfer::{
    CopiedRow, FrozenShardState, MoveAttempt, MoveCommand, MoveOperation, MovePhase, MoveState,
};

const STATE_VERSION: u8 = 1;

impl MoveCommand {
    /// Appends the bytes of the step.
    pub fn write(&self, out: &mut Vec<u8>) {
        put_attempt(out, self.attempt);
        match &self.step {
            MoveOperation::Start(buckets) => tagged(out, 1).extend_from_slice(buckets.as_bytes()),
            MoveOperation::Prepare(buckets, limit) => {
                tagged(out, 2).extend_from_slice(buckets.as_bytes());
                put_u32(out, *limit);
            }
            MoveOperation::Rows(number, rows) => {
                put_u64(tagged(out, 3), *number);
                for (key, value) in rows {
                    put_long_bytes(out, key);
                    out.push(value.is_some().into());
                    value.iter().for_each(|value| put_long_bytes(out, value));
                }
            }
            MoveOperation::Freeze(round) => put_u32(tagged(out, 4), *round),
            MoveOperation::Thaw(round) => put_u32(tagged(out, 5), *round),
            MoveOperation::Release(round) => put_u32(tagged(out, 6), *round),
            MoveOperation::Adopt(frozen) => put_frozen(tagged(out, 7), frozen),
            MoveOperation::Delete(limit) => put_u32(tagged(out, 8), *limit),
            MoveOperation::Halt => out.push(9),
            MoveOperation::Settle(buckets) => tagged(out, 10).extend_from_slice(buckets.as_bytes()),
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
            1 => MoveOperation::Start(read_buckets(reader)?),
            2 => MoveOperation::Prepare(read_buckets(reader)?, reader.u32("limit")?),
            3 => MoveOperation::Rows(
                reader.u64("chunk number")?,
                read_rows(reader.bytes(reader.rest().len(), "rows")?)?,
            ),
            4 => MoveOperation::Freeze(reader.u32("round")?),
            5 => MoveOperation::Thaw(reader.u32("round")?),
            6 => MoveOperation::Release(reader.u32("round")?),
            7 => MoveOperation::Adopt(read_frozen(reader)?),
            8 => MoveOperation::Delete(reader.u32("limit")?),
            9 => MoveOperation::Halt,
            10 => MoveOperation::Settle(read_buckets(reader)?),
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
            MovePhase::Done => out.push(0),
            MovePhase::Sending(round) => put_u32(tagged(out, 1), *round),
            MovePhase::Frozen(round, frozen) => {
                put_u32(tagged(out, 2), *round);
                put_frozen(out, frozen);
            }
            MovePhase::Released(frozen) => put_frozen(tagged(out, 3), frozen),
            MovePhase::Deleting(from) => put_long_bytes(tagged(out, 4), from),
            MovePhase::Clearing(from) => put_long_bytes(tagged(out, 5), from),
            MovePhase::Receiving(chunks, last) => {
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
            0 => MovePhase::Done,
            1 => MovePhase::Sending(reader.u32("round")?),
            2 => MovePhase::Frozen(reader.u32("round")?, read_frozen(reader)?),
            3 => MovePhase::Released(read_frozen(reader)?),
            4 => MovePhase::Deleting(reader.long_bytes("key or value")?.to_vec()),
            5 => MovePhase::Clearing(reader.long_bytes("key or value")?.to_vec()),
            6 => MovePhase::Receiving(reader.u64("chunks")?, Millis(reader.u64("time of the last chunk")?)),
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

fn put_attempt(out: &mut Vec<u8>, attempt: MoveAttempt) {
    put_u64(out, attempt.number);
    put_u64(out, attempt.count);
}

fn read_attempt(reader: &mut ByteReader<'_>) -> Result<MoveAttempt, MalformedBytes> {
    Ok(MoveAttempt { number: reader.u64("move number")?, count: reader.u64("attempt")? })
}

fn put_frozen(out: &mut Vec<u8>, frozen: &FrozenShardState) {
    put_u64(out, frozen.at.elapsed.0);
    put_u64(out, frozen.at.wall.0);
    frozen.policies.put(out);
}

fn read_frozen(reader: &mut ByteReader<'_>) -> Result<FrozenShardState, MalformedBytes> {
    let at =
        ShardTime { elapsed: Millis(reader.u64("elapsed time")?), wall: Millis(reader.u64("wall clock")?) };
    Ok(FrozenShardState { at, policies: Policies::read(reader)? })
}

fn read_buckets(reader: &mut ByteReader<'_>) -> Result<BucketSet, MalformedBytes> {
    BucketSet::from_bytes(reader.bytes(BucketSet::BYTES, "buckets")?).ok_or(MalformedBytes("buckets"))
}

/// Reads the rows of a chunk. They share one allocation.
fn read_rows(bytes: &[u8]) -> Result<Vec<CopiedRow>, MalformedBytes> {
    let all = Bytes::copy_from_slice(bytes);
    let (mut reader, mut rows) = (ByteReader::new(&all), Vec::new());
    while !reader.rest().is_empty() {
        let key = all.slice_ref(reader.long_bytes("key or value")?);
        rows.push(match reader.u8("row flag")? {
            0 => (key, None),
            1 => (key, Some(all.slice_ref(reader.long_bytes("key or value")?))),
            _ => return Err(MalformedBytes("unknown row flag")),
        });
    }
    Ok(rows)
}
