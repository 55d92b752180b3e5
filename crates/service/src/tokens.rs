//! Makes tokens, and computes what is stored of tokens and passwords (ADR-0031).
//!
//! A token has 256 random bits, so a fast hash is enough to protect it, and a login takes a microsecond. A password
//! that somebody has chosen needs a slow one. Its result is used as a token, so that the slow part is done only once.

use std::num::NonZeroU32;

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use ring::pbkdf2;
use ring::rand::{SystemRandom, generate};
use z4_access::{PasswordHash, StoredToken};
use z4_types::{Millis, hex};

/// What every token begins with, so that people and scanners can recognize one.
const PREFIX: &str = "z4token_";
/// OWASP's advice for PBKDF2-HMAC-SHA256. It takes a tenth of a second or two.
const ITERATIONS: u32 = 600_000;

/// SHA-256(SHA-256(token)), by which a token is found.
pub(crate) type TokenDigest = [u8; 32];

/// Returns a new token, and what is stored of it.
pub(crate) fn new_token(now: Millis) -> (String, StoredToken) {
    let token = format!("{PREFIX}{}", hex(&random::<32>()));
    let stored = stored(&token, now);
    (token, stored)
}

/// Returns what is stored of a password. This is slow.
pub(crate) fn new_password(password: &str, now: Millis) -> PasswordHash {
    let salt = random::<16>().to_vec();
    PasswordHash {
        token: stored(&token_of_password(password, &salt, ITERATIONS), now),
        salt,
        iterations: ITERATIONS,
    }
}

/// Returns the token that a password stands for. This is slow.
pub(crate) fn token_of_password(password: &str, salt: &[u8], iterations: u32) -> String {
    let (mut bits, iterations) = ([0; 32], NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN));
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, password.as_bytes(), &mut bits);
    format!("{PREFIX}{}", hex(&bits))
}

/// Returns whether `text` begins like a token.
pub(crate) fn is_token(text: &str) -> bool {
    text.starts_with(PREFIX)
}

pub(crate) fn digest_of(token: &[u8]) -> TokenDigest {
    digest(&SHA256, digest(&SHA256, token).as_ref()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn stored(token: &str, created_at: Millis) -> StoredToken {
    let sha1 = |bytes: &[u8]| digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref().to_vec();
    let token = token.as_bytes();
    StoredToken {
        sha256: digest_of(token).into(),
        sha1: sha1(&sha1(token)),
        created_at,
        expires_at: None,
        sealed: None,
    }
}

pub(crate) fn random<const BYTES: usize>() -> [u8; BYTES] {
    z4_env::simulation::seeded_bytes()
        .unwrap_or_else(|| generate(&SystemRandom::new()).expect("the system has random numbers").expose())
}
