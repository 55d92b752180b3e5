//! Random numbers: a generator with a seed, and the only place that asks the operating system for randomness.

use std::io::Read;

/// A source of random numbers.
pub trait Rng: Send {
    /// Returns 64 random bits.
    fn next_u64(&mut self) -> u64;

    /// Returns a random number below `bound`. It is almost uniform: the bias is below 2^-32 if `bound` fits 32 bits.
    ///
    /// # Panics
    /// Panics if `bound` is zero.
    fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "there is no number below zero to draw");
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns true with probability `numerator / denominator`.
    fn chance(&mut self, numerator: u64, denominator: u64) -> bool {
        self.below(denominator) < numerator
    }
}

/// SplitMix64: small and fast, and a seed always gives the same numbers. Not for secrets.
///
/// Source: Steele, Lea, Flood, "Fast splittable pseudorandom number generators" (2014).
#[derive(Debug, Clone)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns an independent generator for one part of the program, which `stream` identifies. If one part then
    /// draws more numbers than before, all other parts still get the same ones.
    #[must_use]
    pub fn fork(&self, stream: u64) -> Self {
        let mut child = Self(self.0 ^ stream.wrapping_mul(0xD6E8_FEB8_6659_FD93));
        child.next_u64();
        child
    }
}

impl Rng for SeededRng {
    fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
}

/// Returns 16 random bytes from the operating system, for cluster ids and seeds.
///
/// # Errors
/// Fails if `/dev/urandom` cannot be read.
pub fn entropy() -> std::io::Result<[u8; 16]> {
    if let Some(seeded) = crate::simulation::seeded_bytes() {
        return Ok(seeded);
    }
    let mut bytes = [0; 16];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}
