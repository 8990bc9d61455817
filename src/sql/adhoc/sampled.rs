//! Reads the records of a topic whose columns come from a sample, and notices those that do not fit.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, OnceLock},
};

use ottla_client::{ConsumedRecord, Partition};
use parking_lot::Mutex;

use super::{reader::Extent, tables::Origin, topic::Topic};
use crate::{
    format::{Part, json::Found},
    model::{Error, Rejected, RejectedAt, Value},
};

/// The characters of a field's name that an error shows.
const NAME_CHARS: usize = 100;

/// A topic in one attempt to run a query. Its scans report here.
pub(super) struct Sampled {
    pub(super) name: String,
    pub(super) topic: Topic,
    /// The folded names in the query.
    pub(super) names: BTreeSet<String>,
    /// Whether a `*` or a `NATURAL JOIN` depends on which columns exist.
    pub(super) is_expanded: bool,
    /// Whether the column `ROWVAL` has the whole value. A field with that name hides it.
    pub(super) has_raw_value: bool,
    /// The offsets that the scans are to read.
    pub(super) scanned: Mutex<BTreeMap<Partition, Range<i64>>>,
    pub(super) misfit: OnceLock<Misfit>,
}

/// A record that needs other columns.
pub(super) struct Misfit {
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// Names the record, and how it differs.
    pub(super) description: String,
}

/// Why a record has no row.
pub(super) enum Unread {
    Skipped(Rejected),
    /// Fails the attempt.
    Misfit(Error),
}

impl Sampled {
    /// Whether `wider` differs from this attempt's topic in a column that the query may use.
    pub(super) fn is_affected_by(&self, wider: &Topic) -> bool {
        let used = |topic: &Topic| {
            let mut fields = topic.json.columns();
            fields.retain(|it| self.is_expanded || self.names.contains(&it.name.to_uppercase()));
            let Topic { has_keys, has_binary_keys, has_binary_values, .. } = *topic;
            (fields, topic.json.has_others, has_keys, has_binary_keys, has_binary_values)
        };
        used(wider) != used(&self.topic)
    }

    pub(super) fn add_scan(&self, extents: &[Extent]) {
        let mut scanned = self.scanned.lock();
        for (partition, range) in extents {
            let all = scanned.entry(partition.clone()).or_insert_with(|| range.clone());
            *all = all.start.min(range.start)..all.end.max(range.end);
        }
    }
}

/// Fills the columns of one scan that have no schema.
pub(super) struct SampledReader {
    sampled: Arc<Sampled>,
    /// The place of each field in a row, if the scan projects it.
    fields: Vec<Option<usize>>,
    raw_value: Option<usize>,
    projects_key: bool,
    parses_json: bool,
    /// Whether a value that is not JSON is a row, because the query can show it.
    keeps_any_value: bool,
}

impl SampledReader {
    /// `origins` are those of the projected columns.
    pub(super) fn new(sampled: Arc<Sampled>, origins: &[Origin]) -> Self {
        let place = |origin| origins.iter().position(|it| *it == origin);
        let count = sampled.topic.json.columns().len();
        let fields: Vec<_> = (0..count).map(|index| place(Origin::Field(index))).collect();
        let names_raw_value = sampled.has_raw_value && sampled.names.contains("ROWVAL");
        Self {
            raw_value: place(Origin::RawValue),
            projects_key: place(Origin::Key(0)).is_some(),
            parses_json: sampled.topic.is_json || fields.iter().any(Option::is_some),
            keeps_any_value: !sampled.topic.is_json || names_raw_value,
            fields,
            sampled,
        }
    }

    /// Whether the scan also needs a decoder, for a schema or for the key.
    pub(super) fn needs_decoder(&self) -> bool {
        let topic = &self.sampled.topic;
        self.projects_key || topic.has_schema(Part::Key) || topic.has_schema(Part::Value)
    }

    /// Fails the attempt if the key needs another column, in which it would not be skipped.
    pub(super) fn check_key(&self, partition: i32, record: &ConsumedRecord) -> Result<(), Error> {
        let Sampled { topic, is_expanded, .. } = &*self.sampled;
        let misfit = |difference: &str| self.misfit(partition, record.offset, difference);
        if let Some(key) = &record.key {
            if *is_expanded && !topic.has_keys {
                return Err(misfit("has a key"));
            }
            let is_text = !topic.has_binary_keys && !topic.has_schema(Part::Key);
            if self.projects_key && is_text && str::from_utf8(key).is_err() {
                return Err(misfit("has a key that is not text"));
            }
        }
        Ok(())
    }

    /// `row` has nulls in the places that this fills.
    pub(super) fn read(
        &self,
        partition: i32,
        record: &ConsumedRecord,
        row: &mut [Value],
    ) -> Result<(), Unread> {
        let topic = &self.sampled.topic;
        let misfit =
            |difference: &str| Unread::Misfit(self.misfit(partition, record.offset, difference));
        let Some(value) = &record.value else { return Ok(()) };
        if self.parses_json {
            self.read_fields(partition, record.offset, value, row)?;
        }
        if let Some(place) = self.raw_value {
            row[place] = if topic.has_binary_values {
                Value::Bytes(value[..].into())
            } else {
                str::from_utf8(value).map_err(|_| misfit("has a value that is not text"))?.into()
            };
        }
        Ok(())
    }

    fn read_fields(
        &self,
        partition: i32,
        offset: i64,
        value: &[u8],
        row: &mut [Value],
    ) -> Result<(), Unread> {
        let Sampled { name, topic, names, has_raw_value, .. } = &*self.sampled;
        let shows_fields = self.sampled.is_expanded && topic.is_json;
        let is_wanted = |field: &str| {
            (shows_fields && !topic.json.is_full) || names.contains(&field.to_uppercase())
        };
        let error = match topic.json.read(value, &self.fields, is_wanted, row) {
            Found::Misfit(field) => {
                let field: String = field.chars().take(NAME_CHARS).collect();
                let difference = format!("has a new field, or another type, in `{field}`");
                return Err(Unread::Misfit(self.misfit(partition, offset, &difference)));
            }
            Found::Other if shows_fields && !has_raw_value => Error::data("it is not an object"),
            Found::Other if shows_fields && !topic.json.has_others => {
                return Err(Unread::Misfit(self.misfit(partition, offset, "is not a JSON object")));
            }
            Found::Fields | Found::Other => return Ok(()),
            Found::NotJson if self.keeps_any_value => {
                self.fields.iter().flatten().for_each(|place| row[*place] = Value::Null);
                return Ok(());
            }
            Found::NotJson => Error::data("it is not valid JSON; select ROWVAL to read it"),
            Found::Invalid(error) => error,
        };
        Err(Unread::Skipped(Rejected {
            at: RejectedAt::Deserialization,
            error: error
                .context(format_args!("cannot read the value of a record in {name} as JSON")),
            origin: Some((name.clone(), partition, offset)),
        }))
    }

    fn misfit(&self, partition: i32, offset: i64, difference: &str) -> Error {
        let topic = &self.sampled.name;
        let description = format!(
            "the record at offset {offset} in partition {partition} of topic '{topic}' differs from \
             the topic's sample: it {difference}"
        );
        let misfit = self.sampled.misfit.get_or_init(|| Misfit { partition, offset, description });
        Error::statement(format!(
            "{}. The result's columns can no longer change; run the query with {}=true, or declare \
             a stream",
            misfit.description,
            super::SAMPLE_ALL
        ))
    }
}
