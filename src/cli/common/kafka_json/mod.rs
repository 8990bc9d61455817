//! Reads the JSON files of `kafka-reassign-partitions`, `kafka-delete-records` and
//! `kafka-leader-election`.
//!
//! These files drive destructive changes, so nothing is guessed: a file has one meaning or is
//! rejected with the position of the problem.
//!
//! Differs from Kafka: an unknown or repeated key is an error, because it may be a misspelling.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read as _,
    path::Path,
};

use ottla_client::Partition;
use ottla_core::base::text::decode_file;
use serde::{Deserialize, de::DeserializeOwned};

use super::{admin_error::AdminError, failure::Failure, output::printable};

/// Enough for several hundred thousand partitions.
const MAX_FILE_BYTES: u64 = 64 << 20;
/// How much of a message about the file's content is printed.
const MAX_REASON_CHARS: usize = 400;

/// The offset that stands for the end of a partition.
pub(crate) const END_OFFSET: i64 = -1;

/// A file format whose entries are `E`, each of which gives a partition a value `V`.
pub(crate) struct Format<E, V> {
    example: &'static str,
    convert: fn(E) -> (Partition, Result<V, String>),
}

pub(crate) const REASSIGNMENT: Format<ReassignmentEntry, Assignment> = Format {
    example: r#"{"version":1,"partitions":[{"topic":"orders","partition":0,"replicas":[1,2,3]}]}"#,
    convert: |entry| {
        let assignment = Assignment::new(entry.replicas, entry.log_dirs);
        (Partition::new(entry.topic, entry.partition), assignment)
    },
};

pub(crate) const OFFSETS: Format<OffsetEntry, i64> = Format {
    example: r#"{"version":1,"partitions":[{"topic":"orders","partition":0,"offset":100}]}"#,
    convert: |entry| {
        let offset = Some(entry.offset).filter(|offset| *offset >= END_OFFSET);
        let invalid = || format!("offset {} is invalid; -1 means all records", entry.offset);
        let offset = offset.ok_or_else(invalid);
        (Partition::new(entry.topic, entry.partition), offset)
    },
};

pub(crate) const ELECTION: Format<ElectionEntry, ()> = Format {
    example: r#"{"partitions":[{"topic":"orders","partition":0}]}"#,
    convert: |entry| (Partition::new(entry.topic, entry.partition), Ok(())),
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the key \"partitions\"")]
struct Document<E> {
    version: Option<i64>,
    partitions: Vec<E>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a topic, a partition and replicas")]
pub(crate) struct ReassignmentEntry {
    topic: String,
    partition: i32,
    replicas: Vec<i32>,
    log_dirs: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a topic, a partition and an offset")]
pub(crate) struct OffsetEntry {
    topic: String,
    partition: i32,
    offset: i64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a topic and a partition")]
pub(crate) struct ElectionEntry {
    topic: String,
    partition: i32,
}

/// The requested placement of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// Distinct nodes, the preferred leader first.
    pub(crate) replicas: Vec<i32>,
    /// The log directory on each node for which one was chosen.
    pub(crate) directories: BTreeMap<i32, String>,
}

impl Assignment {
    /// `log_dirs` has a path or `any` for each replica.
    pub(crate) fn new(replicas: Vec<i32>, log_dirs: Option<Vec<String>>) -> Result<Self, String> {
        if replicas.is_empty() {
            return Err("the list of replicas is empty".to_owned());
        }
        let mut seen = BTreeSet::new();
        for node in &replicas {
            if *node < 0 {
                return Err(format!("node ID {node} is negative"));
            }
            if !seen.insert(*node) {
                return Err(format!("node {node} is listed twice"));
            }
        }
        if let Some(paths) = log_dirs.as_ref().filter(|paths| paths.len() != replicas.len()) {
            let (paths, replicas) = (paths.len(), replicas.len());
            return Err(format!("log_dirs has {paths} entries for {replicas} replicas"));
        }
        let directories = replicas.iter().copied().zip(log_dirs.unwrap_or_default());
        let directories = directories.filter(|(_, path)| !path.trim().eq_ignore_ascii_case("any"));
        let directories = directories.collect();
        Ok(Self { replicas, directories })
    }
}

/// Reads a file that lists at least one partition, and none twice.
pub(crate) fn read<E: DeserializeOwned, V>(
    path: &Path,
    format: &Format<E, V>,
) -> Result<BTreeMap<Partition, V>, Failure> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|source| Failure::File { path: path.to_owned(), source })?;
    parse(&bytes, format).map_err(|reason| {
        let (path, reason) = (path.to_owned(), excerpt(&reason));
        AdminError::File { path, reason, example: format.example }.into()
    })
}

