//! What a salvage gives up, in words for the operator (ADR-0042).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cut;

/// The list of losses ends at this size, so that it fits into one message. That is about 20,000 tasks.
const NAMED_BYTES_MAX: usize = 2 << 20;
/// Longer names are cut.
const NAME_BYTES_MAX: usize = 1 << 10;

/// What was in the rows of a shard that have no good copy, as far as its other rows tell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SalvageLosses {
    /// How many tasks each queue loses, whether or not their ids are known.
    pub tasks: BTreeMap<String, u64>,
    /// The things that are lost or changed.
    pub named: Vec<SalvageLoss>,
    /// How many more did not fit into that list.
    pub left_out: u64,
    bytes: usize,
}

/// One thing that is lost or changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SalvageLoss {
    /// What happens to it, for programs, such as `task-lost`. `recovery.proto` lists all kinds.
    pub kind: String,
    /// Its queue, if it has one.
    pub queue: String,
    /// The id of a task, a key, or the name of a schedule, if it is one of these.
    pub name: String,
    /// What happens to it, for people.
    pub text: String,
}

impl SalvageLosses {
    /// Adds a [`SalvageLoss`] with these fields, or only counts it if the list is full.
    pub fn add(&mut self, kind: &str, queue: &str, name: &str, text: &str) {
        let name = cut(name, NAME_BYTES_MAX);
        let bytes = self.bytes + kind.len() + queue.len() + name.len() + text.len();

        // What has no name concerns a whole queue or shard, so there is more room for it.
        let room = if name.is_empty() { NAMED_BYTES_MAX } else { NAMED_BYTES_MAX / 4 * 3 };
        if bytes > room {
            self.left_out += 1;
            return;
        }
        self.bytes = bytes;
        self.named.push(SalvageLoss {
            kind: kind.into(),
            queue: queue.into(),
            name: name.into(),
            text: text.into(),
        });
    }
}
