//! The format of a metadata backup, and its encryption.
//!
//! An object is `OTBK`, a protobuf message and the CRC-32C of both. The message has a [`Header`] and
//! a batch of metadata records. With a key, the batch is encrypted with AES-256-GCM, and the header is
//! its associated data. The checksum tells a damaged object from a wrong key.
//!
//! The nonce is an HMAC of the header and the batch under a separate key, so it repeats only for the
//! same object.

use bytes::Bytes;
use prost::Message;
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf, hmac,
};

use super::Error;
use crate::{
    config::RemoteSecret,
    metadata::{Batch, DecodeError},
};

const MAGIC: [u8; 4] = *b"OTBK";
const VERSION: u32 = 1;
const KEY_MIN_BYTES: usize = 32;

/// The part of a backup that is never encrypted.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Header {
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
    /// The last entry of the metadata log that it includes.
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) term: u64,
    /// The highest peer ID that the quorum has assigned.
    #[prost(uint64, tag = "4")]
    pub(crate) last_peer_id: u64,
    #[prost(uint32, tag = "5")]
    pub(crate) voters: u32,
    #[prost(int64, tag = "6")]
    pub(crate) taken_ms: i64,
    /// Describes the secrets that it lacks because the controller had no key.
    #[prost(string, repeated, tag = "7")]
    pub(crate) omitted: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(bytes = "vec", tag = "2")]
    header: Vec<u8>,
    /// Empty unless the body is encrypted.
    #[prost(bytes = "vec", tag = "3")]
    nonce: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    body: Vec<u8>,
}

/// A backup that was read and verified.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Backup {
    pub(crate) header: Header,
    pub(crate) is_encrypted: bool,
    pub(crate) batch: Batch,
}

struct Key {
    cipher: LessSafeKey,
    nonces: hmac::Key,
}

impl Key {
    fn derive(text: &str) -> Result<Self, Error> {
        const FITS: &str = "HKDF yields 32 bytes";
        if text.len() < KEY_MIN_BYTES {
            return Err(Error::ShortKey);
        }
        let root = hkdf::Salt::new(hkdf::HKDF_SHA256, b"metadata backup").extract(text.as_bytes());
        let cipher = UnboundKey::from(root.expand(&[b"cipher"], &AES_256_GCM).expect(FITS));
        let nonces = root.expand(&[b"nonce"], hmac::HMAC_SHA256).expect(FITS).into();
        Ok(Self { cipher: LessSafeKey::new(cipher), nonces })
    }

    fn encrypt(&self, envelope: &mut Envelope) {
        let mut digest = hmac::Context::with_key(&self.nonces);
        digest.update(&(envelope.header.len() as u64).to_be_bytes());
        digest.update(&envelope.header);
        digest.update(&envelope.body);
        envelope.nonce = digest.sign().as_ref()[..NONCE_LEN].to_vec();
        let nonce = Nonce::try_assume_unique_for_key(&envelope.nonce).expect("it has that length");
        let header = Aad::from(&envelope.header);
        let sealed = self.cipher.seal_in_place_append_tag(nonce, header, &mut envelope.body);
        sealed.expect("the metadata is far below the 64 GiB limit of AES-GCM");
    }

    fn decrypt(&self, envelope: &Envelope) -> Option<Vec<u8>> {
        let nonce = Nonce::try_assume_unique_for_key(&envelope.nonce).ok()?;
        let mut body = envelope.body.clone();
        let len =
            self.cipher.open_in_place(nonce, Aad::from(&envelope.header), &mut body).ok()?.len();
        body.truncate(len);
        Some(body)
    }
}

/// The keys of `ottla.remote.encryption.key`. The first encrypts, and each decrypts.
pub(crate) struct Keys(Vec<Key>);

impl Keys {
    pub(crate) fn of(setting: Option<&RemoteSecret>) -> Result<Self, Error> {
        Self::parse(setting.map_or("", RemoteSecret::expose))
    }

    pub(super) fn parse(list: &str) -> Result<Self, Error> {
        let keys = list.split(',').map(str::trim).filter(|key| !key.is_empty());
        keys.map(Key::derive).collect::<Result<_, _>>().map(Self)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The object for an encoded batch.
    pub(super) fn seal(&self, header: &Header, body: Vec<u8>) -> Bytes {
        let header = header.encode_to_vec();
        let mut envelope = Envelope { version: VERSION, header, nonce: Vec::new(), body };
        if let Some(key) = self.0.first() {
            key.encrypt(&mut envelope);
        }
        frame(MAGIC, &envelope)
    }

    /// Verifies and decrypts the object at `key`.
    pub(super) fn open(&self, key: &str, bytes: &[u8]) -> Result<Backup, Error> {
        let envelope: Envelope = unframe(MAGIC, key, bytes)?;
        if envelope.version != VERSION {
            return Err(Error::Newer(key.to_owned()));
        }
        let header = Header::decode(&envelope.header[..]).map_err(|_| damaged(key))?;
        let is_encrypted = !envelope.nonce.is_empty();
        let body = if is_encrypted {
            let body = self.0.iter().find_map(|key| key.decrypt(&envelope));
            body.ok_or_else(|| Error::WrongKey(key.to_owned()))?
        } else {
            envelope.body
        };
        let batch = Batch::decode(&body).map_err(|error| match error {
            DecodeError::Malformed(_) => damaged(key),
            _ => Error::Newer(key.to_owned()),
        })?;
        Ok(Backup { header, is_encrypted, batch })
    }
}

pub(super) fn frame(magic: [u8; 4], message: &impl Message) -> Bytes {
    let mut bytes = Vec::with_capacity(message.encoded_len() + 8);
    bytes.extend(magic);
    message.encode(&mut bytes).expect("a vector grows");
    bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
    bytes.into()
}

pub(super) fn unframe<M: Message + Default>(
    magic: [u8; 4],
    key: &str,
    bytes: &[u8],
) -> Result<M, Error> {
    let is_intact = |(rest, crc): &(&[u8], &[u8; 4])| crc32c::crc32c(rest).to_be_bytes() == **crc;
    let message =
        bytes.split_last_chunk().filter(is_intact).and_then(|it| it.0.strip_prefix(&magic));
    message.and_then(|message| M::decode(message).ok()).ok_or_else(|| damaged(key))
}

fn damaged(key: &str) -> Error {
    Error::Damaged(format!("the object '{key}' is damaged"))
}
