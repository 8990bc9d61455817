//! Converts the dialect's types and values to Arrow's, and back.
//!
//! Each [`SqlType`] has exactly one Arrow type, which [`data_type`] returns. The reverse direction
//! accepts every Arrow type that fits.

use std::sync::Arc;

use datafusion::{
    arrow::{
        array::{
            Array, ArrayRef, ArrowPrimitiveType, AsArray, BinaryArray, BooleanArray, ListArray,
            MapArray, PrimitiveArray, StringArray, StructArray,
        },
        buffer::{NullBuffer, OffsetBuffer},
        compute::{CastOptions, cast_with_options},
        datatypes::{
            DataType, Date32Type, Decimal128Type, Field as ArrowField, FieldRef, Fields,
            Float64Type, Int32Type, Int64Type, Time32MillisecondType, TimeUnit,
            TimestampMillisecondType,
        },
    },
    common::ScalarValue,
};

use crate::model::{Error, Field, Result, SqlType, Value, limits};

static NULL: Value = Value::Null;

/// The Arrow type of a column. Every nested field is nullable, except a map's key.
#[must_use]
pub(crate) fn data_type(sql_type: &SqlType) -> DataType {
    match sql_type {
        SqlType::Boolean => DataType::Boolean,
        SqlType::Integer => DataType::Int32,
        SqlType::Bigint => DataType::Int64,
        SqlType::Double => DataType::Float64,
        SqlType::Decimal { precision, scale } => {
            DataType::Decimal128(*precision, scale.cast_signed())
        }
        SqlType::String => DataType::Utf8,
        SqlType::Bytes => DataType::Binary,
        SqlType::Date => DataType::Date32,
        SqlType::Time => DataType::Time32(TimeUnit::Millisecond),
        SqlType::Timestamp => DataType::Timestamp(TimeUnit::Millisecond, None),
        SqlType::Array(element) => DataType::List(element_field(data_type(element))),
        SqlType::Map(key, value) => {
            DataType::Map(entries_field(entry_fields(data_type(key), data_type(value))), false)
        }
        SqlType::Struct(fields) => DataType::Struct(struct_fields(fields)),
    }
}

/// A nullable Arrow field.
#[must_use]
pub(crate) fn field(name: &str, sql_type: &SqlType) -> ArrowField {
    ArrowField::new(name, data_type(sql_type), true)
}

pub(super) fn element_field(element: DataType) -> FieldRef {
    Arc::new(ArrowField::new_list_field(element, true))
}

pub(super) fn entry_fields(key: DataType, value: DataType) -> Fields {
    vec![ArrowField::new("key", key, false), ArrowField::new("value", value, true)].into()
}

pub(super) fn entries_field(fields: Fields) -> FieldRef {
    Arc::new(ArrowField::new("entries", DataType::Struct(fields), false))
}

fn struct_fields(fields: &[Field]) -> Fields {
    fields.iter().map(|member| field(&member.name, &member.sql_type)).collect()
}