fn parse<E: DeserializeOwned, V>(
    bytes: &[u8],
    format: &Format<E, V>,
) -> Result<BTreeMap<Partition, V>, String> {
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(format!("it is larger than {} MiB; split it", MAX_FILE_BYTES >> 20));
    }
    let text = decode_file(bytes).map_err(|error| error.to_string())?;
    if text.trim().is_empty() {
        return Err("it is empty".to_owned());
    }
    // serde would read an array as the fields of a struct, and report a misleading type error.
    if text.trim_start().starts_with('[') {
        return Err("it is an array instead of an object with the key \"partitions\"".to_owned());
    }
    let document: Document<E> = serde_json::from_str(&text).map_err(|e| explain(&e, &text))?;
    if let Some(version) = document.version.filter(|version| *version != 1) {
        return Err(format!("version {version} is not supported; the only version is 1"));
    }
    if document.partitions.is_empty() {
        return Err("it lists no partitions".to_owned());
    }
    let mut values = BTreeMap::new();
    for (index, entry) in document.partitions.into_iter().enumerate() {
        let (partition, value) = (format.convert)(entry);
        let invalid = |reason| format!("entry {} of \"partitions\": {reason}", index + 1);
        check_name(&partition).map_err(invalid)?;
        let value = value.map_err(|reason| invalid(format!("{partition}: {reason}")))?;
        if values.insert(partition.clone(), value).is_some() {
            return Err(invalid(format!("{partition} is listed twice")));
        }
    }
    Ok(values)
}

fn check_name(Partition { topic, partition }: &Partition) -> Result<(), String> {
    if topic.is_empty() {
        return Err("the topic name is empty".to_owned());
    }
    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if let Some(illegal) = topic.chars().find(|c| !is_legal(*c)) {
        return Err(format!(
            "a topic name has only ASCII letters, digits, '.', '_' and '-', but U+{:04X} is in \
             {topic:?}",
            u32::from(illegal)
        ));
    }
    if *partition < 0 {
        return Err(format!("partition {partition} of topic {topic} is negative"));
    }
    Ok(())
}

/// The parser's message, with the likely cause of a syntax error.
fn explain(error: &serde_json::Error, text: &str) -> String {
    let line = text.split('\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    let rest = line.get(error.column().saturating_sub(1)..).unwrap_or_default();
    let message = error.to_string();
    let hint = match rest.chars().next() {
        _ if error.is_eof() => "the file is truncated, or a bracket or quote is missing",
        _ if message.contains("expected i32") || message.contains("expected i64") => {
            "write a whole number in range, without quotes or a decimal point"
        }
        _ if !error.is_syntax() => return message,
        _ if text.contains("partition replica assignment") => {
            "keep only the proposed JSON from the output of kafka-reassign-partitions --generate"
        }
        Some('`') => "remove the Markdown code fence",
        Some('/' | '#') => "JSON has no comments",
        Some('\'' | '\u{2018}' | '\u{2019}' | '\u{201c}' | '\u{201d}') => {
            "use straight double quotes"
        }
        Some('\u{a0}') => "replace the no-break space with a normal one",
        _ => return message,
    };
    format!("{message}; {hint}")
}

/// Shortens a message that quotes the file, and escapes its control characters.
fn excerpt(reason: &str) -> String {
    let mut text = printable(&String::from_iter(reason.chars().take(MAX_REASON_CHARS)));
    if reason.chars().nth(MAX_REASON_CHARS).is_some() {
        text += "...";
    }
    text
}
