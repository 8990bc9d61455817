//! A reader of Protobuf's binary encoding that does not allocate.

/// Nested messages and groups. Protobuf's runtimes have the same limit.
pub(super) const DEPTH: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum WireError {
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WireType {
    Varint,
    Fixed64,
    Delimited,
    StartGroup,
    EndGroup,
    Fixed32,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Tag {
    pub(super) number: u32,
    pub(super) wire_type: WireType,
}

/// The bytes that are not read yet.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub(super) fn varint(&mut self) -> Result<u64, WireError> {
        let mut value = 0;
        for (index, &byte) in self.0.iter().enumerate() {
            if index == 9 && byte > 1 {
                return Err(WireError::Varint);
            }
            value |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                self.0 = &self.0[index + 1..];
                return Ok(value);
            }
        }
        Err(WireError::Truncated)
    }

    #[inline]
    pub(super) fn tag(&mut self) -> Result<Tag, WireError> {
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
    pub(super) fn delimited(&mut self) -> Result<&'a [u8], WireError> {
        let length = usize::try_from(self.varint()?).map_err(|_| WireError::Truncated)?;
        self.take(length)
    }

    #[inline]
    fn take(&mut self, length: usize) -> Result<&'a [u8], WireError> {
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
    pub(super) fn skip(&mut self, tag: Tag, depth: usize) -> Result<(), WireError> {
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
