//! Maps Connect's schemas and values to Arrow's.
//!
//! [`Column::conform`] checks each record on its own, so that building a batch cannot fail because
//! of one record.

use std::{collections::BTreeSet, sync::Arc};

use arrow_array::{
    ArrayRef, ArrowPrimitiveType, BinaryArray, BooleanArray, ListArray, MapArray, PrimitiveArray,
    StringArray, StructArray, types as arrow,
};
use arrow_buffer::{NullBuffer, OffsetBuffer, i256};
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Fields, TimeUnit};
use bytes::Bytes;
use ottla_connect_api::{Error, Result, Schema, Type, Value, logical};

const MAX_DEPTH: usize = 32;
const MAX_COLUMNS: usize = 10_000;
const DECIMAL128_DIGITS: u8 = 38;
const DECIMAL256_DIGITS: u8 = 76;

pub(super) struct Column {
    pub(super) field: FieldRef,
    /// A struct's fields, a list's element, or the struct of a map's entries.
    children: Vec<Self>,
    /// The scale of a decimal that Parquet cannot represent, and that is stored as text.
    text_scale: Option<i32>,
}

impl Column {
    /// The struct whose fields are a file's columns: `schema`, or one with it as the field `name`.
    pub(super) fn root(schema: &Schema, name: Option<&str>) -> Result<Self> {
        let mut budget = MAX_COLUMNS;
        let column = Self::new(name.unwrap_or("value"), schema, 0, &mut budget)?;
        Ok(if name.is_some() { Self::group("root", vec![column]) } else { column })
    }

    fn group(name: &str, children: Vec<Self>) -> Self {
        let field = Field::new(name, DataType::Struct(fields(&children)), false).into();
        Self { field, children, text_scale: None }
    }

    fn new(name: &str, schema: &Schema, depth: usize, budget: &mut usize) -> Result<Self> {
        *budget = budget.checked_sub(1).filter(|_| depth <= MAX_DEPTH).ok_or_else(|| {
            Error::data(format!("Parquet is limited to {MAX_COLUMNS} fields, {MAX_DEPTH} deep"))
        })?;
        let mut child = |name: &str, schema: &Schema| Self::new(name, schema, depth + 1, budget);
        let (mut children, mut text_scale) = (Vec::new(), None);
        let data_type = match (&schema.kind, schema.name.as_deref()) {
            (Type::Int32, Some(logical::DATE)) => DataType::Date32,
            (Type::Int32, Some(logical::TIME)) => DataType::Time32(TimeUnit::Millisecond),
            (Type::Int64, Some(logical::TIMESTAMP)) => {
                DataType::Timestamp(TimeUnit::Millisecond, Some("+00:00".into()))
            }
            (Type::Bytes, Some(logical::DECIMAL)) => {
                let scale = logical::scale(schema)?;
                decimal_type(schema, scale).unwrap_or_else(|| {
                    text_scale = Some(scale);
                    DataType::Utf8
                })
            }
            (Type::Boolean, _) => DataType::Boolean,
            (Type::Int8, _) => DataType::Int8,
            (Type::Int16, _) => DataType::Int16,
            (Type::Int32, _) => DataType::Int32,
            (Type::Int64, _) => DataType::Int64,
            (Type::Float32, _) => DataType::Float32,
            (Type::Float64, _) => DataType::Float64,
            (Type::String, _) => DataType::Utf8,
            (Type::Bytes, _) => DataType::Binary,
            (Type::Array(item), _) => {
                children.push(child("element", item)?);
                DataType::List(children[0].field.clone())
            }
            (Type::Map { key, value }, _) => {
                let key = child("key", &Schema::clone(key).with_optional(false))?;
                children.push(Self::group("key_value", vec![key, child("value", value)?]));
                DataType::Map(children[0].field.clone(), false)
            }
            (Type::Struct(all), _) => {
                let names: BTreeSet<_> = all.iter().map(|field| &field.name).collect();
                if all.is_empty() || names.len() < all.len() {
                    let reason = "Parquet needs at least one field, and distinct names";
                    return Err(Error::data(format!("in the struct '{name}', {reason}")));
                }
                for field in all {
                    children.push(child(&field.name, &field.schema)?);
                }
                DataType::Struct(fields(&children))
            }
        };
        let field = Field::new(name, data_type, schema.optional).into();
        Ok(Self { field, children, text_scale })
    }

