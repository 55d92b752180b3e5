//! The file system of the cloud disk: folders and files in memory, with as much of POSIX as databases use.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use fuser::*;
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};

use super::timing::{DiskLink, READ, SYNC};

/// How long the kernel may remember an answer. Nothing changes behind its back.
const VALID: Duration = Duration::from_secs(86_400);
/// How many requests the kernel may have under way. It is the usual depth of a disk's queue.
const QUEUE_DEPTH: u16 = 256;
const BLOCK_BYTES: u32 = 4_096;
/// The disk always has 64 GiB free.
const BLOCKS: u64 = 16 << 20;
/// All nodes have the same generation, because their numbers are never reused.
const GENERATION: Generation = Generation(0);

/// One thread serves all requests, so the locks are never contended.
struct Files {
    nodes: Mutex<Nodes>,
    line: Mutex<DiskLink>,
}

/// Files and folders by their number, which begins at 1 and is never used again.
struct Nodes(Vec<Node>);

struct Node {
    attr: FileAttr,
    /// `None` for a folder, and for a file that is removed and closed.
    data: Option<File>,
    children: BTreeMap<OsString, INodeNo>,
}

pub(super) fn mount(folder: &Path) -> io::Result<BackgroundSession> {
    let mut nodes = Nodes(Vec::new());
    nodes.add(None, 0o777, (0, 0));

    // PostgreSQL runs as another user.
    let mut config = Config::default();
    config.acl = SessionACL::All;
    spawn_mount(Files { nodes: nodes.into(), line: DiskLink::new().into() }, folder, &config)
}

impl Nodes {
    fn at(&mut self, number: INodeNo) -> &mut Node {
        &mut self.0[number.0 as usize - 1]
    }

