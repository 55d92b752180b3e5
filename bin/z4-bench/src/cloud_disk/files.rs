//! The file system of the cloud disk: folders and files in memory, with as much of POSIX as databases use.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::*;
use rustix::fs::{MemfdFlags, memfd_create};

use super::timing::{DiskLink, READ, SYNC};

/// How long the kernel may remember an answer. Nothing changes behind its back.
const VALID: Duration = Duration::from_secs(86_400);
/// How many requests the kernel may have under way. It is the usual depth of a disk's queue.
const QUEUE_DEPTH: u16 = 256;
const BLOCK_BYTES: u32 = 4_096;
/// The disk always has 64 GiB free.
const BLOCKS: u64 = 16 << 20;

struct Files {
    nodes: Nodes,
    line: DiskLink,
}

/// Files and folders by their number, which begins at 1 and is never used again.
struct Nodes(Vec<Node>);

struct Node {
    attr: FileAttr,
    /// `None` for a folder, and for a file that is removed and closed.
    data: Option<File>,
    children: BTreeMap<OsString, u64>,
}

pub(super) fn mount(folder: &Path) -> io::Result<BackgroundSession> {
    let mut nodes = Nodes(Vec::new());
    nodes.add(None, 0o777, (0, 0));

    // PostgreSQL runs as another user.
    spawn_mount2(Files { nodes, line: DiskLink::new() }, folder, &[MountOption::AllowOther])
}

impl Nodes {
    fn at(&mut self, number: u64) -> &mut Node {
        &mut self.0[number as usize - 1]
    }

    fn add(&mut self, data: Option<File>, mode: u32, (uid, gid): (u32, u32)) -> FileAttr {
        let attr = FileAttr {
            ino: self.0.len() as u64 + 1,
            kind: if data.is_some() { FileType::RegularFile } else { FileType::Directory },
            perm: mode as u16 & 0o777,
            uid,
            gid,
            nlink: 1,
            size: 0,
            blocks: 0,
            blksize: BLOCK_BYTES,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            rdev: 0,
            flags: 0,
        };
        self.0.push(Node { attr, data, children: BTreeMap::new() });
        attr
    }

    fn unlink(&mut self, parent: u64, name: &OsStr) {
        if let Some(number) = self.at(parent).children.remove(name) {
            self.at(number).attr.nlink = 0;
        }
    }
}

impl Node {
    fn data(&self) -> io::Result<&File> {
        self.data.as_ref().ok_or_else(|| io::ErrorKind::IsADirectory.into())
    }

    fn note_size(&mut self, size: u64) {
        self.attr.size = size;
        self.attr.blocks = size.div_ceil(512);
    }
}

impl Files {
    fn add(
        &mut self,
        by: &Request<'_>,
        parent: u64,
        name: &OsStr,
        mode: u32,
        data: Option<File>,
    ) -> FileAttr {
        let nodes = &mut self.nodes;
        let attr = nodes.add(data, mode, (by.uid(), by.gid()));
        nodes.at(parent).children.insert(name.to_owned(), attr.ino);
        attr
    }
}

// One line for each argument that we ignore would double the length of this.
#[rustfmt::skip]
impl Filesystem for Files {
    fn init(&mut self, _: &Request<'_>, config: &mut KernelConfig) -> Result<(), i32> {
        // Writes stay in the page cache until they are synced, as on any disk.
        config.add_capabilities(consts::FUSE_WRITEBACK_CACHE).map_err(|_| libc::ENOSYS)?;
        config.set_max_background(QUEUE_DEPTH).map(drop).map_err(|_| libc::ENOSYS)
    }

    fn lookup(&mut self, _: &Request<'_>, parent: u64, name: &OsStr, reply: ReplyEntry) {
        let nodes = &mut self.nodes;
        match nodes.at(parent).children.get(name).copied() {
            Some(number) => reply.entry(&VALID, &nodes.at(number).attr, 0),
            None => reply.error(libc::ENOENT),
        }
    }

    fn forget(&mut self, _: &Request<'_>, number: u64, _: u64) {
        let nodes = &mut self.nodes;
        let node = nodes.at(number);
        if let Some(data) = node.data.take_if(|_| node.attr.nlink == 0) {
            // Freeing its memory takes milliseconds, for which all requests would wait.
            std::thread::spawn(move || drop(data));
        }
    }

    fn getattr(&mut self, _: &Request<'_>, number: u64, _: Option<u64>, reply: ReplyAttr) {
        reply.attr(&VALID, &self.nodes.at(number).attr);
    }

