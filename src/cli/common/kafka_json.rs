//! Reads the JSON files of `kafka-reassign-partitions`, `kafka-delete-records` and
//! `kafka-leader-election`.
//!
//! These files drive destructive changes, so nothing is guessed: a file has one meaning or is
//! rejected with the position of the problem.
//!
//! Differs from Kafka: an unknown or repeated key is an error, because it may be a misspelling.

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

#[cfg(test)]
mod tests {
    //! Each way to save or type a file gives the clean file's result, or an error that names the cause.

    use std::fmt::Debug;

    use super::*;

    /// A file of two entries, one per line. `FIELDS` stands for the fields of a format.
    const TEMPLATE: &str = r#"{"version": 1, "partitions": [
  {"topic": "orders", "partition": 0FIELDS},
  {"topic": "users", "partition": 12FIELDS}
]}
"#;
    const REPLICAS: &str = r#", "replicas": [3, 1], "log_dirs": ["any", "/data/b"]"#;
    const OFFSET: &str = r#", "offset": 100"#;

    fn file(fields: &str) -> String {
        TEMPLATE.replace("FIELDS", fields)
    }

    fn utf16(text: &str, encode: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(encode).collect()
    }

    fn harmless_variants(clean: &str) -> Vec<(&'static str, Vec<u8>)> {
        let value: serde_json::Value = serde_json::from_str(clean).unwrap();
        let marked = format!("\u{feff}{clean}");
        let texts = [
            ("crlf", clean.replace('\n', "\r\n")),
            ("cr", clean.replace('\n', "\r")),
            ("mixed line ends", clean.replacen('\n', "\r\n", 1)),
            ("no final newline", clean.trim_end().to_owned()),
            ("trailing blank lines", format!("{clean}\n\n")),
            ("line of spaces", clean.replacen('\n', "\n   \n", 1)),
            ("tabs", clean.replace(' ', "\t")),
            ("minified", value.to_string()),
            ("indented", format!("{value:#}")),
            ("no version", clean.replace(r#""version": 1, "#, "")),
            (
                "key order",
                clean.replace(
                    r#""topic": "orders", "partition": 0"#,
                    r#""partition": 0, "topic": "orders""#,
                ),
            ),
            ("unicode escapes", clean.replace("orders", r"\u006frders")),
            ("keyword case and spaces", clean.replace("any", " Any ")),
            ("utf-8 bom", marked.clone()),
        ];
        let mut variants = Vec::from(texts.map(|(name, text)| (name, text.into_bytes())));
        variants.push(("utf-16-le", utf16(&marked, u16::to_le_bytes)));
        variants.push(("utf-16-be", utf16(&marked, u16::to_be_bytes)));
        variants
    }

    /// Each variant with a part of its error message.
    fn rejected_variants(clean: &str) -> Vec<(Vec<u8>, &'static str)> {
        let topic = |new: &str| clean.replace(r#""orders""#, new);
        let number = |new: &str| clean.replace(": 12", &format!(": {new}"));
        let texts = [
            (String::new(), "it is empty"),
            (format!("```json\n{clean}```\n"), "code fence"),
            (format!("// exported today\n{clean}"), "line 1 column 1; JSON has no comments"),
            (format!("Current partition replica assignment\n{clean}"), "--generate"),
            (format!("[{clean}]"), "it is an array"),
            (format!("{clean}{clean}"), "trailing characters at line 5"),
            (clean.replace("}\n]", "},\n]"), "trailing comma at line 4"),
            (clean.replace("\n]}", "\n],}"), "trailing comma at line 4"),
            (clean.replace("\n]}", "\n]"), "truncated"),
            (clean.replace('"', "'"), "straight double quotes"),
            (topic("\u{201c}orders\u{201d}"), "straight double quotes"),
            (clean.replace(' ', "\u{a0}"), "no-break space"),
            (clean.replace(r#""version": 1"#, r#""version": 2"#), "version 2 is not supported"),
            (r#"{"partitions": []}"#.to_owned(), "lists no partitions"),
            (r#"{"topics": [{"topic": "orders"}]}"#.to_owned(), "unknown field `topics`"),
            (clean.replace(r#""topic""#, r#""Topic""#), "unknown field `Topic`"),
            (topic(r#""orders", "remarks": "checked""#), "unknown field `remarks`"),
            (topic(r#""orders", "topic": "users""#), "duplicate field `topic`"),
            (clean.replace(r#""topic": "users", "#, ""), "missing field `topic` at line 3"),
            (topic("null"), "expected a string at line 2"),
            (topic(r#""""#), "entry 1 of \"partitions\": the topic name is empty"),
            (topic(r#"" orders ""#), "U+0020"),
            (topic("\"or\u{a0}ders\""), "U+00A0"),
            (topic("\"caf\u{e9}\""), "U+00E9"),
            (topic("\"cafe\u{301}\""), "U+0301"),
            (topic("\"\u{ff4f}rders\""), "U+FF4F"),
            (topic("\"\u{1f600}\""), "U+1F600"),
            (topic(r#""\u001b[32morders""#), "U+001B"),
            (topic(r#""orders\u0000""#), "U+0000"),
            (topic(r#""orders\nmore""#), "U+000A"),
            (topic(r#""orders\tmore""#), "U+0009"),
            (topic(r#""<b>orders</b>""#), "U+003C"),
            (topic(r#""**orders**""#), "U+002A"),
            (number("12.0"), "whole number"),
            (number("1.2e1"), "whole number"),
            (number(r#""12""#), "without quotes"),
            (number(r#""n/a""#), "whole number"),
            (number("null"), "whole number"),
            (number("2147483648"), "in range"),
            (number("NaN"), "at line 3"),
            (number("Infinity"), "at line 3"),
            (number("1,200"), "at line 3"),
            (number("\u{ff11}\u{ff12}"), "at line 3"),
            (number("\u{2212}12"), "at line 3"),
            (number("-12"), "partition -12 of topic users is negative"),
            (
                number("0").replace("users", "orders"),
                "entry 2 of \"partitions\": orders-0 is listed",
            ),
        ];
        let mut variants = Vec::from(texts.map(|(text, cause)| (text.into_bytes(), cause)));
        variants.push((utf16(clean, u16::to_le_bytes), "UTF-16 without a byte order mark"));
        let latin1 = clean.bytes().map(|byte| if byte == b'u' { 0xfc } else { byte });
        variants.push((latin1.collect(), "line 3 is not valid UTF-8"));
        variants
    }

    #[track_caller]
    fn assert_rejected<E: DeserializeOwned, V: Debug>(
        bytes: &[u8],
        format: &Format<E, V>,
        cause: &str,
    ) {
        let outcome = parse(bytes, format);
        let text = String::from_utf8_lossy(bytes);
        assert!(
            outcome.as_ref().is_err_and(|it| it.contains(cause)),
            "{cause}: {outcome:?}\n{text}"
        );
    }

    fn check_variants<E: DeserializeOwned, V: Debug + Clone + PartialEq>(
        format: &Format<E, V>,
        fields: &str,
        value: &V,
    ) {
        let clean = file(fields);
        let expected = [("orders", 0), ("users", 12)];
        let expected =
            expected.map(|(topic, number)| (Partition::new(topic, number), value.clone()));
        let expected = Ok(BTreeMap::from(expected));
        assert_eq!(parse(clean.as_bytes(), format), expected);
        for (name, bytes) in harmless_variants(&clean) {
            assert_eq!(parse(&bytes, format), expected, "{name}");
        }
        for (bytes, cause) in rejected_variants(&clean) {
            assert_rejected(&bytes, format, cause);
        }
        assert_eq!(parse(format.example.as_bytes(), format).unwrap().len(), 1);
    }

    #[test]
    fn variants_of_a_reassignment_file() {
        let directories = BTreeMap::from([(1, "/data/b".to_owned())]);
        check_variants(&REASSIGNMENT, REPLICAS, &Assignment { replicas: vec![3, 1], directories });
        for (fields, cause) in [
            (r#", "replicas": []"#, "orders-0: the list of replicas is empty"),
            (r#", "replicas": [1, 1]"#, "node 1 is listed twice"),
            (r#", "replicas": [-1]"#, "node ID -1 is negative"),
            (r#", "replicas": "1,2""#, "expected a sequence"),
            (r#", "replicas": [1, 2], "log_dirs": ["any"]"#, "1 entries for 2 replicas"),
            (r#", "replicas": [1], "log_dir": ["/a"]"#, "unknown field `log_dir`"),
            (OFFSET, "unknown field `offset`"),
        ] {
            assert_rejected(file(fields).as_bytes(), &REASSIGNMENT, cause);
        }
    }

    #[test]
    fn variants_of_an_offset_file() {
        check_variants(&OFFSETS, OFFSET, &100);
        for offset in [END_OFFSET, i64::MAX] {
            let parsed = parse(file(&format!(", \"offset\": {offset}")).as_bytes(), &OFFSETS);
            assert_eq!(Vec::from_iter(parsed.unwrap().into_values()), [offset; 2]);
        }
        // Neither a missing nor a null offset may mean "all records".
        for (fields, cause) in [
            ("", "missing field `offset`"),
            (r#", "offset": null"#, "whole number"),
            (r#", "offset": -2"#, "offset -2 is invalid"),
            (r#", "offset": 9223372036854775808"#, "in range"),
        ] {
            assert_rejected(file(fields).as_bytes(), &OFFSETS, cause);
        }
    }

    #[test]
    fn variants_of_an_election_file() {
        check_variants(&ELECTION, "", &());
    }

    #[test]
    fn errors_name_the_file_and_do_not_print_its_control_characters() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("my \u{8a08}\u{753b}.JSON");
        std::fs::write(&path, file(OFFSET)).unwrap();
        assert_eq!(read(&path, &OFFSETS).unwrap().len(), 2);
        std::fs::write(&path, format!(r#"{{"\u001b[2J{}": 1}}"#, "x".repeat(5_000))).unwrap();
        let error = read(&path, &OFFSETS).unwrap_err();
        let message = error.to_string();
        assert!(message.contains(".JSON: unknown field `\\u{1b}[2J"), "{message}");
        assert!(message.len() < 1_000 && error.exit_code() == 2, "{message}");
    }
}
