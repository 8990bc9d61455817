//! API keys and error codes, including those that are newer than the `kafka-protocol` crate.

use std::fmt;

use kafka_protocol::messages::ApiKey;

use super::{ResponseError, generated};

/// The response to UnregisterController for an unknown node.
pub const CONTROLLER_ID_NOT_REGISTERED: ResponseError = ResponseError::Unknown(136);

/// The key of an API that has a codec. `Debug` prints the name of the API.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Key {
    /// An API that the crate has, in at least one version.
    Codec(ApiKey),
    /// An API that the crate lacks. All its versions are flexible.
    New(generated::ApiKey),
}

impl Key {
    /// The API with this key, if it has a codec.
    #[must_use]
    pub fn from_code(code: i16) -> Option<Self> {
        let known = ApiKey::try_from(code).ok().map(Self::Codec);
        known.or_else(|| generated::ApiKey::from_code(code).map(Self::New))
    }

    /// The number on the wire.
    #[must_use]
    pub const fn code(self) -> i16 {
        match self {
            Self::Codec(key) => key as i16,
            Self::New(key) => key as i16,
        }
    }

    /// The header version of a request in `version`.
    #[must_use]
    pub fn request_header_version(self, version: i16) -> i16 {
        match self {
            Self::Codec(key) => key.request_header_version(version),
            Self::New(_) => 2,
        }
    }

    /// The header version of a response in `version`.
    #[must_use]
    pub fn response_header_version(self, version: i16) -> i16 {
        match self {
            Self::Codec(key) => key.response_header_version(version),
            Self::New(_) => 1,
        }
    }
}

impl From<ApiKey> for Key {
    fn from(key: ApiKey) -> Self {
        Self::Codec(key)
    }
}

impl PartialEq<ApiKey> for Key {
    fn eq(&self, other: &ApiKey) -> bool {
        self.code() == *other as i16
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Codec(key) => key.fmt(f),
            Self::New(key) => key.fmt(f),
        }
    }
}
