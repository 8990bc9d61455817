//! The wire encoding of single fields, in the classic and the flexible format (KIP-482).

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::{
    messages::{BrokerId, GroupId, ProducerId, TopicName, TransactionalId},
    protocol::{StrBytes, VersionRange},
};
use uuid::Uuid;

use crate::base::varint;

/// The version that a message is encoded in.
#[derive(Debug, Clone, Copy)]
pub(super) struct Format {
    version: i16,
    is_flexible: bool,
}

impl Format {
    /// The key of a coordinator's record, after its type.
    pub(super) const RECORD_KEY: Self = Self { version: 0, is_flexible: false };
    /// The value of a coordinator's record, after its version.
    pub(super) const RECORD_VALUE: Self = Self { version: 0, is_flexible: true };

    pub(super) fn new(version: i16, valid: VersionRange, first_flexible: i16) -> Result<Self> {
        ensure!((valid.min..=valid.max).contains(&version), "version {version} is not in {valid}");
        Ok(Self { version, is_flexible: version >= first_flexible })
    }
}

/// The versions that have a field, and how they encode it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Layout {
    first: i16,
    last: i16,
    first_nullable: i16,
    tag: Option<u32>,
    is_ignorable: bool,
}

/// A field of the versions `first..=last`.
pub(super) const fn versions(first: i16, last: i16) -> Layout {
    Layout { first, last, first_nullable: first, tag: None, is_ignorable: false }
}

impl Layout {
    /// The field is an `Option`, but earlier versions do not allow null.
    pub(super) const fn nullable_from(self, first_nullable: i16) -> Self {
        Self { first_nullable, ..self }
    }

    pub(super) const fn tag(self, tag: u32) -> Self {
        Self { tag: Some(tag), ..self }
    }

    /// A version that lacks the field omits it even if it is set.
    pub(super) const fn ignorable(self) -> Self {
        Self { is_ignorable: true, ..self }
    }

    const fn is_in(self, format: Format) -> bool {
        self.first <= format.version && format.version <= self.last
    }

    /// Whether the field is in this version and has `tag`. `None` selects untagged fields.
    pub(super) fn is_at(self, format: Format, tag: Option<u32>) -> bool {
        self.is_in(format) && self.tag == tag
    }

    pub(super) fn read<T: Value>(self, name: &str, buf: &mut dyn Buf, format: Format) -> Result<T> {
        let value = T::read(buf, format).with_context(|| format!("cannot read {name}"))?;
        self.check_null(name, &value, format)?;
        Ok(value)
    }

    fn check_null(self, name: &str, value: &impl Value, format: Format) -> Result<()> {
        let is_allowed = !value.is_null() || format.version >= self.first_nullable;
        ensure!(is_allowed, "{name} cannot be null in version {}", format.version);
        Ok(())
    }
}

/// Writes the fields of one struct, and then its tagged fields in the order of their tags.
pub(super) struct StructWriter<'a> {
    out: &'a mut dyn BufMut,
    format: Format,
    tagged: BTreeMap<u32, Bytes>,
}

impl<'a> StructWriter<'a> {
    pub(super) fn new(out: &'a mut dyn BufMut, format: Format) -> Self {
        Self { out, format, tagged: BTreeMap::new() }
    }

    pub(super) fn field<T: Value + PartialEq>(
        &mut self,
        name: &str,
        layout: Layout,
        value: &T,
        default: &T,
    ) -> Result<()> {
        if !layout.is_in(self.format) {
            let version = self.format.version;
            ensure!(layout.is_ignorable || value == default, "version {version} has no {name}");
            return Ok(());
        }
        layout.check_null(name, value, self.format)?;
        let Some(tag) = layout.tag else { return value.write(self.out, self.format) };
        if value != default {
            let mut bytes = Vec::new();
            value.write(&mut bytes, self.format)?;
            self.tagged.insert(tag, bytes.into());
        }
        Ok(())
    }

    pub(super) fn finish(mut self, unknown: &BTreeMap<i32, Bytes>) -> Result<()> {
        if !self.format.is_flexible {
            return Ok(());
        }
        for (tag, bytes) in unknown {
            self.tagged.entry(tag.cast_unsigned()).or_insert_with(|| bytes.clone());
        }
        varint::write(self.out, self.tagged.len().try_into()?);
        for (tag, bytes) in self.tagged {
            varint::write(self.out, tag.into());
            varint::write(self.out, bytes.len().try_into()?);
            self.out.put_slice(&bytes);
        }
        Ok(())
    }
}

