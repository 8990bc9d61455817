//! A column, as the catalog or a table map describes it.

use ottla_connect_database::mysql::{quote_bytes, quote_literal};

use super::charset::Charset;
use crate::{
    mysql::binlog::{MapColumn, Storage, big_endian},
    values::from_hex,
};

/// By their number in WKB.
const GEOMETRIES: [&str; 8] = [
    "geometry",
    "point",
    "linestring",
    "polygon",
    "multipoint",
    "multilinestring",
    "multipolygon",
    "geomcollection",
];
/// By their bytes, or the bytes of their length.
const INTEGERS: [(u8, &str); 5] =
    [(1, "tinyint"), (2, "smallint"), (3, "mediumint"), (4, "int"), (8, "bigint")];
const BLOB_SIZES: [(u8, &str); 4] = [(1, "tiny"), (2, ""), (3, "medium"), (4, "long")];

/// A type as `SHOW CREATE TABLE` has it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Declared {
    /// In lower case.
    pub name: String,
    pub length: Option<u32>,
    pub scale: Option<u32>,
    pub is_unsigned: bool,
    pub is_zerofill: bool,
    pub labels: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Initial {
    /// `CURRENT_TIMESTAMP`.
    Now,
    /// What a snapshot would receive, but text is in UTF-8.
    Constant(Vec<u8>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Column {
    pub name: String,
    pub is_optional: bool,
    /// Whether the server keeps the column for itself. Only row images have it.
    pub is_hidden: bool,
    pub(super) declared: Declared,
    /// `None` if the type is unknown.
    pub(super) storage: Option<Storage>,
    pub(super) is_compressed: bool,
    pub(super) charset: Charset,
    pub(super) default: Option<Initial>,
}

/// A row of `information_schema.COLUMNS`.
pub(super) struct CatalogRow<'a> {
    pub name: String,
    pub column_type: &'a str,
    pub is_optional: bool,
    pub default: Option<&'a [u8]>,
    pub extra: &'a str,
}

/// Consumes a string literal, whose opening quote is gone.
fn unquote(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    loop {
        let (byte, length) = match *rest {
            [b'\'', b'\'', ..] => (b'\'', 2),
            [b'\'', tail @ ..] => {
                *rest = tail;
                return Some(text);
            }
            [b'\\', b'0', ..] => (0, 2),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b'Z', ..] => (0x1a, 2),
            [b'\\', byte, ..] => (*byte, 2),
            other => (*other.first()?, 1),
        };
        text.push(byte);
        *rest = &rest[length..];
    }
}

impl Declared {
    /// Parses `COLUMN_TYPE`, and also returns its attributes and comments.
    fn parse(text: &str) -> (Self, &str) {
        let (name, mut rest) = text.split_at(text.find(['(', ' ']).unwrap_or(text.len()));
        let mut declared = Self { name: name.to_ascii_lowercase(), ..Self::default() };
        if rest.starts_with("('") {
            let mut list = rest.as_bytes();
            while let [b'(' | b',', b'\'', tail @ ..] = list {
                list = tail;
                let label = unquote(&mut list).unwrap_or_default();
                declared.labels.push(String::from_utf8_lossy(&label).into_owned());
            }
            rest = "";
        } else if let Some((numbers, tail)) =
            rest.strip_prefix('(').and_then(|it| it.split_once(')'))
        {
            let mut numbers = numbers.split(',').map(|number| number.parse().ok());
            (declared.length, declared.scale, rest) =
                (numbers.next().flatten(), numbers.next().flatten(), tail);
        }
        (declared.is_unsigned, declared.is_zerofill) =
            (rest.contains("unsigned"), rest.contains("zerofill"));
        (declared, rest)
    }

