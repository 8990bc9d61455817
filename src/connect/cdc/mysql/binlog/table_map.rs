//! The event that describes a table for the rows events after it.

use ottla_connect_api::{Error, Result};

use super::cursor::{Cursor, name};

/// Above the limit of both servers, which is 4,096.
const MAX_COLUMNS: usize = 8192;

/// How a row image stores a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Storage {
    /// With its bytes.
    Integer(u8),
    Float,
    Double,
    Decimal {
        precision: u8,
        scale: u8,
    },
    /// With its bits.
    Bit(u16),
    Year,
    Date,
    /// These three have their fractional digits.
    Time(u8),
    DateTime(u8),
    Timestamp(u8),
    /// The formats before MySQL 5.6.4.
    OldTime,
    OldDateTime,
    OldTimestamp,
    /// These two have their longest length in bytes.
    Char(u16),
    VarChar(u16),
    /// These four have the bytes of their length.
    Blob(u8),
    Json(u8),
    Geometry(u8),
    Vector(u8),
    /// These two have their bytes.
    Enum(u8),
    Set(u8),
}

/// The bytes of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Width {
    Fixed(usize),
    /// A length of so many bytes precedes the value.
    Prefixed(usize),
}

/// The bytes of so many digits of a decimal, which has nine digits in each four bytes.
pub(crate) const fn decimal_bytes(digits: u8) -> usize {
    digits as usize / 9 * 4 + (digits as usize % 9).div_ceil(2)
}

impl Storage {
    /// Reads a type's metadata. `None` if either is unknown.
    fn read(code: u8, metadata: &mut Cursor<'_>) -> Option<Self> {
        let mut byte = |limit: u8| metadata.u8().filter(|byte| *byte <= limit);
        Some(match code {
            1 => Self::Integer(1),
            2 => Self::Integer(2),
            9 => Self::Integer(3),
            3 => Self::Integer(4),
            8 => Self::Integer(8),
            4 => byte(4).map(|_| Self::Float)?,
            5 => byte(8).map(|_| Self::Double)?,
            246 => {
                let precision = byte(65).filter(|precision| *precision > 0)?;
                Self::Decimal { precision, scale: byte(precision)? }
            }
            16 => Self::Bit(u16::from(byte(7)?) + u16::from(byte(8)?) * 8),
            13 => Self::Year,
            10 | 14 => Self::Date,
            19 => Self::Time(byte(6)?),
            18 => Self::DateTime(byte(6)?),
            17 => Self::Timestamp(byte(6)?),
            11 => Self::OldTime,
            12 => Self::OldDateTime,
            7 => Self::OldTimestamp,
            15 | COMPRESSED_VARCHAR => Self::VarChar(metadata.u16()?),
            252 | COMPRESSED_BLOB => Self::Blob(byte(4)?),
            245 => Self::Json(byte(4)?),
            255 => Self::Geometry(byte(4)?),
            242 => Self::Vector(byte(4)?),
            254 => match metadata.array()? {
                [247, bytes @ 1..=2] => Self::Enum(bytes),
                [248, bytes @ 1..=8] => Self::Set(bytes),
                // Two bits of the real type hold the inverted upper bits of the length.
                [real, low] if real | 0x30 == 254 => {
                    Self::Char(u16::from(!real & 0x30) << 4 | u16::from(low))
                }
                _ => return None,
            },
            _ => return None,
        })
    }

    fn width(self) -> Width {
        let fraction = |digits: u8| usize::from(digits).div_ceil(2);
        Width::Fixed(match self {
            Self::Integer(bytes) | Self::Enum(bytes) | Self::Set(bytes) => bytes.into(),
            Self::Year => 1,
            Self::Date | Self::OldTime => 3,
            Self::Float | Self::OldTimestamp => 4,
            Self::Double | Self::OldDateTime => 8,
            Self::Decimal { precision, scale } => {
                decimal_bytes(precision - scale) + decimal_bytes(scale)
            }
            Self::Bit(bits) => usize::from(bits).div_ceil(8),
            Self::Time(digits) => 3 + fraction(digits),
            Self::Timestamp(digits) => 4 + fraction(digits),
            Self::DateTime(digits) => 5 + fraction(digits),
            Self::Char(bytes) | Self::VarChar(bytes) => {
                return Width::Prefixed(if bytes > 255 { 2 } else { 1 });
            }
            Self::Blob(bytes) | Self::Json(bytes) | Self::Geometry(bytes) | Self::Vector(bytes) => {
                return Width::Prefixed(bytes.into());
            }
        })
    }

    const fn has_sign(self) -> bool {
        matches!(
            self,
            Self::Integer(_) | Self::Float | Self::Double | Self::Decimal { .. } | Self::Year
        )
    }

    const fn has_labels(self) -> bool {
        matches!(self, Self::Enum(_) | Self::Set(_))
    }

    const fn has_charset(self, is_mariadb: bool) -> bool {
        matches!(self, Self::Char(_) | Self::VarChar(_) | Self::Blob(_) | Self::Vector(_))
            || (is_mariadb && matches!(self, Self::Geometry(_)))
    }
}

