//! Decodes one column chunk of a Parquet file as the cells of a table's leaf.

use std::sync::Arc;

use parking_lot::Mutex;
use parquet::{
    basic::{ConvertedType, LogicalType, TimeUnit, Type as Physical},
    column::{
        page::{Page, PageMetadata, PageReader},
        reader::ColumnReaderImpl,
    },
    data_type::{
        BoolType, ByteArrayType, DataType, DoubleType, FixedLenByteArrayType, FloatType, Int32Type,
        Int64Type, Int96Type,
    },
    errors::{ParquetError, Result as ParquetResult},
    file::metadata::ColumnChunkMetaData,
    schema::types::{ColumnDescPtr, ColumnDescriptor},
};

use super::{
    cells::{Leaf, signed},
    mapping::Mapping,
    pages::Pages,
};
use crate::spec::Type;

/// The rows that are decoded ahead. Their strings share the memory of their page.
const AHEAD_ROWS: usize = 1024;
/// Twice the limit for a record, because columns may have been added or widened since.
const MAX_ROWS_BYTES: usize = 128 << 20;

/// How a file's integers differ from those of the table. Imported files have all of these.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Same,
    Millis,
    Nanos,
    Unsigned,
}

impl Unit {
    fn of(column: &ColumnDescriptor) -> Self {
        match (column.logical_type_ref(), column.converted_type()) {
            (Some(LogicalType::Time(it) | LogicalType::Timestamp(it)), _) => match it.unit {
                TimeUnit::MILLIS => Self::Millis,
                TimeUnit::MICROS => Self::Same,
                TimeUnit::NANOS => Self::Nanos,
            },
            (_, ConvertedType::TIME_MILLIS | ConvertedType::TIMESTAMP_MILLIS) => Self::Millis,
            (_, ConvertedType::UINT_32 | ConvertedType::UINT_64) => Self::Unsigned,
            _ => Self::Same,
        }
    }
}

/// Whether the column's statistics are ordered, and scaled, like the values of `leaf`.
pub(super) fn has_plain_bounds(column: &ColumnDescriptor, leaf: &Leaf) -> bool {
    match column.physical_type() {
        Physical::INT96 => false,
        Physical::BYTE_ARRAY => leaf.width().is_none(),
        _ => Unit::of(column) == Unit::Same,
    }
}

/// Hands the library one page at a time.
#[derive(Clone, Default)]
struct Slot(Arc<Mutex<Option<Page>>>);

impl Iterator for Slot {
    type Item = ParquetResult<Page>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.lock().take().map(Ok)
    }
}

impl PageReader for Slot {
    fn get_next_page(&mut self) -> ParquetResult<Option<Page>> {
        self.next().transpose()
    }

    fn peek_next_page(&mut self) -> ParquetResult<Option<PageMetadata>> {
        Ok(None)
    }

    fn skip_next_page(&mut self) -> ParquetResult<()> {
        self.get_next_page().map(drop)
    }

    /// A row may continue on the next page. [`Column`] finds its end by the levels.
    fn at_record_boundary(&mut self) -> ParquetResult<bool> {
        Ok(false)
    }
}

/// The values of a column, whatever their physical type.
trait Values: Send {
    /// Replaces the values, appends their levels, and returns the number of cells.
    fn read(&mut self, defined: &mut Vec<i16>, repeats: &mut Vec<i16>) -> ParquetResult<usize>;

    /// `None` if the value does not fit.
    fn write(&self, index: usize, row: &mut Vec<u8>) -> Option<()>;
}

type Write<T> = fn(&<T as DataType>::T, &mut Vec<u8>) -> Option<()>;

struct Typed<T: DataType> {
    reader: ColumnReaderImpl<T>,
    values: Vec<T::T>,
    write: Write<T>,
}

impl<T: DataType> Values for Typed<T> {
    fn read(&mut self, defined: &mut Vec<i16>, repeats: &mut Vec<i16>) -> ParquetResult<usize> {
        self.values.clear();
        let read =
            self.reader.read_records(AHEAD_ROWS, Some(defined), Some(repeats), &mut self.values);
        Ok(read?.2)
    }

    fn write(&self, index: usize, row: &mut Vec<u8>) -> Option<()> {
        (self.write)(self.values.get(index)?, row)
    }
}