    fn storage(&self, charset: &Charset) -> Option<Storage> {
        let (name, length) = (self.name.as_str(), self.length.unwrap_or(0));
        let digits = || u8::try_from(length).ok();
        let bytes = |unit: u32| u16::try_from(length.checked_mul(unit)?).ok();
        let blob_size = name.strip_suffix("blob").or(name.strip_suffix("text"));
        if let Some((bytes, _)) = BLOB_SIZES.iter().find(|it| Some(it.1) == blob_size) {
            return Some(Storage::Blob(*bytes));
        }
        Some(match name {
            "float" => Storage::Float,
            "double" => Storage::Double,
            "decimal" => {
                Storage::Decimal { precision: digits()?, scale: self.scale?.try_into().ok()? }
            }
            "bit" => Storage::Bit(bytes(1)?),
            "year" => Storage::Year,
            "date" => Storage::Date,
            "time" => Storage::Time(digits()?),
            "datetime" => Storage::DateTime(digits()?),
            "timestamp" => Storage::Timestamp(digits()?),
            "char" | "binary" => Storage::Char(bytes(charset.max_bytes)?),
            "varchar" | "varbinary" => Storage::VarChar(bytes(charset.max_bytes)?),
            "uuid" | "inet6" => Storage::Char(16),
            "inet4" => Storage::Char(4),
            "json" => Storage::Json(4),
            "vector" => Storage::Vector(4),
            "enum" => Storage::Enum(if self.labels.len() > 255 { 2 } else { 1 }),
            "set" => Storage::Set(if self.labels.len() > 32 {
                8
            } else {
                self.labels.len().div_ceil(8) as u8
            }),
            _ if name == "geometrycollection" || GEOMETRIES.contains(&name) => Storage::Geometry(4),
            _ => Storage::Integer(INTEGERS.iter().find(|it| it.1 == name)?.0),
        })
    }

    /// The plainest type with a table map's storage.
    fn from_map(column: &MapColumn, charset: &Charset) -> Self {
        let either = |binary, text| if charset.is_binary() { binary } else { text };
        let find = |all: &[(u8, &'static str)], bytes| {
            all.iter().find(|it| it.0 == bytes).map_or("", |it| it.1)
        };
        let fraction = |digits: u8| (digits > 0).then_some(u32::from(digits));
        let characters = |bytes: u16| Some(u32::from(bytes) / charset.max_bytes.max(1));
        let (mut scale, mut size) = (None, "");
        let (name, length) = match column.storage {
            Storage::Integer(bytes) => (find(&INTEGERS, bytes), None),
            Storage::Float => ("float", None),
            Storage::Double => ("double", None),
            Storage::Decimal { precision, scale: digits } => {
                scale = Some(digits.into());
                ("decimal", Some(precision.into()))
            }
            Storage::Bit(bits) => ("bit", Some(bits.into())),
            Storage::Year => ("year", None),
            Storage::Date => ("date", None),
            Storage::Time(digits) => ("time", fraction(digits)),
            Storage::DateTime(digits) => ("datetime", fraction(digits)),
            Storage::Timestamp(digits) => ("timestamp", fraction(digits)),
            Storage::OldTime => ("time", None),
            Storage::OldDateTime => ("datetime", None),
            Storage::OldTimestamp => ("timestamp", None),
            Storage::Char(bytes) => (either("binary", "char"), characters(bytes)),
            Storage::VarChar(bytes) => (
                either("varbinary", "varchar"),
                characters(bytes.saturating_sub(column.is_compressed.into())),
            ),
            Storage::Blob(bytes) => {
                size = find(&BLOB_SIZES, bytes);
                (either("blob", "text"), None)
            }
            Storage::Json(_) => ("json", None),
            Storage::Vector(_) => ("vector", None),
            Storage::Geometry(_) => {
                (*GEOMETRIES.get(column.geometry as usize).unwrap_or(&"geometry"), None)
            }
            Storage::Enum(_) => ("enum", None),
            Storage::Set(_) => ("set", None),
        };
        Self {
            name: format!("{size}{name}"),
            length,
            scale,
            is_unsigned: column.is_unsigned && column.storage != Storage::Year,
            is_zerofill: false,
            labels: column
                .labels
                .iter()
                .map(|label| charset.decode(label).0.into_owned())
                .collect(),
        }
    }

    /// The name in Debezium's source type parameter.
    pub(super) fn type_name(&self) -> String {
        let unsigned = if self.is_unsigned { " UNSIGNED" } else { "" };
        let zerofill = if self.is_zerofill { " ZEROFILL" } else { "" };
        format!("{}{unsigned}{zerofill}", self.name.to_ascii_uppercase())
    }
}

impl Column {
    pub(super) fn from_catalog(row: CatalogRow<'_>, charset: Charset, is_mariadb: bool) -> Self {
        let (declared, attributes) = Declared::parse(row.column_type);
        let mut column = Self {
            name: row.name,
            is_optional: row.is_optional,
            is_hidden: false,
            storage: declared.storage(&charset),
            is_compressed: attributes.contains("COMPRESSED"),
            declared,
            charset,
            default: None,
        };
        column.default =
            row.default.and_then(|text| column.parse_default(text, row.extra, is_mariadb));
        column
    }

