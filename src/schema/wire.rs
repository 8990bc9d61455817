//! Confluent's wire format for keys and values: a zero byte, the schema ID and the payload.

const MAGIC: u8 = 0;

/// Bytes that do not start with a schema ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it does not start with a zero byte and a schema ID; use a Schema Registry serializer")]
pub struct NoSchemaId;

/// Returns the schema ID and the payload.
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
