//! Writes one backup, and reads its parts again.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};
use z4_proto::v1::{BeginBackupResponse, ReadBackupRequest, ReadBackupResponse};
use z4_registry::Registry;
use z4_types::{ClusterIncarnation, ErrorKind, Failure, Millis, reason};

use crate::encryption::{self, BackupCipher, sha256};
use crate::manifest::{FORMAT, MANIFEST, REPLACED_BY};
use crate::{BackupLocation, EncryptionKey, Manifest, PartFile, ShardManifest, damaged, invalid};

/// A part ends when it has so many bytes of rows.
const PART_BYTES: usize = 8 << 20;
/// How long a failed backup tries to remove its parts. The place itself may be what has failed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
/// How many folder names a backup tries. Each attempt adds a millisecond to the time in the name.
const NAMES_MAX: usize = 100;

/// A complete backup.
pub struct Backup {
    /// Its own folder.
    pub place: BackupLocation,
    /// What it contains.
    pub manifest: Manifest,
    seal: Option<BackupCipher>,
}

impl Backup {
    /// Saves the state that a cluster has frozen. Calls `read` for at most `rate` bytes in a second, and `progress`
    /// with the size of each answer.
    ///
    /// # Errors
    /// Those of `read`, or if the place cannot be written. What was written is then removed, at once if possible, and
    /// otherwise by a later [`Backup::prune`].
    pub async fn create<E: From<Failure>, Read: Future<Output = Result<ReadBackupResponse, E>>>(
        place: &BackupLocation,
        key: Option<&EncryptionKey>,
        rate: u64,
        frozen: &BeginBackupResponse,
        read: impl Fn(ReadBackupRequest) -> Read,
        progress: impl FnMut(u64),
    ) -> Result<Self, E> {
        let life = ClusterIncarnation::at_end_of(&frozen.life)
            .ok_or_else(|| invalid("the cluster is starting; try again"))?;

        // With a new salt, each backup is encrypted with a key of its own.
        let salt = key.map(|_| z4_types::hex(&encryption::random::<32>()));
        let seal = key.zip(salt.as_ref()).map(|(key, salt)| key.seal(salt));
        let (registry, bytes) = pack((0, 0), frozen.registry.to_vec(), seal.clone()).await?;
        let (place, at) = claim_folder(place, life, Millis(frozen.at_ms), &registry.name, &bytes).await?;

        let cluster = format!("{}-{life}", frozen.cluster);
        let manifest = Manifest { format: FORMAT, cluster, at, salt, registry, shards: Vec::new() };
        let begun = Self { place: place.clone(), manifest, seal };
        let written = begun.complete(rate, frozen, read, progress).await;
        if written.is_err() {
            drop(timeout(CLEANUP_TIMEOUT, place.remove()).await);
        }
        written
    }

    /// Writes the shards and the manifest.
    async fn complete<E: From<Failure>, Read: Future<Output = Result<ReadBackupResponse, E>>>(
        self,
        rate: u64,
        frozen: &BeginBackupResponse,
        read: impl Fn(ReadBackupRequest) -> Read,
        mut progress: impl FnMut(u64),
    ) -> Result<Self, E> {
        let Self { place, mut manifest, seal } = self;
        for shard in &frozen.shards {
            let mut parts = Vec::new();
            let mut rows = Vec::new();
            for part in 0.. {
                let began = Instant::now();
                let answer =
                    read(ReadBackupRequest { backup: frozen.backup, shard: Some(shard.clone()), part })
                        .await?;

                // Answers are collected into parts, so that there are few files and memory stays bounded.
                rows.extend_from_slice(&answer.rows);
                if answer.last || rows.len() >= PART_BYTES {
                    let (file, bytes) =
                        pack((shard.id, parts.len()), std::mem::take(&mut rows), seal.clone()).await?;
                    place.put(&file.name, bytes).await?;
                    parts.push(file);
                }

                // The pause leaves the cluster time for its clients.
                progress(answer.rows.len() as u64);
                if answer.last {
                    break;
                }
                sleep_until(began + Duration::from_secs_f64(answer.rows.len() as f64 / rate.max(1) as f64))
                    .await;
            }
            manifest.shards.push(ShardManifest { name: shard.name.clone(), kind: shard.kind.clone(), parts });
        }

        // The manifest comes last, because it is what makes a backup complete.
        if !place.has_parts(&manifest).await? {
            let text =
                format!("{place} was removed while it was being written; a newer backup may have pruned it");
            return Err(Failure::new(ErrorKind::Conflict, reason::RECOVERY_REFUSED, text).into());
        }
        place.put(MANIFEST, manifest.encode(seal.as_ref())).await?;
        Ok(Self { place, manifest, seal })
    }

