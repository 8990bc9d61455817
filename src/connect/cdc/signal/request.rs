//! Reads the `type` and `data` of a signal, in Debezium's format. No I/O.

use ottla_connect_api::Error;
use serde::Deserialize;

use super::Job;
use crate::names::Patterns;

const MAX_DATA_BYTES: usize = 64 << 10;
const MAX_PATTERNS: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Incremental,
    Blocking,
}

pub(super) enum Request {
    Execute(Execute),
    /// Without patterns, it applies to all tables.
    Stop(Kind, Vec<TablePattern>),
    Pause,
    Resume,
    Log(String),
    /// A row that Debezium has written for itself.
    Watermark,
}

pub(crate) struct Execute {
    pub kind: Kind,
    pub tables: Vec<TablePattern>,
    /// The first one that matches a table applies.
    pub filters: Vec<(TablePattern, String)>,
    pub surrogate_key: Option<String>,
}

impl Execute {
    /// The requested ones of `tables`, each with its job. `name` returns a schema and a table.
    pub(crate) fn jobs<T>(
        &self,
        signal: &str,
        mut tables: Vec<T>,
        name: fn(&T) -> (&str, &str),
        matches: impl Fn(&TablePattern, &T) -> bool,
    ) -> Result<Vec<(T, Job)>, Error> {
        tables.retain(|table| self.tables.iter().any(|pattern| matches(pattern, table)));
        tables.sort_by_cached_key(|table| self.tables.iter().position(|it| matches(it, table)));
        let mut patterns = self.tables.iter().chain(self.filters.iter().map(|(it, _)| it));
        if let Some(unused) = patterns.find(|it| !tables.iter().any(|table| matches(it, table))) {
            return Err(Error::fatal(format!(
                "'{:.200}' matches no table that is captured and requested; write it as \
                 schema.table, and add the table to table.include.list first",
                unused.text
            )));
        }
        let job = |table: T| {
            let filter = self.filters.iter().find(|(pattern, _)| matches(pattern, &table));
            let job = Job {
                signal: signal.to_owned(),
                schema: name(&table).0.to_owned(),
                table: name(&table).1.to_owned(),
                filter: filter.map(|(_, filter)| filter.clone()),
                surrogate_key: self.surrogate_key.clone(),
                cursor: None,
            };
            (table, job)
        };
        Ok(tables.into_iter().map(job).collect())
    }
}

/// A regular expression for `schema.table`, or that name with double quotes.
pub(crate) struct TablePattern {
    pub text: String,
    regex: Option<Patterns>,
}

impl TablePattern {
    fn new(text: &str) -> Result<Self, String> {
        let regex = (!text.contains('"')).then(|| Patterns::parse(text)).transpose()?;
        Ok(Self { text: text.trim().to_owned(), regex })
    }

    pub(crate) fn matches(&self, id: &str) -> bool {
        match &self.regex {
            Some(regex) => regex.position(id).is_some(),
            None => self.text.replace('"', "") == id,
        }
    }
}

/// A misspelled member is an error, because without it a snapshot would read other rows.
#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Data {
    #[serde(rename = "type")]
    kind: Option<String>,
    data_collections: Option<Vec<String>>,
    additional_conditions: Option<Vec<Condition>>,
    /// The former member, for all tables.
    additional_condition: Option<String>,
    surrogate_key: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Condition {
    data_collection: String,
    filter: String,
}

impl Request {
    /// The error says why the signal cannot be followed.
    pub(super) fn parse(kind: &str, data: &str) -> Result<Self, String> {
        if data.len() > MAX_DATA_BYTES {
            return Err("its data exceeds 64 KiB; split it into several signals".to_owned());
        }
        match kind.trim() {
            "execute-snapshot" => Data::parse(data)?.execute().map(Self::Execute),
            "stop-snapshot" => {
                let data = Data::parse(data)?;
                Ok(Self::Stop(data.kind()?, data.tables()?))
            }
            "pause-snapshot" => Ok(Self::Pause),
            "resume-snapshot" => Ok(Self::Resume),
            "log" => {
                let data: serde_json::Value = serde_json::from_str(data).unwrap_or_default();
                let message =
                    data["message"].as_str().ok_or(r#"its data is not {"message": "…"}"#)?;
                Ok(Self::Log(message.to_owned()))
            }
            "snapshot-window-open" | "snapshot-window-close" => Ok(Self::Watermark),
            other => Err(format!(
                "its type '{other:.100}' is unknown; use execute-snapshot, stop-snapshot, \
                 pause-snapshot, resume-snapshot or log"
            )),
        }
    }
}

impl Data {
    fn parse(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(text).map_err(|error| format!("its data is invalid: {error}"))
    }

