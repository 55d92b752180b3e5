//! The files of the operating system.

use std::ffi::CString;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use super::{DirLock, Disk, DiskWaitTime, File, FileOrigin, FilesystemSpace, IoPriorityHandle, OpenMode};
use crate::platform;

/// Longest pause in [`File::give_way`]. If the disk is slow for other reasons, waiting longer does not help.
const REST_MAX: Duration = Duration::from_millis(100);
/// A read that the system has cached takes less than this.
const CACHED_READ_MAX: Duration = Duration::from_micros(40);
/// How much [`File::free_slowly`] frees at once, bytes.
const FREED_BYTES: u64 = 8 << 20;

/// The permissions of new files and directories: only their owner may use them.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;
/// The permission bits of users who are neither the owner nor in the group.
const OTHERS: u32 = 0o007;

/// The disk of this machine. What it creates is readable only by its owner.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

struct RealFile(fs::File);

/// The lock on a data directory. It is held for as long as the file is open.
struct RealLock {
    _file: fs::File,
}

impl DirLock for RealLock {}

impl File for RealFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    #[expect(clippy::disallowed_methods, reason = "it only decides what is read ahead, and on which thread")]
    fn read_noting_wait(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        // The time alone would also count a wait for a core.
        if platform::read_cached(&self.0, buffer, offset) {
            return Ok(false);
        }

        let began = Instant::now();
        self.0.read_exact_at(buffer, offset)?;
        let waited = began.elapsed().saturating_sub(CACHED_READ_MAX);
        DiskWaitTime::add(waited);
        Ok(!waited.is_zero())
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "a rest as long as the disk needs: nothing is decided by it"
    )]
    fn give_way(&self) -> io::Result<()> {
        // In a hurry, we compute the next piece while the disk writes this one. It still has only one at a time.
        let has_time = IoPriorityHandle::of_this_thread().is_last();
        let began = Instant::now();
        platform::write_back(&self.0, has_time)?;
        if has_time {
            std::thread::sleep((began.elapsed() * 2).min(REST_MAX));
        }
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "it only decides how long a real thread rests")]
    fn free_slowly(&self) {
        // If somebody has made a hard link, the file is still theirs.
        let mut left = self.0.metadata().ok().filter(|file| file.nlink() == 0).map_or(0, |file| file.len());
        while left > 0 && IoPriorityHandle::of_this_thread().is_last() {
            let began = Instant::now();
            left = left.saturating_sub(FREED_BYTES);
            if self.0.set_len(left).is_err() {
                return;
            }
            std::thread::sleep((began.elapsed() * 2).min(REST_MAX));
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_ahead(&self, offset: u64, length: u64) {
        platform::read_ahead(&self.0, offset, length);
    }

    fn uncache(&self, offset: u64, length: u64) {
        platform::uncache(&self.0, offset, length);
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).mode(FILE_MODE);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::Write => options.write(true),
            OpenMode::CreateNew => options.write(true).create_new(true),
            OpenMode::CreateOrOpen => options.write(true).create(true).truncate(false),
        };
        Ok(Arc::new(RealFile(options.open(path)?)))
    }

    fn origin(&self, path: &Path) -> FileOrigin {
        let Ok(metadata) = fs::metadata(path) else { return FileOrigin::default() };
        let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let created_ns = created.and_then(|age| age.as_nanos().try_into().ok());
        FileOrigin {
            birth_stamp: created_ns.map(|created_ns| platform::birth_stamp(created_ns, metadata.ino())),
            location: platform::boot_id().map(|boot| format!("{boot}/{}/{}", metadata.dev(), metadata.ino())),
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut missing = Vec::new();
        let mut at = path;
        while !at.as_os_str().is_empty() && !at.exists() {
            missing.push(at);
            match at.parent() {
                Some(parent) => at = parent,
                None => break,
            }
        }
        fs::DirBuilder::new().recursive(true).mode(DIR_MODE).create(path)?;
        for dir in missing {
            match dir.parent() {
                Some(parent) if !parent.as_os_str().is_empty() => self.sync_dir(parent)?,
                _ => self.sync_dir(Path::new("."))?,
            }
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        fs::exists(path)
    }

    fn space(&self, path: &Path) -> io::Result<FilesystemSpace> {
        let filesystem = fs::metadata(path)?.dev();
        let path = CString::new(path.as_os_str().as_bytes())?;
        platform::disk_space(&path, filesystem)
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>> {
        let path = dir.join("LOCK");
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path)?;
        file.try_lock()?;

        // Release 0.1.0 made its files readable by everybody, and this one tells. Closing the directory hides them all.
        // The group stays, because Kubernetes shares volumes through it. A mount point may not be ours to change.
        if file.metadata()?.mode() & OTHERS != 0 {
            let closed = fs::Permissions::from_mode(fs::metadata(dir)?.mode() & !OTHERS);
            drop(fs::set_permissions(dir, closed));
        }
        Ok(Box::new(RealLock { _file: file }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::IoPriority;

    /// On macOS, `fs::copy` preserves the creation time, just like a copy made in the Finder.
    #[test]
    #[cfg_attr(not(target_os = "macos"), ignore = "needs a copy that keeps the creation time")]
    fn the_birth_stamp_survives_a_rename_but_not_a_clone() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let [original, clone, renamed] = ["original", "clone", "renamed"].map(|name| dir.path().join(name));
        fs::write(&original, "data")?;
        let stamp = RealDisk.origin(&original).birth_stamp;

        fs::copy(&original, &clone)?;
        fs::rename(&original, &renamed)?;
        assert_ne!(RealDisk.origin(&clone).birth_stamp, stamp);
        assert_eq!(RealDisk.origin(&renamed).birth_stamp, stamp);
        Ok(())
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's disk priorities")]
    fn a_file_is_freed_only_when_its_last_name_is_gone() -> io::Result<()> {
        let background = std::thread::spawn(|| {
            IoPriorityHandle::of_this_thread().ask(IoPriority::Last)?;
            let dir = tempfile::tempdir()?;
            let (name, link) = (dir.path().join("name"), dir.path().join("link"));
            let file = RealDisk.open(&name, OpenMode::CreateNew)?;
            file.set_len(FREED_BYTES + 1)?;
            fs::hard_link(&name, &link)?;
            for (path, left) in [(name, FREED_BYTES + 1), (link, 0)] {
                RealDisk.remove(&path)?;
                file.free_slowly();
                assert_eq!(file.len()?, left);
            }
            Ok(())
        });
        background.join().expect("no panic")
    }
}
