//! The [`Codec`] of a [`Format`], and the form in which a format is stored.

use serde::{Deserialize, Serialize};

use super::{Format, FormatKind};

/// How a Protobuf message distinguishes a null primitive from zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum NullableRepresentation {
    /// The label `optional`.
    Optional,
    /// A message such as `google.protobuf.StringValue`.
    Wrapper,
}

/// How a key or a value is encoded, with the options of that encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Codec {
    None,
    Kafka,
    Json,
    JsonSr,
    /// JSON with its schema, as connectors write it. It can only be read.
    ConnectJson,
    /// The default delimiter is a comma.
    Delimited(Option<char>),
    Avro,
    /// Without a representation, a message cannot hold a null primitive.
    Protobuf(Option<NullableRepresentation>),
    ProtobufNosr(Option<NullableRepresentation>),
}

/// The codec of a kind, with the default options.
impl From<FormatKind> for Codec {
    fn from(kind: FormatKind) -> Self {
        match kind {
            FormatKind::None => Self::None,
            FormatKind::Kafka => Self::Kafka,
            FormatKind::Json => Self::Json,
            FormatKind::JsonSr => Self::JsonSr,
            FormatKind::Delimited => Self::Delimited(None),
            FormatKind::Avro => Self::Avro,
            FormatKind::Protobuf => Self::Protobuf(None),
        }
    }
}

impl Codec {
    const fn kind(self) -> FormatKind {
        match self {
            Self::None => FormatKind::None,
            Self::Kafka => FormatKind::Kafka,
            Self::Json | Self::ConnectJson => FormatKind::Json,
            Self::JsonSr => FormatKind::JsonSr,
            Self::Delimited(_) => FormatKind::Delimited,
            Self::Avro => FormatKind::Avro,
            Self::Protobuf(_) | Self::ProtobufNosr(_) => FormatKind::Protobuf,
        }
    }

    pub(crate) const fn nullable(self) -> Option<NullableRepresentation> {
        match self {
            Self::Protobuf(nullable) | Self::ProtobufNosr(nullable) => nullable,
            _ => None,
        }
    }

    /// Codecs other than Protobuf's are unchanged.
    pub(crate) const fn with_nullable(self, nullable: Option<NullableRepresentation>) -> Self {
        match self {
            Self::Protobuf(_) => Self::Protobuf(nullable),
            Self::ProtobufNosr(_) => Self::ProtobufNosr(nullable),
            other => other,
        }
    }
}

impl Format {
    /// A format that wraps its columns and names no schema.
    pub(crate) fn of(codec: impl Into<Codec>) -> Self {
        Self { codec: codec.into(), is_unwrapped: false, schema_id: None, schema_name: None }
    }

    pub(crate) const fn kind(&self) -> FormatKind {
        self.codec.kind()
    }

    pub(crate) const fn uses_registry(&self) -> bool {
        matches!(self.codec, Codec::JsonSr | Codec::Avro | Codec::Protobuf(_))
    }

    /// Whether its bytes contain a schema or its ID, so that equal values can have different bytes.
    pub(crate) const fn has_schemas(&self) -> bool {
        self.uses_registry() || matches!(self.codec, Codec::ConnectJson)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredFormat {
    kind: StoredKind,
    is_unwrapped: bool,
    delimiter: Option<char>,
    schema_id: Option<i32>,
    schema_name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    nullable: Option<NullableRepresentation>,
    /// `CONNECT_JSON` has the kind `JSON_SR`, so release 0.5.0 replays it and misreads no record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_envelope: bool,
}

/// A release without `PROTOBUF_NOSR` rejects its name, instead of reading it as `PROTOBUF`.
#[derive(Serialize, Deserialize)]
enum StoredKind {
    #[serde(rename = "PROTOBUF_NOSR")]
    Nosr,
    #[serde(untagged)]
    Other(FormatKind),
}

impl From<Format> for StoredFormat {
    fn from(Format { codec, is_unwrapped, schema_id, schema_name }: Format) -> Self {
        let (kind, delimiter) = match codec {
            Codec::ProtobufNosr(_) => (StoredKind::Nosr, None),
            Codec::ConnectJson => (StoredKind::Other(FormatKind::JsonSr), None),
            Codec::Delimited(delimiter) => (StoredKind::Other(codec.kind()), delimiter),
            _ => (StoredKind::Other(codec.kind()), None),
        };
        let (nullable, has_envelope) = (codec.nullable(), codec == Codec::ConnectJson);
        Self { kind, is_unwrapped, delimiter, schema_id, schema_name, nullable, has_envelope }
    }
}

impl From<StoredFormat> for Format {
    fn from(stored: StoredFormat) -> Self {
        let StoredFormat {
            kind, is_unwrapped, delimiter, schema_id, schema_name, nullable, ..
        } = stored;
        let codec = match kind {
            _ if stored.has_envelope => Codec::ConnectJson,
            StoredKind::Nosr => Codec::ProtobufNosr(nullable),
            StoredKind::Other(FormatKind::Delimited) => Codec::Delimited(delimiter),
            StoredKind::Other(kind) => Codec::from(kind).with_nullable(nullable),
        };
        Self { codec, is_unwrapped, schema_id, schema_name }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        NullableRepresentation::{Optional, Wrapper},
        *,
    };

    #[test]
    fn the_stored_forms_are_pinned() {
        let (optional, wrapper) = (r#","nullable":"OPTIONAL""#, r#","nullable":"WRAPPER""#);
        for (codec, kind, delimiter, more) in [
            (Codec::None, "NONE", "null", ""),
            (Codec::Kafka, "KAFKA", "null", ""),
            (Codec::Json, "JSON", "null", ""),
            (Codec::JsonSr, "JSON_SR", "null", ""),
            (Codec::ConnectJson, "JSON_SR", "null", r#","has_envelope":true"#),
            (Codec::Avro, "AVRO", "null", ""),
            (Codec::Delimited(None), "DELIMITED", "null", ""),
            (Codec::Delimited(Some(';')), "DELIMITED", r#"";""#, ""),
            (Codec::Protobuf(None), "PROTOBUF", "null", ""),
            (Codec::Protobuf(Some(Optional)), "PROTOBUF", "null", optional),
            (Codec::Protobuf(Some(Wrapper)), "PROTOBUF", "null", wrapper),
            (Codec::ProtobufNosr(None), "PROTOBUF_NOSR", "null", ""),
            (Codec::ProtobufNosr(Some(Optional)), "PROTOBUF_NOSR", "null", optional),
            (Codec::ProtobufNosr(Some(Wrapper)), "PROTOBUF_NOSR", "null", wrapper),
        ] {
            let text = format!(
                r#"{{"kind":"{kind}","is_unwrapped":false,"delimiter":{delimiter},"schema_id":null,"schema_name":null{more}}}"#
            );
            assert_eq!(serde_json::from_str::<Format>(&text).unwrap(), Format::of(codec));
            assert_eq!(serde_json::to_string(&Format::of(codec)).unwrap(), text);
        }
    }
}
