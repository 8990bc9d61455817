//! Debezium's rules for topic, schema and field names, and its include and exclude lists.

use std::collections::{BTreeMap, BTreeSet};

use ottla_connect_api::{Error, Field, Schema, SourcePartition, Type};
use ottla_core::base::java_regex;
use regex::Regex;

use super::settings::Common;
pub(super) use ottla_connect_api::Adjustment;

pub(super) const MAX_TOPIC_CHARS: usize = 249;

pub(super) fn is_topic_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-".contains(c)
}

pub(super) fn table_topic(settings: &Common, schema: &str, table: &str) -> String {
    topic(&[&*settings.prefix, schema, table].join(&settings.delimiter))
}

/// Fails unless an offset's partition is a connector's.
pub(super) fn check_partition(partition: &SourcePartition) -> Result<(), Error> {
    let fields = partition.to_json();
    if !fields["server"].is_string() || fields.as_object().is_none_or(|all| all.len() != 1) {
        return Err(Error::fatal(r#"the partition must be {"server": "<topic.prefix>"}"#));
    }
    Ok(())
}

/// The schema `name` for the key or the rows of the table `id`.
pub(super) fn row_schema(
    settings: &Common,
    id: &str,
    name: &str,
    fields: Vec<Field>,
) -> Result<Schema, Error> {
    let mut seen = BTreeSet::new();
    if let Some(field) = fields.iter().find(|field| !seen.insert(&field.name)) {
        return Err(Error::fatal(format!(
            "two columns of {id} have the field name '{}'; exclude one, or set \
             field.name.adjustment.mode=avro_unicode",
            field.name
        )));
    }
    Ok(Schema::new(Type::Struct(fields)).with_name(settings.schema_names.schema(name)))
}

/// The indexes of the columns that `message.key.columns` selects, if there are any.
pub(super) fn custom_key(
    settings: &Common,
    id: &str,
    columns: impl Iterator<Item = impl std::fmt::Display>,
) -> Option<Vec<usize>> {
    let rank =
        |(index, name)| Some((settings.key_columns.position(&format!("{id}.{name}"))?, index));
    let custom: BTreeSet<_> = columns.enumerate().filter_map(rank).collect();
    (!custom.is_empty()).then(|| custom.into_iter().map(|(_, index)| index).collect())
}

/// Fails if two tables, each given as its schema and its name, would share a topic.
pub(super) fn check_topics<'a>(
    settings: &Common,
    tables: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<(), Error> {
    let mut owners = BTreeMap::new();
    for (schema, name) in tables {
        let topic = table_topic(settings, schema, name);
        if let Some(other) = owners.insert(topic.clone(), (schema, name))
            && other != (schema, name)
        {
            return Err(Error::fatal(format!(
                "the tables {}.{} and {schema}.{name} would share the topic '{topic}'; rename \
                 one, or exclude it and capture it with another connector and topic.prefix",
                other.0, other.1
            )));
        }
    }
    Ok(())
}

/// Describes two topics of which Kafka creates only one. It is no error, because a transform may
/// rename them.
pub(super) fn collision<'a>(
    settings: &Common,
    tables: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Option<String> {
    let mut topics = BTreeMap::new();
    tables.into_iter().find_map(|(schema, name)| {
        let topic = table_topic(settings, schema, name);
        let other = topics.insert(topic.replace('.', "_"), topic.clone())?;
        (other != topic).then(|| {
            format!(
                "the topics '{other}' and '{topic}' differ only in '.' and '_', so the broker \
                 creates only one; rename the other with the RegexRouter transform, or exclude \
                 its table"
            )
        })
    })
}

/// FNV-1a of texts. Offsets and names in the database depend on it.
pub(super) fn digest(texts: impl IntoIterator<Item = impl AsRef<str>>) -> u32 {
    let add = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    texts
        .into_iter()
        .fold(0x811c_9dc5, |hash, text| text.as_ref().bytes().chain([0]).fold(hash, add))
}

/// Replaces what Kafka does not accept in a topic name.
fn topic(name: &str) -> String {
    let replace = |c: char| if is_topic_char(c) { c } else { '_' };
    utf16(name).map(|(c, _)| replace(c)).take(MAX_TOPIC_CHARS).collect()
}

/// Java's characters. A surrogate counts as an invalid character of its own.
fn utf16(name: &str) -> impl Iterator<Item = (char, u16)> {
    name.encode_utf16().map(|unit| (char::from_u32(unit.into()).unwrap_or('?'), unit))
}

/// Regular expressions that match a whole name in any case of its ASCII letters, with their texts.
#[derive(Debug, Clone, Default)]
pub(super) struct Patterns(Vec<(String, Regex)>);

impl Patterns {
    /// Splits at commas, except those that are escaped or inside brackets.
    pub(super) fn parse(list: &str) -> Result<Self, String> {
        let (mut depth, mut is_escaped) = (0_usize, false);
        let is_separator = |c| {
            match c {
                _ if std::mem::take(&mut is_escaped) => return false,
                '\\' => is_escaped = true,
                '(' | '[' | '{' => depth += 1,
                ')' | ']' | '}' => depth = depth.saturating_sub(1),
                _ => {}
            }
            c == ',' && depth == 0
        };
        Self::new(&list.split(is_separator).collect::<Vec<_>>())
    }

    /// Parses `message.key.columns` into one pattern for each key column.
    pub(super) fn parse_key_columns(list: &str) -> Result<Self, String> {
        let mut patterns = Vec::new();
        for entry in list.split(';').filter(|entry| !entry.trim().is_empty()) {
            let (table, columns) =
                entry.split_once(':').ok_or("expected schema.table:column,column;…")?;
            let pattern = |column: &str| format!(r"(?:{})\.(?:{})", table.trim(), column.trim());
            patterns.extend(columns.split(',').map(pattern));
        }
        Self::new(&patterns)
    }

    fn new(patterns: &[impl AsRef<str>]) -> Result<Self, String> {
        let compile = |pattern: &str| {
            let text = format!("(?i){pattern}");
            match java_regex::whole(&text) {
                Ok(regex) => Ok((text, regex)),
                Err(error) => {
                    Err(format!("'{pattern}' is not a usable regular expression: {error}"))
                }
            }
        };
        let patterns = patterns.iter().map(|one| one.as_ref().trim()).filter(|one| !one.is_empty());
        patterns.map(compile).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn log_warnings(&self, key: &str) {
        for (text, _) in &self.0 {
            java_regex::log_warning(key, text);
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The patterns that match none of the names.
    pub(super) fn unmatched(&self, names: &[String]) -> Vec<&str> {
        let unmatched =
            self.0.iter().filter(|(_, regex)| !names.iter().any(|it| regex.is_match(it)));
        unmatched.map(|(text, _)| text.trim_start_matches("(?i)")).collect()
    }

    /// Whether a pattern for `schema.table.column` may match this column under any table's name.
    pub(super) fn may_match_column(&self, column: &str) -> bool {
        let column = column.to_lowercase();
        self.0.iter().any(|(text, _)| {
            let last = text.rsplit('.').next().unwrap_or(text);
            let is_literal = last.chars().all(|c| c.is_alphanumeric() || c == '_');
            !is_literal || text.contains('|') || column.ends_with(&last.to_lowercase())
        })
    }

    /// Whether a pattern is the name itself, with or without escaped dots.
    pub(super) fn has_literal(&self, name: &str) -> bool {
        let mut texts = self.0.iter().map(|(text, _)| text.trim_start_matches("(?i)"));
        texts.any(|text| text.replace(r"\.", ".").eq_ignore_ascii_case(name))
    }

    /// The index of the first pattern that matches.
    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.0.iter().position(|(_, regex)| regex.is_match(name))
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Filter {
    pub include: Patterns,
    pub exclude: Patterns,
}

impl Filter {
    pub(super) fn accepts(&self, name: &str) -> bool {
        (self.include.is_empty() || self.include.position(name).is_some())
            && self.exclude.position(name).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjusts_names() {
        assert_eq!(topic("db.my schema.é😀"), "db.my_schema.___");
        assert_eq!(Adjustment::Avro.schema("my-db.public.a_b"), "my_db.public.a_b");
        assert_eq!(Adjustment::Avro.field("1a.b"), "_1a_b");
        assert_eq!(Adjustment::AvroUnicode.field("a_b c"), "a_u005fb_u0020c");
    }

    #[test]
    fn patterns_match_whole_names_in_any_case() {
        let patterns = Patterns::parse(r"public\.a{1,2}, public.b\,c ,x|y").unwrap();
        let found = ["PUBLIC.aa", "public.aaa", "public.b,c", "xy"].map(|n| patterns.position(n));
        assert_eq!(found, [Some(0), None, Some(1), None]);
        assert_eq!(Patterns::parse(r"\Qa.\E[\w-.]+").unwrap().position("A.b-c"), Some(0));
        assert!(Patterns::parse("(?!a)").is_err());
        assert!(Patterns::parse_key_columns("public.a").is_err());
    }
}
