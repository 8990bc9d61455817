//! Completes the EC keys that Java writes. They omit the public key, which ring requires.

use rustls::pki_types::PrivateKeyDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::ber::{Element, SEQUENCE};

const VERSION_1: &[u8] = &[0x02, 1, 1];
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const PUBLIC_KEY_FIELD: u8 = 0xa1;

/// Builds an `ECPrivateKey` (RFC 5915) with the certificate's public key. ring rejects the result
/// if the two keys are not a pair.
pub(super) fn with_public_key(
    key: &PrivateKeyDer<'_>,
    certificate: &[u8],
) -> Option<PrivateKeyDer<'static>> {
    let mut sec1 = key.secret_der().to_vec();
    if let PrivateKeyDer::Pkcs8(_) = key {
        let [_version, _algorithm, inner] = Element::parse(&sec1).and_then(Element::fields).ok()?;
        sec1 = inner.bytes().ok()?;
    }
    let [_version, scalar] = Element::parse(&sec1).and_then(Element::fields).ok()?;
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let point = &certificate.public_key().subject_public_key.data[..];

    // The scalar must be as long as one of the point's two coordinates.
    let digits: Vec<_> = scalar.bytes().ok()?.into_iter().skip_while(|byte| *byte == 0).collect();
    let padding = vec![0; (point.len() / 2).checked_sub(digits.len())?];
    let private = encode(OCTET_STRING, &[&padding, &digits])?;
    let public = encode(PUBLIC_KEY_FIELD, &[&encode(BIT_STRING, &[&[0], point])?])?;
    Some(PrivateKeyDer::Sec1(encode(SEQUENCE, &[VERSION_1, &private, &public])?.into()))
}

/// Encodes an element of at most 255 bytes.
fn encode(tag: u8, parts: &[&[u8]]) -> Option<Vec<u8>> {
    let content = parts.concat();
    let length = u8::try_from(content.len()).ok()?;
    let header = if length < 0x80 { vec![tag, length] } else { vec![tag, 0x81, length] };
    Some([header, content].concat())
}
