//! How a client proves that it knows a token, without sending it.
//!
//! Both of MySQL's methods work alike. The server stores H(H(token)) and sends a random challenge. The client answers
//! with H(token), masked with a hash of the challenge and the stored digest. The server removes the mask and hashes
//! once more. So the token is never sent, and the table of users alone is not enough to log in.
//!
//! # Caveats
//! - The protocol leaves no room for a salt or a slow hash. So only tokens work here, and no password that somebody has
//!   chosen.

use sha1::Sha1;
use sha2::{Digest, Sha256};

/// How a client proves that it knows its password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthMethod {
    Native,
    CachingSha2,
}

impl AuthMethod {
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

    /// Returns whether `proof` answers `challenge` for the stored `digest`. The time does not tell where it is wrong.
    pub(crate) fn accepts(self, digest: &[u8], challenge: &[u8], proof: &[u8]) -> bool {
        let found = self.hash(&self.mask(proof, digest, challenge));
        let difference = found.iter().zip(digest).fold(0, |bits, (a, b)| bits | (a ^ b));
        difference == 0 && proof.len() == found.len() && digest.len() == found.len()
    }
}
