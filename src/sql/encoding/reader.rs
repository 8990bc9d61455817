//! Decodes the internal encoding. The bytes come from topics, so they are untrusted.

use ottla_core::base::varint::{self, Malformed};

use super::{VERSION, tag};
use crate::model::{Error, Result, Row, Value, limits};

/// An aggregate's snapshot wraps values that are already nested up to the limit.
const MAX_DEPTH: usize = 2 * limits::DEPTH;
/// A corrupt length must not reserve much memory at each level of nesting.
const MAX_RESERVED: usize = 1024;

/// A cursor over encoded bytes. Every error is `Fatal`.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[must_use]
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Checks and skips the version.
    pub(crate) fn versioned(bytes: &'a [u8]) -> Result<Self> {
        let mut reader = Self::new(bytes);
        match reader.byte()? {
            VERSION => Ok(reader),
            version => Err(Error::fatal(format_args!(
                "a query's state or repartition record has version {version}, and this server \
                 reads only version {VERSION}; upgrade the server"
            ))),
        }
    }

    /// The bytes that have not been read.
    #[must_use]
    pub(crate) const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Fails if bytes remain.
    pub(crate) fn finish(self) -> Result<()> {
        if self.rest.is_empty() { Ok(()) } else { Err(corrupt("it has trailing bytes")) }
    }

    pub(crate) fn byte(&mut self) -> Result<u8> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn ordered(&mut self) -> Result<i64> {
        self.array().map(|bytes| i64::from_be_bytes(bytes) ^ i64::MIN)
    }

    pub(crate) fn signed(&mut self) -> Result<i64> {
        self.unsigned().map(varint::unzigzag)
    }

    pub(crate) fn row(&mut self) -> Result<Row> {
        self.values(0)
    }

    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        let (bytes, rest) = self.rest.split_at_checked(length).ok_or_else(truncated)?;
        self.rest = rest;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn unsigned(&mut self) -> Result<u64> {
        varint::read(&mut self.rest).map_err(|cause| match cause {
            Malformed::Truncated => truncated(),
            Malformed::TooLong => corrupt("a varint is too long"),
        })
    }

    fn integer(&mut self) -> Result<i32> {
        i32::try_from(self.signed()?).map_err(|_| corrupt("an integer is out of range"))
    }

    /// A number of bytes or values. Each value takes at least one byte.
    fn length(&mut self) -> Result<usize> {
        let length = usize::try_from(self.unsigned()?).ok();
        length.filter(|length| *length <= self.rest.len()).ok_or_else(truncated)
    }

    fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = self.length()?;
        self.take(length)
    }

    fn values(&mut self, depth: usize) -> Result<Vec<Value>> {
        let length = self.length()?;
        let mut values = Vec::with_capacity(length.min(MAX_RESERVED));
        for _ in 0..length {
            values.push(self.value(depth)?);
        }
        Ok(values)
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        if depth > MAX_DEPTH {
            return Err(corrupt("a value is nested too deeply"));
        }
        Ok(match self.byte()? {
            tag::NULL => Value::Null,
            tag::FALSE => Value::Boolean(false),
            tag::TRUE => Value::Boolean(true),
            tag::INTEGER => Value::Integer(self.integer()?),
            tag::BIGINT => Value::Bigint(self.signed()?),
            tag::DOUBLE => Value::Double(f64::from_be_bytes(self.array()?)),
            tag::DECIMAL => {
                let scale = self.byte()?;
                let zigzag = u128::from(self.unsigned()?) | (u128::from(self.unsigned()?) << 64);
                let unscaled = (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed();
                Value::Decimal { unscaled, scale }
            }
            tag::STRING => {
                str::from_utf8(self.bytes()?).map_err(|_| corrupt("a string is not UTF-8"))?.into()
            }
            tag::BYTES => Value::Bytes(self.bytes()?.into()),
            tag::DATE => Value::Date(self.integer()?),
            tag::TIME => Value::Time(self.integer()?),
            tag::TIMESTAMP => Value::Timestamp(self.signed()?),
            tag::ARRAY => Value::Array(self.values(depth + 1)?),
            tag::MAP => {
                let entries = (0..self.length()?)
                    .map(|_| Ok((self.value(depth + 1)?, self.value(depth + 1)?)));
                Value::Map(entries.collect::<Result<_>>()?)
            }
            tag::STRUCT => Value::Struct(self.values(depth + 1)?),
            _ => return Err(corrupt("a value has an unknown tag")),
        })
    }
}

fn truncated() -> Error {
    corrupt("it is truncated")
}

#[cold]
pub(super) fn corrupt(cause: &str) -> Error {
    Error::fatal(format_args!(
        "cannot decode a query's state or repartition record, because {cause}; \
         terminate the query and create it again"
    ))
}
