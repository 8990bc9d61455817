//! Encryption with a key of `ottla.remote.encryption.key`, for metadata backups and for copies.
//!
//! The cipher is AES-256-GCM. The nonce is an HMAC of the associated data and the plaintext under a
//! separate key, so it repeats only for the same message.

use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf, hmac,
};

pub(super) const NONCE_BYTES: usize = NONCE_LEN;

/// A key for one purpose.
#[derive(Debug, Clone)]
pub struct Key {
    cipher: LessSafeKey,
    nonces: hmac::Key,
    id: u64,
}

impl Key {
    pub(crate) fn derive(purpose: &str, text: &str) -> Self {
        const FITS: &str = "HKDF yields 32 bytes";
        let root = hkdf::Salt::new(hkdf::HKDF_SHA256, purpose.as_bytes()).extract(text.as_bytes());
        let cipher = UnboundKey::from(root.expand(&[b"cipher"], &AES_256_GCM).expect(FITS));
        let nonces = root.expand(&[b"nonce"], hmac::HMAC_SHA256).expect(FITS).into();
        // No message is this short, so the ID is not part of a nonce.
        let digest = hmac::sign(&nonces, b"id");
        let id = u64::from_be_bytes(*digest.as_ref().first_chunk().expect(FITS)).max(1);
        Self { cipher: LessSafeKey::new(cipher), nonces, id }
    }

    /// Names the key in a manifest. It is never 0.
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// Encrypts `body` in place, and returns the nonce and the tag.
    pub(crate) fn encrypt(&self, associated: &[u8], body: &mut [u8]) -> (Vec<u8>, Vec<u8>) {
        let mut digest = hmac::Context::with_key(&self.nonces);
        digest.update(&(associated.len() as u64).to_be_bytes());
        digest.update(associated);
        digest.update(body);
        let nonce = digest.sign().as_ref()[..NONCE_BYTES].to_vec();
        let unique = Nonce::try_assume_unique_for_key(&nonce).expect("it has that length");
        let tag = self.cipher.seal_in_place_separate_tag(unique, Aad::from(associated), body);
        (nonce, tag.expect("it is far below the 64 GiB limit of AES-GCM").as_ref().to_vec())
    }

    /// `body` is the ciphertext and its tag. `None` for another key or a changed message.
    pub(crate) fn decrypt(
        &self,
        associated: &[u8],
        nonce: &[u8],
        mut body: Vec<u8>,
    ) -> Option<Vec<u8>> {
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let len = self.cipher.open_in_place(nonce, Aad::from(associated), &mut body).ok()?.len();
        body.truncate(len);
        Some(body)
    }
}
