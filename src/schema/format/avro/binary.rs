//! Reads Avro's binary encoding, and validates a payload without allocating.

use ottla_core::base::varint::{self, Malformed};

use super::model::{Graph, Kind, Primitive, TypeId};
use crate::format::{PayloadError, limits};

/// A payload may hold this many values, plus [`VALUES_PER_BYTE`] for each of its bytes. Nulls and
/// records occupy no bytes, so the size alone does not bound the work.
const FREE_VALUES: usize = 1_024;
const VALUES_PER_BYTE: usize = 16;

/// Why a value does not match its type. Boxed to keep the results of the readers small.
#[derive(Debug)]
pub struct Mismatch(Box<Located>);

#[derive(Debug)]
struct Located {
    problem: String,
    /// Field names, map keys and array indexes, from the innermost to the outermost.
    path: Vec<String>,
}

impl Mismatch {
    #[cold]
    pub(super) fn new(problem: impl Into<String>) -> Self {
        Self(Box::new(Located { problem: problem.into(), path: Vec::new() }))
    }

    #[cold]
    pub(super) fn within(mut self, segment: impl std::fmt::Display) -> Self {
        let segment = format!("{segment:.100}");
        self.0.path.push(segment.escape_debug().to_string().replace('~', "~0").replace('/', "~1"));
        self
    }

    /// The cause without the path, which may quote the payload.
    #[must_use]
    pub fn problem(&self) -> &str {
        &self.0.problem
    }

    pub(super) fn depth(&self) -> usize {
        self.0.path.len()
    }

    pub(super) fn too_deep() -> Self {
        Self::new(format!("the value nests more than {} levels deep", limits::DEPTH))
    }
}

impl From<Mismatch> for PayloadError {
    fn from(mismatch: Mismatch) -> Self {
        let Located { problem, mut path } = *mismatch.0;
        path.reverse();
        Self::new(format!("at /{}: {problem}", path.join("/")))
    }
}

pub(super) fn validate(graph: &Graph, payload: &[u8]) -> Result<(), Mismatch> {
    if graph.is_raw_bytes() {
        return Ok(());
    }
    let mut reader = Reader::new(payload);
    skip(graph, graph.root, &mut reader, 0)?;
    reader.finish()
}

fn skip(graph: &Graph, id: TypeId, reader: &mut Reader<'_>, depth: usize) -> Result<(), Mismatch> {
    reader.count_value(depth)?;
    match &graph[id].kind {
        Kind::Primitive(Primitive::Null) => Ok(()),
        Kind::Primitive(Primitive::Boolean) => reader.boolean().map(drop),
        Kind::Primitive(Primitive::Int) => reader.int().map(drop),
        Kind::Primitive(Primitive::Long) => reader.long().map(drop),
        Kind::Primitive(Primitive::Float) => reader.take(4).map(drop),
        Kind::Primitive(Primitive::Double) => reader.take(8).map(drop),
        Kind::Primitive(Primitive::Bytes) => reader.bytes().map(drop),
        Kind::Primitive(Primitive::String) => reader.string().map(drop),
        Kind::Fixed(size) => reader.take(*size).map(drop),
        Kind::Enum(symbols) => reader.index(symbols.symbols.len(), "enum").map(drop),
        Kind::Union(branches) => {
            let index = reader.index(branches.len(), "union")?;
            skip(graph, branches[index], reader, depth)
        }
        Kind::Record(record) => record.fields.iter().try_for_each(|(name, field)| {
            skip(graph, field.type_id, reader, depth + 1).map_err(|error| error.within(name))
        }),
        Kind::Array(item) => reader.blocks(|reader, index| {
            skip(graph, *item, reader, depth + 1).map_err(|error| error.within(index))
        }),
        Kind::Map(item) => reader.blocks(|reader, _| {
            let key = reader.string()?;
            skip(graph, *item, reader, depth + 1).map_err(|error| error.within(key))
        }),
    }
}

/// The unread part of a payload.
#[derive(Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    values_left: usize,
}

impl<'a> Reader<'a> {
    #[inline]
    #[must_use]
    pub fn new(payload: &'a [u8]) -> Self {
        Self { rest: payload, values_left: FREE_VALUES + payload.len() * VALUES_PER_BYTE }
    }

