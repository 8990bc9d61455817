//! Kafka's converters for strings, bytes, booleans and numbers.

use bytes::Bytes;

use super::{Local, Tracker, common_keys, text, values::mismatch};
use crate::api::{
    ConfigDef, Converter, Data, Error, Key, KeyType, Loss, Part, Plugin, Result, Schema, SchemaRef,
    Type, Value,
};

const ENCODING: &str = "converter.encoding";

pub(super) fn plugins() -> [Plugin<dyn Converter>; 8] {
    macro_rules! binary {
        ($class:literal, $kind:ident) => {
            Plugin {
                classes: &[concat!("org.apache.kafka.connect.converters.", $class)],
                definition: common_keys,
                create: |_, _, _| Ok(Box::new(Binary(optional(Type::$kind)))),
            }
        };
    }
    [
        Plugin {
            classes: &["org.apache.kafka.connect.storage.StringConverter"],
            definition: string_keys,
            create: |config, part, _| {
                let schema = optional(Type::String);
                let encoding = Encoding::named(config.choice(ENCODING));
                Ok(Box::new(Text { schema, encoding, part, tracker: Tracker::default() }))
            },
        },
        binary!("ByteArrayConverter", Bytes),
        binary!("BooleanConverter", Boolean),
        binary!("ShortConverter", Int16),
        binary!("IntegerConverter", Int32),
        binary!("LongConverter", Int64),
        binary!("FloatConverter", Float32),
        binary!("DoubleConverter", Float64),
    ]
}

fn optional(kind: Type) -> SchemaRef {
    Schema::new(kind).with_optional(true).into()
}

fn string_keys() -> ConfigDef {
    let names = &["UTF-8", "UTF8", "UTF-16", "UTF-16BE", "UTF-16LE", "ISO-8859-1", "US-ASCII"];
    let key = Key::new(ENCODING, KeyType::String, "The character encoding of the strings.");
    common_keys().group("Format", [key.default("UTF-8").choices(names)])
}

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    Utf16 {
        is_little_endian: bool,
        has_mark: bool,
    },
    /// One byte for each character up to `max`.
    Narrow {
        max: u8,
    },
}

impl Encoding {
    fn named(name: &str) -> Self {
        match name {
            "UTF-16" | "UTF-16BE" | "UTF-16LE" => {
                Self::Utf16 { is_little_endian: name == "UTF-16LE", has_mark: name == "UTF-16" }
            }
            "ISO-8859-1" => Self::Narrow { max: 0xff },
            "US-ASCII" => Self::Narrow { max: 0x7f },
            _ => Self::Utf8,
        }
    }

    /// As in Java, a character that the encoding lacks becomes `?`.
    fn encode(self, text: String) -> Vec<u8> {
        match self {
            Self::Utf8 => text.into_bytes(),
            Self::Utf16 { is_little_endian, has_mark } => {
                let mark = (has_mark && !text.is_empty()).then_some(0xfeff);
                let bytes = if is_little_endian { u16::to_le_bytes } else { u16::to_be_bytes };
                mark.into_iter().chain(text.encode_utf16()).flat_map(bytes).collect()
            }
            Self::Narrow { max } => {
                let narrow = |c: char| u8::try_from(c).ok().filter(|byte| *byte <= max);
                text.chars().map(|c| narrow(c).unwrap_or(b'?')).collect()
            }
        }
    }

    /// Returns the text, and whether the bytes are valid. As in Java, invalid ones become U+FFFD.
    fn decode(self, bytes: &[u8]) -> (Value, bool) {
        let mut is_valid = true;
        let or_replacement = |character: Option<char>| {
            is_valid &= character.is_some();
            character.unwrap_or(char::REPLACEMENT_CHARACTER)
        };
        let text: String = match self {
            Self::Utf8 => match str::from_utf8(bytes) {
                Ok(text) => return (text.into(), true),
                Err(_) => return (Value::from(&*String::from_utf8_lossy(bytes)), false),
            },
            Self::Utf16 { is_little_endian, has_mark } => {
                const HALF_A_PAIR: u16 = 0xd800;
                let (is_little_endian, bytes) = match bytes {
                    [0xfe, 0xff, rest @ ..] if has_mark => (false, rest),
                    [0xff, 0xfe, rest @ ..] if has_mark => (true, rest),
                    _ => (is_little_endian, bytes),
                };
                let unit = if is_little_endian { u16::from_le_bytes } else { u16::from_be_bytes };
                let units = bytes.chunks(2).map(|pair| pair.try_into().map_or(HALF_A_PAIR, unit));
                char::decode_utf16(units).map(Result::ok).map(or_replacement).collect()
            }
            Self::Narrow { max } => {
                let characters = bytes.iter().map(|&byte| (byte <= max).then_some(byte.into()));
                characters.map(or_replacement).collect()
            }
        };
        (Value::String(text.into()), is_valid)
    }
}