    fn kind(&self) -> Result<Kind, String> {
        match self.kind.as_deref().map(str::to_ascii_lowercase).as_deref() {
            None | Some("incremental") => Ok(Kind::Incremental),
            Some("blocking") => Ok(Kind::Blocking),
            Some(_) => Err("the type in its data must be incremental or blocking".to_owned()),
        }
    }

    fn tables(&self) -> Result<Vec<TablePattern>, String> {
        let tables = self.data_collections.as_deref().unwrap_or_default();
        if tables.len() + self.additional_conditions.as_ref().map_or(0, Vec::len) > MAX_PATTERNS {
            return Err(format!("it has more than {MAX_PATTERNS} patterns; split it"));
        }
        tables.iter().map(|text| TablePattern::new(text)).collect()
    }

    fn execute(self) -> Result<Execute, String> {
        let (kind, tables) = (self.kind()?, self.tables()?);
        if tables.is_empty() {
            return Err(r#"it names no table; add "data-collections": ["schema.table"]"#.to_owned());
        }
        let surrogate_key = self.surrogate_key.filter(|key| !key.trim().is_empty());
        if surrogate_key.is_some() && kind == Kind::Blocking {
            return Err("a blocking snapshot has no surrogate-key; remove it".to_owned());
        }
        let for_all = (self.additional_condition)
            .map(|filter| Condition { data_collection: ".*".to_owned(), filter });
        let mut filters = Vec::new();
        for condition in self.additional_conditions.into_iter().flatten().chain(for_all) {
            let filter = check_filter(&condition.filter)?;
            if kind == Kind::Incremental && is_query(filter) {
                return Err("the filter of an incremental snapshot is a condition, such as \
                            color = 'blue', and not a SELECT"
                    .to_owned());
            }
            if !filter.is_empty() {
                filters.push((TablePattern::new(&condition.data_collection)?, filter.to_owned()));
            }
        }
        Ok(Execute { kind, tables, filters, surrogate_key })
    }
}

/// Whether a filter is a whole query rather than a condition.
pub(super) fn is_query(filter: &str) -> bool {
    let word = filter.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
    ["select", "with"].iter().any(|keyword| word.eq_ignore_ascii_case(keyword))
}

/// Returns the filter without a final semicolon. It must remain one part of one statement, which
/// therefore cannot leave the read-only transaction.
pub(super) fn check_filter(filter: &str) -> Result<&str, String> {
    let filter = filter.trim().trim_end_matches(';');
    if filter.contains([';', '\0']) {
        return Err("a filter may not contain a semicolon or NUL; in a string, use chr(59)".into());
    }
    let (mut depth, mut quote) = (Some(0_usize), None);
    for c in filter.chars() {
        match (quote, c) {
            (None, '\'' | '"') => quote = Some(c),
            (None, '(') => depth = depth.map(|depth| depth + 1),
            (None, ')') => depth = depth.and_then(|depth| depth.checked_sub(1)),
            _ if quote == Some(c) => quote = None,
            _ => {}
        }
    }
    if depth == Some(0) { Ok(filter) } else { Err("a filter has unbalanced parentheses".into()) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_signal_that_cannot_be_followed_has_a_reason() {
        let filtered = |filter| json!({"data-collections": ["a"], "additional-condition": filter});
        for (data, reason) in [
            (json!({}), "names no table"),
            (json!("a"), "invalid"),
            (json!({"data-collections": "a"}), "invalid"),
            (json!({"data-collections": ["("]}), "regular expression"),
            (json!({"data-collections": ["a"], "additional-conditons": []}), "unknown field"),
            (json!({"data-collections": ["a"], "type": "full"}), "incremental or blocking"),
            (json!({"data-collections": vec!["a"; 1001]}), "1000 patterns"),
            (json!({"data-collections": ["a".repeat(1 << 16)]}), "64 KiB"),
            (filtered("true; COMMIT"), "semicolon"),
            (filtered("a = 1) OR (true"), "parentheses"),
            (filtered("select * from a"), "not a SELECT"),
        ] {
            let error = Request::parse("execute-snapshot", &data.to_string()).err().unwrap();
            assert!(error.contains(reason), "{error}");
        }
        assert!(Request::parse("execute_snapshot", "").is_err());
        let valid = filtered("selected AND (name = ':)');").to_string();
        assert!(Request::parse("execute-snapshot", &valid).is_ok());
    }

    #[test]
    fn a_quoted_name_is_not_a_pattern() {
        let matches = |text, id| TablePattern::new(text).unwrap().matches(id);
        assert!(matches("public.a.*", "PUBLIC.Ab") && !matches("public.a", "public.ab"));
        assert!(
            matches(r#""public"."A.b""#, "public.A.b") && !matches(r#"public."A""#, "public.a")
        );
    }
}
