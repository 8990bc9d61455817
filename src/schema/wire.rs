//! Confluent's wire format for keys and values.
//!
//! A schema is named by a zero byte and its ID, or by a one and its GUID. For Protobuf, the message
//! indexes follow. These bytes are either a record header or the prefix of the key or value. If
//! the header exists, there is no prefix.
//!
//! A header describes the exact bytes that it was written with. Code that encodes a key or value
//! again must not forward it: see [`Part::of_header`].

use std::{borrow::Cow, fmt};

use uuid::Uuid;

use crate::format::{Format, PayloadError, split_message_indexes};

const MAGIC: u8 = 0;
const MAGIC_GUID: u8 = 1;

/// Bytes that do not start with a schema ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it does not start with a zero byte and a schema ID; use a Schema Registry serializer")]
pub struct NoSchemaId;

/// Returns the schema ID and the payload. It knows neither headers nor GUIDs.
#[inline]
pub const fn split(bytes: &[u8]) -> Result<(i32, &[u8]), NoSchemaId> {
    match *bytes {
        [MAGIC, a, b, c, d, ref payload @ ..] => Ok((i32::from_be_bytes([a, b, c, d]), payload)),
        _ => Err(NoSchemaId),
    }
}

/// The inverse of [`split`].
#[must_use]
pub fn join(id: i32, payload: &[u8]) -> Vec<u8> {
    [&[MAGIC][..], &id.to_be_bytes(), payload].concat()
}

/// A record's key or its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Key,
    Value,
}

impl Part {
    #[must_use]
    pub const fn header_name(self) -> &'static str {
        match self {
            Self::Key => "__key_schema_id",
            Self::Value => "__value_schema_id",
        }
    }

    /// The part whose schema a header of this name selects.
    #[must_use]
    pub fn of_header(name: &[u8]) -> Option<Self> {
        [Self::Key, Self::Value].into_iter().find(|part| part.header_name().as_bytes() == name)
    }

    /// The value of the header that names this part's schema. A null header selects the prefix.
    ///
    /// Of several, the last counts, as in Confluent's .NET client. Serializers append theirs, so an
    /// earlier one is left from another record. The Python and Go clients read the first.
    #[inline]
    pub fn header<N: AsRef<[u8]>, V>(
        self,
        headers: impl IntoIterator<Item = (N, Option<V>)>,
    ) -> Option<V> {
        self.headers(headers).last()?
    }

    /// Whether clients could disagree about the schema, because several headers differ.
    #[inline]
    pub fn is_ambiguous<N: AsRef<[u8]>, V: PartialEq>(
        self,
        headers: impl IntoIterator<Item = (N, Option<V>)>,
    ) -> bool {
        let mut values = self.headers(headers);
        values.next().is_some_and(|first| values.any(|other| other != first))
    }

    #[inline]
    fn headers<N: AsRef<[u8]>, V>(
        self,
        headers: impl IntoIterator<Item = (N, V)>,
    ) -> impl Iterator<Item = V> {
        let wanted = self.header_name().as_bytes();
        headers.into_iter().filter(move |(name, _)| name.as_ref() == wanted).map(|(_, value)| value)
    }

    /// Rejects a user's header for a part that is about to be encoded with a schema.
    pub fn reject_header(
        self,
        mut names: impl Iterator<Item = impl AsRef<str>>,
    ) -> Result<(), StaleHeader> {
        if names.any(|name| name.as_ref() == self.header_name()) {
            Err(StaleHeader(self))
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key => "key",
            Self::Value => "value",
        })
    }
}

/// A header that would contradict the encoding of its key or value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the header {name} would override the schema that the {part} is encoded with; remove it",
    name = .0.header_name(),
    part = .0
)]
pub struct StaleHeader(Part);

/// How a record names a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaId {
    Id(i32),
    Guid(Uuid),
}

impl SchemaId {
    #[inline]
    fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        if let [MAGIC_GUID, rest @ ..] = bytes {
            let (guid, rest) = rest.split_first_chunk()?;
            return Some((Self::Guid(Uuid::from_bytes(*guid)), rest));
        }
        split(bytes).ok().map(|(id, rest)| (Self::Id(id), rest))
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Guid(guid) => guid.fmt(f),
        }
    }
}

/// Why a key or value names no schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error(transparent)]
    Prefix(#[from] NoSchemaId),
    #[error(
        "its schema ID header is neither a one and a GUID nor a zero and an ID; use a Schema \
         Registry serializer, or remove the header"
    )]
    Header,
}