fn typed<T: DataType>(from: (ColumnDescPtr, Slot), write: Write<T>) -> Box<dyn Values> {
    let reader = ColumnReaderImpl::<T>::new(from.0, Box::new(from.1));
    Box::new(Typed { reader, values: Vec::new(), write })
}

fn fixed<const N: usize>(bytes: [u8; N], row: &mut Vec<u8>) -> Option<()> {
    row.extend_from_slice(&bytes);
    Some(())
}

fn long(number: i64, row: &mut Vec<u8>) -> Option<()> {
    fixed(number.to_le_bytes(), row)
}

fn decimal(bytes: &[u8], row: &mut Vec<u8>) -> Option<()> {
    fixed((bytes.len() <= 16).then(|| signed(bytes))?.to_le_bytes(), row)
}

fn sequence(bytes: &[u8], row: &mut Vec<u8>) -> Option<()> {
    row.extend_from_slice(&u32::try_from(bytes.len()).ok()?.to_le_bytes());
    row.extend_from_slice(bytes);
    Some(())
}

/// Reads the column as `kind`, or only for its levels. `None` if it has another type.
fn values(column: ColumnDescPtr, slot: Slot, kind: Option<&Type>) -> Option<Box<dyn Values>> {
    use Physical::{BOOLEAN, BYTE_ARRAY, DOUBLE, FIXED_LEN_BYTE_ARRAY, FLOAT, INT32, INT64, INT96};
    use Type::{Binary, Date, Decimal, Long, Time, Timestamp, Timestamptz};
    let (physical, unit) = (column.physical_type(), Unit::of(&column));
    let is_compatible = match kind {
        Some(Decimal { scale, .. }) => column.type_scale() == i32::from(*scale),
        Some(Type::Uuid) => column.type_length() == 16,
        Some(Type::Fixed(length)) => column.type_length() == length.cast_signed(),
        _ => true,
    };
    let from = is_compatible.then_some((column, slot))?;
    Some(match (physical, kind, unit) {
        (BOOLEAN, None | Some(Type::Boolean), _) => {
            typed::<BoolType>(from, |it, row| fixed([u8::from(*it)], row))
        }
        (INT32, None, _) | (INT32, Some(Type::Int | Date), Unit::Same | Unit::Unsigned) => {
            typed::<Int32Type>(from, |it, row| fixed(it.to_le_bytes(), row))
        }
        (INT32, Some(Long), Unit::Unsigned) => {
            typed::<Int32Type>(from, |it, row| long(it.cast_unsigned().into(), row))
        }
        (INT32, Some(Long), _) => typed::<Int32Type>(from, |it, row| long((*it).into(), row)),
        (INT32, Some(Time), Unit::Millis) => {
            typed::<Int32Type>(from, |it, row| long(i64::from(*it) * 1000, row))
        }
        (INT32, Some(Decimal { .. }), _) => {
            typed::<Int32Type>(from, |it, row| fixed(i128::from(*it).to_le_bytes(), row))
        }
        (INT64, Some(Time | Timestamp | Timestamptz), Unit::Millis) => {
            typed::<Int64Type>(from, |it, row| long(it.checked_mul(1000)?, row))
        }
        (INT64, Some(Time | Timestamp | Timestamptz), Unit::Nanos) => {
            typed::<Int64Type>(from, |it, row| long(it.div_euclid(1000), row))
        }
        (INT64, None | Some(Long | Time | Timestamp | Timestamptz), _) => {
            typed::<Int64Type>(from, |it, row| long(*it, row))
        }
        (INT64, Some(Decimal { .. }), _) => {
            typed::<Int64Type>(from, |it, row| fixed(i128::from(*it).to_le_bytes(), row))
        }
        (INT96, None | Some(Timestamp | Timestamptz), _) => {
            typed::<Int96Type>(from, |it, row| long(it.to_micros(), row))
        }
        (FLOAT, None | Some(Type::Float), _) => {
            typed::<FloatType>(from, |it, row| fixed(it.to_le_bytes(), row))
        }
        (FLOAT, Some(Type::Double), _) => {
            typed::<FloatType>(from, |it, row| fixed(f64::from(*it).to_le_bytes(), row))
        }
        (DOUBLE, None | Some(Type::Double), _) => {
            typed::<DoubleType>(from, |it, row| fixed(it.to_le_bytes(), row))
        }
        (BYTE_ARRAY, None | Some(Type::String | Binary), _) => {
            typed::<ByteArrayType>(from, |it, row| sequence(it.data(), row))
        }
        (BYTE_ARRAY, Some(Decimal { .. }), _) => {
            typed::<ByteArrayType>(from, |it, row| decimal(it.data(), row))
        }
        (FIXED_LEN_BYTE_ARRAY, None | Some(Type::Uuid | Type::Fixed(_) | Binary), _) => {
            typed::<FixedLenByteArrayType>(from, |it, row| sequence(it.data(), row))
        }
        (FIXED_LEN_BYTE_ARRAY, Some(Decimal { .. }), _) => {
            typed::<FixedLenByteArrayType>(from, |it, row| decimal(it.data(), row))
        }
        _ => return None,
    })
}