/// The narrowest type that holds the values of an Arrow type, with times in milliseconds.
/// `Null` is `STRING`. Intervals, durations and unions have no counterpart.
#[must_use]
pub(crate) fn sql_type(data_type: &DataType) -> Option<SqlType> {
    Some(match data_type {
        DataType::Boolean => SqlType::Boolean,
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::UInt8 | DataType::UInt16 => {
            SqlType::Integer
        }
        DataType::Int64 | DataType::UInt32 | DataType::UInt64 => SqlType::Bigint,
        DataType::Float16 | DataType::Float32 | DataType::Float64 => SqlType::Double,
        DataType::Decimal32(precision, scale)
        | DataType::Decimal64(precision, scale)
        | DataType::Decimal128(precision, scale)
        | DataType::Decimal256(precision, scale) => {
            let precision = precision.saturating_add(scale.min(&0).unsigned_abs());
            let precision = precision.min(limits::DECIMAL_PRECISION);
            SqlType::Decimal { precision, scale: scale.max(&0).unsigned_abs().min(precision) }
        }
        DataType::Null | DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => {
            SqlType::String
        }
        DataType::Binary
        | DataType::LargeBinary
        | DataType::BinaryView
        | DataType::FixedSizeBinary(_) => SqlType::Bytes,
        DataType::Date32 | DataType::Date64 => SqlType::Date,
        DataType::Time32(_) | DataType::Time64(_) => SqlType::Time,
        DataType::Timestamp(..) => SqlType::Timestamp,
        DataType::List(element)
        | DataType::LargeList(element)
        | DataType::ListView(element)
        | DataType::LargeListView(element)
        | DataType::FixedSizeList(element, _) => {
            SqlType::Array(Box::new(sql_type(element.data_type())?))
        }
        DataType::Map(entries, _) => {
            let DataType::Struct(fields) = entries.data_type() else { return None };
            let [key, value] = &fields[..] else { return None };
            let (key, value) = (sql_type(key.data_type())?, sql_type(value.data_type())?);
            SqlType::Map(Box::new(key), Box::new(value))
        }
        DataType::Struct(fields) => SqlType::Struct(
            fields
                .iter()
                .map(|field| Some(Field::new(field.name(), sql_type(field.data_type())?)))
                .collect::<Option<_>>()?,
        ),
        DataType::Dictionary(_, values) => sql_type(values)?,
        DataType::RunEndEncoded(_, values) => sql_type(values.data_type())?,
        DataType::Duration(_) | DataType::Interval(_) | DataType::Union(..) => return None,
    })
}

/// Builds an array of [`data_type`]. A value of another type becomes null, and a map entry with a
/// null key is dropped.
pub(crate) fn array<'a, I: IntoIterator<Item = &'a Value>>(
    sql_type: &SqlType,
    values: I,
) -> Result<ArrayRef> {
    let values = values.into_iter();
    macro_rules! primitive {
        ($arrow:ty, $pattern:pat => $native:ident) => {
            values
                .map(|value| if let $pattern = value { Some(*$native) } else { None })
                .collect::<PrimitiveArray<$arrow>>()
        };
    }
    Ok(match sql_type {
        SqlType::Boolean => Arc::new(
            values
                .map(|value| if let Value::Boolean(flag) = value { Some(*flag) } else { None })
                .collect::<BooleanArray>(),
        ),
        SqlType::Integer => Arc::new(primitive!(Int32Type, Value::Integer(n) => n)),
        SqlType::Bigint => Arc::new(primitive!(Int64Type, Value::Bigint(n) => n)),
        SqlType::Double => Arc::new(primitive!(Float64Type, Value::Double(n) => n)),
        SqlType::Decimal { precision, scale } => Arc::new(
            primitive!(Decimal128Type, Value::Decimal { unscaled, .. } => unscaled)
                .with_precision_and_scale(*precision, scale.cast_signed())
                .map_err(Error::data)?,
        ),
        SqlType::String => Arc::new(
            values
                .map(|value| if let Value::String(text) = value { Some(&**text) } else { None })
                .collect::<StringArray>(),
        ),
        SqlType::Bytes => Arc::new(
            values
                .map(|value| if let Value::Bytes(bytes) = value { Some(&**bytes) } else { None })
                .collect::<BinaryArray>(),
        ),
        SqlType::Date => Arc::new(primitive!(Date32Type, Value::Date(n) => n)),
        SqlType::Time => Arc::new(primitive!(Time32MillisecondType, Value::Time(n) => n)),
        SqlType::Timestamp => {
            Arc::new(primitive!(TimestampMillisecondType, Value::Timestamp(n) => n))
        }
        SqlType::Array(element) => list_array(element, &values.collect::<Vec<_>>())?,
        SqlType::Map(key, value) => map_array(key, value, &values.collect::<Vec<_>>())?,
        SqlType::Struct(fields) => struct_array(fields, &values.collect::<Vec<_>>())?,
    })
}