    pub(super) fn fields(&self) -> Fields {
        fields(&self.children)
    }

    /// The number of Parquet columns.
    pub(super) fn leaves(&self) -> usize {
        self.children.iter().map(Self::leaves).sum::<usize>().max(1)
    }

    /// Checks a value, and returns the form that [`Self::build`] takes. Adds its size to `bytes`.
    pub(super) fn conform(&self, value: &Value, bytes: &mut usize) -> Result<Value> {
        use DataType as T;
        *bytes += size_of::<Value>();
        let invalid = |reason| Error::data(format!("the field '{}' {reason}", self.field.name()));
        Ok(match (self.field.data_type(), value) {
            (_, Value::Null) if self.field.is_nullable() => {
                // Arrow allocates a slot in every column below a null.
                *bytes += self.leaves() * size_of::<Value>();
                Value::Null
            }
            (_, Value::Null) => return Err(invalid("is required, but null")),
            (T::Boolean, Value::Boolean(_))
            | (T::Int8, Value::Int8(_))
            | (T::Int16, Value::Int16(_))
            | (T::Int32 | T::Date32 | T::Time32(_), Value::Int32(_))
            | (T::Int64 | T::Timestamp(..), Value::Int64(_))
            | (T::Float32, Value::Float32(_))
            | (T::Float64, Value::Float64(_)) => value.clone(),
            (T::Utf8, Value::String(text)) => {
                *bytes += text.len();
                value.clone()
            }
            (T::Utf8, Value::Bytes(unscaled)) if self.text_scale.is_some() => {
                let number = logical::to_decimal(unscaled, self.text_scale.unwrap_or(0))?;
                self.conform(&Value::String(number.to_plain_string().into()), bytes)?
            }
            (T::Decimal128(digits, _) | T::Decimal256(digits, _), Value::Bytes(unscaled)) => {
                let limit = i256::from_i128(10).wrapping_pow((*digits).into());
                let fits = |number: &i256| number.checked_abs().is_some_and(|abs| abs < limit);
                let number = (to_i256(unscaled).filter(fits))
                    .ok_or_else(|| invalid("has more digits than its precision allows"))?;
                *bytes += size_of::<i256>();
                Value::Bytes(Bytes::copy_from_slice(&number.to_be_bytes()))
            }
            // A copy, because a slice would keep the whole fetch response in memory.
            (T::Binary, Value::Bytes(slice)) => {
                *bytes += slice.len();
                Value::Bytes(Bytes::copy_from_slice(slice))
            }
            (T::List(_), Value::Array(items)) => {
                let items = items.iter().map(|item| self.children[0].conform(item, bytes));
                Value::Array(items.collect::<Result<_>>()?)
            }
            (T::Map(..), Value::Map(entries)) => {
                let pair = &self.children[0].children;
                let entries = entries.iter().map(|(key, value)| {
                    let entry = vec![pair[0].conform(key, bytes)?, pair[1].conform(value, bytes)?];
                    Ok(Value::Struct(entry))
                });
                Value::Array(entries.collect::<Result<_>>()?)
            }
            (T::Struct(_), Value::Struct(values)) if values.len() == self.children.len() => {
                let values = self.children.iter().zip(values).map(|(c, v)| c.conform(v, bytes));
                Value::Struct(values.collect::<Result<_>>()?)
            }
            _ => return Err(invalid("does not match its schema")),
        })
    }

    /// Builds one array for each field of a struct.
    pub(super) fn build_fields(&self, values: &[&Value]) -> Result<Vec<ArrayRef>, ArrowError> {
        let build = |(index, child): (usize, &Self)| {
            let values = values.iter().map(|value| match value {
                Value::Struct(fields) => &fields[index],
                _ => &Value::Null,
            });
            child.build(&values.collect::<Vec<_>>())
        };
        self.children.iter().enumerate().map(build).collect()
    }

