//! The options of the Protobuf formats, and the stored form of a [`Format`].
//!
//! `Format` and `FormatKind` are released and cannot grow. So `PROTOBUF_NOSR` has the kind
//! `Protobuf`, and the options are one private-use character in `delimiter`, which no statement can
//! set for that kind. Formats with different options are then unequal, as joins and `CREATE OR
//! REPLACE` require. Only this module knows the characters, and they are never stored.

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

/// Every choice but the default: whether it is `PROTOBUF_NOSR`, and how it holds nulls.
const OPTIONS: [(char, (bool, Option<NullableRepresentation>)); 5] = [
    ('\u{e000}', (false, Some(Optional))),
    ('\u{e001}', (false, Some(Wrapper))),
    ('\u{e002}', (true, None)),
    ('\u{e003}', (true, Some(Optional))),
    ('\u{e004}', (true, Some(Wrapper))),
];

impl Format {
    /// Whether it is `PROTOBUF_NOSR`.
    pub(crate) fn is_nosr(&self) -> bool {
        self.options().is_some_and(|(is_nosr, _)| is_nosr)
    }

    pub(crate) fn uses_registry(&self) -> bool {
        self.kind.uses_registry() && !self.is_nosr()
    }

    /// Without one, Protobuf writes a null primitive as zero.
    pub(crate) fn nullable(&self) -> Option<NullableRepresentation> {
        self.options()?.1
    }

    /// `delimiter`, unless it holds Protobuf's options.
    pub(crate) fn stated_delimiter(&self) -> Option<char> {
        self.delimiter.filter(|_| self.options().is_none())
    }

    /// Turns `PROTOBUF` into `PROTOBUF_NOSR`. Other formats are unchanged.
    pub(crate) fn without_registry(self) -> Self {
        let nullable = self.nullable();
        self.with_options((true, nullable))
    }

    /// Formats other than Protobuf are unchanged.
    pub(crate) fn with_nullable(self, nullable: Option<NullableRepresentation>) -> Self {
        let is_nosr = self.is_nosr();
        self.with_options((is_nosr, nullable))
    }

    fn options(&self) -> Option<(bool, Option<NullableRepresentation>)> {
        let code = self.delimiter.filter(|_| self.kind == FormatKind::Protobuf)?;
        OPTIONS.iter().find(|it| it.0 == code).map(|it| it.1)
    }

    fn with_options(mut self, options: (bool, Option<NullableRepresentation>)) -> Self {
        if self.kind == FormatKind::Protobuf {
            let code = OPTIONS.iter().find(|it| it.1 == options).map(|it| it.0);
            self.delimiter = code.or_else(|| self.stated_delimiter());
        }
        self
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
        Self {
            kind: if format.is_nosr() { StoredKind::Nosr } else { StoredKind::Other(format.kind) },
            is_unwrapped: format.is_unwrapped,
            delimiter: format.stated_delimiter(),
            schema_id: format.schema_id,
            nullable: format.nullable(),
            schema_name: format.schema_name,
        }
    }
}

impl From<StoredFormat> for Format {
    fn from(stored: StoredFormat) -> Self {
        let StoredFormat { kind, is_unwrapped, delimiter, schema_id, schema_name, nullable } =
            stored;
        let (kind, is_nosr) = match kind {
            StoredKind::Nosr => (FormatKind::Protobuf, true),
            StoredKind::Other(kind) => (kind, false),
        };
        Self { kind, is_unwrapped, delimiter, schema_id, schema_name }
            .with_options((is_nosr, nullable))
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
                assert_eq!((format.uses_registry(), format.nullable()), (!is_nosr, nullable));
                assert_eq!(serde_json::to_string(&format).unwrap(), text);
                assert!(!seen.contains(&format));
                seen.push(format);
            }
        }
        assert_eq!(seen[5].clone().with_nullable(None), seen[0].clone().without_registry());
        assert_eq!(seen[1].clone().with_nullable(None), seen[0]);
    }

    #[test]
    fn another_format_keeps_any_delimiter() {
        let text = "{\"kind\":\"DELIMITED\",\"is_unwrapped\":false,\"delimiter\":\"\u{e003}\"}";
        let format = serde_json::from_str::<Format>(text).unwrap().with_nullable(Some(Wrapper));
        assert_eq!((format.stated_delimiter(), format.is_nosr()), (Some('\u{e003}'), false));
    }
}
