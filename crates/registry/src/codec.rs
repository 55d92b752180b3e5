//! The parts that the encodings of the registry and of its commands are made of (`docs/FORMATS.md`, "Registry").
//!
//! Each value has exactly one encoding. Any other bytes are refused.

mod buckets;
mod command;
mod registry;
mod shard;

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{HostId, ShardKind};

use crate::host::Liveness;

/// The earlier versions were never released.
const VERSION: u8 = 6;

/// An error: these bytes are not a registry, or not a command, in a format that this version knows.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the registry cannot be read: {0}")]
pub struct Malformed(&'static str);

struct Output(Vec<u8>);

impl Output {
    fn versioned() -> Self {
        Self(vec![VERSION])
    }

    fn u8(&mut self, value: u8) {
        self.0.push(value);
    }

    fn u16(&mut self, value: u16) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    fn u32(&mut self, value: u32) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    fn u128(&mut self, value: u128) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    fn text(&mut self, text: &str) {
        self.count(text.len());
        self.0.extend_from_slice(text.as_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.0.extend_from_slice(bytes);
    }

    fn tags(&mut self, tags: &BTreeMap<String, String>) {
        self.list(tags, |out, (key, value)| {
            out.text(key);
            out.text(value);
        });
    }

    fn list<T>(&mut self, items: impl IntoIterator<Item = T>, mut item: impl FnMut(&mut Self, T)) {
        let at = self.0.len();
        self.u32(0);
        let mut count = 0;
        for each in items {
            item(self, each);
            count += 1;
        }
        self.0[at..at + 4].copy_from_slice(&Self::counted(count));
    }

    fn option<T>(&mut self, value: Option<T>, item: impl FnOnce(&mut Self, T)) {
        self.u8(u8::from(value.is_some()));
        if let Some(value) = value {
            item(self, value);
        }
    }

    fn liveness(&mut self, liveness: Liveness) {
        self.u8(match liveness {
            Liveness::Up => 1,
            Liveness::Missing => 2,
            Liveness::Lost => 3,
        });
    }

    fn count(&mut self, count: usize) {
        self.0.extend_from_slice(&Self::counted(count));
    }

    fn counted(count: usize) -> [u8; 4] {
        u32::try_from(count).expect("a registry is small").to_le_bytes()
    }
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn versioned(bytes: &'a [u8]) -> Result<Self, Malformed> {
        match bytes.split_first() {
            Some((&VERSION, rest)) => Ok(Self(rest)),
            Some((1..VERSION, _)) => Err(Malformed(
                "written by an older version whose data cannot be upgraded; use that version, or start with empty directories",
            )),
            Some(_) => Err(Malformed("written by a newer version")),
            None => Err(Malformed("no bytes")),
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, tail) = self.0.split_first_chunk::<N>().ok_or(Malformed("cut short"))?;
        self.0 = tail;
        Ok(*head)
    }

    fn u8(&mut self) -> Result<u8, Malformed> {
        let [value] = self.array()?;
        Ok(value)
    }

    fn flag(&mut self) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed("neither yes nor no")),
        }
    }

    fn u16(&mut self) -> Result<u16, Malformed> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    fn u32(&mut self) -> Result<u32, Malformed> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn u128(&mut self) -> Result<u128, Malformed> {
        Ok(u128::from_le_bytes(self.array()?))
    }

    fn bytes(&mut self) -> Result<Vec<u8>, Malformed> {
        let len = self.u32()? as usize;
        let (head, tail) = self.0.split_at_checked(len).ok_or(Malformed("cut short"))?;
        self.0 = tail;
        Ok(head.to_vec())
    }

    fn text(&mut self) -> Result<String, Malformed> {
        String::from_utf8(self.bytes()?).map_err(|_| Malformed("text is not UTF-8"))
    }

    fn host(&mut self) -> Result<HostId, Malformed> {
        self.text().map(HostId)
    }

    fn kind(&mut self) -> Result<ShardKind, Malformed> {
        ShardKind::new(&self.text()?).map_err(|_| Malformed("this is not a kind of shard"))
    }

    fn tags(&mut self) -> Result<BTreeMap<String, String>, Malformed> {
        self.map(|input| Ok((input.text()?, input.text()?)))
    }

    fn liveness(&mut self) -> Result<Liveness, Malformed> {
        match self.u8()? {
            1 => Ok(Liveness::Up),
            2 => Ok(Liveness::Missing),
            3 => Ok(Liveness::Lost),
            _ => Err(Malformed("unknown liveness of a host")),
        }
    }

    fn option<T>(
        &mut self,
        item: impl FnOnce(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Option<T>, Malformed> {
        self.flag()?.then(|| item(self)).transpose()
    }

    fn set<T: Ord>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<BTreeSet<T>, Malformed> {
        Ok(self.map(|input| Ok((item(input)?, ())))?.into_keys().collect())
    }

    fn map<K: Ord, V>(
        &mut self,
        pair: impl FnMut(&mut Self) -> Result<(K, V), Malformed>,
    ) -> Result<BTreeMap<K, V>, Malformed> {
        let pairs = self.list(pair)?;
        if pairs.windows(2).any(|pair| pair[0].0 >= pair[1].0) {
            return Err(Malformed("keys are not in order"));
        }
        Ok(pairs.into_iter().collect())
    }

    fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let count = self.u32()?;
        // The vector grows as items are read: a wrong count must not make us reserve memory.
        let mut out = Vec::new();
        for _ in 0..count {
            out.push(item(self)?);
        }
        Ok(out)
    }

    fn end(self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed("bytes left over")) }
    }
}