    fn build(&self, values: &[&Value]) -> Result<ArrayRef, ArrowError> {
        let nulls = || Some(values.iter().map(|value| !value.is_null()).collect::<NullBuffer>());
        let offsets = || OffsetBuffer::from_lengths(values.iter().map(|value| items(value).len()));
        let flattened = || values.iter().flat_map(|value| items(value)).collect::<Vec<_>>();
        let int32 = |value: &Value| Some(value.as_i64()? as i32);
        let decimal = |value: &Value| to_i256(binary(value)?);
        Ok(match self.field.data_type() {
            DataType::Boolean => {
                let flag =
                    |value: &&Value| (!value.is_null()).then(|| **value == Value::Boolean(true));
                Arc::new(values.iter().map(flag).collect::<BooleanArray>())
            }
            DataType::Int8 => self.numbers::<arrow::Int8Type>(values, |v| Some(v.as_i64()? as i8)),
            DataType::Int16 => {
                self.numbers::<arrow::Int16Type>(values, |v| Some(v.as_i64()? as i16))
            }
            DataType::Int32 => self.numbers::<arrow::Int32Type>(values, int32),
            DataType::Date32 => self.numbers::<arrow::Date32Type>(values, int32),
            DataType::Time32(_) => self.numbers::<arrow::Time32MillisecondType>(values, int32),
            DataType::Int64 => self.numbers::<arrow::Int64Type>(values, Value::as_i64),
            DataType::Timestamp(..) => {
                self.numbers::<arrow::TimestampMillisecondType>(values, Value::as_i64)
            }
            DataType::Float32 => self.numbers::<arrow::Float32Type>(values, |value| match value {
                Value::Float32(number) => Some(*number),
                _ => None,
            }),
            DataType::Float64 => self.numbers::<arrow::Float64Type>(values, |value| match value {
                Value::Float64(number) => Some(*number),
                _ => None,
            }),
            DataType::Decimal128(..) => {
                self.numbers::<arrow::Decimal128Type>(values, |value| decimal(value)?.to_i128())
            }
            DataType::Decimal256(..) => self.numbers::<arrow::Decimal256Type>(values, decimal),
            DataType::Utf8 => Arc::new(values.iter().map(|v| v.as_str()).collect::<StringArray>()),
            DataType::Binary => Arc::new(values.iter().map(|v| binary(v)).collect::<BinaryArray>()),
            DataType::List(field) => {
                let items = self.children[0].build(&flattened())?;
                Arc::new(ListArray::try_new(field.clone(), offsets(), items, nulls())?)
            }
            DataType::Map(field, _) => {
                let entry = &self.children[0];
                let entries =
                    StructArray::try_new(entry.fields(), entry.build_fields(&flattened())?, None)?;
                Arc::new(MapArray::try_new(field.clone(), offsets(), entries, nulls(), false)?)
            }
            _ => {
                Arc::new(StructArray::try_new(self.fields(), self.build_fields(values)?, nulls())?)
            }
        })
    }

    fn numbers<T: ArrowPrimitiveType>(
        &self,
        values: &[&Value],
        read: impl Fn(&Value) -> Option<T::Native>,
    ) -> ArrayRef {
        let array: PrimitiveArray<T> = values.iter().map(|value| read(value)).collect();
        Arc::new(array.with_data_type(self.field.data_type().clone()))
    }
}

fn fields(columns: &[Column]) -> Fields {
    columns.iter().map(|column| column.field.clone()).collect()
}

fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        _ => &[],
    }
}

fn binary(value: &Value) -> Option<&[u8]> {
    match value {
        Value::Bytes(bytes) => Some(bytes),
        _ => None,
    }
}

fn decimal_type(schema: &Schema, scale: i32) -> Option<DataType> {
    let digits = match schema.parameters.get(logical::PRECISION) {
        Some(digits) => digits.parse().ok()?,
        None => DECIMAL128_DIGITS,
    };
    let scale = i8::try_from(scale).ok().filter(|_| (0..=i32::from(digits)).contains(&scale))?;
    match digits {
        0 => None,
        1..=DECIMAL128_DIGITS => Some(DataType::Decimal128(digits, scale)),
        _ => (digits <= DECIMAL256_DIGITS).then_some(DataType::Decimal256(digits, scale)),
    }
}

/// Reads big-endian two's complement of at most 32 bytes.
fn to_i256(bytes: &[u8]) -> Option<i256> {
    let mut wide = [if bytes.first().is_some_and(|first| *first >= 0x80) { 0xff } else { 0 }; 32];
    wide[32_usize.checked_sub(bytes.len())?..].copy_from_slice(bytes);
    Some(i256::from_be_bytes(wide))
}
