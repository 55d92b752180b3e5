//! The file in which `z4t` saves what it removes, and the command that brings that back (ADR-0043).
//!
//! The file is an ordinary export. It grows batch by batch, and each batch is synced before it is removed from the
//! cluster. If a task of the batch then stays, for example because a worker has taken it, its line is overwritten with
//! spaces. An import skips such lines. Unlike rewriting the batch, that cannot harm the other lines in a crash.
//!
//! If the outcome of a removal is unknown, its lines stay, because an import skips the tasks that still exist. That
//! doesn't work for a task that was on its way to a queue: it has a new id there. So such a line begins with
//! [`UNCERTAIN`], which an import refuses, until its removal is confirmed. That also holds if `z4t` is killed.
//!
//! # Invariants
//! - Only its owner can read the file, and no existing file is overwritten.

use std::fs::{DirBuilder, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{Access, access};
use z4_env::{Disk as _, RealDisk};
use z4_proto::removals::{UNCERTAIN, is_in_transit};
use z4_types::shell::quoted;
use z4_types::values::rough_size;

pub(crate) use crate::args::UndoOptions;
use crate::confirmation::Preview;
use crate::failure::Failure;
use crate::output::{self, Text, TextTone, things};
use crate::session::Session;

/// How long files stay in the default folder. They have payloads, and a nightly purge must not fill the disk.
const KEPT_DAYS: u64 = 30;
/// How the names of those files end. No other file is ever deleted.
const SUFFIX: &str = ".z4-undo.jsonl";
const ADVICE: &str = "choose another location with --save FILE, or skip the undo file with --no-save";

impl UndoOptions {
    /// Chooses the file for about `bytes` of a queue, and names it in the preview. If saving is impossible, `bytes` is
    /// the reason. Returns `None` if nothing will be saved.
    ///
    /// # Errors
    /// If the file does not fit or cannot be made, or if the user has asked for one that is impossible.
    pub(crate) fn choose(
        &self,
        queue: &str,
        bytes: Result<u64, &str>,
        preview: &mut Preview,
    ) -> Result<Option<PathBuf>, Failure> {
        let bytes = match if self.no_save { Err("you passed --no-save") } else { bytes } {
            Ok(bytes) => bytes,
            Err(why) if self.save.is_some() => {
                return Err(Failure::Conflict(format!(
                    "nothing was removed: the undo file for --save cannot be created, because {why}"
                )));
            }
            Err(why) => {
                preview.line("undo", Text::warn(format!("only from a backup, because {why}")));
                return Ok(None);
            }
        };

        let path = self.save.clone().unwrap_or_else(|| default_path(queue));
        let refusal = |why| {
            Failure::Failed(format!(
                "nothing was removed: cannot save to {}: {why}; {ADVICE}",
                path.display()
            ))
        };
        let path = std::path::absolute(&path)
            .and_then(|path| check_room(&path, bytes).map(|()| path))
            .map_err(refusal)?;
        preview.line("saves to", path.display().to_string());
        Ok(Some(path))
    }
}

/// A file with what a command has removed so far.
pub(crate) struct UndoFile {
    path: PathBuf,
    file: File,
    /// How many bytes are synced.
    length: u64,
    /// How many lines are not struck out.
    lines: usize,
    /// How many of those are still marked as uncertain.
    uncertain: usize,
}

/// A line of an [`UndoFile`] whose task is about to be removed.
pub(crate) struct SavedLine {
    place: Range<u64>,
    is_uncertain: bool,
}

impl UndoFile {
    /// Creates the file, and deletes old ones in the default folder.
    pub(crate) fn create(path: PathBuf) -> Result<Self, Failure> {
        if let Some(folder) = default_folder() {
            delete_old_files(&folder, SystemTime::now());
        }

        let create = || {
            let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
            // Without its name, the content would not survive a power failure.
            File::open(folder_of(&path))?.sync_all().map(|()| file)
        };
        let file = create().map_err(|error| unwritable(&path, &error))?;
        Ok(Self { path, file, length: 0, lines: 0, uncertain: 0 })
    }

    /// Appends lines and syncs them. Confirm or strike out each of them once you know what became of its task.
    pub(crate) fn append(&mut self, lines: &[String]) -> Result<Vec<SavedLine>, Failure> {
        let mut text = String::new();
        let mut saved = Vec::new();
        for line in lines {
            let start = self.length + text.len() as u64;
            let is_uncertain = is_in_transit(line);
            text.extend([if is_uncertain { UNCERTAIN } else { "" }, line]);
            saved.push(SavedLine { place: start..self.length + text.len() as u64, is_uncertain });
            text.push('\n');
        }

        let written =
            self.file.write_all_at(text.as_bytes(), self.length).and_then(|()| self.file.sync_data());
        if let Err(error) = written {
            // If this fails too, an import refuses the torn line and takes the others.
            _ = self.file.set_len(self.length);
            return Err(unwritable(&self.path, &error));
        }
        self.length += text.len() as u64;
        self.lines += lines.len();
        self.uncertain += saved.iter().filter(|line| line.is_uncertain).count();
        Ok(saved)
    }

    /// Notes that the task of a line was removed.
    pub(crate) fn confirm(&mut self, line: SavedLine) -> Result<(), Failure> {
        let mark = if line.is_uncertain { UNCERTAIN.len() as u64 } else { 0 };
        self.blank(line.place.start..line.place.start + mark)?;
        self.uncertain -= usize::from(line.is_uncertain);
        Ok(())
    }

    /// Strikes out the line of a task that was not removed after all.
    pub(crate) fn strike_out(&mut self, line: SavedLine) -> Result<(), Failure> {
        self.blank(line.place)?;
        self.lines -= 1;
        self.uncertain -= usize::from(line.is_uncertain);
        Ok(())
    }

    fn blank(&self, place: Range<u64>) -> Result<(), Failure> {
        let spaces = vec![b' '; (place.end - place.start) as usize];
        self.file.write_all_at(&spaces, place.start).map_err(|error| unwritable(&self.path, &error))
    }

    /// Prints the command that undoes the removal, and returns the path. An empty file is deleted instead.
    pub(crate) fn finish(self, z4: &Session) -> Option<String> {
        // All that was removed is synced already, so neither call can lose anything by failing.
        if self.lines == 0 {
            _ = std::fs::remove_file(&self.path);
            return None;
        }
        _ = self.file.sync_data();

        let path = self.path.display().to_string();
        let life = z4.client.life().map(|life| format!(" --life {life}")).unwrap_or_default();
        output::talk(format_args!("to undo: z4t{} task import {}{life}", z4.typed_options, quoted(&path)));
        if self.uncertain > 0 {
            let what = format!(
                "{} in transit may have arrived instead of being removed, so the undo skips the lines that begin with \
                 `{UNCERTAIN}`. To restore a task that has not arrived, delete that character",
                things(self.uncertain as u64, "task")
            );
            output::talk_of("warning", TextTone::Warn, what);
        }
        Some(path)
    }
}

fn default_folder() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")))?;
    Some(state.join("z4/undo"))
}