    fn setattr(
        &mut self, _: &Request<'_>, number: u64, mode: Option<u32>, uid: Option<u32>, gid: Option<u32>,
        size: Option<u64>, _: Option<TimeOrNow>, _: Option<TimeOrNow>, _: Option<SystemTime>,
        _: Option<u64>, _: Option<SystemTime>, _: Option<SystemTime>, _: Option<SystemTime>,
        _: Option<u32>, reply: ReplyAttr,
    ) {
        let nodes = &mut self.nodes;
        let node = nodes.at(number);
        if let Some(size) = size {
            if let Err(error) = node.data().and_then(|data| data.set_len(size)) {
                return reply.error(error.raw_os_error().unwrap_or(libc::EIO));
            }
            node.note_size(size);
        }

        node.attr.perm = mode.map_or(node.attr.perm, |mode| mode as u16 & 0o777);
        node.attr.uid = uid.unwrap_or(node.attr.uid);
        node.attr.gid = gid.unwrap_or(node.attr.gid);
        reply.attr(&VALID, &node.attr);
    }

    fn mkdir(&mut self, by: &Request<'_>, parent: u64, name: &OsStr, mode: u32, _: u32, reply: ReplyEntry) {
        reply.entry(&VALID, &self.add(by, parent, name, mode, None), 0);
    }

    fn create(
        &mut self, by: &Request<'_>, parent: u64, name: &OsStr, mode: u32, _: u32, _: i32,
        reply: ReplyCreate,
    ) {
        let Ok(data) = memfd_create("cloud disk", MemfdFlags::CLOEXEC) else { return reply.error(libc::ENFILE) };
        let attr = self.add(by, parent, name, mode, Some(data.into()));
        reply.created(&VALID, &attr, 0, 0, consts::FOPEN_KEEP_CACHE);
    }

    fn open(&mut self, _: &Request<'_>, _: u64, _: i32, reply: ReplyOpen) {
        reply.opened(0, consts::FOPEN_KEEP_CACHE);
    }

    fn unlink(&mut self, _: &Request<'_>, parent: u64, name: &OsStr, reply: ReplyEmpty) {
        self.nodes.unlink(parent, name);
        reply.ok();
    }

    fn rmdir(&mut self, by: &Request<'_>, parent: u64, name: &OsStr, reply: ReplyEmpty) {
        self.unlink(by, parent, name, reply);
    }

    fn rename(
        &mut self, _: &Request<'_>, parent: u64, name: &OsStr, new_parent: u64, new_name: &OsStr, _: u32,
        reply: ReplyEmpty,
    ) {
        let nodes = &mut self.nodes;
        let Some(number) = nodes.at(parent).children.remove(name) else { return reply.error(libc::ENOENT) };
        nodes.unlink(new_parent, new_name);
        nodes.at(new_parent).children.insert(new_name.to_owned(), number);
        reply.ok();
    }

    fn readdir(&mut self, _: &Request<'_>, number: u64, _: u64, after: i64, mut reply: ReplyDirectory) {
        // The number of a child serves as its position, because that stays when others are removed.
        let nodes = &mut self.nodes;
        let children = nodes.at(number).children.iter().map(|(name, child)| (*child, name.clone()));
        for (&child, name) in BTreeMap::from_iter(children).range(after as u64 + 1..) {
            if reply.add(child, child as i64, nodes.at(child).attr.kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&mut self, _: &Request<'_>, _: u64, reply: ReplyStatfs) {
        reply.statfs(BLOCKS, BLOCKS, BLOCKS, BLOCKS, BLOCKS, BLOCK_BYTES, 255, BLOCK_BYTES);
    }

    fn read(
        &mut self, _: &Request<'_>, number: u64, _: u64, offset: i64, size: u32, _: i32,
        _: Option<u64>, reply: ReplyData,
    ) {
        let mut bytes = vec![0; size as usize];
        match self.nodes.at(number).data().and_then(|data| data.read_at(&mut bytes, offset as u64)) {
            Ok(length) => self.line.pass(length, READ, move || reply.data(&bytes[..length])),
            Err(error) => reply.error(error.raw_os_error().unwrap_or(libc::EIO)),
        }
    }

    fn write(
        &mut self, _: &Request<'_>, number: u64, _: u64, offset: i64, bytes: &[u8], _: u32, _: i32,
        _: Option<u64>, reply: ReplyWrite,
    ) {
        let nodes = &mut self.nodes;
        let node = nodes.at(number);
        if let Err(error) = node.data().and_then(|data| data.write_all_at(bytes, offset as u64)) {
            return reply.error(error.raw_os_error().unwrap_or(libc::EIO));
        }

        let length = bytes.len();
        node.note_size(node.attr.size.max(offset as u64 + length as u64));
        self.line.pass(length, Duration::ZERO, move || reply.written(length as u32));
    }

    fn fsync(&mut self, _: &Request<'_>, _: u64, _: u64, _: bool, reply: ReplyEmpty) {
        self.line.pass(0, SYNC, move || reply.ok());
    }

    fn fsyncdir(&mut self, by: &Request<'_>, number: u64, handle: u64, only_data: bool, reply: ReplyEmpty) {
        self.fsync(by, number, handle, only_data, reply);
    }
}