    /// MariaDB shows a default as SQL. MySQL shows its value, and marks an expression in `extra`.
    fn parse_default(&self, text: &[u8], extra: &str, is_mariadb: bool) -> Option<Initial> {
        let is_expression = extra.contains("DEFAULT_GENERATED");
        let hex = |digits: &[u8]| from_hex(str::from_utf8(digits).ok()?);
        let bytes = match (self.storage?, text) {
            (Storage::DateTime(_) | Storage::Timestamp(_), _)
                if text.to_ascii_lowercase().starts_with(b"current_timestamp") =>
            {
                return Some(Initial::Now);
            }
            _ if is_expression => return None,
            (Storage::Bit(bits), [b'b', b'\'', digits @ .., b'\'']) => {
                let number = u64::from_str_radix(str::from_utf8(digits).ok()?, 2).ok()?;
                number
                    .to_be_bytes()
                    .get(8_usize.checked_sub(usize::from(bits).div_ceil(8))?..)?
                    .to_vec()
            }
            (Storage::Char(_) | Storage::VarChar(_), [b'0', b'x', digits @ ..])
                if self.charset.is_binary() =>
            {
                hex(digits)?
            }
            _ if !is_mariadb => text.to_vec(),
            (_, [b'x' | b'X', b'\'', digits @ .., b'\'']) => hex(digits)?,
            (_, [b'\'', quoted @ ..]) => {
                let mut rest = quoted;
                unquote(&mut rest).filter(|_| rest.is_empty())?
            }
            _ => Some(text.to_vec()).filter(|text| is_number(text))?,
        };
        Some(Initial::Constant(bytes))
    }

    /// Describes a column of a table map. `current` is the catalog's column of that name, which may
    /// have changed since. It adds what a map lacks, if its type is still the same.
    pub(super) fn from_map(mapped: &MapColumn, charset: Charset, current: Option<&Self>) -> Self {
        let is_hash =
            mapped.name.strip_prefix("DB_ROW_HASH_").is_some_and(|it| it.parse::<u32>().is_ok());
        let mut column = Self {
            name: mapped.name.clone(),
            is_optional: mapped.is_optional,
            // MariaDB indexes a long unique value by such a column.
            is_hidden: is_hash && current.is_none(),
            declared: Declared::from_map(mapped, &charset),
            storage: Some(mapped.storage),
            is_compressed: mapped.is_compressed,
            charset,
            default: None,
        };
        if let Some(current) = current.filter(|current| current.agrees_with(&column)) {
            // The catalog has a question mark for each character of a label above U+FFFF.
            let labels = std::mem::take(&mut column.declared.labels);
            column.declared = Declared { labels, ..current.declared.clone() };
            column.default.clone_from(&current.default);
        }
        column
    }

