//! The patterns by which a mirror takes tables, also those that are created later.
//!
//! The capture's include list has the patterns, and its exclude list their exceptions. The sink
//! subscribes to the matching topics. It lists each table that a plan has found, and derives the names
//! of later ones.

use std::fmt;

use ottla_core::base::java_regex;

use super::{
    MirrorArgs,
    connector::{Connector, topic_key},
    database::{self, CASE_SENSITIVE, Database, EXCLUDED, INCLUDED},
    plan::identifier,
};
use crate::{
    common::{failure::Failure, output::printable},
    connect::{ConnectError, client::ConnectClient, iceberg::TABLES, tables::Found},
};

/// The namespace of the tables that the sink does not list.
pub(super) const NAMESPACE: &str = "ottla.tables.namespace";
const TOPICS_REGEX: &str = "topics.regex";
/// How long the sink takes to find a new table's topic.
const DISCOVERY: (&str, &str) = ("consumer.override.metadata.max.age.ms", "5000");
const ANY: &str = ".*";
const COLUMN_LISTS: [&str; 2] = ["column.exclude.list", "column.include.list"];

/// `schema.table`, in whose table a `*` stands for any characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pattern(String);

impl Pattern {
    pub(super) fn parse(text: &str, database: &Database) -> Result<Self, Failure> {
        Self::new(database.qualify(text)).ok_or_else(|| {
            Failure::usage(format!(
                "'{}' is no pattern of tables; write [SCHEMA.]NAME with a '*' in NAME and none in \
                 SCHEMA, such as 'sales.order_*'",
                printable(text)
            ))
        })
    }

    fn of_schema(schema: &str) -> Result<Self, Failure> {
        Self::new(format!("{schema}.*")).filter(|_| !schema.contains('.')).ok_or_else(|| {
            Failure::usage(format!(
                "--schema takes one name without '.' and '*', not '{}'; repeat the option, or \
                 pass --table",
                printable(schema)
            ))
        })
    }

    /// The tables of several schemas could share their Iceberg names, so each schema is explicit.
    fn new(text: String) -> Option<Self> {
        let (schema, table) = text.split_once('.')?;
        (!schema.is_empty() && !schema.contains('*') && table.contains('*')).then_some(Self(text))
    }

    /// Those of `--schema` and `--table-pattern`.
    pub(super) fn given(args: &MirrorArgs, database: &Database) -> Result<Vec<Self>, Failure> {
        let schemas = args.schema.iter().map(|schema| Self::of_schema(schema));
        schemas.chain(args.table_pattern.iter().map(|text| Self::parse(text, database))).collect()
    }

    /// Those in a capture's include list.
    pub(super) fn of(capture: &Connector) -> Vec<Self> {
        capture.items(INCLUDED).into_iter().filter_map(Self::of_item).collect()
    }

    /// The inverse of [`item`](Self::item).
    fn of_item(item: &str) -> Option<Self> {
        let parts = item.strip_prefix(CASE_SENSITIVE)?.split(ANY).map(database::unescape);
        Self::new(Vec::from_iter(parts).join("*")).filter(|pattern| pattern.item() == item)
    }

    /// Its form in an include list.
    pub(super) fn item(&self) -> String {
        format!("{CASE_SENSITIVE}{}", to_regex(&self.0))
    }

    pub(super) fn matches(&self, table: &str) -> bool {
        is_match(&self.item(), table)
    }

    pub(super) fn matches_topic(&self, prefix: &str, topic: &str) -> bool {
        is_match(&self.topics(prefix), topic)
    }