    fn add(&mut self, data: Option<File>, mode: u16, (uid, gid): (u32, u32)) -> FileAttr {
        let attr = FileAttr {
            ino: INodeNo(self.0.len() as u64 + 1),
            kind: if data.is_some() { FileType::RegularFile } else { FileType::Directory },
            perm: mode & 0o777,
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

    fn add_child(
        &mut self,
        parent: INodeNo,
        name: &OsStr,
        data: Option<File>,
        mode: Mode,
        owner: Owner,
    ) -> FileAttr {
        let attr = self.add(data, mode.bits(), (owner.uid, owner.gid));
        self.at(parent).children.insert(name.to_owned(), attr.ino);
        attr
    }

    fn unlink(&mut self, parent: INodeNo, name: &OsStr) {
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

// One line for each argument that we ignore would double the length of this.
#[rustfmt::skip]
impl Filesystem for Files {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Writes stay in the page cache until they are synced, as on any disk.
        config.add_capabilities(InitFlags::FUSE_WRITEBACK_CACHE).map_err(|_| io::ErrorKind::Unsupported)?;
        config.set_max_background(QUEUE_DEPTH).map_err(|_| io::ErrorKind::Unsupported)?;
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut nodes = self.nodes.lock();
        match nodes.at(parent).children.get(name).copied() {
            Some(number) => reply.entry(&VALID, &nodes.at(number).attr, GENERATION),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn forget(&self, _: &Request, number: INodeNo, _: u64) {
        let mut nodes = self.nodes.lock();
        let node = nodes.at(number);
        if let Some(data) = node.data.take_if(|_| node.attr.nlink == 0) {
            // Freeing its memory takes milliseconds, for which all requests would wait.
            std::thread::spawn(move || drop(data));
        }
    }

    fn getattr(&self, _: &Request, number: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&VALID, &self.nodes.lock().at(number).attr);
    }

    fn setattr(
        &self, _: &Request, number: INodeNo, changes: SetAttr, _: Option<FileHandle>, _: bool,
        reply: ReplyAttr,
    ) {
        let mut nodes = self.nodes.lock();
        let node = nodes.at(number);
        if let Some(size) = changes.size {
            if let Err(error) = node.data().and_then(|data| data.set_len(size)) {
                return reply.error(error.into());
            }
            node.note_size(size);
        }

        node.attr.perm = changes.mode.map_or(node.attr.perm, |mode| mode.bits() & 0o777);
        node.attr.uid = changes.uid.unwrap_or(node.attr.uid);
        node.attr.gid = changes.gid.unwrap_or(node.attr.gid);
        reply.attr(&VALID, &node.attr);
    }

    fn mkdir(
        &self, _: &Request, parent: INodeNo, name: &OsStr, mode: Mode, _: Mode, owner: Owner,
        _: &[SecurityContext<'_>], reply: ReplyEntry,
    ) {
        reply.entry(&VALID, &self.nodes.lock().add_child(parent, name, None, mode, owner), GENERATION);
    }

    fn create(
        &self, _: &Request, parent: INodeNo, name: &OsStr, mode: Mode, _: Mode, _: OpenFlags, _: bool,
        owner: Owner, _: &[SecurityContext<'_>], reply: ReplyCreate,
    ) {
        let Ok(data) = memfd_create("cloud disk", MemfdFlags::CLOEXEC) else { return reply.error(Errno::ENFILE) };
        let attr = self.nodes.lock().add_child(parent, name, Some(data.into()), mode, owner);
        reply.created(&VALID, &attr, GENERATION, FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.nodes.lock().unlink(parent, name);
        reply.ok();
    }

    fn rmdir(&self, by: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.unlink(by, parent, name, reply);
    }

    fn rename(
        &self, _: &Request, parent: INodeNo, name: &OsStr, new_parent: INodeNo, new_name: &OsStr,
        _: RenameFlags, _: Option<Owner>, reply: ReplyEmpty,
    ) {
        let mut nodes = self.nodes.lock();
        let Some(number) = nodes.at(parent).children.remove(name) else { return reply.error(Errno::ENOENT) };
        nodes.unlink(new_parent, new_name);
        nodes.at(new_parent).children.insert(new_name.to_owned(), number);
        reply.ok();
    }

    fn readdir(&self, _: &Request, number: INodeNo, _: FileHandle, after: u64, mut reply: ReplyDirectory) {
        // The number of a child serves as its position, because that stays when others are removed.
        let mut nodes = self.nodes.lock();
        let children = nodes.at(number).children.iter().map(|(name, child)| (child.0, name.clone()));
        for (&position, name) in BTreeMap::from_iter(children).range(after + 1..) {
            let child = INodeNo(position);
            if reply.add(child, position, nodes.at(child).attr.kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(BLOCKS, BLOCKS, BLOCKS, BLOCKS, BLOCKS, BLOCK_BYTES, 255, BLOCK_BYTES);
    }

    fn read(
        &self, _: &Request, number: INodeNo, _: FileHandle, offset: u64, size: u32, _: OpenFlags,
        _: Option<LockOwner>, reply: ReplyData,
    ) {
        let mut bytes = vec![0; size as usize];
        match self.nodes.lock().at(number).data().and_then(|data| data.read_at(&mut bytes, offset)) {
            Ok(length) => self.line.lock().pass(length, READ, move || reply.data(&bytes[..length])),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self, _: &Request, number: INodeNo, _: FileHandle, offset: u64, bytes: &[u8], _: WriteFlags,
        _: OpenFlags, _: Option<LockOwner>, reply: ReplyWrite,
    ) {
        let mut nodes = self.nodes.lock();
        let node = nodes.at(number);
        if let Err(error) = node.data().and_then(|data| data.write_all_at(bytes, offset)) {
            return reply.error(error.into());
        }

        let length = bytes.len();
        node.note_size(node.attr.size.max(offset + length as u64));
        self.line.lock().pass(length, Duration::ZERO, move || reply.written(length as u32));
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.line.lock().pass(0, SYNC, move || reply.ok());
    }

    fn fsyncdir(&self, by: &Request, number: INodeNo, handle: FileHandle, only_data: bool, reply: ReplyEmpty) {
        self.fsync(by, number, handle, only_data, reply);
    }
}
