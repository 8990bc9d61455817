//! What a manifest records about a data file or a delete file, and its Avro form.

use std::collections::BTreeMap;

use ottla_connect_api::{Error, Result};
use ottla_data::converter::avro::{write_bytes, write_long};
use serde_json::{Value as Json, json};

use super::{
    Literal, PartitionSpec, PartitionValues, Type,
    avro::{Datum, invalid_field, list, optional, record, required, write_list, write_optional},
    decimal_bytes,
};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Content {
    #[default]
    Data,
    PositionDeletes,
    EqualityDeletes,
}

/// The maps are by column ID. A column that a map lacks has no such metric.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct DataFile {
    pub(crate) content: Content,
    pub(crate) path: String,
    /// `None` is Parquet.
    pub(crate) other_format: Option<String>,
    pub(crate) spec_id: i32,
    pub(crate) partition: PartitionValues,
    pub(crate) record_count: i64,
    pub(crate) size: i64,
    pub(crate) column_sizes: BTreeMap<i32, i64>,
    pub(crate) value_counts: BTreeMap<i32, i64>,
    pub(crate) null_counts: BTreeMap<i32, i64>,
    pub(crate) nan_counts: BTreeMap<i32, i64>,
    pub(crate) lower_bounds: BTreeMap<i32, Vec<u8>>,
    pub(crate) upper_bounds: BTreeMap<i32, Vec<u8>>,
    pub(crate) key_metadata: Option<Vec<u8>>,
    pub(crate) split_offsets: Vec<i64>,
    pub(crate) equality_ids: Vec<i32>,
    pub(crate) sort_order_id: Option<i32>,
    pub(crate) referenced_data_file: Option<String>,
    /// From format 3 on. A new file inherits it from its manifest.
    pub(crate) first_row_id: Option<i64>,
}

impl DataFile {
    /// An estimate of the memory that it holds.
    pub(crate) fn memory(&self) -> usize {
        let bounds = self.lower_bounds.values().chain(self.upper_bounds.values()).map(Vec::len);
        let values = self.partition.iter().flatten().map(Literal::heap_bytes);
        1536 + 128 * self.column_sizes.len()
            + bounds.chain(values).map(|bytes| bytes + 64).sum::<usize>()
    }

    pub(super) fn avro_schema(
        spec: &PartitionSpec,
        types: &[(i32, Type)],
        has_lineage: bool,
    ) -> Json {
        let map = |id, name, key: i32, kind: &str| {
            let fields = vec![required(key, "key", "int"), required(key + 1, "value", kind)];
            let items = record(&format!("k{key}_v{}", key + 1), fields);
            optional(id, name, json!({"type": "array", "logicalType": "map", "items": items}))
        };
        let partition = (spec.fields.iter().zip(types)).map(|(field, (id, kind))| {
            optional(*id, &avro_name(&field.name), avro_type(*id, kind))
        });
        let mut fields = vec![
            required(134, "content", "int"),
            required(100, "file_path", "string"),
            required(101, "file_format", "string"),
            required(102, "partition", record("r102", partition.collect())),
            required(103, "record_count", "long"),
            required(104, "file_size_in_bytes", "long"),
            map(108, "column_sizes", 117, "long"),
            map(109, "value_counts", 119, "long"),
            map(110, "null_value_counts", 121, "long"),
            map(137, "nan_value_counts", 138, "long"),
            map(125, "lower_bounds", 126, "bytes"),
            map(128, "upper_bounds", 129, "bytes"),
            optional(131, "key_metadata", "bytes"),
            optional(132, "split_offsets", list(133, "long")),
            optional(135, "equality_ids", list(136, "int")),
            optional(140, "sort_order_id", "int"),
            optional(143, "referenced_data_file", "string"),
        ];
        fields.extend(has_lineage.then(|| optional(142, "first_row_id", "long")));
        record("r2", fields)
    }

    pub(super) fn write(
        &self,
        out: &mut Vec<u8>,
        types: &[(i32, Type)],
        has_lineage: bool,
    ) -> Result<()> {
        write_long(out, self.content as i64);
        write_bytes(out, self.path.as_bytes());
        write_bytes(out, self.other_format.as_deref().unwrap_or("PARQUET").as_bytes());
        let mut values = self.partition.iter().zip(types);
        if self.partition.len() != types.len()
            || !values.all(|(value, (_, kind))| write_value(out, value.as_ref(), kind))
        {
            let path = &self.path;
            return Err(Error::fatal(format!("the partition of '{path}' does not fit its spec")));
        }
        write_long(out, self.record_count);
        write_long(out, self.size);
        for counts in [&self.column_sizes, &self.value_counts, &self.null_counts, &self.nan_counts]
        {
            write_optional_list(out, counts.iter(), |out, (id, count)| {
                write_long(out, (*id).into());
                write_long(out, *count);
            });
        }
        for bounds in [&self.lower_bounds, &self.upper_bounds] {
            write_optional_list(out, bounds.iter(), |out, (id, bound)| {
                write_long(out, (*id).into());
                write_bytes(out, bound);
            });
        }
        write_optional(out, self.key_metadata.as_deref(), write_bytes);
        write_optional_list(out, self.split_offsets.iter().copied(), write_long);
        write_optional_list(out, self.equality_ids.iter().map(|id| (*id).into()), write_long);
        write_optional(out, self.sort_order_id.map(i64::from), write_long);
        write_optional(out, self.referenced_data_file.as_deref().map(str::as_bytes), write_bytes);
        if has_lineage {
            write_optional(out, self.first_row_id, write_long);
        }
        Ok(())
    }