    /// Matches the topics of its tables.
    fn topics(&self, prefix: &str) -> String {
        let is_kept = |c: char| c.is_ascii_alphanumeric() || "._-*".contains(c);
        // As in Debezium, each UTF-16 unit of any other character becomes a '_'.
        let adjust = |c: char| if is_kept(c) { c.into() } else { "_".repeat(c.len_utf16()) };
        to_regex(&format!("{prefix}.{}", String::from_iter(self.0.chars().map(adjust))))
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn to_regex(glob: &str) -> String {
    Vec::from_iter(glob.split('*').map(database::escape)).join(ANY)
}

fn is_match(regex: &str, name: &str) -> bool {
    java_regex::whole(regex).is_ok_and(|regex| regex.is_match(name))
}

pub(super) fn any_matches(patterns: &[Pattern], table: &str) -> bool {
    patterns.iter().any(|pattern| pattern.matches(table))
}

/// The tables that a capture leaves out, although a pattern matches them.
pub(super) fn excluded(capture: &Connector) -> Vec<String> {
    capture.items(EXCLUDED).into_iter().filter_map(database::table_of).collect()
}

pub(super) fn exclude(capture: &mut Connector, table: &str) {
    capture.append(EXCLUDED, &database::pattern(table));
}

/// The column lists in which each entry matches a column, if the excluded tables count too. The
/// worker takes an entry for an excluded table for a misspelling, but `--table` can add that table,
/// and its column must then be hidden. A sink has no such list.
pub(super) async fn matched_column_lists(
    capture: &Connector,
    workers: &ConnectClient,
) -> Result<Vec<&'static str>, ConnectError> {
    if excluded(capture).is_empty() || COLUMN_LISTS.iter().all(|key| capture.text(key).is_empty()) {
        return Ok(Vec::new());
    }
    let mut probe = capture.clone();
    for table in excluded(capture) {
        probe.remove(EXCLUDED, &database::pattern(&table));
    }
    match probe.tables(workers).await {
        // A table may be excluded because the worker cannot describe it.
        Err(ConnectError::Rejected { .. }) => Ok(Vec::new()),
        tables => Ok(lists_that_match(capture, &tables?)),
    }
}

fn lists_that_match(capture: &Connector, tables: &[Found]) -> Vec<&'static str> {
    let columns = Vec::from_iter(tables.iter().flat_map(|table| {
        table.columns.iter().map(|column| format!("{}.{}", table.name, column.name))
    }));
    let matches = |item: &&str| {
        let regex = java_regex::whole(&format!("(?i){item}"));
        regex.is_ok_and(|regex| columns.iter().any(|column| regex.is_match(column)))
    };
    COLUMN_LISTS.into_iter().filter(|key| capture.items(key).iter().all(matches)).collect()
}

/// Lists the tables in the sink that it has created for its patterns since the last plan.
pub(super) async fn adopt(
    sink: &mut Connector,
    found: &[Found],
    workers: &ConnectClient,
) -> Result<(), ConnectError> {
    let namespace = sink.text(NAMESPACE).to_owned();
    let mut unlisted = Vec::from_iter(found.iter().map(|table| &table.topic));
    unlisted.retain(|topic| sink.copy_of(topic).is_none());
    if namespace.is_empty() || unlisted.is_empty() {
        return Ok(());
    }
    let derive = |topic: &str| {
        format!("{namespace}.{}", identifier(topic.splitn(3, '.').last().unwrap_or_default()))
    };
    // The worker describes only listed tables.
    let mut probe = sink.clone();
    for topic in &unlisted {
        let copy = derive(topic);
        if probe.items(TABLES).iter().all(|listed| !listed.eq_ignore_ascii_case(&copy)) {
            probe.list(&copy, topic);
        }
    }
    for Found { name, topics, .. } in probe.tables(workers).await? {
        let own = unlisted.iter().find(|topic| derive(topic) == name && topics.contains(topic));
        if let Some(topic) = own.filter(|_| !sink.config.contains_key(&topic_key(&name))) {
            sink.list(&name, topic);
        }
    }
    Ok(())
}