fn list_array(element: &SqlType, values: &[&Value]) -> Result<ArrayRef> {
    let (mut elements, mut lengths) = (Vec::new(), Vec::with_capacity(values.len()));
    for value in values {
        let items = if let Value::Array(items) = value { &items[..] } else { &[] };
        elements.extend(items);
        lengths.push(items.len());
    }
    let nulls = nulls(values, |value| matches!(value, Value::Array(_)));
    let elements = array(element, elements)?;
    let field = element_field(elements.data_type().clone());
    let list = ListArray::try_new(field, OffsetBuffer::from_lengths(lengths), elements, nulls);
    Ok(Arc::new(list.map_err(Error::data)?))
}

fn map_array(key_type: &SqlType, value_type: &SqlType, maps: &[&Value]) -> Result<ArrayRef> {
    let (mut keys, mut values) = (Vec::new(), Vec::new());
    let mut lengths = Vec::with_capacity(maps.len());
    for map in maps {
        let start = keys.len();
        if let Value::Map(entries) = map {
            for (key, value) in entries.iter().filter(|(key, _)| !key.is_null()) {
                keys.push(key);
                values.push(value);
            }
        }
        lengths.push(keys.len() - start);
    }
    let nulls = nulls(maps, |value| matches!(value, Value::Map(_)));
    let (keys, values) = (array(key_type, keys)?, array(value_type, values)?);
    map_of(OffsetBuffer::from_lengths(lengths), keys, values, nulls)
}