    pub(super) fn read(mut file: Datum<'_>, spec_id: i32, types: &[(i32, Type)]) -> Result<Self> {
        // The Java sink's events about unpartitioned tables have no such field.
        let mut partition: Datum<'_> = file.optional(102)?.unwrap_or_default();
        let partition = types.iter().map(|(id, kind)| {
            let read = |datum| read_value(&datum, kind).ok_or_else(|| invalid_field(*id));
            partition.optional::<Datum<'_>>(*id)?.map(read).transpose()
        });
        let format: String = file.required(101)?;
        Ok(Self {
            content: match file.optional::<i32>(134)? {
                None | Some(0) => Content::Data,
                Some(1) => Content::PositionDeletes,
                Some(2) => Content::EqualityDeletes,
                Some(_) => return Err(invalid_field(134)),
            },
            path: file.required(100)?,
            other_format: Some(format).filter(|format| !format.eq_ignore_ascii_case("parquet")),
            spec_id,
            partition: partition.collect::<Result<_>>()?,
            record_count: file.required(103)?,
            size: file.required(104)?,
            column_sizes: file.map(108, 117)?,
            value_counts: file.map(109, 119)?,
            null_counts: file.map(110, 121)?,
            nan_counts: file.map(137, 138)?,
            lower_bounds: file.map(125, 126)?,
            upper_bounds: file.map(128, 129)?,
            key_metadata: file.optional(131)?,
            split_offsets: file.list(132)?,
            equality_ids: file.list(135)?,
            sort_order_id: file.optional(140)?,
            referenced_data_file: file.optional(143)?,
            first_row_id: file.optional(142)?,
        })
    }
}

/// Writes null in place of an empty list.
fn write_optional_list<I: ExactSizeIterator>(
    out: &mut Vec<u8>,
    items: I,
    write: impl FnMut(&mut Vec<u8>, I::Item),
) {
    let items = Some(items).filter(|items| items.len() > 0);
    write_optional(out, items, |out, items| write_list(out, items, write));
}

fn avro_name(name: &str) -> String {
    let escape = |(index, char): (usize, char)| match char {
        '0'..='9' if index == 0 => format!("_{char}"),
        _ if char == '_' || char.is_ascii_alphanumeric() => char.into(),
        _ => format!("_x{:X}", u32::from(char)),
    };
    name.char_indices().map(escape).collect()
}

fn avro_type(id: i32, kind: &Type) -> Json {
    let name = format!("fixed_{id}");
    match kind {
        Type::Decimal { precision, scale } => json!({
            "type": "fixed", "name": name, "size": decimal_bytes(*precision),
            "logicalType": "decimal", "precision": precision, "scale": scale,
        }),
        Type::Date => json!({"type": "int", "logicalType": "date"}),
        Type::Time => json!({"type": "long", "logicalType": "time-micros"}),
        Type::Timestamp | Type::Timestamptz => json!({
            "type": "long", "logicalType": "timestamp-micros",
            "adjust-to-utc": *kind == Type::Timestamptz,
        }),
        Type::Uuid => json!({"type": "fixed", "name": name, "size": 16, "logicalType": "uuid"}),
        Type::Fixed(size) => json!({"type": "fixed", "name": name, "size": size}),
        Type::Binary => "bytes".into(),
        same_name => same_name.to_string().into(),
    }
}

/// Returns false if the value is not of this type, or of one that was widened to it.
fn write_value(out: &mut Vec<u8>, value: Option<&Literal>, kind: &Type) -> bool {
    write_long(out, value.is_some().into());
    let Some(value) = value.map(|value| value.clone().widen(kind)) else { return true };
    let bytes = value.to_bytes();
    match (value, kind) {
        (Literal::Int(number), Type::Int | Type::Date) => write_long(out, number.into()),
        (Literal::Long(number), Type::Long | Type::Time | Type::Timestamp | Type::Timestamptz) => {
            write_long(out, number);
        }
        (Literal::Decimal(number), Type::Decimal { precision, .. })
            if bytes.len() <= decimal_bytes(*precision) =>
        {
            out.extend(&number.to_be_bytes()[16 - decimal_bytes(*precision)..]);
        }
        (Literal::String(_), Type::String) | (Literal::Bytes(_), Type::Binary) => {
            write_bytes(out, &bytes);
        }
        (Literal::Boolean(_), Type::Boolean)
        | (Literal::Float(_), Type::Float)
        | (Literal::Double(_), Type::Double) => out.extend(bytes),
        (Literal::Bytes(_), Type::Uuid) if bytes.len() == 16 => out.extend(bytes),
        (Literal::Bytes(_), Type::Fixed(size)) if bytes.len() == *size as usize => {
            out.extend(bytes);
        }
        _ => return false,
    }
    true
}

fn read_value(datum: &Datum<'_>, kind: &Type) -> Option<Literal> {
    match (datum, kind) {
        (Datum::Integer(number), Type::Boolean) => Some(Literal::Boolean(*number != 0)),
        (Datum::Integer(number), Type::Int | Type::Date) => {
            (*number).try_into().ok().map(Literal::Int)
        }
        (Datum::Integer(number), _) => Some(Literal::Long(*number)),
        // Avro's own `uuid` type is a string.
        (Datum::Bytes(text), Type::Uuid) if text.len() != 16 => {
            Some(Literal::Bytes(uuid::Uuid::try_parse_ascii(text).ok()?.into_bytes().into()))
        }
        (Datum::Bytes(bytes), _) => Literal::from_bytes(bytes, kind),
        _ => None,
    }
}
