//! Variable-length integers, with seven bits in each byte and the lowest bits first.
//!
//! Kafka's protocol and records, Avro, Protobuf and MySQL's JSON all use them. A signed number is
//! zigzag-encoded first, so that a small negative one is short too.

use bytes::{Buf, BufMut};

/// The longest encoding of 32 bits.
pub const MAX_32_BYTES: usize = 5;
/// The longest encoding of 64 bits.
pub const MAX_64_BYTES: usize = 10;

/// Why the bytes do not start with a varint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    #[error("a varint is truncated")]
    Truncated,
    #[error("a varint has more bits than its type")]
    TooLong,
}

/// Returns the number and its length in bytes, or `None` if it does not end within `max_bytes`.
/// Bits beyond the 64th are dropped.
#[inline]
pub fn decode<E>(
    max_bytes: usize,
    mut next_byte: impl FnMut() -> Result<u8, E>,
) -> Result<Option<(u64, usize)>, E> {
    let mut number = 0;
    for index in 0..max_bytes.min(MAX_64_BYTES) {
        let byte = next_byte()?;
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            return Ok(Some((number, index + 1)));
        }
    }
    Ok(None)
}

/// Returns the number at the start of `bytes` and its length, as [`decode`] does.
#[inline]
fn peek(bytes: &[u8]) -> Result<(u64, usize), Malformed> {
    if let [byte @ ..0x80, ..] = *bytes {
        return Ok((byte.into(), 1));
    }
    let mut bytes = bytes.iter();
    decode(MAX_64_BYTES, || bytes.next().copied().ok_or(Malformed::Truncated))?
        .ok_or(Malformed::TooLong)
}

/// Returns a field of a Kafka record and its length. It tolerates bits beyond the 64th, because
/// stored batches may have them.
#[inline]
#[must_use]
pub fn peek_long(bytes: &[u8]) -> Option<(i64, usize)> {
    peek(bytes).ok().map(|(number, length)| (unzigzag(number), length))
}

/// Removes an unsigned number from the start of `rest`.
#[inline]
pub fn read(rest: &mut &[u8]) -> Result<u64, Malformed> {
    let (number, length) = peek(rest)?;
    // The last possible byte holds only the 64th bit.
    if length == MAX_64_BYTES && rest[length - 1] > 1 {
        return Err(Malformed::TooLong);
    }
    *rest = &rest[length..];
    Ok(number)
}

/// Removes a signed number from the start of `rest`.
#[inline]
pub fn read_long(rest: &mut &[u8]) -> Result<i64, Malformed> {
    read(rest).map(unzigzag)
}

/// Removes a length, a count or a tag of Kafka's flexible versions from the start of `rest`.
#[inline]
pub fn read_u32(rest: &mut (impl Buf + ?Sized)) -> Result<u32, Malformed> {
    let decoded = decode(MAX_32_BYTES, || rest.try_get_u8().map_err(|_| Malformed::Truncated))?;
    decoded.and_then(|(number, _)| number.try_into().ok()).ok_or(Malformed::TooLong)
}

/// Appends an unsigned number.
#[inline]
pub fn write(out: &mut (impl BufMut + ?Sized), mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

/// Appends a signed number: a field of a Kafka record, Avro's `long` or Protobuf's `sint64`.
#[inline]
pub fn write_long(out: &mut Vec<u8>, number: i64) {
    write(out, zigzag(number));
}

/// Appends bytes after their signed length, as Kafka's records and Avro do.
#[inline]
pub fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_long(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

/// The number of bytes that [`write_long`] appends.
#[inline]
#[must_use]
pub const fn long_size(number: i64) -> usize {
    let bits = 64 - (zigzag(number) | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}

#[inline]
const fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

/// The number that a zigzag encoding stands for.
#[inline]
#[must_use]
pub const fn unzigzag(encoded: u64) -> i64 {
    (encoded >> 1).cast_signed() ^ -(encoded & 1).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_varint_takes_the_bytes_it_says() {
        for value in [0, -1, 63, 64, -64, -65, 8191, 8192, i64::MAX, i64::MIN] {
            let mut out = Vec::new();
            write_long(&mut out, value);
            assert_eq!(long_size(value), out.len(), "{value}");
            assert_eq!(peek_long(&out), Some((value, out.len())));
            let mut rest = &out[..];
            assert_eq!((read_long(&mut rest), rest.len()), (Ok(value), 0));
        }
    }

    #[test]
    fn bits_beyond_the_type_are_rejected_except_in_records() {
        let ending_in = |length: usize, last: u8| [vec![0xff; length - 1], vec![last]].concat();
        assert_eq!(read_u32(&mut &ending_in(5, 0x0f)[..]), Ok(u32::MAX));
        assert_eq!(read_u32(&mut &ending_in(5, 0x10)[..]), Err(Malformed::TooLong));
        assert_eq!(read_u32(&mut &ending_in(6, 0)[..]), Err(Malformed::TooLong));
        assert_eq!(read_u32(&mut &[0x80][..]), Err(Malformed::Truncated));
        assert_eq!(read(&mut &ending_in(10, 1)[..]), Ok(u64::MAX));
        assert_eq!(read(&mut &ending_in(10, 3)[..]), Err(Malformed::TooLong));
        assert_eq!(read(&mut &ending_in(11, 0)[..]), Err(Malformed::TooLong));
        assert_eq!(read(&mut &[0xff; 9][..]), Err(Malformed::Truncated));
        assert_eq!(peek_long(&ending_in(10, 3)), Some((i64::MIN, 10)));
    }
}
