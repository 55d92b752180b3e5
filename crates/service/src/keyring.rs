//! The keys that seal secrets, and how one is reached from another. `sealing.rs` explains what they are for.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::RwLock;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use z4_access::WrappedKeys;

use crate::tokens::{digest_of, random};

const WRAPPED_KEY: &str = "wrapped key";
/// The key of hosts that are not secured.
pub(crate) const OPEN_KEY: Key = Key([0; 32]);

#[derive(Clone, Copy)]
pub(crate) struct Key(pub(crate) [u8; 32]);

/// All keys that this host has had since its start, by their ids.
#[derive(Default)]
pub(crate) struct Keyring(RwLock<BTreeMap<u64, Key>>);

impl Key {
    fn id(self) -> u64 {
        u64::from_le_bytes(*digest_of(&self.0).first_chunk().expect("a digest has 32 bytes"))
    }

    fn cipher(self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &self.0).expect("the key has 32 bytes"))
    }

    /// Returns the id of the key, a nonce, and the encrypted secret with its tag.
    pub(crate) fn seal(self, purpose: &str, secret: &[u8]) -> Vec<u8> {
        let nonce = random::<NONCE_LEN>();
        let mut encrypted = secret.to_vec();
        self.cipher()
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(purpose), &mut encrypted)
            .expect("a secret is far smaller than the cipher allows");
        [&self.id().to_le_bytes()[..], &nonce, &encrypted].concat()
    }
}

impl Keyring {
    pub(crate) fn open(&self, purpose: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (id, rest) = sealed.split_first_chunk()?;
        let (nonce, encrypted) = rest.split_first_chunk()?;
        let cipher = self.0.read().get(&u64::from_le_bytes(*id))?.cipher();
        let mut bytes = encrypted.to_vec();
        let opened =
            cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(purpose), &mut bytes);
        opened.ok().map(|secret| secret.to_vec())
    }

    /// Adds the host's `own` keys, and all that can be unwrapped from there.
    pub(crate) fn learn(&self, own: &[Key], wrapped: &WrappedKeys) {
        self.0.write().extend(own.iter().chain([&OPEN_KEY]).map(|key| (key.id(), *key)));
        loop {
            let mut unknown = wrapped.iter().filter(|((id, _), _)| !self.0.read().contains_key(id));
            let next = unknown
                .find_map(|((id, _), sealed)| Some((*id, self.open(WRAPPED_KEY, sealed)?.try_into().ok()?)));
            let Some((id, key)) = next else { return };
            self.0.write().insert(id, Key(key));
        }
    }

    /// Returns what `wrapped` lacks so that each of the `own` keys opens all that are in use, and the `new` one.
    pub(crate) fn missing(&self, own: &[Key], wrapped: &WrappedKeys, new: Option<Key>) -> WrappedKeys {
        let in_use = BTreeSet::from_iter(wrapped.keys().map(|(id, _)| *id).chain(new.map(Key::id)));
        let mut missing = WrappedKeys::new();
        for (id, inner) in self.0.read().iter().filter(|(id, _)| in_use.contains(id)) {
            for outer in own.iter().filter(|outer| !wrapped.contains_key(&(*id, outer.id()))) {
                missing.insert((*id, outer.id()), outer.seal(WRAPPED_KEY, &inner.0));
            }
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a host with these secrets, and lets it wrap keys.
    fn host(own: &[Key], wrapped: &mut WrappedKeys, new: Option<Key>) -> Keyring {
        let keyring = Keyring::default();
        keyring.learn(own, wrapped);
        wrapped.extend(keyring.missing(own, wrapped, new));
        keyring
    }

    #[test]
    fn a_new_secret_opens_what_the_old_one_has_sealed_but_not_the_other_way() {
        let [old, new] = [1, 2].map(|byte| Key([byte; 32]));
        let wrapped = &mut WrappedKeys::new();
        host(&[old], wrapped, Some(old));
        let sealed = old.seal("a", b"secret");
        assert_eq!(host(&[new], wrapped, None).open("a", &sealed), None, "no host has had both");

        host(&[old, new], wrapped, None);
        let later = host(&[new], wrapped, Some(new));
        assert_eq!(later.open("a", &sealed), Some(b"secret".to_vec()));
        assert_eq!(later.open("b", &sealed), None);
        assert_eq!(host(&[old], wrapped, None).open("a", &new.seal("a", b"secret")), None);
    }

    #[test]
    fn secrets_with_the_released_sealing_can_be_opened() {
        let bytes = |text| z4_types::unhex(text).expect("is hexadecimal");
        let [old, new] = [1, 2].map(|byte| Key([byte; 32]));
        let old_under_new = "328674a5f838f698030303030303030303030303d79517ef099ff25e26dfe4d53de712f4\
            69b0eab5381e4cae472c4a05ed50cf40270abf5dae0fe154e947855d9761757e";
        let keyring = Keyring::default();
        keyring.learn(&[new], &[((old.id(), new.id()), bytes(old_under_new))].into());

        let under_old = "a0d4a0b848464348030303030303030303030303e56dff1c0ef6733a8f764905112dd4633aa89a";
        let unsecured = "2b32db6c2c0a62350303030303030303030303033b54c2c366623b626dae258c9d725d254bbc27";
        for sealed in [under_old, unsecured] {
            assert_eq!(keyring.open(crate::sealing::ACCESS_KEY, &bytes(sealed)), Some(b"key".to_vec()));
        }
    }
}
