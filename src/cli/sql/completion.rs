//! Completes the word before the cursor, and tells the line editor when a statement has ended.

use std::collections::BTreeSet;

use ottla_console::ksql::{self, Source};
use rustyline::{
    Context, Helper,
    completion::Completer,
    highlight::Highlighter,
    hint::Hinter,
    validate::{ValidationContext, ValidationResult, Validator},
};
use serde_json::Value;

use super::shell::Command;

/// The statements whose results [`Names::new`] reads, after those of [`ksql::SOURCES`].
pub(super) const LISTINGS: &str = "SHOW FUNCTIONS; SHOW QUERIES; SHOW TOPICS;";

const KEYWORDS: &str = "ADVANCE ALL AND ARRAY AS ASC BEGINNING BETWEEN BIGINT BOOLEAN BY BYTES \
    CASE CAST CHANGES CREATE DATE DAYS DECIMAL DEFINE DELETE DESC DESCRIBE DISTINCT DOUBLE DROP \
    ELSE EMIT END EXISTS EXIT EXPLAIN EXTENDED FALSE FINAL FROM FULL FUNCTION FUNCTIONS GRACE GROUP \
    HAVING HEADER HEADERS HELP HOPPING HOURS IF IN INNER INSERT INTEGER INTERVAL INTO IS JOIN \
    KAFKA_TOPIC KEY KEY_FORMAT LEFT LIKE LIMIT MAP MILLISECONDS MINUTES NOT NULL ON OR ORDER OUTER \
    PARTITION PARTITIONS PAUSE PERIOD PRIMARY PRINT PROPERTIES QUERIES REPLACE REPLICAS RESUME \
    RETENTION RIGHT ROWOFFSET ROWPARTITION ROWTIME RUN SCRIPT SECONDS SELECT SESSION SET SHOW SIZE \
    SOURCE STREAM STREAMS STRING STRUCT TABLE TABLES TERMINATE THEN TIME TIMESTAMP TOPIC TOPICS \
    TRUE TUMBLING TYPE TYPES UNDEFINE UNSET VALUES VALUE_FORMAT VARIABLES WHEN WHERE WINDOW \
    WINDOWEND WINDOWSTART WITH WITHIN";

/// What the server had when it was last asked.
#[derive(Debug, Default)]
pub(super) struct Names {
    sources: Vec<Source>,
    topics: Vec<String>,
    functions: Vec<String>,
    queries: Vec<String>,
}

impl Names {
    pub(super) fn new(entities: &[Value]) -> Self {
        let names = |list: &str, field: &str| {
            let items = entities.iter().filter_map(|entity| entity[list].as_array()).flatten();
            items.filter_map(|item| item[field].as_str().map(str::to_owned)).collect()
        };
        Self {
            sources: ksql::sources(entities),
            topics: names("topics", "name"),
            functions: names("functions", "name"),
            queries: names("queries", "id"),
        }
    }

    /// Where the word before `cursor` starts, and its replacements.
    fn candidates(&self, text: &str, cursor: usize) -> (usize, Vec<String>) {
        let before = &text[..cursor];
        let quote = ['\'', '`'].into_iter().find(|it| before.matches(*it).count() % 2 == 1);
        let start = match quote {
            Some(quote) => before.rfind(quote).unwrap_or(0),
            None => before.trim_end_matches(is_word).len(),
        };
        let word = &before[start..];
        let prefix = word.trim_start_matches(['\'', '`']).to_uppercase();
        let previous = before[..start].split_whitespace().next_back().unwrap_or_default();
        let sources = self.sources.iter().map(|source| source.name.as_str());
        let topics = self.topics.iter().map(String::as_str);
        let functions = self.functions.iter().map(String::as_str);
        let names: Vec<&str> = match previous.to_uppercase().as_str() {
            _ if quote == Some('\'') => topics.collect(),
            "PRINT" => topics.collect(),
            "FROM" | "JOIN" => sources.chain(topics).chain(["BEGINNING"]).collect(),
            "INTO" => sources.collect(),
            "FUNCTION" => functions.collect(),
            "TERMINATE" | "PAUSE" | "RESUME" => {
                self.queries.iter().map(String::as_str).chain(["ALL"]).collect()
            }
            _ if before[..start].ends_with('.') => self.columns(text).collect(),
            _ => (KEYWORDS.split_whitespace().chain(functions))
                .chain(sources.chain(self.columns(text)))
                .collect(),
        };
        let is_lower_case = word.contains(char::is_lowercase);
        let spell = |name: &str| match quote {
            Some('\'') => format!("'{name}'"),
            None if is_plain(name) && is_lower_case => name.to_lowercase(),
            None if is_plain(name) => name.to_owned(),
            _ => ksql::quote(name),
        };
        // A name from the server must not send control characters to the terminal.
        let matches = names
            .into_iter()
            .filter(|name| name.to_uppercase().starts_with(&prefix))
            .filter(|name| !name.contains(char::is_control));
        (start, BTreeSet::from_iter(matches.map(spell)).into_iter().collect())
    }

    /// Of the sources that `text` names, or of all if it names none.
    fn columns(&self, text: &str) -> impl Iterator<Item = &str> {
        let words = BTreeSet::from_iter(text.split(|c| !is_word(c)).map(str::to_uppercase));
        let is_named = move |source: &Source| words.contains(&source.name.to_uppercase());
        let names_none = !self.sources.iter().any(&is_named);
        let sources = self.sources.iter().filter(move |source| names_none || is_named(source));
        sources.flat_map(|source| &source.columns).map(|column| column.name.as_str())
    }
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Whether the name means the same without quotes.
fn is_plain(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
}

impl Completer for Names {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.candidates(line, cursor))
    }
}

impl Validator for Names {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        let text = context.input();
        Ok(match ksql::is_complete(text) || Command::parse(text).is_some() {
            true => ValidationResult::Valid(None),
            false => ValidationResult::Incomplete,
        })
    }
}

impl Hinter for Names {
    type Hint = String;
}

impl Highlighter for Names {}

impl Helper for Names {}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn candidates_depend_on_the_context_and_are_quoted_if_necessary() {
        let source = |name, column| json!({ "name": name, "fields": [{ "name": column }] });
        let names = Names::new(&[
            json!({ "sourceDescriptions": [source("ORDERS", "QTY"), source("B", "QUOTA")] }),
            json!({ "topics": [{ "name": "orders.eu" }] }),
            json!({ "functions": [{ "name": "UCASE" }] }),
        ]);
        for (text, expected) in [
            ("sele|", "select"),
            ("SELECT UC|", "UCASE"),
            ("SELECT o.q| FROM orders o", "qty"),
            ("SELECT * FROM or|", "`orders.eu` orders"),
            ("PRINT 'orders.|", "'orders.eu'"),
            ("SELECT é|", ""),
        ] {
            let (_, found) = names.candidates(&text.replace('|', ""), text.find('|').unwrap());
            assert_eq!(found.join(" "), expected, "{text}");
        }
    }
}