/// Passes each tagged field at the end of a struct to `accept`.
pub(super) fn read_tags(
    buf: &mut dyn Buf,
    format: Format,
    accept: &mut dyn FnMut(u32, Bytes) -> Result<()>,
) -> Result<()> {
    let count = if format.is_flexible { varint::read_u32(buf)? } else { 0 };
    for _ in 0..count {
        let (tag, size) = (varint::read_u32(buf)?, varint::read_u32(buf)? as usize);
        ensure!(size <= buf.remaining(), "tagged field {tag} is truncated");
        accept(tag, buf.copy_to_bytes(size))?;
    }
    Ok(())
}

/// A type that a field can have.
pub(super) trait Value: Sized {
    fn write(&self, out: &mut dyn BufMut, format: Format) -> Result<()>;

    fn read(buf: &mut dyn Buf, format: Format) -> Result<Self>;

    fn is_null(&self) -> bool {
        false
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Value for $integer {
            fn write(&self, out: &mut dyn BufMut, _: Format) -> Result<()> {
                out.put_slice(&self.to_be_bytes());
                Ok(())
            }

            fn read(buf: &mut dyn Buf, _: Format) -> Result<Self> {
                let mut bytes = [0; size_of::<Self>()];
                buf.try_copy_to_slice(&mut bytes)?;
                Ok(Self::from_be_bytes(bytes))
            }
        }
    )*};
}

integers!(i8, i16, u16, i32, i64);

macro_rules! newtypes {
    ($($newtype:ty),*) => {$(
        impl Value for $newtype {
            fn write(&self, out: &mut dyn BufMut, format: Format) -> Result<()> {
                self.0.write(out, format)
            }

            fn read(buf: &mut dyn Buf, format: Format) -> Result<Self> {
                Value::read(buf, format).map(Self)
            }
        }
    )*};
}

newtypes!(BrokerId, GroupId, ProducerId, TopicName, TransactionalId);

macro_rules! nullable_names {
    ($($name:ident),*) => {$(
        impl Value for Option<$name> {
            fn write(&self, out: &mut dyn BufMut, format: Format) -> Result<()> {
                write_sequence(self.as_ref().map(|name| &name.0), out, format)
            }

            fn read(buf: &mut dyn Buf, format: Format) -> Result<Self> {
                Ok(read_sequence(buf, format)?.map($name))
            }

            fn is_null(&self) -> bool {
                self.is_none()
            }
        }
    )*};
}

nullable_names!(GroupId, TopicName);

/// A struct of a message.
pub(super) trait Structure: Value {}

/// A nullable struct follows one byte, which is negative for null.
impl<T: Structure> Value for Option<T> {
    fn write(&self, out: &mut dyn BufMut, format: Format) -> Result<()> {
        out.put_i8(if self.is_some() { 1 } else { -1 });
        self.as_ref().map_or(Ok(()), |value| value.write(out, format))
    }

    fn read(buf: &mut dyn Buf, format: Format) -> Result<Self> {
        (buf.try_get_i8()? >= 0).then(|| T::read(buf, format)).transpose()
    }

    fn is_null(&self) -> bool {
        self.is_none()
    }
}

impl Value for bool {
    fn write(&self, out: &mut dyn BufMut, format: Format) -> Result<()> {
        i8::from(*self).write(out, format)
    }

    fn read(buf: &mut dyn Buf, format: Format) -> Result<Self> {
        Ok(i8::read(buf, format)? != 0)
    }
}

impl Value for Uuid {
    fn write(&self, out: &mut dyn BufMut, _: Format) -> Result<()> {
        out.put_slice(self.as_bytes());
        Ok(())
    }

    fn read(buf: &mut dyn Buf, _: Format) -> Result<Self> {
        Ok(Self::from_u128(buf.try_get_u128()?))
    }
}

/// A string, bytes or an array: a length, which is -1 for null, followed by that many items.
trait Sequence: Sized {
    /// Whether the classic format has a 16-bit length instead of a 32-bit one.
    const IS_SHORT: bool;

    fn length(&self) -> usize;

    fn write_items(&self, out: &mut dyn BufMut, format: Format) -> Result<()>;

    /// `length` is at most the number of bytes in `buf`.
    fn read_items(buf: &mut dyn Buf, length: usize, format: Format) -> Result<Self>;
}

