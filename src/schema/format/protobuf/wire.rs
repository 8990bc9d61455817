//! Protobuf's binary encoding: tags, and a reader that does not allocate.

use ottla_core::base::varint::{self, Malformed};

/// Nested messages and groups. Protobuf's runtimes have the same limit.
pub(super) const DEPTH: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("the data ends in the middle of a value")]
    Truncated,
    #[error("a varint is longer than 64 bits")]
    Varint,
    #[error("a tag has an invalid field number or wire type")]
    Tag,
    #[error("the start and end of a group do not match")]
    Group,
    #[error("messages are nested more than {DEPTH} deep")]
    TooDeep,
}

/// In the order of their codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WireType {
    Varint,
    Fixed64,
    Delimited,
    StartGroup,
    EndGroup,
    Fixed32,
}

#[derive(Debug, Clone, Copy)]
pub struct Tag {
    pub number: u32,
    pub wire_type: WireType,
}

impl Tag {
    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        varint::write(out, u64::from(self.number) << 3 | self.wire_type as u64);
    }
}

/// The bytes that are not read yet.
#[derive(Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub fn varint(&mut self) -> Result<u64, WireError> {
        varint::read(&mut self.0).map_err(|cause| match cause {
            Malformed::Truncated => WireError::Truncated,
            Malformed::TooLong => WireError::Varint,
        })
    }

    #[inline]
    pub fn tag(&mut self) -> Result<Tag, WireError> {
        let key = u32::try_from(self.varint()?).map_err(|_| WireError::Tag)?;
        let wire_type = match key & 7 {
            _ if key >> 3 == 0 => return Err(WireError::Tag),
            0 => WireType::Varint,
            1 => WireType::Fixed64,
            2 => WireType::Delimited,
            3 => WireType::StartGroup,
            4 => WireType::EndGroup,
            5 => WireType::Fixed32,
            _ => return Err(WireError::Tag),
        };
        Ok(Tag { number: key >> 3, wire_type })
    }

    #[inline]
    pub fn delimited(&mut self) -> Result<&'a [u8], WireError> {
        let length = usize::try_from(self.varint()?).map_err(|_| WireError::Truncated)?;
        self.take(length)
    }

    #[inline]
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], WireError> {
        self.0.split_off(..length).ok_or(WireError::Truncated)
    }

    /// The number and all bytes of the next field of a valid message.
    pub(super) fn field(&mut self) -> Option<(u32, &'a [u8])> {
        let start = self.0;
        let tag = self.tag().ok()?;
        self.skip(tag, 0).ok()?;
        Some((tag.number, &start[..start.len() - self.0.len()]))
    }

    /// Skips the value that follows `tag` in a message at `depth`.
    #[inline]
    pub fn skip(&mut self, tag: Tag, depth: usize) -> Result<(), WireError> {
        match tag.wire_type {
            WireType::Varint => self.varint().map(drop),
            WireType::Fixed64 => self.take(8).map(drop),
            WireType::Fixed32 => self.take(4).map(drop),
            WireType::Delimited => self.delimited().map(drop),
            WireType::StartGroup => self.skip_group(tag.number, depth + 1),
            WireType::EndGroup => Err(WireError::Group),
        }
    }

    fn skip_group(&mut self, number: u32, depth: usize) -> Result<(), WireError> {
        if depth > DEPTH {
            return Err(WireError::TooDeep);
        }
        loop {
            let tag = self.tag()?;
            if tag.wire_type == WireType::EndGroup && tag.number == number {
                return Ok(());
            }
            self.skip(tag, depth)?;
        }
    }
}

/// The nested message at `path`, which consists of pairs of a field number and an occurrence.
pub(super) fn descend<'a>(message: &'a [u8], path: &[i32]) -> Option<&'a [u8]> {
    let &[number, mut occurrence, ref rest @ ..] = path else { return Some(message) };
    let mut reader = Reader(message);
    loop {
        let tag = reader.tag().ok()?;
        if i32::try_from(tag.number) == Ok(number) {
            if occurrence == 0 {
                return descend(reader.delimited().ok()?, rest);
            }
            occurrence -= 1;
        }
        reader.skip(tag, 0).ok()?;
    }
}
