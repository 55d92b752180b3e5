//! The bytes of an import (`docs/FORMATS.md`, "Recovery").

use std::collections::BTreeSet;

use z4_types::{
    ByteReader, MalformedBytes, Millis, TaskId, TaskState, put_len, put_long_bytes, put_long_text, put_u32,
    put_u64, put_u128,
};

use super::fields::{owned_queue, put_queue, queue_name};
use super::item::{RawTask, put_item};
use super::raw::IMPORT;
use super::{StoredValue as _, link};
use crate::command::{ExportedState, ImportTasks};

const HAS_RESULT: u8 = 1;
const HAS_DONE_DEPENDENCIES: u8 = 2;
const IS_DEAD_LETTER: u8 = 4;

impl ImportTasks {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.push(IMPORT);
        put_queue(out, &self.queue);
        link::put_standings(out, &self.standings);
        put_len(out, self.tasks.len());
        for (task, past) in &self.tasks {
            put_item(out, task);
            put_u128(out, past.id.0);
            out.push(past.state as u8);
            put_u64(out, past.at.0);
            put_u32(out, past.deliveries);
            put_u32(out, past.failures);
            put_long_text(out, &past.last_error);
            put_long_text(out, &past.progress);
            let has_done = !past.done_dependencies.is_empty();
            out.push(
                if past.result.is_some() { HAS_RESULT } else { 0 }
                    | if has_done { HAS_DONE_DEPENDENCIES } else { 0 }
                    | if past.is_dead_letter { IS_DEAD_LETTER } else { 0 },
            );
            past.result.iter().for_each(|result| put_long_bytes(out, result));
            if has_done {
                Vec::from_iter(past.done_dependencies.iter().copied()).put(out);
            }
        }
    }

    pub(super) fn read(mut reader: ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let (queue, standings) = (owned_queue(queue_name(&mut reader)?), link::read_standings(&mut reader)?);
        let tasks = (0..reader.u32("tasks")?)
            .map(|_| Ok((RawTask::read(&mut reader)?.to_new_task(), read_past(&mut reader)?)));
        let tasks = tasks.collect::<Result<_, _>>()?;
        reader.end("bytes behind an import").map(|()| Self { queue, standings, tasks })
    }
}

fn read_past(reader: &mut ByteReader<'_>) -> Result<ExportedState, MalformedBytes> {
    let (id, state) = (TaskId(reader.u128("id")?), reader.u8("state")?);
    let mut past = ExportedState {
        id,
        state: TaskState::ALL
            .into_iter()
            .find(|each| *each as u8 == state)
            .ok_or(MalformedBytes("unknown state"))?,
        at: Millis(reader.u64("time")?),
        deliveries: reader.u32("deliveries")?,
        failures: reader.u32("failures")?,
        last_error: reader.long_text("last error")?.to_owned(),
        progress: reader.long_text("progress")?.to_owned(),
        result: None,
        done_dependencies: BTreeSet::new(),
        is_dead_letter: false,
    };

    let flags = reader.u8("flags")?;
    if flags & HAS_RESULT != 0 {
        past.result = Some(reader.long_bytes("result")?.to_vec());
    }
    if flags & HAS_DONE_DEPENDENCIES != 0 {
        past.done_dependencies.extend(Vec::<TaskId>::read(reader)?);
    }
    past.is_dead_letter = flags & IS_DEAD_LETTER != 0;
    Ok(past)
}