    fn agrees_with(&self, mapped: &Self) -> bool {
        let has_same_storage = match (self.storage, mapped.storage) {
            // A type that only the catalog names, or that MariaDB logs as bytes.
            (None, _) | (Some(Storage::Vector(_)), Some(Storage::VarChar(_))) => return true,
            (Some(Storage::VarChar(_)), Some(Storage::VarChar(_))) if mapped.is_compressed => true,
            (Some(Storage::Time(_)), Some(Storage::OldTime))
            | (Some(Storage::DateTime(_)), Some(Storage::OldDateTime))
            | (Some(Storage::Timestamp(_)), Some(Storage::OldTimestamp)) => true,
            (Some(Storage::Geometry(_)), Some(Storage::Geometry(_))) => {
                (self.declared.name == "point") == (mapped.declared.name == "point")
            }
            (own, other) => own == other,
        };
        has_same_storage
            && self.charset.name == mapped.charset.name
            && self.declared.is_unsigned == mapped.declared.is_unsigned
    }

    /// Whether the values are text in a character set.
    pub(crate) fn is_text(&self) -> bool {
        !self.charset.is_binary()
    }

    /// The declared length, which counts characters in a text column.
    pub(crate) const fn length(&self) -> Option<u32> {
        self.declared.length
    }

    /// The default as Debezium's schema change events have it.
    pub(crate) fn default_expression(&self) -> Option<String> {
        Some(match (self.default.as_ref()?, self.storage) {
            (Initial::Now, _) => "1970-01-01 00:00:00".to_owned(),
            (Initial::Constant(bits), Some(Storage::Bit(_))) => format!("{:b}", big_endian(bits)),
            (Initial::Constant(text), _) => String::from_utf8_lossy(text).into_owned(),
        })
    }

    /// The column's expression in a snapshot's select list.
    pub(crate) fn select(&self) -> String {
        let name = format!("`{}`", self.name.replace('`', "``"));
        match self.storage {
            // The server would round them.
            Some(Storage::Float | Storage::Double) => format!("{name} * 1e0"),
            // The server would print two digits for MariaDB's YEAR(2).
            Some(Storage::Year) if self.declared.length == Some(2) => format!("YEAR({name})"),
            None => format!("CAST({name} AS BINARY)"),
            _ => name,
        }
    }

    /// An SQL literal that compares with the column as a snapshot's cell sorts in it.
    pub(crate) fn literal(&self, cell: &[u8]) -> String {
        let text = String::from_utf8_lossy(cell);
        let position = |label: &str| self.declared.labels.iter().position(|it| it == label);
        match self.storage {
            Some(Storage::Float | Storage::Double) if is_number(cell) && !text.contains('e') => {
                format!("{text}e0")
            }
            Some(
                Storage::Integer(_)
                | Storage::Decimal { .. }
                | Storage::Year
                | Storage::Float
                | Storage::Double,
            ) if is_number(cell) => text.into_owned(),
            Some(Storage::Bit(_)) => big_endian(cell).to_string(),
            // These sort by number, but would compare with a label as text.
            Some(Storage::Enum(_)) => {
                position(&self.charset.decode(cell).0).map_or(0, |at| at + 1).to_string()
            }
            Some(Storage::Set(_)) => {
                let members = self.charset.decode(cell).0;
                let bits = members.split(',').filter_map(position).filter(|bit| *bit < 64);
                bits.fold(0_u64, |set, bit| set | 1 << bit).to_string()
            }
            _ if self.is_text() => format!("_{} {}", self.charset.name, quote_bytes(cell)),
            _ if self.declared.name.ends_with("binary") || self.declared.name.ends_with("blob") => {
                quote_bytes(cell)
            }
            _ => quote_literal(&text),
        }
    }
}

fn is_number(text: &[u8]) -> bool {
    str::from_utf8(text).is_ok_and(|text| text.parse::<f64>().is_ok_and(f64::is_finite))
}
