//! Walks ASN.1 in BER, which allows indefinite lengths and strings in several parts.

use x509_parser::asn1_rs::{Any, FromBer as _, Oid};

use super::contents::StoreError;

const INTEGER: u8 = 0x02;
const OBJECT_IDENTIFIER: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;
const CONSTRUCTED: u8 = 0x20;

const MAX_CHILDREN: usize = 20_000;
/// The nesting of a string's parts. `asn1_rs` limits that of indefinite lengths.
const MAX_STRING_DEPTH: usize = 8;
const MAX_IDENTIFIER_BYTES: usize = 64;

const MALFORMED: StoreError = StoreError::Damaged("its ASN.1 structure is truncated or invalid");

#[derive(Clone, Copy)]
pub(super) struct Element<'a> {
    pub(super) tag: u8,
    /// With the tag and the length.
    pub(super) encoded: &'a [u8],
    content: &'a [u8],
}

impl<'a> Element<'a> {
    /// Reads the first element. As in Java, the bytes after it are ignored.
    pub(super) fn parse(input: &'a [u8]) -> Result<Self, StoreError> {
        let (rest, any) = Any::from_ber(input).map_err(|_| MALFORMED)?;
        Ok(Self { tag: input[0], encoded: &input[..input.len() - rest.len()], content: any.data })
    }

    pub(super) fn children(self) -> Result<Vec<Self>, StoreError> {
        if self.tag & CONSTRUCTED == 0 {
            return Err(MALFORMED);
        }
        let (mut children, mut rest) = (Vec::new(), self.content);
        while !rest.is_empty() {
            if children.len() == MAX_CHILDREN {
                return Err(StoreError::TooManyEntries);
            }
            let child = Self::parse(rest)?;
            rest = &rest[child.encoded.len()..];
            children.push(child);
        }
        Ok(children)
    }

    /// The first `N` children.
    pub(super) fn fields<const N: usize>(self) -> Result<[Self; N], StoreError> {
        self.children()?.first_chunk().copied().ok_or(MALFORMED)
    }

    /// The value in an explicit tag, or the first one in a set.
    pub(super) fn inner(self) -> Result<Self, StoreError> {
        self.fields().map(|[inner]| inner)
    }

    /// The bytes of a string, with its parts joined.
    pub(super) fn bytes(self) -> Result<Vec<u8>, StoreError> {
        let mut bytes = Vec::new();
        self.append_to(&mut bytes, MAX_STRING_DEPTH)?;
        Ok(bytes)
    }

    fn append_to(self, bytes: &mut Vec<u8>, depth: usize) -> Result<(), StoreError> {
        if self.tag & CONSTRUCTED == 0 {
            bytes.extend(self.content);
            return Ok(());
        }
        let depth = depth.checked_sub(1).ok_or(MALFORMED)?;
        self.children()?.into_iter().try_for_each(|part| part.append_to(bytes, depth))
    }

    /// An unsigned integer, saturated at `u32::MAX`.
    pub(super) fn number(self) -> Result<u32, StoreError> {
        let append = |sum: u32, byte: &u8| sum.saturating_mul(256).saturating_add((*byte).into());
        (self.tag == INTEGER).then(|| self.content.iter().fold(0, append)).ok_or(MALFORMED)
    }

    /// An object identifier in dotted form.
    pub(super) fn identifier(self) -> Result<String, StoreError> {
        let is_valid = self.tag == OBJECT_IDENTIFIER
            && self.content.len() <= MAX_IDENTIFIER_BYTES
            && self.content.last().is_some_and(|byte| *byte < 0x80);
        is_valid.then(|| Oid::new(self.content.into()).to_id_string()).ok_or(MALFORMED)
    }
}
