//! The properties of a `WITH` clause.

use std::{fmt::Display, ops::RangeInclusive, str::FromStr};

use crate::{
    format::Part,
    model::{
        Codec, Error, Format, FormatKind, NullableRepresentation, Position, Result,
        TimestampColumn, WindowKind, Windowing, ast::Properties,
    },
    syntax,
};

/// The keys of every `CREATE` statement.
const CREATE: &[&str] = &[
    "FORMAT",
    "KAFKA_TOPIC",
    "KEY_DELIMITER",
    "KEY_FORMAT",
    "KEY_PROTOBUF_NULLABLE_REPRESENTATION",
    "KEY_SCHEMA_FULL_NAME",
    "KEY_SCHEMA_ID",
    "PARTITIONS",
    "REPLICAS",
    "RETENTION_MS",
    "TIMESTAMP",
    "TIMESTAMP_FORMAT",
    "VALUE_AVRO_SCHEMA_FULL_NAME",
    "VALUE_DELIMITER",
    "VALUE_FORMAT",
    "VALUE_PROTOBUF_NULLABLE_REPRESENTATION",
    "VALUE_SCHEMA_FULL_NAME",
    "VALUE_SCHEMA_ID",
    "WRAP_SINGLE_VALUE",
];

const KINDS: [FormatKind; 7] = {
    use FormatKind::{Avro, Delimited, Json, JsonSr, Kafka, Protobuf};
    [Avro, Delimited, Json, JsonSr, Kafka, FormatKind::None, Protobuf]
};

/// The format with this name, and the default options.
pub(super) fn named_format(name: &str) -> Result<Format> {
    let mut all = Vec::from(KINDS.map(Format::of));
    all.extend([Codec::ProtobufNosr(None), Codec::ConnectJson].map(Format::of));
    all.iter().find(|format| format.name().eq_ignore_ascii_case(name)).cloned().ok_or_else(|| {
        let names = Vec::from_iter(all.iter().map(Format::name)).join(", ");
        Error::statement(format!("the format '{name}' is not supported; use one of {names}"))
    })
}

pub(super) const fn prefix(part: Part) -> &'static str {
    match part {
        Part::Key => "KEY",
        Part::Value => "VALUE",
    }
}

/// A `WITH` clause without unknown keys. Each getter validates its value.
pub(super) struct With<'a>(&'a Properties);

impl<'a> With<'a> {
    pub(super) fn of_declaration(properties: &'a Properties) -> Result<Self> {
        Self::new(properties, &[CREATE, &["WINDOW_SIZE", "WINDOW_TYPE"]].concat())
    }

    pub(super) fn of_derivation(properties: &'a Properties) -> Result<Self> {
        Self::new(properties, CREATE)
    }

    pub(super) fn of_insert(properties: &'a Properties) -> Result<Self> {
        Self::new(properties, &["QUERY_ID"])
    }

    pub(super) fn of_assertion(properties: &'a Properties) -> Result<Self> {
        Self::new(properties, &["PARTITIONS", "REPLICAS"])
    }

    fn new(properties: &'a Properties, keys: &[&str]) -> Result<Self> {
        let unknown = properties.iter().find(|(key, _)| !keys.contains(&key.as_str()));
        let Some((key, (position, _))) = unknown else { return Ok(Self(properties)) };
        let distance = |known: &&&str| strsim::levenshtein(known, key);
        let hint = match keys.iter().min_by_key(distance).filter(|known| distance(known) <= 2) {
            Some(known) => format!("did you mean {known}?"),
            None => format!("it supports {}", keys.join(", ")),
        };
        let message = format!("this statement does not support the property {key}; {hint}");
        Err(Error::statement(message).at(*position))
    }

    pub(super) fn position(&self, key: &str) -> Option<Position> {
        self.0.get(key).map(|(position, _)| *position)
    }

