//! A folder or a prefix in S3 that holds backups.
//!
//! It may hold other things too. So we look only at folders with our kind of name, and remove only our kind of files.

use std::collections::BTreeSet;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::sync::Arc;

use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode};
use z4_types::{ClusterIncarnation, ErrorKind, Failure, Millis, reason};

use crate::manifest::{FILE_BYTES_MAX, MANIFEST, REPLACED_BY, is_part};
use crate::{Manifest, damaged, invalid};

/// Where backups are kept.
#[derive(Clone)]
pub struct BackupLocation {
    store: Arc<dyn ObjectStore>,
    path: Path,
    shown: String,
}

impl std::fmt::Display for BackupLocation {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.shown)
    }
}

impl BackupLocation {
    /// Opens a folder, or `s3://BUCKET/PREFIX` with the usual `AWS_` variables. With `creates`, a missing folder is
    /// made, which only its owner can read.
    ///
    /// # Errors
    /// If the folder or the variables cannot be used.
    pub fn open(text: &str, creates: bool) -> Result<Self, Failure> {
        let unusable =
            |why: &dyn std::fmt::Display| invalid(format!("{text} cannot be used for backups: {why}"));
        let (store, path): (Arc<dyn ObjectStore>, _) = match text.split_once("://") {
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                (
                    open_s3(bucket).map_err(|why| unusable(&why))?,
                    Path::parse(prefix).map_err(|why| unusable(&why))?,
                )
            }
            Some(_) => return Err(unusable(&"give a folder, or s3://BUCKET/PREFIX")),
            None => {
                if creates {
                    create_private(text).map_err(|why| unusable(&why))?;
                }
                std::fs::read_dir(text).map_err(|why| unusable(&why))?;
                let folder = LocalFileSystem::new_with_prefix(text).map_err(|why| unusable(&why))?;
                (Arc::new(folder.with_fsync(true).with_automatic_cleanup(true)), Path::default())
            }
        };
        Ok(Self { store, path, shown: text.trim_end_matches('/').to_owned() })
    }

    /// Returns the names of the backups, the oldest first. Each has its manifest, or None if it is incomplete, or why
    /// it cannot be used.
    ///
    /// # Errors
    /// If the place cannot be read.
    pub async fn list(&self) -> Result<Vec<(String, Result<Option<Manifest>, Failure>)>, Failure> {
        let folders = self
            .store
            .list_with_delimiter(Some(&self.path))
            .await
            .map_err(|error| self.failed(&error))?
            .common_prefixes;
        let mut names: Vec<_> =
            folders.iter().filter_map(Path::filename).filter(|name| is_backup(name)).collect();
        names.sort_unstable();
        let mut backups = Vec::new();
        for name in names {
            let manifest = match self.child(name).get(MANIFEST).await {
                Ok(bytes) => bytes.map(|bytes| Ok(Manifest::decode(&bytes)?.0)).transpose(),
                Err(failure) if failure.kind == ErrorKind::Corrupt => Err(failure),
                Err(failure) => return Err(failure),
            };
            backups.push((name.to_owned(), manifest));
        }
        Ok(backups)
    }

    /// Returns the place that contains this one, as a text for [`BackupLocation::open`]. It fits from any working
    /// directory.
    #[must_use]
    pub fn parent(&self) -> String {
        let whole = self.absolute();
        whole.rsplit_once('/').map_or(".", |(parent, _)| parent).to_owned()
    }

    /// Returns this place as a text for [`BackupLocation::open`] that fits from any working directory.
    #[must_use]
    pub fn absolute(&self) -> String {
        std::fs::canonicalize(&self.shown)
            .map_or_else(|_| self.shown.clone(), |path| path.display().to_string())
    }

    /// Removes a backup. Its manifest goes first, so that the rest never looks complete.
    pub(crate) async fn remove(&self) -> object_store::Result<()> {
        let mut files = self.store.list_with_delimiter(Some(&self.path)).await?.objects;
        let is_ours = |name: &str| [MANIFEST, REPLACED_BY].contains(&name) || is_part(name);
        files.retain(|file| file.location.filename().is_some_and(is_ours));
        files.sort_by_key(|file| file.location.filename() != Some(MANIFEST));
        for file in files {
            self.store.delete(&file.location).await?;
        }
        Ok(())
    }

    /// Returns whether this backup has all parts of `manifest`, with the right sizes. Their bytes are not read.
    ///
    /// # Errors
    /// If the place cannot be read.
    pub async fn has_parts(&self, manifest: &Manifest) -> Result<bool, Failure> {
        let listed =
            self.store.list_with_delimiter(Some(&self.path)).await.map_err(|error| self.failed(&error))?;
        let files =
            BTreeSet::from_iter(listed.objects.iter().map(|file| (file.location.filename(), file.size)));
        Ok(manifest.parts().all(|part| files.contains(&(Some(part.name.as_str()), part.bytes))))
    }

    pub(crate) fn for_backup(&self, life: ClusterIncarnation, at: Millis) -> Self {
        self.child(&format!("{}-{life}", at.rfc3339_with_millis().replace(['-', ':'], "")))
    }

    /// Returns the folder `name` inside this one.
    #[must_use]
    pub fn child(&self, name: &str) -> Self {
        Self {
            store: Arc::clone(&self.store),
            path: self.path.clone().join(name),
            shown: format!("{self}/{name}"),
        }
    }

    pub(crate) async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Failure> {
        self.put_with(PutMode::Overwrite, name, bytes).await.map_err(|error| self.failed(&error))
    }

    /// Writes a file unless it exists, and returns whether it did. A store that cannot check this overwrites the file.
    pub(crate) async fn put_new(&self, name: &str, bytes: Vec<u8>) -> Result<bool, Failure> {
        match self.put_with(PutMode::Create, name, bytes.clone()).await {
            Ok(()) => Ok(true),
            Err(error) if matches!(error.downcast_ref(), Some(object_store::Error::AlreadyExists { .. })) => {
                Ok(false)
            }
            // Some file systems have no hard links, and some object stores no conditional writes.
            Err(_) => self.put(name, bytes).await.map(|()| true),
        }
    }

    async fn put_with(
        &self,
        mode: PutMode,
        name: &str,
        bytes: Vec<u8>,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        // `object_store` lets everybody read what it creates. So we create the folder first.
        let is_folder = !self.shown.starts_with("s3://");
        if is_folder {
            create_private(&self.shown)?;
        }

        let file = self.child(name);
        self.store.put_opts(&file.path, bytes.into(), mode.into()).await?;

        // This protects copies of the file. Some network file systems have no permissions, and refuse it.
        if is_folder {
            drop(std::fs::set_permissions(&file.shown, std::fs::Permissions::from_mode(0o600)));
        }
        Ok(())
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Failure> {
        match self.store.get(&self.child(name).path).await {
            Ok(file) if file.meta.size > FILE_BYTES_MAX => {
                Err(damaged(format_args!("{self}/{name} is too large")))
            }
            Ok(file) => Ok(Some(file.bytes().await.map_err(|error| self.failed(&error))?.into())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(&error)),
        }
    }

    pub(crate) fn failed(&self, error: &dyn std::fmt::Display) -> Failure {
        let advice = if self.shown.starts_with("s3://") {
            "; check the bucket, and AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT"
        } else {
            ""
        };
        Failure::new(ErrorKind::Unavailable, reason::RECOVERY_REFUSED, format!("{self}: {error}{advice}"))
    }
}

