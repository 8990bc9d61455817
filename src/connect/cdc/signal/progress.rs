//! The snapshots that signals have requested, and their form in the offset. No I/O.
//!
//! It is stored with the position in the log, so a signal takes effect exactly when the offset has
//! passed it, and a cursor advances exactly with the records of its chunk.

use std::collections::VecDeque;

use ottla_connect_api::{Error, Result, SourceOffset};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::request::{self, Kind, TablePattern};

/// Quotes a schema and a table, and fails if the server cannot have such names.
pub(crate) type Quote = fn(&str, &str) -> Result<String>;

pub(super) const OFFSET_FIELD: &str = "ottla_signals";
const DEBEZIUM_FIELD: &str = "incremental_snapshot_collections";
/// Every offset repeats the queue, and must fit in a record.
const MAX_QUEUE_BYTES: usize = 256 << 10;
const MAX_FAILURES: usize = 20;

/// One table of a requested snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Job {
    /// The signal's `id`.
    pub signal: String,
    pub schema: String,
    pub table: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub surrogate_key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<Cursor>,
}

impl Job {
    pub(crate) fn id(&self) -> String {
        format!("{}.{}", self.schema, self.table)
    }

    pub(crate) fn is_for(&self, schema: &str, table: &str) -> bool {
        self.schema == schema && self.table == table
    }

    /// The filter as a `FROM` clause of a blocking snapshot. `table` is the unfiltered one.
    pub(crate) fn filtered(&self, table: &str) -> Option<String> {
        // The line break ends a comment in the filter.
        Some(match self.filter.as_deref()? {
            query if request::is_query(query) => format!("({query}\n) AS filtered"),
            condition => format!("{table} WHERE ({condition}\n)"),
        })
    }

