//! The users that may log in, and how their passwords are checked.
//!
//! Both of MySQL's methods work alike. The server stores H(H(password)) and sends a random challenge. The client answers
//! with H(password), masked with a hash of the challenge and the stored digest. The server removes the mask and hashes
//! once more. So the password is never sent, and the file alone is not enough to log in.
//!
//! # Caveats
//! - The protocol leaves no room for a salt or a slow hash. Whoever has the file can guess weak passwords quickly.

use std::collections::BTreeMap;

use sha1::Sha1;
use sha2::{Digest, Sha256};
use z4_types::unhex;

/// How a client proves that it knows its password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Native,
    CachingSha2,
}

impl Method {
    pub(crate) fn named(name: &str) -> Option<Self> {
        [Self::Native, Self::CachingSha2].into_iter().find(|method| method.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Native => "mysql_native_password",
            Self::CachingSha2 => "caching_sha2_password",
        }
    }

    pub(crate) fn hash(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Native => Sha1::digest(bytes).to_vec(),
            Self::CachingSha2 => Sha256::digest(bytes).to_vec(),
        }
    }

    /// Puts the mask on `bytes`, or takes it off.
    pub(crate) fn mask(self, bytes: &[u8], digest: &[u8], challenge: &[u8]) -> Vec<u8> {
        let parts = match self {
            Self::Native => [challenge, digest],
            Self::CachingSha2 => [digest, challenge],
        };
        self.hash(&parts.concat()).iter().zip(bytes).map(|(mask, byte)| mask ^ byte).collect()
    }
}

/// The names of the users, and the digests of their passwords.
#[derive(Clone)]
pub struct Users(BTreeMap<String, Digests>);

#[derive(Clone, Copy, Default)]
struct Digests {
    sha1: [u8; 20],
    sha256: [u8; 32],
}

impl Users {
    /// Reads lines that `z4t sql-password` has printed. Empty lines and those that begin with `#` are ignored.
    ///
    /// # Errors
    /// A message that names the first wrong line.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut users = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let wrong =
                || format!("line {number} is not NAME:DIGEST:DIGEST; create it with `z4t sql-password NAME`");
            let (name, digests) = read_line(line).ok_or_else(wrong)?;
            if users.insert(name.to_owned(), digests).is_some() {
                return Err(format!("line {number} names the user {name} again; remove the older line"));
            }
        }
        Ok(Self(users))
    }

    /// Returns whether the proof is right. It takes as long for a user who does not exist.
    pub(crate) fn accepts(&self, user: &str, method: Method, challenge: &[u8], proof: &[u8]) -> bool {
        let known = self.0.get(user);
        let digests = known.copied().unwrap_or_default();
        let digest: &[u8] = if method == Method::Native { &digests.sha1 } else { &digests.sha256 };
        let found = method.hash(&method.mask(proof, digest, challenge));
        let difference = found.iter().zip(digest).fold(0, |bits, (a, b)| bits | (a ^ b));
        difference == 0 && known.is_some() && proof.len() == digest.len()
    }
}

fn read_line(line: &str) -> Option<(&str, Digests)> {
    let (name, digests) = line.split_once(':')?;
    let (sha1, sha256) = digests.split_once(':')?;
    Some((name, Digests { sha1: unhex(sha1)?.try_into().ok()?, sha256: unhex(sha256)?.try_into().ok()? }))
}