struct Text {
    schema: SchemaRef,
    encoding: Encoding,
    part: Part,
    tracker: Tracker,
}

impl Text {
    fn render(&self, data: &Data) -> Result<String> {
        if self.part != Part::Key {
            return text::to_string(data.schema.as_deref(), &data.value);
        }
        // A key's bytes select its partition, so they must stay those that Java writes.
        let (text, has_millis) = text::to_string_in_seconds(data.schema.as_deref(), &data.value)?;
        if has_millis {
            let cause = "the text of a key has no milliseconds, which JsonConverter would keep";
            self.tracker.lose(Loss::TruncatedTime, cause)?;
        }
        Ok(text)
    }
}

impl Local for Text {
    fn write(&mut self, data: &Data) -> Result<Option<Bytes>> {
        if data.value.is_null() {
            return Ok(None);
        }
        let text = self.render(data)?;
        if let Encoding::Narrow { max } = self.encoding
            && text.chars().any(|c| c > char::from(max))
        {
            self.tracker.lose(Loss::ReplacedText, "converter.encoding lacks a character")?;
        }
        Ok(Some(self.encoding.encode(text).into()))
    }

    fn read(&mut self, bytes: Option<Bytes>) -> Result<Data> {
        let (value, is_valid) = bytes.map_or((Value::Null, true), |it| self.encoding.decode(&it));
        if !is_valid {
            let cause = "the bytes are not text in converter.encoding, and only \
                         ByteArrayConverter would keep them";
            self.tracker.lose(Loss::ReplacedText, cause)?;
        }
        Ok(Data::new(self.schema.clone(), value))
    }

    fn tracker(&mut self) -> Option<&mut Tracker> {
        Some(&mut self.tracker)
    }
}

/// Bytes as they are, or a number or a boolean in the encoding of Kafka's serializers.
struct Binary(SchemaRef);

impl Local for Binary {
    fn write(&mut self, data: &Data) -> Result<Option<Bytes>> {
        let copy = Bytes::copy_from_slice;
        Ok(Some(match (&self.0.kind, &data.value) {
            (_, Value::Null) => return Ok(None),
            (Type::Bytes, Value::Bytes(bytes)) => bytes.clone(),
            (Type::Boolean, Value::Boolean(flag)) => copy(&[(*flag).into()]),
            (Type::Int16, Value::Int16(number)) => copy(&number.to_be_bytes()),
            (Type::Int32, Value::Int32(number)) => copy(&number.to_be_bytes()),
            (Type::Int64, Value::Int64(number)) => copy(&number.to_be_bytes()),
            (Type::Float32, Value::Float32(number)) => copy(&number.to_be_bytes()),
            (Type::Float64, Value::Float64(number)) => copy(&number.to_be_bytes()),
            (kind, value) => return Err(mismatch(kind.name(), value)),
        }))
    }

    fn read(&mut self, bytes: Option<Bytes>) -> Result<Data> {
        let Some(bytes) = bytes else { return Ok(Data::new(self.0.clone(), Value::Null)) };
        let all = &bytes[..];
        let value = match (&self.0.kind, all) {
            (Type::Bytes, _) => Some(Value::Bytes(bytes.clone())),
            (Type::Boolean, [byte @ (0 | 1)]) => Some(Value::Boolean(*byte == 1)),
            (Type::Int16, _) => all.try_into().ok().map(i16::from_be_bytes).map(Value::Int16),
            (Type::Int32, _) => all.try_into().ok().map(i32::from_be_bytes).map(Value::Int32),
            (Type::Int64, _) => all.try_into().ok().map(i64::from_be_bytes).map(Value::Int64),
            (Type::Float32, _) => all.try_into().ok().map(f32::from_be_bytes).map(Value::Float32),
            (Type::Float64, _) => all.try_into().ok().map(f64::from_be_bytes).map(Value::Float64),
            _ => None,
        };
        let value = value.ok_or_else(|| {
            Error::data(format!(
                "{} bytes are not a serialized {}; check that the converter matches the topic",
                all.len(),
                self.0.kind.name()
            ))
        })?;
        Ok(Data::new(self.0.clone(), value))
    }
}
