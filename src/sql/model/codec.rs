//! [`Codec`], the private successor of a [`Format`]'s `kind` and `delimiter`, and the stored form.
//!
//! `Format` and `FormatKind` are released and cannot grow, and every public plan contains them. So a
//! `Format` carries Protobuf's options as a private-use character in `delimiter`, which no statement
//! can set for that kind. Only [`Format::codec`] and [`Format::of`] know the characters, and they are
//! never stored. Other code reads and writes a `Codec`.

use serde::{Deserialize, Serialize};

use self::NullableRepresentation::{Optional, Wrapper};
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
    /// The default delimiter is a comma.
    Delimited(Option<char>),
    Avro,
    /// Without a representation, a null primitive is written as zero.
    Protobuf(Option<NullableRepresentation>),
    ProtobufNosr(Option<NullableRepresentation>),
}

/// The codecs that a `FormatKind` cannot express.
const CARRIED: [(char, Codec); 5] = [
    ('\u{e000}', Codec::Protobuf(Some(Optional))),
    ('\u{e001}', Codec::Protobuf(Some(Wrapper))),
    ('\u{e002}', Codec::ProtobufNosr(None)),
    ('\u{e003}', Codec::ProtobufNosr(Some(Optional))),
    ('\u{e004}', Codec::ProtobufNosr(Some(Wrapper))),
];

impl Codec {
    const fn kind(self) -> FormatKind {
        match self {
            Self::None => FormatKind::None,
            Self::Kafka => FormatKind::Kafka,
            Self::Json => FormatKind::Json,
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
    pub(crate) fn of(codec: Codec) -> Self {
        let delimiter = match codec {
            Codec::Delimited(delimiter) => delimiter,
            _ => CARRIED.iter().find(|it| it.1 == codec).map(|it| it.0),
        };
        Self {
            kind: codec.kind(),
            is_unwrapped: false,
            delimiter,
            schema_id: None,
            schema_name: None,
        }
    }

    pub(crate) fn codec(&self) -> Codec {
        match self.kind {
            FormatKind::None => Codec::None,
            FormatKind::Kafka => Codec::Kafka,
            FormatKind::Json => Codec::Json,
            FormatKind::JsonSr => Codec::JsonSr,
            FormatKind::Delimited => Codec::Delimited(self.delimiter),
            FormatKind::Avro => Codec::Avro,
            FormatKind::Protobuf => {
                let carried = CARRIED.iter().find(|it| Some(it.0) == self.delimiter);
                carried.map_or(Codec::Protobuf(None), |it| it.1)
            }
        }
    }

    pub(crate) fn with_codec(self, codec: Codec) -> Self {
        let Self { kind, delimiter, .. } = Self::of(codec);
        Self { kind, delimiter, ..self }
    }

    pub(crate) fn uses_registry(&self) -> bool {
        matches!(self.codec(), Codec::JsonSr | Codec::Avro | Codec::Protobuf(_))
    }

    /// A delimiter that the codec has no use for. Only a caller of the public API can set one.
    pub(crate) fn stray_delimiter(&self) -> Option<char> {
        self.delimiter.filter(|_| Self::of(self.codec()).delimiter.is_none())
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
    fn from(format: Format) -> Self {
        let codec = format.codec();
        Self {
            kind: match codec {
                Codec::ProtobufNosr(_) => StoredKind::Nosr,
                _ => StoredKind::Other(format.kind),
            },
            is_unwrapped: format.is_unwrapped,
            delimiter: match codec {
                Codec::Delimited(delimiter) => delimiter,
                _ => format.stray_delimiter(),
            },
            schema_id: format.schema_id,
            nullable: codec.nullable(),
            schema_name: format.schema_name,
        }
    }
}

impl From<StoredFormat> for Format {
    fn from(stored: StoredFormat) -> Self {
        let StoredFormat { kind, is_unwrapped, delimiter, schema_id, schema_name, nullable } =
            stored;
        let format = |kind| Self { kind, is_unwrapped, delimiter, schema_id, schema_name };
        match kind {
            StoredKind::Nosr => {
                format(FormatKind::Protobuf).with_codec(Codec::ProtobufNosr(nullable))
            }
            StoredKind::Other(kind @ FormatKind::Protobuf) if nullable.is_some() => {
                format(kind).with_codec(Codec::Protobuf(nullable))
            }
            StoredKind::Other(kind) => format(kind),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_forms_are_pinned() {
        let mut seen = Vec::new();
        for (kind, is_nosr) in [("PROTOBUF", false), ("PROTOBUF_NOSR", true)] {
            for (more, nullable) in [
                ("", None),
                (r#","nullable":"OPTIONAL""#, Some(Optional)),
                (r#","nullable":"WRAPPER""#, Some(Wrapper)),
            ] {
                let text = format!(
                    r#"{{"kind":"{kind}","is_unwrapped":false,"delimiter":null,"schema_id":null,"schema_name":null{more}}}"#
                );
                let format: Format = serde_json::from_str(&text).unwrap();
                assert_eq!(
                    (format.uses_registry(), format.codec().nullable()),
                    (!is_nosr, nullable)
                );
                assert_eq!(serde_json::to_string(&format).unwrap(), text);
                assert!(!seen.contains(&format));
                seen.push(format);
            }
        }
        assert_eq!(seen[5].clone().with_codec(Codec::ProtobufNosr(None)), seen[3]);
        assert_eq!(seen[1].clone().with_codec(Codec::Protobuf(None)), seen[0]);
    }

    #[test]
    fn another_format_keeps_any_delimiter() {
        let text = "{\"kind\":\"DELIMITED\",\"is_unwrapped\":false,\"delimiter\":\"\u{e003}\"}";
        let codec = serde_json::from_str::<Format>(text).unwrap().codec();
        assert_eq!(codec.with_nullable(Some(Wrapper)), Codec::Delimited(Some('\u{e003}')));
    }
}
