//! Chooses a column's schema, default and codec, as Debezium does.

use ottla_connect_api::{Error, Result, Schema, Type, Value, logical};

use super::{
    codec::{Codec, Form, Integer},
    column::{Column, Initial},
    converters::Conversion,
    modes::Modes,
    temporal::{Civil, Moment},
};
use crate::{
    mysql::binlog::Storage,
    values::{self, DecimalMode, TimeMode, Unit, documented, iso, named, optional, required},
};

impl Column {
    /// Returns the column's codec, and its field's schema with its default.
    pub(crate) fn resolve(
        &self,
        database: &str,
        table: &str,
        modes: &Modes,
    ) -> Result<(Codec, Schema)> {
        let id = format!("{database}.{table}.{}", self.name);
        let (form, schema) = self.representation(modes).ok_or_else(|| {
            Error::fatal(format!(
                "the column {id} has the unknown type {}; add it to column.exclude.list, or set \
                 include.unknown.datatypes=true",
                self.declared.type_name()
            ))
        })?;
        let custom =
            modes.converters.iter().find_map(|it| it.convert(&id, self, &form).transpose());
        let Conversion { form, mut schema, fallback } =
            custom.transpose()?.unwrap_or(Conversion { form, schema, fallback: None });
        let mut codec = Codec {
            form,
            storage: self.storage.unwrap_or(Storage::Blob(4)),
            is_compressed: self.is_compressed,
            null: fallback.clone().unwrap_or_default(),
        };
        schema.optional |= self.is_optional;
        schema.default = self.default_value(&codec);
        if let Some(fallback) = fallback {
            schema.default = schema.default.and(Some(fallback)).filter(|value| !value.is_null());
        } else if let Form::Moment { moment, zero, .. } = &mut codec.form
            && modes.replaces_zero_dates
        {
            let substitute = schema.default.clone().or(moment.value(0).ok());
            *zero = Some(substitute.filter(|_| !self.is_optional).unwrap_or_default());
        }
        Ok((codec, schema))
    }

    fn representation(&self, modes: &Modes) -> Option<(Form, Schema)> {
        let plain = |form, kind| (form, Schema::new(kind));
        let string = |form, name| (form, named(Type::String, name));
        let binary = |length| {
            (Form::Binary { mode: modes.binary, length }, values::binary_schema(modes.binary))
        };
        let moment = |moment, adjusts| Form::Moment { moment, zero: None, adjusts };
        let (length, adjusts) = (self.length().unwrap_or(0) as usize, modes.adjusts_years);
        Some(match (self.declared.name.as_str(), self.storage) {
            (_, Some(Storage::Integer(bytes))) => self.integer(bytes, modes),
            ("float", _) if self.declared.scale.is_none() => plain(Form::Float32, Type::Float32),
            ("float" | "double", _) => plain(Form::Float64, Type::Float64),
            (_, Some(Storage::Decimal { precision, scale })) => {
                let schema = match modes.decimal {
                    DecimalMode::Precise => decimal(precision, scale),
                    DecimalMode::Double => Schema::new(Type::Float64),
                    DecimalMode::String => Schema::new(Type::String),
                };
                (Form::Decimal { precision, scale, mode: modes.decimal }, schema)
            }
            ("bit", _) if length == 1 => plain(Form::Bit, Type::Boolean),
            ("bit", _) => (
                Form::Bits,
                named(Type::Bytes, "data.Bits").with_parameter("length", length.to_string()),
            ),
            ("year", _) => (Form::Year { adjusts }, named(Type::Int32, "time.Year")),
            ("date", _) => {
                let is_iso = modes.time == TimeMode::IsoString;
                (
                    moment(if is_iso { Moment::IsoDate } else { Moment::Days }, adjusts),
                    values::date_schema(modes.time),
                )
            }
            ("time", _) => {
                let (unit, schema) = values::time(modes.time, length);
                (Form::Time(unit), schema)
            }
            ("datetime", _) => {
                let (unit, schema) = values::timestamp(modes.time, length);
                (moment(Moment::Instant(unit), adjusts), schema)
            }
            ("timestamp", _) => {
                string(moment(Moment::Instant(Unit::Iso), false), "time.ZonedTimestamp")
            }
            ("enum" | "set", _) => self.labelled(),
            ("json", _) => string(Form::Json, "data.Json"),
            ("uuid", _) => string(Form::Uuid, "data.Uuid"),
            ("inet4", _) => plain(Form::Inet4, Type::String),
            ("inet6", _) => plain(Form::Inet6, Type::String),
            ("vector", _) => (
                Form::Vector,
                named(Type::Array(Schema::new(Type::Float32).into()), "data.FloatVector"),
            ),
            ("point", _) => (Form::Geometry { is_point: true }, values::point_schema()),
            (_, Some(Storage::Geometry(_))) => (Form::Geometry { is_point: false }, geometry()),
            ("binary", _) => binary(length),
            ("varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob", _) => binary(0),
            ("char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext", _) => {
                plain(Form::Text(self.charset.clone()), Type::String)
            }
            _ if modes.includes_unknown => binary(0),
            _ => return None,
        })
    }

