//! The manifest: the file that lists all shards, sections and runs. Replacing it is what commits a change.
//!
//! Without it no row can be read, and no other host has it, so a second file holds a copy. `docs/FORMATS.md`,
//! "Manifest", draws the bytes.
//!
//! # Caveats
//! - Each commit writes the whole manifest: about 15 kB for each GB of rows, and 500 bytes for each shard.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use xxhash_rust::xxh3::xxh3_64;
use z4_env::OpenMode;
use z4_types::{ByteReader, MalformedBytes, ShardId, put_len, put_long_bytes, put_u32, put_u64};

use super::files::{Directory, RunFile};
use super::run::{BlockLocation, Run, RunSummary};
use super::section::{Section, StoredShard};
use crate::{Error, ShardMeta};

pub(super) const NAME: &str = "MANIFEST";
pub(crate) const NAME_COPY: &str = "MANIFEST-COPY";
const MAGIC: &[u8; 8] = b"z4 base\n";
/// The newest version that this program can read. It is also that of runs and blocks.
const VERSION: u32 = 3;

/// The base as of one commit.
#[derive(Default)]
pub(super) struct Manifest {
    pub(super) shards: BTreeMap<ShardId, Arc<StoredShard>>,
    /// Invariant: exactly the files of the runs of `shards`, by number.
    pub(super) files: BTreeMap<u64, Arc<RunFile>>,
}

impl Manifest {
    pub(super) fn new(shards: BTreeMap<ShardId, Arc<StoredShard>>) -> Self {
        let runs = shards.values().flat_map(|stored| stored.runs());
        Self { files: runs.map(|run| (run.file.number, Arc::clone(&run.file))).collect(), shards }
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = &Arc<Run>> {
        self.shards.values().flat_map(|stored| stored.runs())
    }

    /// Returns the length of all files.
    pub(super) fn file_bytes(&self) -> u64 {
        self.files.values().map(|file| file.bytes()).sum()
    }

    /// Returns how much of the files belongs to runs.
    pub(super) fn used_bytes(&self) -> u64 {
        self.runs().map(|run| run.summary.bytes).sum()
    }

    /// Estimates the length of all keys and values.
    pub(super) fn live_bytes(&self) -> u64 {
        self.shards.values().map(|stored| stored.bytes_about()).sum()
    }

    /// Reads the manifest and opens its files. Returns `None` if there is no manifest.
    pub(super) fn read(directory: &Directory) -> Result<Option<Self>, Error> {
        let path = directory.path.join(NAME);
        let copies = [read_file(directory, NAME)?, read_file(directory, NAME_COPY)?];
        if copies == [None, None] {
            return Ok(None);
        }
        let copy = copies.iter().flatten().find_map(|bytes| checked(bytes));
        let (version, body) =
            copy.ok_or_else(|| Error::corrupt(&path, "neither copy matches its checksum"))?;
        if version != VERSION {
            return Err(Error::NewerFormat { file: path, found: version, supported: VERSION });
        }
        Self::decode(directory, &path, body).map(Some)
    }

    /// Writes the manifest and its copy durably under temporary names, and returns those. The caller renames them.
    pub(super) fn write(&self, directory: &Directory) -> Result<[PathBuf; 2], Error> {
        let mut copy = MAGIC.to_vec();
        put_u32(&mut copy, VERSION);
        put_long_bytes(&mut copy, &self.encode(directory.next.load(Relaxed)));
        let check = xxh3_64(&copy);
        put_u64(&mut copy, check);
        let write = |name| {
            let path = directory.path.join(name).with_extension("new");
            let io = |error: std::io::Error| Error::io(&path, &error);
            if directory.disk.exists(&path).map_err(io)? {
                directory.disk.remove(&path).map_err(io)?;
            }
            let file = directory.disk.open(&path, OpenMode::CreateNew).map_err(io)?;
            file.write_all_at(&copy, 0).map_err(io)?;
            file.sync_data().map_err(|error| Error::sync(&path, &error))?;
            Ok::<_, Error>(path)
        };
        Ok([write(NAME)?, write(NAME_COPY)?])
    }

    fn encode(&self, next: u64) -> Vec<u8> {
        let mut out = Vec::new();
        put_u64(&mut out, next);
        put_len(&mut out, self.files.len());
        for (number, file) in &self.files {
            put_u64(&mut out, *number);
            put_u64(&mut out, file.bytes());
        }
        put_len(&mut out, self.shards.len());
        for (shard, stored) in &self.shards {
            put_u32(&mut out, shard.0);
            stored.meta.put(&mut out);
            put_len(&mut out, stored.sections.len());
            for section in &stored.sections {
                put_long_bytes(&mut out, &section.start);
                put_len(&mut out, section.runs.len());
                section.runs.iter().for_each(|run| put_run(&mut out, run));
            }
        }
        out
    }

    fn decode(directory: &Directory, path: &Path, body: &[u8]) -> Result<Self, Error> {
        let malformed =
            |MalformedBytes(what)| Error::corrupt(path, format!("the field `{what}` is malformed"));
        let mut read = ByteReader::new(body);
        directory.next.store(read.u64("next number").map_err(malformed)?, Relaxed);
        let mut files = BTreeMap::new();
        for (number, bytes) in
            list(&mut read, |read| Ok((read.u64("file")?, read.u64("length")?))).map_err(malformed)?
        {
            files.insert(number, directory.open(number, bytes)?);
        }
        let section = |read: &mut ByteReader<'_>| {
            let start = read.long_bytes("start")?.to_vec();
            Ok(Section { start, runs: list(read, |read| take_run(read, &files))? })
        };
        let shard = |read: &mut ByteReader<'_>| {
            let (id, meta) = (ShardId(read.u32("shard")?), ShardMeta::take(read)?);
            Ok((id, Arc::new(StoredShard { meta, sections: list(read, section)? })))
        };
        let shards = list(&mut read, shard).map_err(malformed)?;
        read.end("manifest").map_err(malformed)?;
        Ok(Self::new(shards.into_iter().collect()))
    }
}

