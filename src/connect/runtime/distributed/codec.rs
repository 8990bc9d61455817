//! The versioned JSON of the config topic, the status topic and the group protocol.
//!
//! A key is `ottla:` followed by JSON, which no key of Kafka Connect starts with. A value is
//! `{"version":1,"data":…}`. Readers ignore unknown fields, so adding one needs no new version.

use std::io::{Read as _, Write as _};

use bytes::Bytes;
use flate2::{Compression, read::ZlibDecoder, write::ZlibEncoder};
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

const VERSION: u32 = 1;
const KEY_PREFIX: &[u8] = b"ottla:";
const MAX_MESSAGE_BYTES: u64 = 32 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("was not written by ottla-connect")]
    Foreign,
    #[error("has format version {0}, which needs a newer ottla-connect")]
    Newer(u32),
    #[error("is malformed")]
    Malformed,
}

/// A record of an internal topic. No value is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

impl Entry {
    pub(super) fn new(key: &impl Serialize, value: &impl Serialize) -> Self {
        Self { value: Some(encode(value).into()), ..Self::tombstone(key) }
    }

    pub(super) fn tombstone(key: &impl Serialize) -> Self {
        Self { key: [KEY_PREFIX, &json(key)].concat().into(), value: None }
    }

    pub(super) fn key<K: DeserializeOwned>(&self) -> Result<K, DecodeError> {
        let key = self.key.strip_prefix(KEY_PREFIX).ok_or(DecodeError::Foreign)?;
        // A newer version explains an unknown key better than "malformed" does.
        self.value::<IgnoredAny>()?;
        serde_json::from_slice(key).map_err(|_| DecodeError::Malformed)
    }

    pub(super) fn value<V: DeserializeOwned>(&self) -> Result<Option<V>, DecodeError> {
        self.value.as_deref().map(decode).transpose()
    }
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    data: T,
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("every map has strings or numbers as keys")
}

fn encode(data: &impl Serialize) -> Vec<u8> {
    json(&Versioned { version: VERSION, data })
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    #[derive(Deserialize)]
    struct Header {
        version: u32,
    }
    let header: Header = serde_json::from_slice(bytes).map_err(|_| DecodeError::Malformed)?;
    if header.version > VERSION {
        return Err(DecodeError::Newer(header.version));
    }
    let value: Versioned<T> = serde_json::from_slice(bytes).map_err(|_| DecodeError::Malformed)?;
    Ok(value.data)
}

/// Encodes a message of the group protocol. It is compressed, because the coordinator stores every
/// member's copy of the plan in one record.
pub(super) fn pack(message: &impl Serialize) -> Bytes {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::default());
    let packed = encoder.write_all(&encode(message)).and_then(|()| encoder.finish());
    packed.expect("writing to memory cannot fail").into()
}

pub(super) fn unpack<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut plain = Vec::new();
    let read = ZlibDecoder::new(bytes).take(MAX_MESSAGE_BYTES).read_to_end(&mut plain);
    read.map_err(|_| DecodeError::Malformed)?;
    decode(&plain)
}
