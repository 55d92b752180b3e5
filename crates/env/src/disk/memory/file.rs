//! An open file of the disk in memory. It stops working at the next crash.

use std::io;

use parking_lot::MutexGuard;

use super::MemoryDisk;
use super::directory::InodeId;
use super::faults::DiskOp;
use super::state::{DiskCallOutcome, State, down, eio};
use crate::File;

pub(super) struct MemoryFile {
    pub(super) disk: MemoryDisk,
    pub(super) inode: InodeId,
    pub(super) generation: u64,
    pub(super) writable: bool,
}

impl MemoryFile {
    fn begin(&self, op: DiskOp) -> io::Result<(MutexGuard<'_, State>, DiskCallOutcome)> {
        let mut state = self.disk.state();
        if state.generation != self.generation {
            return Err(down());
        }
        let fate = state.begin(op)?;
        Ok((state, fate))
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.writable {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::PermissionDenied, "the file was opened for reading"))
    }
}

impl File for MemoryFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let (mut state, fate) = self.begin(DiskOp::Read)?;
        match fate {
            DiskCallOutcome::Go => {
                let inode = state.inode(self.inode);
                if offset.saturating_add(buffer.len() as u64) > inode.len() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                if inode.bad_byte.is_some_and(|bad| (offset..offset + buffer.len() as u64).contains(&bad)) {
                    return Err(eio());
                }
                inode.read(buffer, offset);
                Ok(())
            }
            DiskCallOutcome::Eio => Err(eio()),
            DiskCallOutcome::Crash => {
                state.crash();
                Err(down())
            }
        }
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.check_writable()?;
        let (mut state, fate) = self.begin(DiskOp::Write)?;
        match fate {
            DiskCallOutcome::Go => state.write(self.inode, data, offset),
            DiskCallOutcome::Eio => {
                state.write_partly(self.inode, data, offset);
                Err(eio())
            }
            DiskCallOutcome::Crash => {
                state.write_partly(self.inode, data, offset);
                state.crash();
                Err(down())
            }
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        let (mut state, fate) = self.begin(DiskOp::Sync)?;
        match fate {
            DiskCallOutcome::Go => {
                state.inode_mut(self.inode).sync();
                Ok(())
            }
            DiskCallOutcome::Eio => {
                state.fail_sync(self.inode);
                Err(eio())
            }
            DiskCallOutcome::Crash => {
                state.crash();
                Err(down())
            }
        }
    }

    fn len(&self) -> io::Result<u64> {
        let (mut state, fate) = self.begin(DiskOp::Look)?;
        if fate == DiskCallOutcome::Crash {
            state.crash();
            return Err(down());
        }
        Ok(state.inode(self.inode).len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_writable()?;
        let (mut state, fate) = self.begin(DiskOp::SetLen)?;
        match fate {
            DiskCallOutcome::Go => state.set_len(self.inode, len),
            DiskCallOutcome::Eio => Err(eio()),
            DiskCallOutcome::Crash => {
                if state.coin() {
                    let _ = state.set_len(self.inode, len);
                }
                state.crash();
                Err(down())
            }
        }
    }
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.generation != self.generation {
            return;
        }
        state.close(self.inode);
    }
}