    /// Opens the backup whose folder `place` is. See also [`Backup::find`].
    ///
    /// # Errors
    /// If it is incomplete, if its manifest is damaged, or if the key does not fit.
    pub async fn open(place: BackupLocation, key: Option<&EncryptionKey>) -> Result<Self, Failure> {
        let none = || {
            Failure::new(
                ErrorKind::NotFound,
                reason::RECOVERY_REFUSED,
                format!("{place} has no complete backup; an interrupted backup cannot be used"),
            )
        };
        let (manifest, signed) = Manifest::decode(&place.get(MANIFEST).await?.ok_or_else(none)?)?;

        // With a key, we refuse a backup that is not encrypted: anybody who can write to the place could have made it.
        let seal = match (&manifest.salt, key) {
            (None, None) => None,
            (Some(salt), Some(key)) if signed.is_by(&key.seal(salt)) => Some(key.seal(salt)),
            (Some(_), Some(_)) => {
                return Err(invalid(format!(
                    "{place} was encrypted with another key, or has been tampered with"
                )));
            }
            (Some(_), None) => {
                return Err(invalid(format!("{place} is encrypted; give its key with --backup-key-file")));
            }
            (None, Some(_)) => {
                return Err(invalid(format!("{place} is not encrypted; if you trust it, omit the key")));
            }
        };
        Ok(Self { place, manifest, seal })
    }

    /// Returns the shards, users and policies that the cluster had.
    ///
    /// # Errors
    /// As [`Backup::read`], or if a newer version has written them.
    pub async fn registry(&self) -> Result<Registry, Failure> {
        let bytes = self.read(&self.manifest.registry).await?;
        Registry::decode(&bytes).map_err(|why| invalid(format!("{}: {why}", self.place)))
    }

    /// Records in this copy of a cluster's data that a restore of `backup` is about to replace that data.
    ///
    /// # Errors
    /// If the place cannot be written.
    pub async fn note_replaced_by(&self, backup: &Self) -> Result<(), Failure> {
        self.place.put(REPLACED_BY, backup.manifest.identity().into()).await
    }

    /// Returns whether [`Backup::note_replaced_by`] has recorded a backup other than `backup`.
    ///
    /// # Errors
    /// If the place cannot be read.
    pub async fn is_replaced_by_other_than(&self, backup: &Self) -> Result<bool, Failure> {
        let noted = self.place.get(REPLACED_BY).await?;
        Ok(noted.is_some_and(|noted| noted != backup.manifest.identity().as_bytes()))
    }

    /// Returns the contents of a part.
    ///
    /// # Errors
    /// `Corrupt` if it is missing or damaged.
    pub async fn read(&self, part: &PartFile) -> Result<Bytes, Failure> {
        let wrong = |how| damaged(format_args!("{}/{} is {how}", self.place, part.name));
        let bytes = Some(self.place.get(&part.name).await?.ok_or_else(|| wrong("missing"))?)
            .filter(|bytes| sha256(bytes) == part.sha256);
        Ok(bytes
            .and_then(|bytes| encryption::unpack(bytes, part.plain_bytes as usize, self.seal.as_ref()))
            .ok_or_else(|| wrong("damaged"))?
            .into())
    }
}

/// Writes the first part of a backup into a folder that no other backup has. Returns that folder, and the time in its
/// name, which is later than `at` if another backup has begun in the same millisecond.
async fn claim_folder(
    place: &BackupLocation,
    life: ClusterIncarnation,
    at: Millis,
    part: &str,
    bytes: &[u8],
) -> Result<(BackupLocation, Millis), Failure> {
    for at in (at.0..).take(NAMES_MAX).map(Millis) {
        let folder = place.for_backup(life, at);
        if folder.put_new(part, bytes.to_vec()).await? {
            return Ok((folder, at));
        }
    }
    Err(place.failed(&"too many backups have the same time; check the clocks"))
}

/// Returns the description and the contents of a part.
async fn pack(
    (shard, number): (u32, usize),
    rows: Vec<u8>,
    seal: Option<BackupCipher>,
) -> Result<(PartFile, Vec<u8>), Failure> {
    let packed = tokio::task::spawn_blocking(move || {
        let bytes = encryption::pack(&rows, seal.as_ref());
        (
            PartFile {
                name: format!("{shard}-{number}.part"),
                bytes: bytes.len() as u64,
                plain_bytes: rows.len() as u64,
                sha256: sha256(&bytes),
            },
            bytes,
        )
    });
    packed.await.map_err(|_| invalid("the program is stopping"))
}