fn default_path(queue: &str) -> PathBuf {
    // Jobs in containers often have no home that they can write to.
    let is_usable = |folder: &PathBuf| {
        DirBuilder::new().recursive(true).mode(0o700).create(folder).is_ok()
            && access(folder, Access::WRITE_OK).is_ok()
    };
    let folder = default_folder().filter(is_usable).unwrap_or_else(std::env::temp_dir);

    let queue = queue.replace(|each: char| !each.is_ascii_alphanumeric(), "-");
    let now = z4_types::Millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
    let time = now.rfc3339_with_millis().replace([':', '-'], "");
    folder.join(format!("{queue:.60}-{time}-{}{SUFFIX}", std::process::id()))
}

/// Checks that a new file of this size can be made. It may take half of the free space, as a host may share the disk.
fn check_room(path: &Path, bytes: u64) -> io::Result<()> {
    if path.exists() {
        return Err(io::Error::other("it exists already"));
    }
    access(folder_of(path), Access::WRITE_OK)?;

    let free = RealDisk.space(folder_of(path))?.free;
    if bytes > free / 2 {
        let why = format!(
            "the undo file (about {}) would take more than half of the free space ({})",
            rough_size(bytes),
            rough_size(free)
        );
        return Err(io::Error::other(why));
    }
    Ok(())
}

fn delete_old_files(folder: &Path, now: SystemTime) {
    let oldest = now - Duration::from_secs(KEPT_DAYS * 24 * 3_600);
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let is_old = entry.metadata().and_then(|file| file.modified()).is_ok_and(|time| time < oldest);
        if is_old && entry.file_name().to_string_lossy().ends_with(SUFFIX) {
            // The next command tries again.
            _ = std::fs::remove_file(entry.path());
        }
    }
}

fn folder_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!(
        "cannot write {}: {error}. Tasks that were not saved were not removed; {ADVICE}",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_does_not_fit_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("undo");
        check_room(&path, 1).expect("fits");

        let refusal = check_room(&path, 1 << 60).expect_err("is too large");
        assert!(refusal.to_string().contains("more than half of the free"), "{refusal}");
    }

    #[test]
    fn a_task_in_transit_is_marked_from_its_first_write_until_its_removal_is_confirmed() {
        let follow_up = z4_types::TaskId::new(z4_types::Millis(1), z4_types::TaskId::PENDING_QUEUE, 1);
        let lines = [
            r#"{"state":"dead"}"#.to_owned(),
            r#"{"sent_to":"mail"}"#.to_owned(),
            r#"{"moves_to_dead_letter_queue":true}"#.to_owned(),
            format!(r#"{{"id":"{follow_up}"}}"#),
        ];
        let folder = tempfile::tempdir().expect("a folder");
        let mut file = UndoFile::create(folder.path().join("undo")).expect("is created");
        let read = || std::fs::read_to_string(folder.path().join("undo")).expect("exists");
        let Ok([_, removed, arrived, _]) = <[_; 4]>::try_from(file.append(&lines).expect("writes")) else {
            panic!("each line has a place");
        };
        assert_eq!(read().trim(), lines.join("\n?"));

        file.confirm(removed).and_then(|()| file.strike_out(arrived)).expect("writes");
        assert_eq!(
            Vec::from_iter(read().split_whitespace()),
            [&lines[0], &lines[1], &format!("?{}", lines[3])]
        );
        assert_eq!((file.lines, file.uncertain), (3, 1));
    }

    #[test]
    fn only_our_old_files_are_deleted() {
        let folder = tempfile::tempdir().expect("a folder");
        let files = ["mail.z4-undo.jsonl", "mine.jsonl"].map(|name| folder.path().join(name));
        for file in &files {
            File::create(file).expect("is created");
        }

        for (days, left) in [(KEPT_DAYS - 1, [true, true]), (KEPT_DAYS + 1, [false, true])] {
            delete_old_files(folder.path(), SystemTime::now() + Duration::from_secs(days * 24 * 3_600));
            assert_eq!(files.each_ref().map(|file| file.exists()), left);
        }
    }
}