/// Assembles a map array from its flattened entries. No key may be null.
pub(super) fn map_of(
    offsets: OffsetBuffer<i32>,
    keys: ArrayRef,
    values: ArrayRef,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef> {
    let fields = entry_fields(keys.data_type().clone(), values.data_type().clone());
    let entries =
        StructArray::try_new(fields.clone(), vec![keys, values], None).map_err(Error::data)?;
    let map = MapArray::try_new(entries_field(fields), offsets, entries, nulls, false);
    Ok(Arc::new(map.map_err(Error::data)?))
}

fn struct_array(fields: &[Field], values: &[&Value]) -> Result<ArrayRef> {
    let mut columns = Vec::with_capacity(fields.len());
    for (index, field) in fields.iter().enumerate() {
        let members: Vec<&Value> = values
            .iter()
            .map(|value| match value {
                Value::Struct(members) => members.get(index).unwrap_or(&NULL),
                _ => &NULL,
            })
            .collect();
        columns.push(array(&field.sql_type, members)?);
    }
    let nulls = nulls(values, |value| matches!(value, Value::Struct(_)));
    let array =
        StructArray::try_new_with_length(struct_fields(fields), columns, nulls, values.len());
    Ok(Arc::new(array.map_err(Error::data)?))
}

fn nulls(values: &[&Value], is_valid: fn(&Value) -> bool) -> Option<NullBuffer> {
    let nulls: NullBuffer = values.iter().map(|value| is_valid(value)).collect();
    (nulls.null_count() > 0).then_some(nulls)
}

/// Reads every value of an array as the type that [`sql_type`] returns for it.
pub(crate) fn values(array: &dyn Array) -> Result<Vec<Value>> {
    Ok(match array.data_type() {
        DataType::Null => vec![Value::Null; array.len()],
        DataType::Boolean => {
            array.as_boolean().iter().map(|flag| flag.map_or(Value::Null, Value::Boolean)).collect()
        }
        DataType::Int32 => primitives::<Int32Type>(array, Value::Integer),
        DataType::Int64 => primitives::<Int64Type>(array, Value::Bigint),
        DataType::Float64 => primitives::<Float64Type>(array, Value::Double),
        DataType::Decimal128(_, scale @ 0..) => primitives::<Decimal128Type>(array, |unscaled| {
            Value::Decimal { unscaled, scale: scale.unsigned_abs() }
        }),
        DataType::Utf8 => strings(array.as_string::<i32>().iter()),
        DataType::Utf8View => strings(array.as_string_view().iter()),
        DataType::Binary => (array.as_binary::<i32>().iter())
            .map(|bytes| bytes.map_or(Value::Null, |bytes| Value::Bytes(bytes.into())))
            .collect(),
        DataType::Date32 => primitives::<Date32Type>(array, Value::Date),
        DataType::Time32(TimeUnit::Millisecond) => {
            primitives::<Time32MillisecondType>(array, Value::Time)
        }
        DataType::Timestamp(TimeUnit::Millisecond, _) => {
            primitives::<TimestampMillisecondType>(array, Value::Timestamp)
        }
        DataType::List(_) => {
            let list = array.as_list::<i32>();
            let elements = values(&used(list.values(), list.offsets()))?;
            regroup(array, list.offsets(), elements.into_iter(), Value::Array)
        }
        DataType::Map(..) => {
            let map = array.as_map();
            let keys = values(&used(map.keys(), map.offsets()))?;
            let entries = keys.into_iter().zip(values(&used(map.values(), map.offsets()))?);
            regroup(array, map.offsets(), entries, Value::Map)
        }
        DataType::Struct(_) => {
            let mut columns = Vec::new();
            for column in array.as_struct().columns() {
                columns.push(values(column)?.into_iter());
            }
            (0..array.len())
                .map(|index| {
                    let members = columns.iter_mut().filter_map(Iterator::next).collect();
                    if array.is_null(index) { Value::Null } else { Value::Struct(members) }
                })
                .collect()
        }
        other => {
            let target = sql_type(other)
                .ok_or_else(|| Error::data(format!("the type {other} has no SQL counterpart")))?;
            values(&convert(array, &data_type(&target))?)?
        }
    })
}

/// Arrow's cast, in which a value that does not fit is an error.
pub(crate) fn convert(array: &dyn Array, target: &DataType) -> Result<ArrayRef> {
    let options = CastOptions { safe: false, ..CastOptions::default() };
    cast_with_options(array, target, &options).map_err(|_| {
        Error::data(format!("a value of type {} does not fit into {target}", array.data_type()))
    })
}

fn primitives<T: ArrowPrimitiveType>(
    array: &dyn Array,
    wrap: impl Fn(T::Native) -> Value,
) -> Vec<Value> {
    array.as_primitive::<T>().iter().map(|native| native.map_or(Value::Null, &wrap)).collect()
}

fn strings<'a, I: Iterator<Item = Option<&'a str>>>(texts: I) -> Vec<Value> {
    texts.map(|text| text.map_or(Value::Null, Value::from)).collect()
}

/// The part of a child array that the offsets of a possibly sliced parent cover.
fn used(child: &ArrayRef, offsets: &[i32]) -> ArrayRef {
    let (start, end) = (offsets[0], offsets[offsets.len() - 1]);
    child.slice(start as usize, (end - start) as usize)
}

fn regroup<T>(
    parent: &dyn Array,
    offsets: &OffsetBuffer<i32>,
    mut items: impl Iterator<Item = T>,
    wrap: fn(Vec<T>) -> Value,
) -> Vec<Value> {
    (offsets.lengths().enumerate())
        .map(|(index, length)| {
            let items = items.by_ref().take(length).collect();
            if parent.is_null(index) { Value::Null } else { wrap(items) }
        })
        .collect()
}

/// Converts one value, as [`array()`] does.
pub(crate) fn scalar(sql_type: &SqlType, value: &Value) -> Result<ScalarValue> {
    Ok(match value {
        Value::Integer(number) => ScalarValue::Int32(Some(*number)),
        Value::Bigint(number) => ScalarValue::Int64(Some(*number)),
        Value::Double(number) => ScalarValue::Float64(Some(*number)),
        _ => ScalarValue::try_from_array(&array(sql_type, [value])?, 0).map_err(Error::data)?,
    })
}

/// Converts one value, as [`values`] does.
pub(crate) fn value(scalar: &ScalarValue) -> Result<Value> {
    Ok(match scalar {
        ScalarValue::Int32(number) => number.map_or(Value::Null, Value::Integer),
        ScalarValue::Int64(number) => number.map_or(Value::Null, Value::Bigint),
        ScalarValue::Float64(number) => number.map_or(Value::Null, Value::Double),
        ScalarValue::Utf8(text) => text.as_deref().map_or(Value::Null, Value::from),
        _ => values(&scalar.to_array().map_err(Error::data)?)?.pop().unwrap_or_default(),
    })
}
