//! The list of what a backup contains: one line of JSON, and a second one that protects the first.
//!
//! It is never encrypted, so that backups can be listed and removed without their key.

use serde::{Deserialize, Serialize};
use z4_types::{Failure, Millis};

use crate::encryption::{BackupCipher, sha256};
use crate::{damaged, invalid};

pub(crate) const MANIFEST: &str = "manifest.jsonl";
/// In the copy that a restore has saved first: which backup it restores.
pub(crate) const REPLACED_BY: &str = "replaced-by";
pub(crate) const FORMAT: u64 = 1;
/// No file of a backup is larger, also when it is unpacked.
pub(crate) const FILE_BYTES_MAX: u64 = 256 << 20;

/// What a backup contains.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Manifest {
    pub(crate) format: u64,
    /// The id of the cluster, a dash, and its life. z4 0.1.0 wrote only the id.
    pub cluster: String,
    /// The backup has everything that was confirmed before this time.
    pub at: Millis,
    /// Makes the keys of an encrypted backup.
    pub salt: Option<String>,
    /// The shards, users and policies of the cluster.
    pub registry: PartFile,
    /// The rows.
    pub shards: Vec<ShardManifest>,
}

/// The rows of a shard.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardManifest {
    /// Its name.
    pub name: String,
    /// Its state machine.
    pub kind: String,
    /// In the order of their keys.
    pub parts: Vec<PartFile>,
}

/// A file of a backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PartFile {
    pub(crate) name: String,
    /// The size of the file.
    pub bytes: u64,
    pub(crate) plain_bytes: u64,
    pub(crate) sha256: String,
}

#[derive(Serialize, Deserialize)]
struct Check {
    sha256: String,
    signature: Vec<u8>,
}

/// The first line of a manifest, and its signature if it has one.
pub(crate) struct SignedManifest {
    line: String,
    signature: Vec<u8>,
}

impl SignedManifest {
    pub(crate) fn is_by(&self, seal: &BackupCipher) -> bool {
        seal.has_signed(self.line.as_bytes(), &self.signature)
    }
}

impl Manifest {
    /// Returns all files.
    pub fn parts(&self) -> impl Iterator<Item = &PartFile> {
        [&self.registry].into_iter().chain(self.shards.iter().flat_map(|shard| &shard.parts))
    }

    /// Returns their size.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.parts().map(|part| part.bytes).sum()
    }

    /// Returns a string that identifies this backup, even if its folder is renamed or copied.
    pub(crate) fn identity(&self) -> String {
        format!("{} {}\n", self.cluster, self.at.0)
    }

    pub(crate) fn encode(&self, seal: Option<&BackupCipher>) -> Vec<u8> {
        let line = serde_json::to_string(self).expect("it has no maps");
        let check = Check {
            sha256: sha256(line.as_bytes()),
            signature: seal.map(|seal| seal.sign(line.as_bytes())).unwrap_or_default(),
        };
        format!("{line}\n{}\n", serde_json::json!(check)).into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, SignedManifest), Failure> {
        let wrong = || damaged("the manifest of the backup is damaged");
        let (line, check) =
            str::from_utf8(bytes).ok().and_then(|text| text.split_once('\n')).ok_or_else(wrong)?;
        let check = serde_json::from_str::<Check>(check)
            .ok()
            .filter(|check| check.sha256 == sha256(line.as_bytes()))
            .ok_or_else(wrong)?;
        let fields: serde_json::Value = serde_json::from_str(line).map_err(|_| wrong())?;
        if fields["format"] != FORMAT {
            return Err(invalid(
                "this backup was made by a newer version of z4; use that version to read it",
            ));
        }
        let manifest: Self = serde_json::from_value(fields).map_err(|_| wrong())?;
        if let Some(part) = manifest
            .parts()
            .find(|part| !is_part(&part.name) || part.bytes.max(part.plain_bytes) > FILE_BYTES_MAX)
        {
            return Err(damaged(format_args!(
                "the manifest names the file {:?}, which is not a name that z4 uses",
                part.name
            )));
        }
        Ok((manifest, SignedManifest { line: line.to_owned(), signature: check.signature }))
    }
}

/// Returns whether this can be the name of a part: the number of its shard, and its own.
pub(crate) fn is_part(name: &str) -> bool {
    name.strip_suffix(".part")
        .is_some_and(|numbers| numbers.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-'))
}
