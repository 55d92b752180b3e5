//! Applies the log entries that a release has recorded, as a follower of that release would have to.
//!
//! The entries come from the golden scripts, but are kept apart from them, in `NAME.entries.zst`. So scripts can change
//! freely. Unpacked, the file has a line for each script: its name and its entries in hexadecimal, separated by tabs.

use std::borrow::Cow;
use std::fs::File;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64_with_seed;
use z4_machine::{MemoryStore, ReplicaFault, RowReader, RowStore, RowVisitor};
use z4_types::{hex, unhex};

use crate::recordings::{RecordedFacts, compare, own, record, recordings, to_lines};

/// What to do if the same entries cause other writes.
pub const ROWS_ADVICE: &str = "The entries of these scripts no longer give the same bytes, so replicas of two releases \
    would differ and stop. Write the same rows in the same order until the shard has the next cluster version, even if \
    your change is a fix or only rewords a stored text.";

/// The entries that one script has applied.
pub struct RecordedLog {
    /// The name of the script.
    pub name: String,
    /// The entries, in their order.
    pub entries: Vec<Vec<u8>>,
}

/// Stores `logs` under `name`, if a release is being recorded.
pub fn record_logs(name: &str, logs: impl FnOnce() -> Vec<RecordedLog>) {
    record(&format!("{name}.entries.zst"), || {
        let mut text = String::new();
        for log in logs() {
            text += &log.name;
            text.extend(log.entries.iter().map(|entry| format!("\t{}", hex(entry))));
            text.push('\n');
        }
        zstd::encode_all(text.as_bytes(), zstd::DEFAULT_COMPRESSION_LEVEL).expect("writes to memory")
    });
}

/// Runs the `logs` of each release. Panics with `advice` unless that gives the facts which it has recorded as `name`.
pub fn replay(logs: &str, name: &str, advice: &str, run: impl Fn(&RecordedLog) -> RecordedFacts) {
    let logs = format!("{logs}.entries.zst");
    let file = format!("{name}.txt");
    for path in recordings(&logs) {
        let facts = read_logs(&path).iter().flat_map(&run).collect();
        if path == own(&logs) {
            record(&file, || to_lines(&facts));
        }
        compare(&path.with_file_name(&file), &facts, advice, |_| false);
    }
}

fn read_logs(path: &Path) -> Vec<RecordedLog> {
    let bytes = File::open(path).and_then(zstd::decode_all).expect("the recording is intact");
    let read_log = |line: &str| {
        let mut parts = line.split('\t');
        let name = parts.next().expect("a log has a name").to_owned();
        RecordedLog { name, entries: parts.map(|entry| unhex(entry).expect("is hexadecimal")).collect() }
    };
    String::from_utf8_lossy(&bytes).lines().map(read_log).collect()
}

/// Rows in memory, with a digest of all writes. Their kind and order count, as in the digest that replicas compare.
#[derive(Default)]
pub struct DigestStore {
    rows: MemoryStore,
    writes: u64,
    messages: u64,
}

impl DigestStore {
    /// Adds bytes that are sent to other hosts, such as a command or its answer. They have a digest of their own.
    pub fn note_message(&mut self, bytes: &[u8]) {
        self.messages = xxh3_64_with_seed(bytes, self.messages);
    }

    /// Returns the digests as the fact about `log`.
    #[must_use]
    pub fn facts(&self, log: &RecordedLog) -> RecordedFacts {
        let Self { rows, writes, messages } = self;
        [(
            log.name.clone(),
            format!("{} rows, writes {writes:016x}, messages {messages:016x}", rows.rows().len()),
        )]
        .into()
    }

    fn note_write(&mut self, parts: &[&[u8]]) {
        for part in parts {
            self.writes = xxh3_64_with_seed(part, self.writes);
        }
    }
}

impl RowReader for DigestStore {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        self.rows.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        self.rows.scan(from, to, visit)
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        self.rows.get_many(keys, found)
    }
}

impl RowStore for DigestStore {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.note_write(&[b"insert", key, value]);
        self.rows.insert(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.note_write(&[b"put", key, value]);
        self.rows.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.note_write(&[b"delete", key]);
        self.rows.delete(key);
    }
}