/// Returns whether both files are there, undamaged and equal.
pub(super) fn is_whole(directory: &Directory) -> bool {
    let [one, other] = [NAME, NAME_COPY].map(|name| read_file(directory, name).ok().flatten());
    one == other && one.is_some_and(|bytes| checked(&bytes).is_some())
}

/// Removes the copy if the manifest itself is good. A crash may have left it at another commit, whose files are about
/// to go.
pub(super) fn drop_older_copy(directory: &Directory) -> Result<(), Error> {
    let is_good = read_file(directory, NAME)?.is_some_and(|bytes| checked(&bytes).is_some());
    directory.remove(is_good.then_some(&directory.path.join(NAME_COPY)).into_iter())
}

fn read_file(directory: &Directory, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let path = directory.path.join(name);
    // A file that the disk cannot read is as damaged as an empty one, so the other copy is used. That may be of
    // another commit, so we try twice.
    match directory
        .disk
        .open(&path, OpenMode::Read)
        .map(|file| file.read_all().or_else(|_| file.read_all()).unwrap_or_default())
    {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        bytes => bytes.map(Some).map_err(|error| Error::io(&path, &error)),
    }
}

/// Returns the version and the body of a manifest, unless it is damaged.
fn checked(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let mut read = ByteReader::new(bytes.strip_prefix(MAGIC)?);
    let (version, body) = (read.u32("version").ok()?, read.long_bytes("body").ok()?);
    let expected = xxh3_64(&bytes[..bytes.len() - read.rest().len()]);
    (read.u64("checksum").ok()? == expected).then_some((version, body))
}

fn list<T>(
    read: &mut ByteReader<'_>,
    item: impl Fn(&mut ByteReader<'_>) -> Result<T, MalformedBytes>,
) -> Result<Vec<T>, MalformedBytes> {
    (0..read.u32("count")?).map(|_| item(read)).collect()
}

fn put_run(out: &mut Vec<u8>, run: &Run) {
    let RunSummary { number, bytes, root, height, size, largest, garbage, first, last } = &run.summary;
    for field in [run.file.number, run.offset, *number, *bytes, root.offset] {
        put_u64(out, field);
    }
    put_u32(out, root.length);
    out.push(*height);
    for field in [*size, *largest, *garbage] {
        put_u64(out, field);
    }
    put_long_bytes(out, first);
    put_long_bytes(out, last);
}

fn take_run(
    read: &mut ByteReader<'_>,
    files: &BTreeMap<u64, Arc<RunFile>>,
) -> Result<Arc<Run>, MalformedBytes> {
    let file = files.get(&read.u64("file")?).ok_or(MalformedBytes("file"))?;
    let offset = read.u64("offset")?;
    let summary = RunSummary {
        number: read.u64("run")?,
        bytes: read.u64("length")?,
        root: BlockLocation { offset: read.u64("root")?, length: read.u32("root")? },
        height: read.u8("height")?,
        size: read.u64("size")?,
        largest: read.u64("largest row")?,
        garbage: read.u64("garbage")?,
        first: read.long_bytes("first key")?.to_vec(),
        last: read.long_bytes("last key")?.to_vec(),
    };
    let run = Run::new(summary, Arc::clone(file), offset);
    if offset + run.summary.bytes > file.found_bytes {
        run.mark(Error::corrupt(
            &file.path,
            format!("it has {} bytes instead of {}", file.found_bytes, file.bytes()),
        ));
    }
    Ok(run)
}