/// Subscribes the sink to the topics of its listed tables and of `patterns`.
pub(super) fn subscribe(
    sink: &mut Connector,
    capture: &Connector,
    patterns: &[Pattern],
    namespace: &str,
) -> Result<(), Failure> {
    let listed = sink.items(TABLES).into_iter().map(|copy| sink.topic_of(copy));
    let mut topics: Vec<String> = Vec::new();
    for topic in sink.items("topics").into_iter().chain(listed).filter(|it| !it.is_empty()) {
        if topics.iter().all(|known| known != topic) {
            topics.push(topic.to_owned());
        }
    }
    if patterns.is_empty() {
        if sink.config.remove(NAMESPACE).is_some() {
            sink.config.remove(TOPICS_REGEX);
            sink.config.insert("topics".to_owned(), topics.join(","));
        }
        return Ok(());
    }
    let prefix = capture.text("topic.prefix");
    if prefix.contains('.') || !["", "."].contains(&capture.text("topic.delimiter")) {
        return Err(Failure::usage(
            "the sink finds a new table's name after the second '.' of its topic, so a pattern needs \
             a topic.prefix without '.' and the default topic.delimiter; pass each table to --table",
        ));
    }
    let matching = Vec::from_iter(patterns.iter().map(|pattern| pattern.topics(prefix))).join("|");
    let regex = java_regex::whole(&matching).ok();
    topics.retain(|topic| regex.as_ref().is_none_or(|regex| !regex.is_match(topic)));
    let others = String::from_iter(topics.iter().map(|it| format!("|{}", database::escape(it))));
    sink.config.remove("topics");
    sink.config.insert(TOPICS_REGEX.to_owned(), matching + &others);
    sink.config.insert(NAMESPACE.to_owned(), namespace.to_owned());
    sink.config.entry(DISCOVERY.0.to_owned()).or_insert_with(|| DISCOVERY.1.to_owned());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::tables::Column;

    fn parse(text: &str) -> Result<Pattern, Failure> {
        Pattern::parse(text, &Database::parse("postgres://u@h/d").unwrap())
    }

    #[test]
    fn a_pattern_matches_its_tables_and_their_topics() {
        let pattern = parse("o,r (é😀)*.v*").unwrap_err().to_string();
        assert!(pattern.contains("none in SCHEMA"), "{pattern}");
        let pattern = parse("a-b.o,r (é😀)*.v*").unwrap();
        assert_eq!(Pattern::of_item(&pattern.item()), Some(pattern.clone()));
        let tables = ["a-b.o,r (é😀).v", "a-b.o,r (é😀)x.v2", "a-b.O,r (é😀).v", "a-b.o,r (é😀)xv"];
        assert_eq!(tables.map(|it| pattern.matches(it)), [true, true, false, false]);
        let topics = ["m.a-b.o_r______x.v2", "m2.a-b.o_r______x.v2", "m.transaction"];
        assert_eq!(topics.map(|it| pattern.matches_topic("m", it)), [true, false, false]);
    }

    #[test]
    fn a_hidden_column_of_a_table_that_is_left_out_is_no_misspelling() {
        let tables = [("s.kept", "card"), ("s.left_out", "email")].map(|(table, column)| Found {
            name: table.into(),
            columns: vec![Column { name: column.into(), ..Column::default() }],
            ..Found::default()
        });
        for (list, is_matched) in [
            ("s.left_out.email", true),
            (r"s\.kept\.card,.*\.EMAIL", true),
            ("s.left_out.email,other.kept.card", false),
            ("s.left_out.(", false),
        ] {
            let matched = lists_that_match(&Connector::with(&[(COLUMN_LISTS[0], list)]), &tables);
            assert_eq!(matched.contains(&COLUMN_LISTS[0]), is_matched, "{list}");
        }
    }

    #[test]
    fn only_a_star_in_the_table_makes_a_pattern() {
        assert_eq!(parse("order_*").unwrap().to_string(), "public.order_*");
        assert!(["orders", "*.orders", ".*"].iter().all(|text| parse(text).is_err()));
        assert!(["", "a.b", "a*"].iter().all(|schema| Pattern::of_schema(schema).is_err()));
        let items = [&database::pattern("s.a*"), r"s\..*", r"(?-i)s\.\d.*"];
        assert_eq!(items.map(Pattern::of_item), [None, None, None]);
    }

    #[test]
    fn a_sink_subscribes_to_its_patterns_and_to_its_other_tables_until_no_pattern_remains() {
        let capture = Connector::with(&[("topic.prefix", "m")]);
        let mut sink = Connector::with(&[("topics", "m.s.a,m.t.b")]);
        sink.list("n.a", "m.s.a");
        sink.list("n.b", "m.t.b");
        let (before, patterns) = (sink.config.clone(), [parse("s.*").unwrap()]);
        for _ in 0..2 {
            subscribe(&mut sink, &capture, &patterns, "n").unwrap();
            assert_eq!([sink.text(TOPICS_REGEX), sink.text("topics")], [r"m\.s\..*|m\.t\.b", ""]);
        }
        subscribe(&mut sink, &capture, &[], "n").unwrap();
        sink.config.remove(DISCOVERY.0);
        assert_eq!(sink.config, before);
        let dotted = Connector::with(&[("topic.prefix", "m.x")]);
        assert!(subscribe(&mut sink, &dotted, &patterns, "n").is_err());
    }
}
