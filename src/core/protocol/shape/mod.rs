//! Walks messages over their raw bytes before the codec decodes them.
//!
//! The codec reserves memory by the counts that it reads (`Vec::with_capacity`), so that eight
//! bytes could ask for gigabytes. This guard follows the shape of each message, and passes it only
//! if every count and length is backed by bytes that arrived. What it passes may still fail to
//! decode, where text is not UTF-8, but it costs no more than [`Walked::memory_bytes`].
//!
//! It also holds the limits that Kafka 4.4 introduced, here for each message as a whole: a million
//! array elements and ten thousand tagged fields.
//!
//! Stricter than the codec where that is what Kafka says: null only where a field may be null, no
//! variable-length integer beyond 32 bits, no tagged field that is longer or shorter than it says.

mod table;
#[cfg(test)]
mod tests;

use kafka_protocol::messages::ApiKey;
use table::{Field, Kind, Message};

use super::Key;
use crate::base::varint::{self, Malformed};

/// The most elements that a message's arrays may have together.
pub const MAX_ELEMENTS: usize = 1_000_000;
/// The most tagged fields that a message may have.
pub const MAX_TAGGED_FIELDS: usize = 10_000;

/// What a map takes for its first entries; see the layout of `BTreeMap`.
const MAP_NODE_BYTES: usize = 512;
/// What a map takes for each entry beyond, with half-full nodes.
const MAP_ENTRY_BYTES: usize = 96;

/// What the guard found out about a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Walked {
    /// About how much memory the decoded message takes beside the frame, which it shares.
    pub memory_bytes: usize,
    /// How far the message reaches. Whatever follows is ignored, as Kafka does.
    pub size_bytes: usize,
}

