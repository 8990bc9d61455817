//! Encrypts and signs with keys that are derived from `ottla.connect.secret.key`.
//!
//! An encrypted value is `v1:` and the Base64 of a random nonce and the AES-256-GCM ciphertext. The
//! connector's name and the config key are its associated data. Up to release 0.5.0, a worker without
//! a key wrote `plain:` and the value's Base64, which still opens. Both are stored in the config topic.

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use ottla_core::security::{Secret, random_bytes};
use ottla_service::security::join;
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Salt},
    hmac::{self, HMAC_SHA256},
};

const ENCRYPTED: &str = "v1:";
const PLAIN: &str = "plain:";

struct Keys {
    encryption: LessSafeKey,
    signing: hmac::Key,
}

impl Keys {
    fn derive(secret: &Secret) -> Self {
        const FITS: &str = "HKDF can derive 32 bytes";
        let root = Salt::new(HKDF_SHA256, b"ottla-connect").extract(secret.expose().as_bytes());
        let encryption = UnboundKey::from(root.expand(&[b"encryption"], &AES_256_GCM).expect(FITS));
        let signing = root.expand(&[b"signing"], HMAC_SHA256).expect(FITS).into();
        Self { encryption: LessSafeKey::new(encryption), signing }
    }
}

/// The current key, and the previous one during a rotation.
pub(super) struct Keyring(Vec<Keys>);

impl Keyring {
    pub(super) fn new(current: Option<&Secret>, previous: Option<&Secret>) -> Self {
        Self(current.into_iter().chain(previous).map(Keys::derive).collect())
    }

    pub(super) fn has_key(&self) -> bool {
        !self.0.is_empty()
    }

    /// Encrypts a value. Returns `stored` if that is the same value under the current key, so that
    /// submitting a config again does not change it. `None` without a key.
    pub(super) fn seal(
        &self,
        place: [&str; 2],
        value: &str,
        stored: Option<&String>,
    ) -> Option<String> {
        let keys = self.0.first()?;
        if let Some(stored) = stored
            && decrypt(keys, place, stored)
                .is_some_and(|old| Secret::new(old) == Secret::new(value))
        {
            return Some(stored.clone());
        }
        let (nonce, mut bytes) = (random_bytes::<NONCE_LEN>(), value.as_bytes().to_vec());
        let (unique, bound) = (Nonce::assume_unique_for_key(nonce), Aad::from(join(&place)));
        (keys.encryption.seal_in_place_append_tag(unique, bound, &mut bytes))
            .expect("a config value is shorter than AES-GCM's limit");
        Some(format!("{ENCRYPTED}{}", BASE64.encode([&nonce[..], &bytes].concat())))
    }

    /// `place` is the connector and the config key.
    pub(super) fn open(&self, place: [&str; 2], sealed: &str) -> Option<String> {
        match sealed.strip_prefix(PLAIN) {
            Some(plain) => String::from_utf8(BASE64.decode(plain).ok()?).ok(),
            None => self.0.iter().find_map(|keys| decrypt(keys, place, sealed)),
        }
    }

    /// Signs a message. Its first part names its purpose.
    pub(super) fn sign(&self, parts: &[impl AsRef<[u8]>]) -> Option<String> {
        Some(BASE64.encode(hmac::sign(&self.0.first()?.signing, &join(parts))))
    }

    pub(super) fn verify(&self, parts: &[impl AsRef<[u8]>], signature: &str) -> bool {
        let (message, signature) = (join(parts), BASE64.decode(signature).unwrap_or_default());
        self.0.iter().any(|keys| hmac::verify(&keys.signing, &message, &signature).is_ok())
    }
}

fn decrypt(keys: &Keys, place: [&str; 2], sealed: &str) -> Option<String> {
    let mut bytes = BASE64.decode(sealed.strip_prefix(ENCRYPTED)?).ok()?;
    let (nonce, ciphertext) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let plain = keys.encryption.open_in_place(nonce, Aad::from(join(&place)), ciphertext).ok()?;
    str::from_utf8(plain).ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keyring(current: &str, previous: Option<&str>) -> Keyring {
        Keyring::new(Some(&Secret::new(current)), previous.map(Secret::new).as_ref())
    }

    #[test]
    fn a_value_opens_only_with_its_key_connector_and_config_key() {
        let (one, place) = (keyring("one", None), ["orders", "password"]);
        let sealed = one.seal(place, "hunter2", None).unwrap();
        assert_eq!(one.open(place, &sealed).as_deref(), Some("hunter2"));
        assert_ne!(one.seal(place, "hunter2", None).unwrap(), sealed);
        assert_eq!(one.seal(place, "hunter2", Some(&sealed)).unwrap(), sealed);
        assert_ne!(one.seal(place, "hunter3", Some(&sealed)).unwrap(), sealed);
        for other in [["other", "password"], ["orders", "url"], ["ordersp", "assword"]] {
            assert_eq!(one.open(other, &sealed), None);
        }
        assert_eq!(keyring("two", None).open(place, &sealed), None);
        assert_eq!(Keyring::new(None, None).open(place, &sealed), None);
        for damaged in ["", "v1:", "v1:AAAA", "v1:!", &sealed[..sealed.len() - 4]] {
            assert_eq!(one.open(place, damaged), None);
        }
    }

    #[test]
    fn the_previous_key_decrypts_and_verifies_but_is_never_used_again() {
        let (old, new, place) = (keyring("one", None), keyring("two", Some("one")), ["c", "k"]);
        let sealed = old.seal(place, "hunter2", None).unwrap();
        assert_eq!(new.open(place, &sealed).as_deref(), Some("hunter2"));
        assert_eq!(old.open(place, &new.seal(place, "hunter2", Some(&sealed)).unwrap()), None);
        assert!(new.verify(&["a", "b"], &old.sign(&["a", "b"]).unwrap()));
        assert!(!old.verify(&["a", "b"], &new.sign(&["a", "b"]).unwrap()));
        assert!(!old.verify(&["ab", ""], &old.sign(&["a", "b"]).unwrap()));
        assert!(!Keyring::new(None, None).verify(&["a"], ""));
    }
}