/// MariaDB's types for a column with the attribute `COMPRESSED`.
const COMPRESSED_BLOB: u8 = 140;
const COMPRESSED_VARCHAR: u8 = 141;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MapColumn {
    pub name: String,
    pub storage: Storage,
    pub is_optional: bool,
    pub is_unsigned: bool,
    pub is_compressed: bool,
    pub collation: Option<u64>,
    /// The labels of an enum or a set, in the column's character set.
    pub labels: Vec<Vec<u8>>,
    /// The number of a geometry's type in WKB, or 0 for any.
    pub geometry: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TableMap {
    pub id: u64,
    pub database: String,
    pub table: String,
    pub columns: Vec<MapColumn>,
    /// The indexes of the primary key's columns.
    pub key: Vec<usize>,
    /// False unless `binlog_row_metadata` was `FULL`.
    pub has_names: bool,
    /// A column's index and type code. It is an error only if the table is captured.
    unknown: Option<(usize, u8)>,
    pub(super) widths: Vec<Width>,
}

impl TableMap {
    pub(super) fn read(mut cursor: Cursor<'_>, is_mariadb: bool) -> Option<Self> {
        let (id, _flags) = (cursor.uint(6)?, cursor.u16()?);
        let mut terminated = || {
            let text = name(cursor.prefixed(1)?);
            (cursor.u8() == Some(0)).then_some(text)
        };
        let mut map = Self { id, database: terminated()?, table: terminated()?, ..Self::default() };
        let codes = cursor.counted().filter(|codes| (1..=MAX_COLUMNS).contains(&codes.len()))?;
        let mut metadata = Cursor(cursor.counted()?);
        let optional = cursor.take(codes.len().div_ceil(8))?;
        for (index, code) in codes.iter().copied().enumerate() {
            let Some(storage) = Storage::read(code, &mut metadata) else {
                // The missing setting is not what is wrong.
                return Some(Self { unknown: Some((index, code)), has_names: true, ..map });
            };
            map.widths.push(storage.width());
            map.columns.push(MapColumn {
                name: String::new(),
                storage,
                is_optional: optional[index / 8] >> (index % 8) & 1 == 1,
                is_unsigned: false,
                is_compressed: matches!(code, COMPRESSED_BLOB | COMPRESSED_VARCHAR),
                collation: None,
                labels: Vec::new(),
                geometry: 0,
            });
        }
        while let Some(field) = cursor.u8() {
            map.read_field(field, Cursor(cursor.counted()?), is_mariadb)?;
        }
        Some(map)
    }

    /// Fails if the rows cannot be read.
    pub(crate) fn check_types(&self) -> Result<()> {
        self.unknown.map_or(Ok(()), |(index, code)| {
            Err(Error::fatal(format!(
                "column {} of {}.{} has the unknown binlog type {code}; change the column's type \
                 and take a new snapshot, or exclude the table",
                index + 1,
                self.database,
                self.table
            )))
        })
    }

    fn select(&mut self, accepts: impl Fn(Storage) -> bool) -> Vec<&mut MapColumn> {
        self.columns.iter_mut().filter(|column| accepts(column.storage)).collect()
    }

    /// Reads a field of the optional metadata. Most have one entry for each column of some types.
    fn read_field(&mut self, field: u8, mut value: Cursor<'_>, is_mariadb: bool) -> Option<()> {
        let is_text = |storage: Storage| storage.has_charset(is_mariadb);
        match field {
            1 => {
                for (index, column) in self.select(Storage::has_sign).into_iter().enumerate() {
                    column.is_unsigned = value.0.get(index / 8)? << (index % 8) & 0x80 != 0;
                }
            }
            2 => read_usual_collation(self.select(is_text), value)?,
            10 => read_usual_collation(self.select(Storage::has_labels), value)?,
            3 => read_collations(self.select(is_text), value)?,
            11 => read_collations(self.select(Storage::has_labels), value)?,
            4 => {
                for column in &mut self.columns {
                    column.name = name(value.counted()?);
                }
                self.has_names = true;
            }
            5 => read_labels(self.select(|it| matches!(it, Storage::Set(_))), value)?,
            6 => read_labels(self.select(|it| matches!(it, Storage::Enum(_))), value)?,
            7 => {
                for column in self.select(|it| matches!(it, Storage::Geometry(_))) {
                    column.geometry = value.packed()?;
                }
            }
            8 | 9 => {
                while !value.is_empty() {
                    self.key.push(value.count().filter(|index| *index < self.columns.len())?);
                    if field == 9 {
                        let _prefix_length = value.packed()?;
                    }
                }
            }
            // Visibility and a vector's dimensions do not affect values.
            _ => {}
        }
        Some(())
    }
}

/// Reads the most frequent collation, and then the exceptions.
fn read_usual_collation(mut columns: Vec<&mut MapColumn>, mut value: Cursor<'_>) -> Option<()> {
    let usual = value.packed()?;
    columns.iter_mut().for_each(|column| column.collation = Some(usual));
    while !value.is_empty() {
        let column = columns.get_mut(value.count()?)?;
        column.collation = Some(value.packed()?);
    }
    Some(())
}

fn read_collations(columns: Vec<&mut MapColumn>, mut value: Cursor<'_>) -> Option<()> {
    for column in columns {
        column.collation = Some(value.packed()?);
    }
    value.is_empty().then_some(())
}

fn read_labels(columns: Vec<&mut MapColumn>, mut value: Cursor<'_>) -> Option<()> {
    for column in columns {
        for _ in 0..value.packed()? {
            column.labels.push(value.counted()?.to_vec());
        }
    }
    Some(())
}
