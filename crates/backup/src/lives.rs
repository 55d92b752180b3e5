//! Whose backups a place holds, which one is meant, and which may be removed (ADR-0041).
//!
//! # Invariants
//! - A backup is removed only if its name ends with the life of a newer, complete one. Those of 0.1.0 have no life in
//!   their names, so they stay.
//! - We never choose between the backups of two lives. The newest may be that of an empty successor.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::num::NonZeroUsize;

use z4_types::values::rough_size;
use z4_types::{ClusterIncarnation, ErrorKind, Failure, Millis, reason};

use crate::manifest::MANIFEST;
use crate::{Backup, BackupLocation, EncryptionKey, Manifest};

/// A backup in a place.
pub struct ListedBackup {
    /// The name of its folder.
    pub name: String,
    /// The life that has made it, if that can be told.
    pub life: Option<ClusterIncarnation>,
    /// `None` if it is incomplete.
    pub manifest: Result<Option<Manifest>, Failure>,
}

impl ListedBackup {
    /// Returns the manifest if the backup is complete, and it can be read.
    #[must_use]
    pub fn complete(&self) -> Option<&Manifest> {
        self.manifest.as_ref().ok()?.as_ref()
    }

    /// Returns whether the backup's time is clearly later than `now`.
    #[must_use]
    pub fn is_dated_after(&self, now: Millis) -> bool {
        self.complete().is_some_and(|manifest| manifest.at > now + crate::CLOCK_SKEW_MAX)
    }
}

impl BackupLocation {
    /// Returns the backups with their lives, the oldest first. An encrypted one of 0.1.0 needs the `key` for that.
    ///
    /// # Errors
    /// If the place cannot be read.
    pub async fn list_with_lives(&self, key: Option<&EncryptionKey>) -> Result<Vec<ListedBackup>, Failure> {
        let mut all = Vec::new();
        for (name, manifest) in self.list().await? {
            let mut life = ClusterIncarnation::at_end_of(&name);
            if life.is_none()
                && let Ok(backup) = Backup::open(self.child(&name), key).await
            {
                life = backup.registry().await.ok().and_then(|registry| registry.life());
            }
            all.push(ListedBackup { name, life, manifest });
        }
        Ok(all)
    }

    /// Returns the names of the backups that a new one of `life`, made `at` this time, pushes out of the newest `keep`.
    ///
    /// # Errors
    /// If the place cannot be read.
    pub async fn outdated(
        &self,
        life: ClusterIncarnation,
        at: Millis,
        keep: NonZeroUsize,
    ) -> Result<Vec<String>, Failure> {
        // Backups from the future do not count. Otherwise a clock that was wrong would make us remove each new one.
        let newest = self.for_backup(life, at).to_string();
        let is_older = |name: &str| {
            ClusterIncarnation::at_end_of(name) == Some(life) && self.child(name).to_string() < newest
        };

        let mut kept = 1;
        let mut outdated = Vec::new();
        for (name, manifest) in self.list().await?.into_iter().rev().filter(|(name, _)| is_older(name)) {
            if kept == keep.get() {
                outdated.push(name);
            } else if let Ok(Some(manifest)) = manifest {
                kept += usize::from(self.child(&name).has_parts(&manifest).await?);
            }
        }
        Ok(outdated)
    }
}

impl Backup {
    /// Opens the backup whose folder `place` is, or else the newest complete one in `place`, of `life` if that is
    /// given.
    ///
    /// # Errors
    /// `Conflict` if it is not clear which backup is meant: there are several lives, or the last name has a time after
    /// `now`. Otherwise as [`Backup::open`].
    pub async fn find(
        place: BackupLocation,
        key: Option<&EncryptionKey>,
        life: Option<ClusterIncarnation>,
        now: Millis,
    ) -> Result<Self, Failure> {
        if place.get(MANIFEST).await?.is_some() {
            return Self::open(place, key).await;
        }

        // A backup with a damaged manifest stays in the list, so that we never take an older one without saying so.
        let mut all = place.list_with_lives(key).await?;
        all.retain(|listed| !matches!(listed.manifest, Ok(None)));
        let newest: BTreeMap<_, _> = all.iter().map(|listed| (listed.life, listed)).collect();

        let chosen = match life {
            _ if all.is_empty() => return Self::open(place, key).await,
            Some(_) => newest.get(&life).copied(),
            None => all.last().filter(|_| newest.len() == 1),
        };
        if let Some(chosen) = chosen {
            // A clock was wrong, so the order of the names proves nothing.
            let of_life = || all.iter().filter(|listed| listed.life == chosen.life);
            if chosen.is_dated_after(now)
                && let Some(other) = of_life().rfind(|listed| !listed.is_dated_after(now))
            {
                let text = format!(
                    "{place}/{} is dated in the future, so {place}/{} may be newer; check the clocks, and specify a \
                     backup's path",
                    chosen.name, other.name
                );
                return Err(Failure::new(ErrorKind::Conflict, reason::RECOVERY_REFUSED, text));
            }
            return Self::open(place.child(&chosen.name), key).await;
        }

        let found =
            life.map_or("backups with several life IDs".into(), |life| format!("no backup of life {life}"));
        let mut text = format!(
            "{place} has {found}; specify a backup's path, or select a cluster with --life ID. The newest backup for each life ID:"
        );
        for listed in all.iter().filter(|listed| newest[&listed.life].name == listed.name) {
            let life = listed.life.map_or("unknown".into(), |life| life.to_string());
            let size = listed.complete().map_or("unreadable".into(), |manifest| rough_size(manifest.bytes()));
            _ = write!(text, "\n  {life:16}  {place}/{}  {size}", listed.name);
        }
        Err(Failure::new(ErrorKind::Conflict, reason::RECOVERY_REFUSED, text))
    }

    /// Removes those backups in `place` that this new one has made [`BackupLocation::outdated`], as far as they are
    /// `allowed`. Returns their names.
    ///
    /// # Errors
    /// If the place cannot be changed.
    pub async fn prune(
        &self,
        place: &BackupLocation,
        keep: NonZeroUsize,
        allowed: impl Fn(&String) -> bool,
    ) -> Result<Vec<String>, Failure> {
        let Some(life) = ClusterIncarnation::at_end_of(&self.manifest.cluster) else { return Ok(Vec::new()) };
        let mut outdated = place.outdated(life, self.manifest.at, keep).await?;
        outdated.retain(allowed);
        for name in &outdated {
            place.child(name).remove().await.map_err(|error| place.failed(&error))?;
        }
        Ok(outdated)
    }
}