/// Creates a folder that only its owner can read, unless it exists, and makes its name durable.
fn create_private(folder: &str) -> std::io::Result<()> {
    if std::fs::exists(folder)? {
        return Ok(());
    }
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    std::fs::File::open(format!("{folder}/.."))?.sync_all()
}

#[cfg(feature = "s3")]
fn open_s3(bucket: &str) -> object_store::Result<Arc<dyn ObjectStore>> {
    /// How long a request is repeated. The hosts wait longer than that for the next read.
    const RETRY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

    // An error only means that the program has chosen its cryptography already.
    #[allow(deprecated, reason = "as in z4-net")]
    drop(rustls::crypto::ring::default_provider().install_default());

    let s3 = object_store::aws::AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_allow_http(true)
        .with_retry(object_store::RetryConfig { retry_timeout: RETRY_TIMEOUT, ..Default::default() });
    Ok(Arc::new(s3.build()?))
}

#[cfg(not(feature = "s3"))]
fn open_s3(_bucket: &str) -> Result<Arc<dyn ObjectStore>, &'static str> {
    Err(
        "this program was built without S3 support; use a directory, install a release package, or build it with `--features s3`",
    )
}

fn is_backup(name: &str) -> bool {
    name.split_once("Z-").is_some_and(|(time, _)| {
        time.replace(|each: char| each.is_ascii_digit(), "0") == "00000000T000000.000"
    })
}