pub(super) struct Column {
    pub(super) pages: Pages,
    number: usize,
    path: Arc<str>,
    mapping: Mapping,
    /// The file's definition level of a value.
    max_defined: i16,
    is_repeated: bool,
    slot: Slot,
    values: Box<dyn Values>,
    /// The levels of the decoded cells. Each is empty if the column has no such levels.
    defined: Vec<i16>,
    repeats: Vec<i16>,
    cell_count: usize,
    next_cell: usize,
    next_value: usize,
    /// Whether a part of the current row has been copied.
    is_in_row: bool,
}

impl Column {
    pub(super) fn new(
        chunk: &ColumnChunkMetaData,
        number: usize,
        leaf: &Leaf,
        mapping: &Mapping,
    ) -> ParquetResult<Self> {
        let (column, slot) = (chunk.column_descr_ptr(), Slot::default());
        let values = values(column.clone(), slot.clone(), mapping.is_same.then_some(&leaf.kind));
        Ok(Self {
            pages: Pages::new(chunk),
            number,
            path: leaf.path.clone(),
            mapping: mapping.clone(),
            max_defined: column.max_def_level(),
            is_repeated: column.max_rep_level() > 0,
            slot,
            values: values.ok_or_else(|| invalid(&leaf.path, "has another type in the table"))?,
            defined: Vec::new(),
            repeats: Vec::new(),
            cell_count: 0,
            next_cell: 0,
            next_value: 0,
            is_in_row: false,
        })
    }

    /// Appends the cells of the next row. Returns false if it must be called again after a fetch.
    pub(super) fn copy_row(&mut self, rows: &mut Vec<u8>) -> ParquetResult<bool> {
        loop {
            if self.next_cell == self.cell_count && !self.decode()? {
                if self.pages.is_done() && !std::mem::take(&mut self.is_in_row) {
                    return Err(invalid(&self.path, "has fewer rows than its row group"));
                }
                return Ok(self.pages.is_done());
            }
            let repeats = self.repeats.get(self.next_cell).copied().unwrap_or(0);
            if repeats == 0 && std::mem::take(&mut self.is_in_row) {
                return Ok(true);
            }
            let defined = self.defined.get(self.next_cell).copied().unwrap_or(0);
            self.next_cell += 1;
            if !self.mapping.push_head(self.number, defined as u8, repeats as u8, rows) {
                return Err(invalid(&self.path, "is required, but a row has no value"));
            }
            if defined == self.max_defined && self.mapping.is_same {
                let written = self.values.write(self.next_value, rows);
                written.ok_or_else(|| invalid(&self.path, "has a value that is out of range"))?;
                self.next_value += 1;
            }
            if !self.is_repeated {
                return Ok(true);
            }
            if rows.len() > MAX_ROWS_BYTES {
                return Err(invalid(&self.path, "makes a row exceed 128 MiB"));
            }
            self.is_in_row = true;
        }
    }

    /// Returns false if no page is available.
    fn decode(&mut self) -> ParquetResult<bool> {
        loop {
            self.defined.clear();
            self.repeats.clear();
            (self.next_cell, self.next_value) = (0, 0);
            self.cell_count = self.values.read(&mut self.defined, &mut self.repeats)?;
            if self.cell_count > 0 {
                return Ok(true);
            }
            let Some(page) = self.pages.next()? else { return Ok(false) };
            *self.slot.0.lock() = Some(page);
        }
    }
}

fn invalid(path: &str, reason: &str) -> ParquetError {
    ParquetError::General(format!("the column '{path}' {reason}"))
}