    pub(super) fn topic(&self) -> Result<Option<&'a str>> {
        let topic = self.text("KAFKA_TOPIC");
        let checked = topic.map_or(Ok(()), super::topics::check_name);
        checked.map(|()| topic).map_err(|error| error.at(self.position("KAFKA_TOPIC")))
    }

    pub(super) fn partitions(&self) -> Result<Option<i32>> {
        self.number("PARTITIONS", 1..=i32::MAX)
    }

    pub(super) fn replicas(&self) -> Result<Option<i16>> {
        self.number("REPLICAS", 1..=i16::MAX)
    }

    pub(super) fn retention_ms(&self) -> Result<Option<i64>> {
        self.number("RETENTION_MS", -1..=i64::MAX)
    }

    pub(super) fn wraps_single_value(&self) -> Result<Option<bool>> {
        let parse = |text: &str| {
            let parsed = text.to_ascii_lowercase().parse();
            parsed.map_err(|_| self.invalid("WRAP_SINGLE_VALUE", "must be TRUE or FALSE"))
        };
        self.text("WRAP_SINGLE_VALUE").map(parse).transpose()
    }

    /// The ID in upper case. It becomes a part of topic and directory names.
    pub(super) fn query_id(&self) -> Result<Option<String>> {
        let Some(id) = self.text("QUERY_ID").map(str::to_ascii_uppercase) else { return Ok(None) };
        let is_legal = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if !(1..=100).contains(&id.len()) || !id.chars().all(is_legal) {
            return Err(self.invalid("QUERY_ID", "must have 1 to 100 letters, digits and '_'"));
        }
        let reserved = ["CSAS_", "CTAS_", "INSERTQUERY_", "TRANSIENT_"];
        if id == "ALL" || reserved.iter().any(|prefix| id.starts_with(prefix)) {
            let rule = format!("cannot be ALL or start with {}", reserved.join(", "));
            return Err(self.invalid("QUERY_ID", rule));
        }
        Ok(Some(id))
    }

    /// The format that the clause names for `part`.
    pub(super) fn format(&self, part: Part) -> Result<Option<Format>> {
        let own = format!("{}_FORMAT", prefix(part));
        let key = match (self.text("FORMAT"), self.text(&own)) {
            (Some(_), Some(_)) => {
                return Err(self.invalid(&own, "cannot be combined with FORMAT; remove one"));
            }
            (Some(_), None) => "FORMAT",
            (None, _) => &own,
        };
        let format = self.text(key).map(named_format).transpose();
        match format.map_err(|error| error.at(self.position(key)))? {
            Some(Format { codec: Codec::None, .. }) if part == Part::Value => {
                Err(self.invalid(key, "cannot be NONE, which is only for keys"))
            }
            format => Ok(format),
        }
    }

    /// Applies the delimiter and the schema options of `part` to `format`.
    pub(super) fn format_options(&self, part: Part, mut format: Format) -> Result<Format> {
        let key = |suffix: &str| format!("{}_{suffix}", prefix(part));
        let [delimiter, id, name, avro_name] =
            ["DELIMITER", "SCHEMA_ID", "SCHEMA_FULL_NAME", "AVRO_SCHEMA_FULL_NAME"].map(key);
        let (kind, nullable) = (format.kind(), key("PROTOBUF_NULLABLE_REPRESENTATION"));
        for (key, applies) in [
            (&delimiter, kind == FormatKind::Delimited),
            (&id, format.uses_registry()),
            (&name, format.uses_registry()),
            (&avro_name, kind == FormatKind::Avro),
            (&nullable, kind == FormatKind::Protobuf),
        ] {
            if !applies && self.text(key).is_some() {
                let rule = format!("does not apply to the format {}", format.name());
                return Err(self.invalid(key, rule));
            }
        }
        if let Some(text) = self.text(&delimiter) {
            let mut characters = text.chars();
            let character = match (text, characters.next(), characters.next()) {
                ("SPACE", ..) => ' ',
                ("TAB", ..) => '\t',
                (_, Some(only), None) if !only.is_whitespace() => only,
                _ => return Err(self.invalid(&delimiter, "must be one character, SPACE or TAB")),
            };
            format.codec = Codec::Delimited(Some(character));
        }
        if let Some(text) = self.text(&nullable) {
            format.codec = format.codec.with_nullable(Some(match &*text.to_ascii_uppercase() {
                "OPTIONAL" => NullableRepresentation::Optional,
                "WRAPPER" => NullableRepresentation::Wrapper,
                _ => return Err(self.invalid(&nullable, "must be OPTIONAL or WRAPPER")),
            }));
        }
        format.schema_id = self.number(&id, 0..=i32::MAX)?;
        format.schema_name = match (self.text(&name), self.text(&avro_name)) {
            (Some(_), Some(_)) => {
                return Err(self.invalid(&avro_name, format!("cannot be combined with {name}")));
            }
            (Some(""), _) => return Err(self.invalid(&name, "cannot be empty")),
            (_, Some("")) => return Err(self.invalid(&avro_name, "cannot be empty")),
            (name, avro_name) => name.or(avro_name).map(str::to_owned),
        };
        Ok(format)
    }

    pub(super) fn states_nullable(&self, part: Part) -> bool {
        self.text(&format!("{}_PROTOBUF_NULLABLE_REPRESENTATION", prefix(part))).is_some()
    }

    pub(super) fn timestamp(&self) -> Result<Option<TimestampColumn>> {
        let pattern = self.text("TIMESTAMP_FORMAT").map(str::to_owned);
        match self.text("TIMESTAMP") {
            Some(text) => Ok(Some(TimestampColumn { name: identifier(text), pattern })),
            None if pattern.is_some() => Err(self.invalid("TIMESTAMP_FORMAT", "needs TIMESTAMP")),
            None => Ok(None),
        }
    }

    /// The window in the keys of a declared source.
    pub(super) fn window(&self) -> Result<Option<Windowing>> {
        let size = self.text("WINDOW_SIZE").map(|text| {
            duration_ms(text)
                .ok_or_else(|| self.invalid("WINDOW_SIZE", "must be a duration, such as '1 HOUR'"))
        });
        let kind = self.text("WINDOW_TYPE").map(str::to_ascii_uppercase);
        let kind = match (kind.as_deref(), size.transpose()?) {
            (None, None) => return Ok(None),
            (Some("SESSION"), None) => WindowKind::Session { gap_ms: 0 },
            (Some("TUMBLING"), Some(size_ms)) => WindowKind::Tumbling { size_ms },
            (Some("HOPPING"), Some(size_ms)) => {
                WindowKind::Hopping { size_ms, advance_ms: size_ms }
            }
            (None | Some("SESSION"), Some(_)) => {
                return Err(self.invalid("WINDOW_SIZE", "needs WINDOW_TYPE TUMBLING or HOPPING"));
            }
            (Some("TUMBLING" | "HOPPING"), None) => {
                return Err(self.invalid("WINDOW_TYPE", "needs a WINDOW_SIZE, such as '1 HOUR'"));
            }
            (Some(_), _) => {
                return Err(self.invalid("WINDOW_TYPE", "must be TUMBLING, HOPPING or SESSION"));
            }
        };
        Ok(Some(Windowing { kind, grace_ms: None, retention_ms: None }))
    }

    pub(super) fn invalid(&self, key: &str, rule: impl Display) -> Error {
        Error::statement(format!("{key} {rule}")).at(self.position(key))
    }

    fn text(&self, key: &str) -> Option<&'a str> {
        self.0.get(key).map(|(_, text)| text.as_str())
    }

    fn number<T: FromStr + PartialOrd + Display>(
        &self,
        key: &str,
        range: RangeInclusive<T>,
    ) -> Result<Option<T>> {
        let parse = |text: &str| {
            text.trim().parse().ok().filter(|number| range.contains(number)).ok_or_else(|| {
                let (low, high) = (range.start(), range.end());
                self.invalid(key, format!("must be a whole number from {low} to {high}"))
            })
        };
        self.text(key).map(parse).transpose()
    }
}

/// The name that `text` has as an identifier: exact inside quotes, and otherwise in upper case.
pub(super) fn identifier(text: &str) -> String {
    for quote in ["`", "\""] {
        if let Some(name) = text.strip_prefix(quote).and_then(|rest| rest.strip_suffix(quote)) {
            return name.replace(&quote.repeat(2), quote);
        }
    }
    text.to_uppercase()
}

/// The columns as they are written in a statement.
pub(super) fn column_list(columns: &[crate::model::Column]) -> String {
    let columns = columns.iter().map(|it| format!("{} {}", syntax::quote(&it.name), it.sql_type));
    format!("({})", Vec::from_iter(columns).join(", "))
}

fn duration_ms(text: &str) -> Option<i64> {
    let (count, unit) = text.trim().split_once(char::is_whitespace)?;
    let unit = unit.trim().to_ascii_uppercase();
    let unit_ms = match unit.strip_suffix('S').unwrap_or(&unit) {
        "MILLISECOND" => 1,
        "SECOND" => 1000,
        "MINUTE" => 60_000,
        "HOUR" => 3_600_000,
        "DAY" => 86_400_000,
        _ => return None,
    };
    count.parse::<i64>().ok()?.checked_mul(unit_ms).filter(|ms| *ms > 0)
}
