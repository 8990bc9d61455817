//! Parses `ottla.create.topics`.
//!
//! An entry is `NAME[:PARTITIONS[:REPLICAS[:CONFIG]…]]`, and an empty count takes the broker's
//! default. A config is `KEY=VALUE`, or only the value of `cleanup.policy`. Commas, semicolons and
//! line breaks separate entries, so a value that contains one is written in square brackets.

use std::{collections::BTreeMap, str::FromStr};

use ottla_controller::illegal_topic_name;
use ottla_core::config::{AlterError, BrokerLayers, new_topic};
use ottla_metadata::is_internal;

const TOPICS_MAX: usize = 1_000;
const SEPARATORS: [char; 3] = [',', ';', '\n'];

/// A topic to create.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) partitions: Option<i32>,
    pub(super) replicas: Option<i16>,
    pub(super) configs: BTreeMap<String, String>,
}

#[derive(Debug, thiserror::Error)]
#[error("invalid entry {text:?}: {reason}")]
pub(super) struct InvalidEntry {
    text: String,
    reason: Reason,
}

#[derive(Debug, thiserror::Error)]
enum Reason {
    #[error("the topic name is invalid: {cause}")]
    Name { cause: String },
    #[error("the cluster creates this internal topic with its own settings; remove the entry")]
    Internal,
    #[error("{0} must be a positive number in NAME:PARTITIONS:REPLICAS:KEY=VALUE")]
    Count(&'static str),
    #[error(transparent)]
    Config(Box<AlterError>),
    #[error("the topic is already listed with other settings; remove one entry")]
    Duplicate,
    #[error("the list is limited to {} topics; use 'ottla apply' for more", TOPICS_MAX)]
    TooMany,
}

/// Returns the valid entries and the invalid ones.
pub(super) fn parse(list: &str, layers: BrokerLayers<'_>) -> (Vec<Entry>, Vec<InvalidEntry>) {
    let (mut entries, mut errors) = (Vec::<Entry>::new(), Vec::new());
    for text in split(list, &SEPARATORS).into_iter().filter(|text| !text.is_empty()) {
        let invalid = |reason| InvalidEntry { text: text.to_owned(), reason };
        if entries.len() == TOPICS_MAX {
            errors.push(invalid(Reason::TooMany));
            break;
        }
        match parse_entry(text, layers) {
            Ok(entry) if entries.contains(&entry) => {}
            Ok(entry) if entries.iter().any(|other| other.name == entry.name) => {
                errors.push(invalid(Reason::Duplicate));
            }
            Ok(entry) => entries.push(entry),
            Err(reason) => errors.push(invalid(reason)),
        }
    }
    (entries, errors)
}

fn parse_entry(text: &str, layers: BrokerLayers<'_>) -> Result<Entry, Reason> {
    let mut fields = split(text, &[':']).into_iter();
    let name = fields.next().unwrap_or_default();
    if let Some(cause) = illegal_topic_name(name) {
        return Err(Reason::Name { cause });
    }
    if is_internal(name) {
        return Err(Reason::Internal);
    }
    let partitions = count(fields.next(), "PARTITIONS")?;
    let replicas = count(fields.next(), "REPLICAS")?;
    let configs: Vec<_> = fields.filter(|field| !field.is_empty()).map(config).collect();
    let configs = new_topic(layers, &configs).map_err(|error| Reason::Config(Box::new(error)))?;
    Ok(Entry { name: name.to_owned(), partitions, replicas, configs })
}

fn count<T: FromStr + Default + PartialOrd>(
    field: Option<&str>,
    name: &'static str,
) -> Result<Option<T>, Reason> {
    let Some(text) = field.filter(|text| !text.is_empty()) else { return Ok(None) };
    match text.parse::<T>() {
        Ok(number) if number > T::default() => Ok(Some(number)),
        _ => Err(Reason::Count(name)),
    }
}

fn config(field: &str) -> (&str, Option<&str>) {
    let (key, value) = field.split_once('=').unwrap_or(("cleanup.policy", field));
    let value = value.trim();
    let inner = value.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    (key.trim(), Some(inner.unwrap_or(value)))
}

/// Splits `text` outside of square brackets, and trims the parts.
fn split<'a>(text: &'a str, separators: &[char]) -> Vec<&'a str> {
    let (mut parts, mut start, mut is_bracketed) = (Vec::new(), 0, false);
    for (at, character) in text.char_indices() {
        match character {
            '[' | ']' => is_bracketed = character == '[',
            _ if is_bracketed || !separators.contains(&character) => {}
            ',' if joins_policies(&text[start..at], &text[at + 1..]) => {}
            _ => {
                parts.push(text[start..at].trim());
                start = at + 1;
            }
        }
    }
    parts.push(text[start..].trim());
    parts
}

/// Whether a comma is that of `compact,delete`, which must not create a topic named `delete`.
fn joins_policies(before: &str, after: &str) -> bool {
    let last = before.rsplit_once([':', '=']).map(|(_, word)| word.trim());
    let next = after.split(|c: char| c == ':' || SEPARATORS.contains(&c)).next().map(str::trim);
    matches!(last.zip(next), Some(("compact", "delete") | ("delete", "compact")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid(list: &str) -> Vec<Entry> {
        let (entries, errors) = parse(list, BrokerLayers::DEFAULTS);
        assert!(errors.is_empty(), "{errors:?}");
        entries
    }

    #[test]
    fn counts_are_optional_and_any_separator_works() {
        let entries = valid(" a:6:3, b;c::2\r\nd:4,\nb");
        let found: Vec<_> =
            entries.iter().map(|it| (it.name.as_str(), it.partitions, it.replicas)).collect();
        assert_eq!(
            found,
            [
                ("a", Some(6), Some(3)),
                ("b", None, None),
                ("c", None, Some(2)),
                ("d", Some(4), None)
            ]
        );
    }

    #[test]
    fn a_config_can_be_a_list() {
        for policy in ["compact,delete", "[compact,delete]", "cleanup.policy=compact,delete"] {
            let entries = valid(&format!("a:1:1:{policy}:retention.ms=5,b:::compact,deleted"));
            assert_eq!(entries[0].configs["cleanup.policy"], "compact,delete");
            assert_eq!(entries[0].configs["retention.ms"], "5");
            assert_eq!(entries[1].configs["cleanup.policy"], "compact");
            assert_eq!(entries[2].name, "deleted");
        }
    }

    #[test]
    fn an_invalid_entry_is_named_and_the_others_remain() {
        let many: Vec<_> = (0..TOPICS_MAX + 5).map(|number| format!("t{number}")).collect();
        for (text, expected) in [
            ("é b:1", "\"é b:1\": the topic name is invalid"),
            (":1:1", "the empty string"),
            ("__consumer_offsets:1:1", "internal topic"),
            ("__transaction_state", "internal topic"),
            ("a:0", "PARTITIONS must be"),
            ("a:1:40000", "REPLICAS must be"),
            ("a:1:1:compacted", "cleanup.policy"),
            ("a:1:1:[compact,b", "cleanup.policy"),
            ("a:1:1:retention.m=1", "did you mean retention.ms?"),
            ("good:2", "already listed"),
            (many.join(",").as_str(), "limited to 1000 topics"),
        ] {
            let (entries, errors) = parse(&format!("good,{text}"), BrokerLayers::DEFAULTS);
            assert_eq!((entries[0].name.as_str(), errors.len()), ("good", 1), "{text}");
            assert!(errors[0].to_string().contains(expected), "{}", errors[0]);
        }
    }
}
