//! The envelope and the fields that all objects share. Integers are big-endian.
//!
//! An envelope is a magic number, a version, a body and the CRC-32C of those. Decoding allocates no
//! more than a small multiple of its input.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, TryGetError};
use ottla_core::base::{LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicId, TopicPartition};
use ottla_log::{AbortedTxn, EpochStart};
use uuid::Uuid;

const VERSION: u16 = 1;
/// Sizes and offsets stay below this, so that sums and differences cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// Why bytes from the bucket were rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("its checksum does not match")]
    Checksum,
    #[error("it has format version {0}, which needs a newer release")]
    Version(u16),
    #[error("it ends early")]
    Truncated,
    #[error("it has an invalid {0}")]
    Invalid(&'static str),
}

impl From<TryGetError> for FormatError {
    fn from(_: TryGetError) -> Self {
        Self::Truncated
    }
}

pub(super) fn require(holds: bool, what: &'static str) -> Result<(), FormatError> {
    if holds { Ok(()) } else { Err(FormatError::Invalid(what)) }
}

pub(super) fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

pub(super) fn seal(magic: [u8; 4], body: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = magic.to_vec();
    out.put_u16(VERSION);
    body(&mut out);
    out.put_u32(checksum(&out));
    out.into()
}

/// The checksum that ends an envelope. A reference to the envelope repeats it.
pub(super) fn stored_checksum(envelope: &[u8]) -> u32 {
    envelope.last_chunk().map_or(0, |crc| u32::from_be_bytes(*crc))
}

pub(super) fn open<T>(
    magic: [u8; 4],
    bytes: &[u8],
    body: impl FnOnce(&mut &[u8]) -> Result<T, FormatError>,
) -> Result<T, FormatError> {
    let (mut rest, crc) = bytes.split_last_chunk().ok_or(FormatError::Truncated)?;
    if checksum(rest) != u32::from_be_bytes(*crc) {
        return Err(FormatError::Checksum);
    }
    require(rest.try_get_u32()?.to_be_bytes() == magic, "magic number")?;
    match rest.try_get_u16()? {
        VERSION => {}
        version => return Err(FormatError::Version(version)),
    }
    let value = body(&mut rest)?;
    require(rest.is_empty(), "length")?;
    Ok(value)
}

/// A value with a stored form of at least one byte.
pub(super) trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(from: &mut &[u8]) -> Result<Self, FormatError>;
}

/// A field that a later level has added to the end of an object. Without a value, it takes no bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Trailing<T>(pub(super) Option<T>);

impl<T: Field> Field for Trailing<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.iter().for_each(|value| value.put(out));
    }

    fn take(from: &mut &[u8]) -> Result<Self, FormatError> {
        (!from.is_empty()).then(|| T::take(from)).transpose().map(Self)
    }
}

/// Stores a struct as the listed fields, in order.
macro_rules! fields {
    ($name:ty { $($field:ident),+ $(,)? }) => {
        impl $crate::tier::codec::Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::tier::codec::Field::put(&self.$field, out);)+
            }

            fn take(from: &mut &[u8]) -> Result<Self, $crate::tier::codec::FormatError> {
                Ok(Self { $($field: $crate::tier::codec::Field::take(from)?),+ })
            }
        }
    };
}
pub(super) use fields;

macro_rules! integers {
    ($($name:ty: $put:ident, $take:ident;)+) => {$(
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                out.$put(*self);
            }

            fn take(from: &mut &[u8]) -> Result<Self, FormatError> {
                Ok(from.$take()?)
            }
        }
    )+};
}

integers! {
    u8: put_u8, try_get_u8;
    u32: put_u32, try_get_u32;
    u64: put_u64, try_get_u64;
    i32: put_i32, try_get_i32;
    i64: put_i64, try_get_i64;
}

macro_rules! newtypes {
    ($($name:ty),+) => {$(
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }

            fn take(from: &mut &[u8]) -> Result<Self, FormatError> {
                Field::take(from).map(Self)
            }
        }
    )+};
}

newtypes!(LeaderEpoch, PartitionIndex, ProducerId);

impl Field for Offset {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(from: &mut &[u8]) -> Result<Self, FormatError> {
        let offset = from.try_get_i64()?;
        require((0..i64::MAX).contains(&offset), "offset")?;
        Ok(Self(offset))
    }
}

impl Field for TopicId {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u128(self.0.as_u128());
    }

    fn take(from: &mut &[u8]) -> Result<Self, FormatError> {
        Ok(Self(Uuid::from_u128(from.try_get_u128()?)))
    }
}

impl Field for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u8((*self).into());
    }

    fn take(from: &mut &[u8]) -> Result<Self, FormatError> {
        let flag = from.try_get_u8()?;
        require(flag <= 1, "flag")?;
        Ok(flag == 1)
    }
}

impl Field for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u32(self.len() as u32);
        out.put_slice(self);
    }

    fn take(from: &mut &[u8]) -> Result<Self, FormatError> {
        let len = from.try_get_u32()? as usize;
        from.split_off(..len).map(Self::copy_from_slice).ok_or(FormatError::Truncated)
    }
}

impl Field for String {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u32(self.len() as u32);
        out.put_slice(self.as_bytes());
    }

    fn take(from: &mut &[u8]) -> Result<Self, FormatError> {
        Self::from_utf8(<Bytes as Field>::take(from)?.into())
            .map_err(|_| FormatError::Invalid("text"))
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(from: &mut &[u8]) -> Result<Self, FormatError> {
        Ok((A::take(from)?, B::take(from)?))
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u32(self.len() as u32);
        self.iter().for_each(|item| item.put(out));
    }

    /// Grows only as items are decoded, so a wrong count allocates nothing.
    fn take(from: &mut &[u8]) -> Result<Self, FormatError> {
        (0..from.try_get_u32()?).map(|_| T::take(from)).collect()
    }
}

fields!(TopicPartition { topic, partition });
fields!(EpochStart { epoch, start_offset });
fields!(AbortedTxn { producer_id, first_offset, last_offset, last_stable_offset });

/// Checks that the sizes can be added.
pub(super) fn check_sizes(mut sizes: impl Iterator<Item = u64>) -> Result<(), FormatError> {
    require(sizes.try_fold(0, u64::checked_add).is_some_and(|sum| sum < NUMBER_MAX), "size")
}

/// Checks that the ranges are not empty, and ascend without overlapping.
pub(super) fn check_ranges(
    mut ranges: impl Iterator<Item = Range<Offset>>,
) -> Result<(), FormatError> {
    let follow =
        |end, next: Range<Offset>| (end <= next.start && !next.is_empty()).then_some(next.end);
    require(ranges.try_fold(Offset::ZERO, follow).is_some(), "offset range")
}

pub(super) fn check_epochs(epochs: &[EpochStart]) -> Result<(), FormatError> {
    let rise =
        |a: &EpochStart, b: &EpochStart| a.epoch < b.epoch && a.start_offset < b.start_offset;
    require(epochs.is_sorted_by(rise), "list of leader epochs")
}