    fn check(&self, quote: Quote) -> Result<(), String> {
        quote(&self.schema, &self.table).map_err(|error| error.to_string())?;
        match &self.filter {
            Some(filter) if request::check_filter(filter)? != filter.trim() => {
                Err("a filter ends with a semicolon".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// How far a table is emitted. Keys are the server's text of the ordering columns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// Identifies the table and its ordering columns. If they change, the table starts again.
    pub order: String,
    pub last: Vec<String>,
    /// The greatest key at the start. Later rows are in the stream.
    pub max: Vec<String>,
}

/// A signal that was not followed, or not to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failure {
    pub signal: String,
    pub reason: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    /// The first table is being read.
    pub incremental: VecDeque<Job>,
    pub is_paused: bool,
    /// The tables of each blocking snapshot. An interrupted one starts again.
    pub blocking: VecDeque<Vec<Job>>,
    pub failures: VecDeque<Failure>,
    /// The tables whose snapshot the connector requested itself, and failed to take.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retries: Vec<Job>,
}

impl Progress {
    /// Reads an offset of this connector or of Debezium.
    pub(super) fn from_offset(offset: &SourceOffset, quote: Quote) -> Result<Self> {
        let invalid = |field, reason: String| {
            Error::fatal(format!("the offset's '{field}' is invalid: {reason}; remove the field"))
        };
        let present = |field| offset.get(field).filter(|it| !it.is_null()).map(|it| (field, it));
        let Some((field, value)) = present(OFFSET_FIELD).or_else(|| present(DEBEZIUM_FIELD)) else {
            return Ok(Self::default());
        };
        let text = value.as_str().ok_or_else(|| invalid(field, "not a string".to_owned()))?;
        let progress = if field == OFFSET_FIELD {
            serde_json::from_str(text).map_err(|error| invalid(field, error.to_string()))?
        } else {
            Self::from_debezium(text)
                .ok_or_else(|| invalid(field, "not a list of tables".into()))?
        };
        let jobs = progress.incremental.iter().chain(progress.blocking.iter().flatten());
        jobs.into_iter()
            .try_for_each(|job| job.check(quote))
            .map_err(|reason| invalid(field, reason))?;
        Ok(progress)
    }

    /// Debezium's cursor is a serialized Java object, so its current table starts again.
    fn from_debezium(text: &str) -> Option<Self> {
        let job = |id: &str, entry: &Json| {
            let member = |name| {
                let text = entry[format!("{DEBEZIUM_FIELD}_{name}")].as_str();
                text.filter(|text| !text.is_empty()).map(str::to_owned)
            };
            let (schema, table) = id.split_once('.')?;
            Some(Job {
                signal: member("correlation_id").unwrap_or_else(|| "debezium".to_owned()),
                schema: schema.trim_matches('"').to_owned(),
                table: table.trim_matches('"').to_owned(),
                filter: member("additional_condition"),
                surrogate_key: member("surrogate_key"),
                cursor: None,
            })
        };
        let incremental = match serde_json::from_str::<Vec<Json>>(text) {
            Ok(entries) => (entries.iter())
                .map(|entry| job(entry[format!("{DEBEZIUM_FIELD}_id")].as_str()?, entry))
                .collect::<Option<_>>(),
            Err(_) => text.split_terminator(',').map(|id| job(id, &Json::Null)).collect(),
        };
        Some(Self { incremental: incremental?, ..Self::default() })
    }

    /// The value of [`OFFSET_FIELD`], unless there is nothing to store.
    pub(super) fn to_field(&self) -> Option<String> {
        serde_json::to_string(self).ok().filter(|_| *self != Self::default())
    }

    /// The table to read a chunk of.
    pub(super) fn current(&self) -> Option<&Job> {
        self.incremental.front().filter(|_| !self.is_paused)
    }

    pub(super) fn add(&mut self, kind: Kind, jobs: Vec<Job>) -> Result<(), String> {
        let queue = serde_json::to_string(&(&self.incremental, &self.blocking, &jobs));
        if queue.map_or(true, |queue| queue.len() > MAX_QUEUE_BYTES) {
            return Err("the waiting tables would exceed 256 KiB in the offset; request fewer \
                        tables at a time"
                .to_owned());
        }
        match kind {
            Kind::Incremental => self.incremental.extend(jobs),
            Kind::Blocking => self.blocking.push_back(jobs),
        }
        Ok(())
    }

    /// Removes the tables that `patterns` match, or all. Returns how many there were.
    pub(super) fn stop(&mut self, kind: Kind, patterns: &[TablePattern]) -> usize {
        let mut count = 0;
        let mut keeps = |job: &Job| {
            let stops = patterns.is_empty() || patterns.iter().any(|it| it.matches(&job.id()));
            count += usize::from(stops);
            !stops
        };
        match kind {
            Kind::Incremental => self.incremental.retain(keeps),
            Kind::Blocking => self.blocking.retain_mut(|jobs| {
                jobs.retain(&mut keeps);
                !jobs.is_empty()
            }),
        }
        self.is_paused &= !self.incremental.is_empty();
        count
    }

    /// Notes that the current table is emitted up to `cursor`, or completely.
    pub(super) fn advance(&mut self, cursor: Option<Cursor>) {
        match (self.incremental.front_mut(), cursor) {
            (Some(job), Some(cursor)) => job.cursor = Some(cursor),
            _ => drop(self.incremental.pop_front()),
        }
    }

    pub(super) fn fail(&mut self, signal: &str, reason: &str) {
        if self.failures.len() >= MAX_FAILURES {
            self.failures.pop_front();
        }
        let reason = format!("{reason:.1000}");
        self.failures.push_back(Failure { signal: signal.to_owned(), reason });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(offset: &Json) -> Result<Progress> {
        Progress::from_offset(
            offset.as_object().unwrap(),
            ottla_connect_database::postgres::quote_table,
        )
    }

    /// Connectors have stored this text, so it must stay readable.
    const STORED: &str = concat!(
        r#"{"incremental":[{"signal":"s","schema":"public","table":"a","filter":"n > 1","#,
        r#""surrogate_key":"n","cursor":{"order":"16384 n:23","last":["5"],"max":["9"]}}],"#,
        r#""is_paused":true,"blocking":[[{"signal":"t","schema":"public","table":"b"}]],"#,
        r#""failures":[{"signal":"u","reason":"r"}]}"#
    );

    #[test]
    fn the_stored_form_is_stable() {
        let progress = read(&json!({OFFSET_FIELD: STORED})).unwrap();
        assert_eq!(progress.incremental[0].cursor.as_ref().unwrap().last, ["5"]);
        assert_eq!(progress.to_field().as_deref(), Some(STORED));
        let released = json!({"lsn": 5, "lsn_proc": 5, "lsn_commit": 5});
        assert_eq!(read(&released).unwrap().to_field(), None);
        for invalid in [json!(1), json!("{"), json!(STORED.replace("n > 1", "true; COMMIT"))] {
            assert!(read(&json!({OFFSET_FIELD: invalid})).is_err());
        }
    }

    #[test]
    fn debeziums_unfinished_tables_start_again() {
        let entries = json!([{
            "incremental_snapshot_collections_id": "public.a",
            "incremental_snapshot_collections_additional_condition": "n > 1",
            "incremental_snapshot_collections_surrogate_key": null,
        }]);
        let progress = read(&json!({DEBEZIUM_FIELD: entries.to_string()})).unwrap();
        let job = progress.current().unwrap();
        assert_eq!((&*job.id(), job.filter.as_deref()), ("public.a", Some("n > 1")));
        let older = read(&json!({DEBEZIUM_FIELD: "public.a,public.b"})).unwrap();
        assert_eq!(older.incremental[1].id(), "public.b");
    }

    #[test]
    fn the_queue_and_the_failures_are_bounded() {
        let mut progress = Progress::default();
        assert!(progress.add(Kind::Incremental, vec![Job::default(); 10_000]).is_err());
        (0..100).for_each(|id| progress.fail(&id.to_string(), ""));
        assert_eq!((progress.current(), &*progress.failures[0].signal), (None, "80"));
    }
}