    fn integer(&self, bytes: u8, modes: &Modes) -> (Form, Schema) {
        let is_signed = !self.declared.is_unsigned;
        // An unsigned type needs one more bit.
        let (output, schema) = match bytes + u8::from(!is_signed) {
            1 => (Integer::Int8, Schema::new(Type::Int8)),
            2 => (Integer::Int16, Schema::new(Type::Int16)),
            3 | 4 => (Integer::Int32, Schema::new(Type::Int32)),
            9 if modes.unsigned == Integer::Decimal => (Integer::Decimal, decimal(20, 0)),
            9 => (modes.unsigned, Schema::new(Type::Int64)),
            _ => (Integer::Int64, Schema::new(Type::Int64)),
        };
        (Form::Integer { is_signed, output }, schema)
    }

    fn labelled(&self) -> (Form, Schema) {
        let (labels, charset) = (&self.declared.labels, self.charset.clone());
        let escaped: Vec<_> =
            labels.iter().map(|it| it.replace('\\', "\\\\").replace(',', "\\,")).collect();
        let (form, name) = if self.declared.name == "set" {
            (Form::Set(charset, labels.clone()), "data.EnumSet")
        } else {
            let values = [""].into_iter().chain(labels.iter().map(String::as_str)).map(Value::from);
            (Form::Enum(charset, values.collect()), "data.Enum")
        };
        (form, named(Type::String, name).with_parameter("allowed", escaped.join(",")))
    }

    fn default_value(&self, codec: &Codec) -> Option<Value> {
        let is_timestamp = self.declared.name == "timestamp";
        match (&codec.form, self.default.as_ref()?) {
            (Form::Moment { moment, .. }, Initial::Now) => {
                moment.value(0).ok().filter(|_| !(is_timestamp && self.is_optional))
            }
            (Form::Uuid, _) | (_, Initial::Now) => None,
            (Form::Text(_) | Form::Enum(..) | Form::Set(..), Initial::Constant(text)) => {
                Some(Value::from(&*String::from_utf8_lossy(text)))
            }
            (form, Initial::Constant(text)) => match (form, Civil::from_text(text)) {
                (Form::Moment { moment, .. }, Some(civil))
                    if civil.is_zero() || civil.year == 0 =>
                {
                    moment.value(0).ok().filter(|_| !self.is_optional)
                }
                // Unlike a value, a default has all of the column's fractional digits.
                (Form::Moment { .. }, Some(civil)) if is_timestamp => Some(Value::from(
                    &*iso::timestamp(civil.epoch_us()?, self.length().unwrap_or(0) as usize),
                )),
                _ => codec.from_text(Some(text)).ok(),
            },
        }
    }

    /// Adds the parameters from which a sink creates a column of the same type, if the config
    /// requests them. A key's field has none. `table` is `database.table`.
    pub(crate) fn describe(&self, table: &str, modes: &Modes, schema: &mut Schema) {
        let by_name = modes.described_columns.position(&format!("{table}.{}", self.name));
        let type_id = format!("{table}.{}", self.declared.type_name());
        if by_name.or(modes.described_types.position(&type_id)).is_none() {
            return;
        }
        let length = match self.declared.name.as_str() {
            "enum" => Some(1),
            "set" => Some((self.declared.labels.len() as u32 * 2).saturating_sub(1)),
            _ => self.length(),
        };
        let parameters = [
            ("type", Some(self.declared.type_name())),
            ("length", length.map(|length| length.to_string())),
            ("scale", self.declared.scale.map(|scale| scale.to_string())),
            ("name", Some(self.name.clone())),
        ];
        let entry = |(name, value): (_, Option<_>)| {
            Some((format!("__debezium.source.column.{name}"), value?))
        };
        schema.parameters.extend(parameters.into_iter().filter_map(entry));
    }
}

fn decimal(precision: u8, scale: u8) -> Schema {
    logical::decimal(scale.into()).with_parameter(logical::PRECISION, precision.to_string())
}

fn geometry() -> Schema {
    let text = || Schema::new(Type::String).into();
    let extensions = optional("extensions", Type::Map { key: text(), value: text() });
    let fields = vec![required("wkb", Type::Bytes), optional("srid", Type::Int32), extensions];
    documented(fields, "data.geometry.Geometry", "Geometry").with_version(2)
}
