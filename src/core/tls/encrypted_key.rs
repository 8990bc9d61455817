//! Decrypts a PKCS#8 private key.

use p12_keystore::{Pkcs12Archive, error::Error};
// Its features enable 3DES and SHA-1 in the PBES2 code that it shares with the PKCS#12 library.
use pkcs8 as _;

/// The identifiers of a PKCS#7 data container and of a PKCS#12 bag with an encrypted key.
const DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 1];
const SHROUDED_KEY_BAG: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 10, 1, 2];

const INTEGER: u8 = 0x02;
const OCTET_STRING: u8 = 0x04;
const OBJECT_IDENTIFIER: u8 = 0x06;
const SEQUENCE: u8 = 0x30;
const EXPLICIT_0: u8 = 0xa0;

pub(super) enum DecryptError {
    Password,
    UnsupportedScheme,
}

/// Decrypts an `EncryptedPrivateKeyInfo`.
///
/// Keys for Java's PEM reader usually use PBE-SHA1-3DES, which only the PKCS#12 library implements,
/// so the key is wrapped in a minimal PKCS#12 archive. That library also bounds the iteration count.
pub(super) fn decrypt(encrypted: &[u8], password: &str) -> Result<Vec<u8>, DecryptError> {
    let typed = |id, content: &[u8]| {
        der(SEQUENCE, &[der(OBJECT_IDENTIFIER, id), der(EXPLICIT_0, content)].concat())
    };
    let container = |item: &[u8]| typed(DATA, &der(OCTET_STRING, &der(SEQUENCE, item)));
    let contents = container(&container(&typed(SHROUDED_KEY_BAG, encrypted)));
    let archive = der(SEQUENCE, &[der(INTEGER, &[3]), contents].concat());
    match Pkcs12Archive::from_pkcs12(&archive, password) {
        Ok(archive) => {
            archive.keys.first().map(|bag| bag.key.as_der().to_vec()).ok_or(DecryptError::Password)
        }
        Err(Error::UnsupportedEncryptionScheme | Error::InvalidParameters) => {
            Err(DecryptError::UnsupportedScheme)
        }
        // Nothing authenticates the plaintext, so a wrong password shows as malformed data.
        Err(_) => Err(DecryptError::Password),
    }
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length = &length[length.iter().take_while(|byte| **byte == 0).count()..];
    let header = match u8::try_from(content.len()) {
        Ok(short) if short < 0x80 => vec![tag, short],
        _ => [&[tag, 0x80 | length.len() as u8], length].concat(),
    };
    [&header, content].concat()
}