/// A message that must not reach the codec.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ShapeError {
    /// The codec has no such message.
    #[error("unknown message type for this version")]
    Unknown,
    /// It ends before it should.
    #[error("the message is truncated in {field}")]
    Truncated { field: &'static str },
    /// A length or count is below -1, or null where that is not allowed.
    #[error("{field} cannot be null or have a negative length")]
    Null { field: &'static str },
    /// A variable-length integer has more than 32 bits.
    #[error("unterminated varint in {field}")]
    Varint { field: &'static str },
    /// A tagged field does not fill the size it gave.
    #[error("tagged field {field} does not match its declared size")]
    TagSize { field: &'static str },
    /// More array elements than [`MAX_ELEMENTS`].
    #[error("more than a million array elements, at {field}")]
    Elements { field: &'static str },
    /// More tagged fields than [`MAX_TAGGED_FIELDS`].
    #[error("more than ten thousand tagged fields")]
    Tags,
}

/// Walks a request, header included.
///
/// # Errors
/// See [`ShapeError`].
pub fn check_request(key: ApiKey, version: i16, bytes: &[u8]) -> Result<Walked, ShapeError> {
    walk_request(key.into(), version, bytes)
}

pub(super) fn walk_request(key: Key, version: i16, bytes: &[u8]) -> Result<Walked, ShapeError> {
    let message = table::REQUESTS.find(key.code()).ok_or(ShapeError::Unknown)?;
    let mut walk = Walk::new(message, version, bytes)?;
    walk.take("header", 8)?;
    // The client id is never in the compact form, so that the header can be read up to it before
    // its version is understood.
    let length = i16::from_be_bytes(walk.array("client_id")?);
    walk.take_nullable("client_id", i64::from(length), true)?;
    if key.request_header_version(version) >= 2 {
        walk.tags(&[])?;
    }
    walk.message(message)
}

/// Walks a response, header included.
///
/// # Errors
/// See [`ShapeError`].
pub fn check_response(key: ApiKey, version: i16, bytes: &[u8]) -> Result<Walked, ShapeError> {
    walk_response(key.into(), version, bytes)
}

/// The same for a response of any API.
///
/// # Errors
/// See [`ShapeError`].
pub fn walk_response(key: Key, version: i16, bytes: &[u8]) -> Result<Walked, ShapeError> {
    let message = table::RESPONSES.find(key.code()).ok_or(ShapeError::Unknown)?;
    Walk::new(message, version, bytes)?.response(key, message)
}

/// The `throttle_time_ms` of a response, header included. `None` if the response has no such field
/// or is malformed before it.
#[must_use]
pub fn throttle_time_ms(key: Key, version: i16, bytes: &[u8]) -> Option<i32> {
    let message = table::RESPONSES.find(key.code())?;
    let mut walk = Walk::new(message, version, bytes).ok()?;
    walk.take("header", 4).ok()?;
    if key.response_header_version(version) >= 1 {
        walk.tags(&[]).ok()?;
    }
    let is_present = |field: &&Field| field.tag.is_none() && field.versions.contains(version);
    for field in message.fields.iter().filter(is_present) {
        if field.name == "ThrottleTimeMs" {
            return walk.array(field.name).ok().map(i32::from_be_bytes);
        }
        walk.field(field).ok()?;
    }
    None
}

/// Passes each error code in a response, header included, to `visit`, also those that are 0. The
/// response is the node's own, so [`MAX_ELEMENTS`] and [`MAX_TAGGED_FIELDS`] do not apply.
///
/// # Errors
/// See [`ShapeError`].
pub fn error_codes(
    key: Key,
    version: i16,
    bytes: &[u8],
    visit: &mut dyn FnMut(i16),
) -> Result<(), ShapeError> {
    let message = table::RESPONSES.find(key.code()).ok_or(ShapeError::Unknown)?;
    let mut walk = Walk::new(message, version, bytes)?;
    walk.visit_error = Some(visit);
    walk.response(key, message).map(drop)
}

struct Walk<'a> {
    rest: &'a [u8],
    size_bytes: usize,
    version: i16,
    flexible: bool,
    elements: usize,
    tagged_fields: usize,
    memory_bytes: usize,
    /// Set by [`error_codes`].
    visit_error: Option<&'a mut dyn FnMut(i16)>,
}

impl<'a> Walk<'a> {
    fn new(message: &Message, version: i16, bytes: &'a [u8]) -> Result<Self, ShapeError> {
        if !message.versions.contains(version) {
            return Err(ShapeError::Unknown);
        }
        Ok(Self {
            rest: bytes,
            size_bytes: bytes.len(),
            version,
            flexible: message.flexible.contains(version),
            elements: 0,
            tagged_fields: 0,
            memory_bytes: 0,
            visit_error: None,
        })
    }

    fn response(mut self, key: Key, message: &'static Message) -> Result<Walked, ShapeError> {
        self.take("header", 4)?;
        if key.response_header_version(self.version) >= 1 {
            self.tags(&[])?;
        }
        self.message(message)
    }

    fn message(mut self, message: &'static Message) -> Result<Walked, ShapeError> {
        self.fields(&message.fields)?;
        Ok(Walked {
            memory_bytes: self.memory_bytes,
            size_bytes: self.size_bytes - self.rest.len(),
        })
    }

    fn fields(&mut self, fields: &'static [Field]) -> Result<(), ShapeError> {
        for field in fields {
            if field.tag.is_none() && field.versions.contains(self.version) {
                self.field(field)?;
            }
        }
        if self.flexible { self.tags(fields) } else { Ok(()) }
    }

    fn field(&mut self, field: &'static Field) -> Result<(), ShapeError> {
        let nullable = field.nullable.contains(self.version);
        match &field.kind {
            Kind::Struct(fields) if nullable => match self.array(field.name)? {
                [0xff] => Ok(()),
                [1] => self.fields(fields),
                _ => Err(ShapeError::Null { field: field.name }),
            },
            kind => self.value(field.name, kind, nullable),
        }
    }

    fn value(
        &mut self,
        name: &'static str,
        kind: &'static Kind,
        nullable: bool,
    ) -> Result<(), ShapeError> {
        match kind {
            Kind::Fixed(2) if self.visit_error.is_some() && name.ends_with("ErrorCode") => {
                let code = i16::from_be_bytes(self.array(name)?);
                if let Some(visit) = &mut self.visit_error {
                    visit(code);
                }
                Ok(())
            }
            Kind::Fixed(bytes) => self.take(name, *bytes).map(drop),
            Kind::Text if !self.flexible => {
                let length = i16::from_be_bytes(self.array(name)?);
                self.take_nullable(name, i64::from(length), nullable)
            }
            Kind::Text | Kind::Bytes => {
                let length = self.length(name)?;
                self.take_nullable(name, length, nullable)
            }
            Kind::Struct(fields) => self.fields(fields),
            Kind::Array { element, element_memory_bytes } => {
                let length = self.length(name)?;
                if length == -1 && nullable {
                    return Ok(());
                }
                let count =
                    usize::try_from(length).map_err(|_| ShapeError::Null { field: name })?;
                self.elements(name, count, element, *element_memory_bytes)
            }
        }
    }

    fn elements(
        &mut self,
        name: &'static str,
        count: usize,
        element: &'static Kind,
        element_memory_bytes: usize,
    ) -> Result<(), ShapeError> {
        // No element takes less than a byte.
        if count > self.rest.len() {
            return Err(ShapeError::Truncated { field: name });
        }
        self.elements += count;
        if self.elements > MAX_ELEMENTS && self.visit_error.is_none() {
            return Err(ShapeError::Elements { field: name });
        }
        self.memory_bytes += count * element_memory_bytes;
        if let Kind::Fixed(bytes) = element {
            return self.take(name, count * bytes).map(drop);
        }
        (0..count).try_for_each(|_| self.value(name, element, false))
    }

    /// Tagged fields: those of `fields` that have a tag, and any that nobody knows.
    fn tags(&mut self, fields: &'static [Field]) -> Result<(), ShapeError> {
        const TAGS: &str = "tagged fields";
        let count = self.uvarint(TAGS)? as usize;
        self.tagged_fields = self.tagged_fields.saturating_add(count);
        if self.tagged_fields > MAX_TAGGED_FIELDS && self.visit_error.is_none() {
            return Err(ShapeError::Tags);
        }
        let mut unknown = 0;
        for _ in 0..count {
            let tag = self.uvarint(TAGS)?;
            let size = self.uvarint(TAGS)? as usize;
            if size > self.rest.len() {
                return Err(ShapeError::Truncated { field: TAGS });
            }
            let known = fields
                .iter()
                .find(|field| field.tag == Some(tag) && field.versions.contains(self.version));
            let Some(field) = known else {
                self.take(TAGS, size)?;
                unknown += 1;
                continue;
            };
            let end = self.rest.len() - size;
            self.field(field)?;
            if self.rest.len() != end {
                return Err(ShapeError::TagSize { field: field.name });
            }
        }
        if unknown > 0 {
            self.memory_bytes += MAP_NODE_BYTES + unknown * MAP_ENTRY_BYTES;
        }
        Ok(())
    }

    /// The length of an array or byte string, or -1 for null.
    fn length(&mut self, name: &'static str) -> Result<i64, ShapeError> {
        if self.flexible {
            Ok(i64::from(self.uvarint(name)?) - 1)
        } else {
            Ok(i64::from(i32::from_be_bytes(self.array(name)?)))
        }
    }

    fn take_nullable(
        &mut self,
        name: &'static str,
        length: i64,
        nullable: bool,
    ) -> Result<(), ShapeError> {
        if length == -1 && nullable {
            return Ok(());
        }
        let length = usize::try_from(length).map_err(|_| ShapeError::Null { field: name })?;
        self.take(name, length).map(drop)
    }

    fn uvarint(&mut self, name: &'static str) -> Result<u32, ShapeError> {
        varint::read_u32(&mut self.rest).map_err(|cause| match cause {
            Malformed::Truncated => ShapeError::Truncated { field: name },
            Malformed::TooLong => ShapeError::Varint { field: name },
        })
    }

    fn array<const N: usize>(&mut self, name: &'static str) -> Result<[u8; N], ShapeError> {
        let (array, rest) =
            self.rest.split_first_chunk::<N>().ok_or(ShapeError::Truncated { field: name })?;
        self.rest = rest;
        Ok(*array)
    }

    fn take(&mut self, name: &'static str, length: usize) -> Result<&'a [u8], ShapeError> {
        let (taken, rest) =
            self.rest.split_at_checked(length).ok_or(ShapeError::Truncated { field: name })?;
        self.rest = rest;
        Ok(taken)
    }
}
