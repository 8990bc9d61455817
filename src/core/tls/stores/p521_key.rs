//! Signs handshakes with a P-521 key, which ring cannot load.

use std::sync::Arc;

use p521::ecdsa::{DerSignature, signature::Signer as _};
use rustls::{
    Error, SignatureAlgorithm, SignatureScheme,
    pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id},
    sign::{Signer, SigningKey, public_key_to_spki},
};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

/// Its `Debug` output omits the secret.
#[derive(Debug, Clone)]
struct P521Key(p521::ecdsa::SigningKey);

/// Returns `None` unless `key` is a P-521 key in PKCS#8 or SEC1.
pub(super) fn load(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let secret = p521::SecretKey::from_der(key.secret_der()).ok()?;
    Some(Arc::new(P521Key(secret.into())))
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: DerSignature = (self.0.try_sign(message))
            .map_err(|error| Error::General(format!("cannot sign with the P-521 key: {error}")))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
