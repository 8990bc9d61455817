//! The format of a metadata backup, and its encryption.
//!
//! An object is `OTBK`, a protobuf message and the CRC-32C of both. The message has a [`Header`] and
//! a batch of metadata records. The batch is encrypted with AES-256-GCM, and the header is its
//! associated data. The checksum tells a damaged object from a wrong key.
//!
//! Up to release 0.5.0, a controller could have no key. Its backups are unencrypted, and still open.

use bytes::Bytes;
use ottla_core::config::RemoteSecret;
use ottla_metadata::{Batch, DecodeError, records::Uuid};
use prost::Message;

use super::Error;
use crate::tier::Key;

const MAGIC: [u8; 4] = *b"OTBK";
const VERSION: u32 = 1;
const KEY_MIN_BYTES: usize = 32;

/// The part of a backup that is never encrypted.
#[derive(Clone, PartialEq, Message)]
pub struct Header {
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
    /// The last entry of the metadata log that it includes.
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// The highest peer ID that the quorum has assigned.
    #[prost(uint64, tag = "4")]
    pub last_peer_id: u64,
    #[prost(uint32, tag = "5")]
    pub(crate) voters: u32,
    #[prost(int64, tag = "6")]
    pub(crate) taken_ms: i64,
    /// Describes the secrets that an unencrypted backup lacks.
    #[prost(string, repeated, tag = "7")]
    pub(crate) omitted: Vec<String>,
    /// Empty in a backup from below metadata level 5. It lacks the topics that the controller has not
    /// listed yet.
    #[prost(message, repeated, tag = "8")]
    pub(crate) manifests: Vec<Manifests>,
    /// The writers that must have an object in `tails/`, as `GENERATION-NODE`. Empty in a backup from
    /// below metadata level 7.
    #[prost(string, repeated, tag = "9")]
    pub(crate) tail_writers: Vec<String>,
}

/// The partitions of a topic that are known to have had a manifest.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Manifests {
    #[prost(message, required, tag = "1")]
    pub(crate) topic: Uuid,
    #[prost(uint64, tag = "2")]
    pub(crate) incarnation: u64,
    #[prost(int32, repeated, tag = "3")]
    pub(crate) partitions: Vec<i32>,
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
pub struct Backup {
    pub(crate) header: Header,
    pub(crate) is_encrypted: bool,
    pub batch: Batch,
}

/// The keys of `ottla.remote.encryption.key`. The first encrypts, and each decrypts.
#[derive(Clone)]
pub struct Keys {
    backups: Vec<Key>,
    copies: Vec<Key>,
}

impl Keys {
    pub fn of(setting: Option<&RemoteSecret>) -> Result<Self, Error> {
        Self::parse(setting.map_or("", RemoteSecret::expose))
    }

    pub(super) fn parse(list: &str) -> Result<Self, Error> {
        let keys = list.split(',').map(str::trim).filter(|key| !key.is_empty());
        if keys.clone().any(|key| key.len() < KEY_MIN_BYTES) {
            return Err(Error::ShortKey);
        }
        let derive = |purpose| keys.clone().map(|key| Key::derive(purpose, key)).collect();
        Ok(Self { backups: derive("metadata backup"), copies: derive("copy") })
    }

    pub const fn is_empty(&self) -> bool {
        self.backups.is_empty()
    }

    /// The keys for the copies of logs that stay local.
    pub fn for_copies(&self) -> &[Key] {
        &self.copies
    }

    /// The object for an encoded batch. Panics without a key, because no node starts so.
    pub(super) fn seal(&self, header: &Header, mut body: Vec<u8>) -> Bytes {
        let key = self.backups.first().expect("a store requires a key");
        let header = header.encode_to_vec();
        let (nonce, tag) = key.encrypt(&header, &mut body);
        body.extend(tag);
        frame(MAGIC, &Envelope { version: VERSION, header, nonce, body })
    }

    /// Verifies and decrypts the object at `key`.
    pub(super) fn open(&self, key: &str, bytes: &[u8]) -> Result<Backup, Error> {
        let (header, envelope) = open_envelope(key, bytes)?;
        let is_encrypted = !envelope.nonce.is_empty();
        let body = if is_encrypted {
            let decrypt =
                |key: &Key| key.decrypt(&envelope.header, &envelope.nonce, envelope.body.clone());
            let body = self.backups.iter().find_map(decrypt);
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

/// The object that release 0.5.0 wrote without a key.
#[cfg(test)]
pub(super) fn unencrypted(header: &Header, body: Vec<u8>) -> Bytes {
    let header = header.encode_to_vec();
    frame(MAGIC, &Envelope { version: VERSION, header, nonce: Vec::new(), body })
}

fn open_envelope(key: &str, bytes: &[u8]) -> Result<(Header, Envelope), Error> {
    let envelope: Envelope = unframe(MAGIC, key, bytes)?;
    if envelope.version != VERSION {
        return Err(Error::Newer(key.to_owned()));
    }
    Ok((Header::decode(&envelope.header[..]).map_err(|_| damaged(key))?, envelope))
}

/// The header of the object at `key`, which needs no encryption key.
pub(super) fn open_header(key: &str, bytes: &[u8]) -> Result<Header, Error> {
    Ok(open_envelope(key, bytes)?.0)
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