    /// Applies the limits to a value that is inside `depth` records, arrays and maps.
    pub(super) fn count_value(&mut self, depth: usize) -> Result<(), Mismatch> {
        if depth > limits::DEPTH {
            return Err(Mismatch::too_deep());
        }
        self.values_left = self.values_left.checked_sub(1).ok_or_else(too_many_values)?;
        Ok(())
    }

    #[inline]
    pub fn finish(self) -> Result<(), Mismatch> {
        match self.rest.len() {
            0 => Ok(()),
            extra => Err(Mismatch::new(format!("the value ends {extra} bytes before the payload"))),
        }
    }

    #[inline]
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], Mismatch> {
        self.rest.split_off(..length).ok_or_else(truncated)
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Mismatch> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    #[inline]
    pub fn boolean(&mut self) -> Result<bool, Mismatch> {
        match self.array()? {
            [byte @ (0 | 1)] => Ok(byte == 1),
            [byte] => Err(Mismatch::new(format!("a boolean must be 0 or 1, but is {byte}"))),
        }
    }

    #[inline]
    pub fn int(&mut self) -> Result<i64, Mismatch> {
        let before = self.rest.len();
        let number = self.long()?;
        // Java also rejects a small number that is padded beyond five bytes.
        if i32::try_from(number).is_err() || before - self.rest.len() > 5 {
            return Err(too_long(32));
        }
        Ok(number)
    }

    #[inline]
    pub fn long(&mut self) -> Result<i64, Mismatch> {
        varint::read_long(&mut self.rest).map_err(|cause| match cause {
            Malformed::Truncated => truncated(),
            Malformed::TooLong => too_long(64),
        })
    }

    /// Reads the index of one of `count` branches or symbols.
    #[inline]
    pub fn index(&mut self, count: usize, owner: &str) -> Result<usize, Mismatch> {
        let index = self.int()?;
        usize::try_from(index).ok().filter(|index| *index < count).ok_or_else(|| {
            Mismatch::new(format!("the index is {index}, but the {owner} has {count} entries"))
        })
    }

    #[inline]
    fn length(&mut self) -> Result<usize, Mismatch> {
        let length = self.long()?;
        usize::try_from(length)
            .map_err(|_| Mismatch::new(format!("the length {length} is negative")))
    }

    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8], Mismatch> {
        let length = self.length()?;
        self.take(length)
    }

    #[inline]
    pub fn string(&mut self) -> Result<&'a str, Mismatch> {
        str::from_utf8(self.bytes()?).map_err(|_| Mismatch::new("a string is not valid UTF-8"))
    }

    /// Calls `item` with the index of each item of an array or map. `item` must count a value.
    pub(super) fn blocks(
        &mut self,
        mut item: impl FnMut(&mut Self, usize) -> Result<(), Mismatch>,
    ) -> Result<(), Mismatch> {
        let (mut blocks, mut index) = (Blocks::default(), 0);
        while blocks.has_item(self)? {
            item(self, index)?;
            index += 1;
        }
        Ok(())
    }
}

/// The position in an array or a map.
#[derive(Debug, Default)]
pub struct Blocks {
    items_left: u64,
    /// If the block states its size: the unread bytes at its start, and that size.
    stated: Option<(usize, usize)>,
}

impl Blocks {
    /// Whether another item follows, which the caller must then read.
    #[inline]
    pub fn has_item(&mut self, reader: &mut Reader<'_>) -> Result<bool, Mismatch> {
        if self.items_left == 0 {
            if self.stated.take().is_some_and(|(start, size)| start - reader.rest.len() != size) {
                return Err(Mismatch::new("a block's size does not match its items"));
            }
            let count = reader.long()?;
            if count == 0 {
                return Ok(false);
            }
            // A negative count is followed by the block's size, which readers use to skip it.
            if count < 0 {
                let size = reader.length()?;
                self.stated = Some((reader.rest.len(), size));
            }
            self.items_left = count.unsigned_abs();
        }
        self.items_left -= 1;
        Ok(true)
    }
}

#[cold]
fn too_long(bits: u32) -> Mismatch {
    Mismatch::new(format!("an integer has more than {bits} bits"))
}

#[cold]
fn truncated() -> Mismatch {
    Mismatch::new("the payload ends inside this value")
}

fn too_many_values() -> Mismatch {
    Mismatch::new(format!(
        "the payload has more than {FREE_VALUES} values plus {VALUES_PER_BYTE} for each byte"
    ))
}