/// A key or value with the schema that it names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a> {
    pub id: SchemaId,
    /// What follows the ID in the header, if there is one.
    header_rest: Option<&'a [u8]>,
    data: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Uses `header`, which is the result of [`Part::header`], and otherwise the prefix.
    #[inline]
    pub fn read(header: Option<&'a [u8]>, bytes: &'a [u8]) -> Result<Self, FrameError> {
        let Some(header) = header else {
            let (id, data) = SchemaId::split(bytes).ok_or(NoSchemaId)?;
            return Ok(Self { id, header_rest: None, data });
        };
        let (id, rest) = SchemaId::split(header).ok_or(FrameError::Header)?;
        Ok(Self { id, header_rest: Some(rest), data: bytes })
    }

    /// The payload for a schema of `format`. Surplus bytes in a header are an error, as they are in
    /// a payload.
    #[inline]
    pub fn payload(&self, format: Format) -> Result<Cow<'a, [u8]>, PayloadError> {
        let Some(rest) = self.header_rest else { return Ok(self.data.into()) };
        let (indexes, surplus) = match format {
            Format::Protobuf => split_message_indexes(rest).ok_or_else(|| PayloadError {
                message: "its schema ID header has no valid Protobuf message indexes".to_owned(),
            })?,
            Format::Avro | Format::Json => (&[][..], rest),
        };
        if !surplus.is_empty() {
            let count = surplus.len();
            let message = format!("its schema ID header has {count} bytes too many; remove them");
            return Err(PayloadError { message });
        }
        Ok(if indexes.is_empty() { self.data.into() } else { [indexes, self.data].concat().into() })
    }
}

/// Returns the header, and the key or value, for a valid payload of the schema `guid`.
#[must_use]
pub fn join_in_header(guid: Uuid, format: Format, payload: &[u8]) -> (Vec<u8>, &[u8]) {
    let split = (format == Format::Protobuf).then(|| split_message_indexes(payload));
    let (indexes, data) = split.flatten().unwrap_or((&[], payload));
    ([&[MAGIC_GUID][..], guid.as_bytes(), indexes].concat(), data)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GUID: Uuid = Uuid::from_u128(7);

    fn read(header: Option<&[u8]>, bytes: &[u8], format: Format) -> Option<(SchemaId, Vec<u8>)> {
        let frame = Frame::read(header, bytes).ok()?;
        Some((frame.id, frame.payload(format).ok()?.into_owned()))
    }

    #[test]
    fn either_kind_of_id_is_read_from_the_header_or_else_from_the_prefix() {
        let named = join_in_header(GUID, Format::Avro, b"").0;
        let prefixed = join(9, b"x");
        for (bytes, id) in [(named, SchemaId::Guid(GUID)), (join(3, b""), SchemaId::Id(3))] {
            let surplus = [&bytes[..], b"x"].concat();
            assert_eq!(read(None, &surplus, Format::Avro), Some((id, b"x".to_vec())));
            assert_eq!(read(Some(&bytes), &prefixed, Format::Avro), Some((id, prefixed.clone())));
            assert_eq!(read(Some(&surplus), &prefixed, Format::Avro), None);
            let truncated = &bytes[..bytes.len() - 1];
            assert_eq!(Frame::read(Some(truncated), &prefixed), Err(FrameError::Header));
            assert_eq!(Frame::read(None, truncated), Err(NoSchemaId.into()));
        }
    }

    #[test]
    fn protobuf_indexes_are_in_the_header() {
        for (payload, indexes) in [(&[0, 8, 1][..], 1), (&[4, 2, 0, 8, 1], 3), (&[0], 1)] {
            let (mut header, data) = join_in_header(GUID, Format::Protobuf, payload);
            assert_eq!((&header[17..], data), payload.split_at(indexes));
            assert_eq!(read(Some(&header[..16 + indexes]), data, Format::Protobuf), None);
            assert_eq!(read(Some(&header), data, Format::Protobuf).unwrap().1, payload);
            header.push(8);
            assert_eq!(read(Some(&header), data, Format::Protobuf), None);
        }
    }

    #[test]
    fn the_last_header_counts() {
        let (key, value) = (Part::Key.header_name(), Part::Value.header_name());
        let headers = [(value, Some(1)), (key, Some(2)), (value, Some(3)), (key, Some(2))];
        assert_eq!((Part::Key.header(headers), Part::Value.header(headers)), (Some(2), Some(3)));
        assert!(Part::Value.is_ambiguous(headers) && !Part::Key.is_ambiguous(headers));
        assert_eq!(Part::Key.header([(key, Some(1)), (key, None)]), None);
    }
}