impl Sequence for StrBytes {
    const IS_SHORT: bool = true;

    fn length(&self) -> usize {
        self.len()
    }

    fn write_items(&self, out: &mut dyn BufMut, _: Format) -> Result<()> {
        out.put_slice(self.as_bytes());
        Ok(())
    }

    fn read_items(buf: &mut dyn Buf, length: usize, _: Format) -> Result<Self> {
        Ok(Self::from_utf8(buf.copy_to_bytes(length))?)
    }
}

impl Sequence for Bytes {
    const IS_SHORT: bool = false;

    fn length(&self) -> usize {
        self.len()
    }

    fn write_items(&self, out: &mut dyn BufMut, _: Format) -> Result<()> {
        out.put_slice(self);
        Ok(())
    }

    fn read_items(buf: &mut dyn Buf, length: usize, _: Format) -> Result<Self> {
        Ok(buf.copy_to_bytes(length))
    }
}

impl<T: Value> Sequence for Vec<T> {
    const IS_SHORT: bool = false;

    fn length(&self) -> usize {
        self.len()
    }

    fn write_items(&self, out: &mut dyn BufMut, format: Format) -> Result<()> {
        self.iter().try_for_each(|item| item.write(out, format))
    }

    fn read_items(buf: &mut dyn Buf, length: usize, format: Format) -> Result<Self> {
        // The exact capacity, which the shape guard has accounted for.
        let mut items = Self::with_capacity(length);
        for _ in 0..length {
            items.push(T::read(buf, format)?);
        }
        Ok(items)
    }
}

fn write_sequence<S: Sequence>(
    sequence: Option<&S>,
    out: &mut dyn BufMut,
    format: Format,
) -> Result<()> {
    let length = sequence.map_or(Ok(-1), |sequence| i64::try_from(sequence.length()))?;
    if format.is_flexible {
        varint::write(out, (length + 1).try_into()?);
    } else if S::IS_SHORT {
        out.put_i16(length.try_into().context("a string is too long for this version")?);
    } else {
        out.put_i32(length.try_into()?);
    }
    sequence.map_or(Ok(()), |sequence| sequence.write_items(out, format))
}

fn read_sequence<S: Sequence>(buf: &mut dyn Buf, format: Format) -> Result<Option<S>> {
    let length = if format.is_flexible {
        i64::from(varint::read_u32(buf)?) - 1
    } else if S::IS_SHORT {
        buf.try_get_i16()?.into()
    } else {
        buf.try_get_i32()?.into()
    };
    match usize::try_from(length) {
        Ok(length) if length <= buf.remaining() => S::read_items(buf, length, format).map(Some),
        _ if length == -1 => Ok(None),
        _ => bail!("invalid length {length} with {} bytes left", buf.remaining()),
    }
}

macro_rules! sequences {
    ($([$($parameter:tt)*] $sequence:ty),*) => {$(
        impl<$($parameter)*> Value for $sequence {
            fn write(&self, out: &mut dyn BufMut, format: Format) -> Result<()> {
                write_sequence(Some(self), out, format)
            }

            fn read(buf: &mut dyn Buf, format: Format) -> Result<Self> {
                read_sequence(buf, format)?.context("the field cannot be null")
            }
        }

        impl<$($parameter)*> Value for Option<$sequence> {
            fn write(&self, out: &mut dyn BufMut, format: Format) -> Result<()> {
                write_sequence(self.as_ref(), out, format)
            }

            fn read(buf: &mut dyn Buf, format: Format) -> Result<Self> {
                read_sequence(buf, format)
            }

            fn is_null(&self) -> bool {
                self.is_none()
            }
        }
    )*};
}

sequences!([] StrBytes, [] Bytes, [T: Value] Vec<T>);

/// Encodes the key or value of a coordinator's record after its type or version.
pub(super) fn write_record(prefix: i16, value: &impl Value, format: Format) -> Result<Bytes> {
    let mut out = prefix.to_be_bytes().to_vec();
    value.write(&mut out, format)?;
    Ok(out.into())
}

/// The inverse of [`write_record`]. The result does not keep `bytes` alive.
pub(super) fn read_record<T: Value>(prefix: i16, mut bytes: &[u8], format: Format) -> Result<T> {
    let found = bytes.try_get_i16()?;
    ensure!(found == prefix, "the record has type or version {found} instead of {prefix}");
    T::read(&mut bytes, format)
}
