//! The validated config of a task, and the names of objects.

use jiff::tz::TimeZone;
use object_store::path::Path;
use ottla_connect_api::{Config, Error, Origin, Part, Problem, Record, Result, SinkRecord};

use super::{
    format::Format,
    keys::{BUFFER_BYTES, COMMIT_PREFIX, ON_NULL, STORE_HEADERS, STORE_KEYS, TOMBSTONES},
    partitioner::{Extractor, Partitioner, escape},
    projection::Compatibility,
    rotation::Rotation,
    siblings::Row,
};

/// S3's limit.
const MAX_NAME_BYTES: usize = 1024;

/// What a record without a value causes.
pub(super) enum OnNull {
    Fail,
    Ignore,
    Write { encoded_partition: String },
}

impl OnNull {
    fn new(config: &Config) -> Result<Self, Problem> {
        match config.choice(ON_NULL) {
            "ignore" => Ok(Self::Ignore),
            "write" if !config.flag(STORE_KEYS) => Err(Problem::new(
                STORE_KEYS,
                format!("{ON_NULL}=write stores the keys of tombstones; set {STORE_KEYS}=true"),
            )),
            "write" => {
                let encoded_partition = directory(TOMBSTONES, config.text(TOMBSTONES))?;
                if encoded_partition.is_empty() {
                    return Err(Problem::new(
                        TOMBSTONES,
                        format!("{TOMBSTONES} must name a directory"),
                    ));
                }
                Ok(Self::Write { encoded_partition })
            }
            _ => Ok(Self::Fail),
        }
    }
}

pub(super) struct Settings {
    /// Empty, or ends with a slash.
    topics_dir: String,
    pub(super) commit_prefix: String,
    offset_width: usize,
    values: Format,
    keys: Option<Format>,
    headers: Option<Format>,
    partitioner: Partitioner,
    pub(super) extractor: Extractor,
    pub(super) rotation: Rotation,
    pub(super) compatibility: Compatibility,
    pub(super) on_null: OnNull,
    pub(super) part_bytes: usize,
    pub(super) buffer_bytes: usize,
}

impl Settings {
    pub(super) fn new(config: &Config) -> Result<Self, Problem> {
        let commit_prefix = directory(COMMIT_PREFIX, config.text(COMMIT_PREFIX))?;
        // An empty value selects the bucket's root, not the default.
        let given = config.raw().get("topics.dir").map(|text| text.trim());
        let mut topics_dir = directory("topics.dir", given.unwrap_or(config.text("topics.dir")))?;
        if !topics_dir.is_empty() {
            topics_dir.push('/');
        }
        if commit_prefix.is_empty() || is_inside(&topics_dir, &commit_prefix) {
            let message = format!("{COMMIT_PREFIX} must be a directory without topics.dir in it");
            return Err(Problem::new(COMMIT_PREFIX, message));
        }
        let zone = TimeZone::get(config.text("timezone")).map_err(|_| {
            Problem::new("timezone", "timezone must be an IANA name, such as Europe/Paris or UTC")
        })?;
        let values = Format::new(config, Part::Value);
        let keys = config.flag(STORE_KEYS).then(|| Format::new(config, Part::Key));
        let headers = config.flag(STORE_HEADERS).then(|| Format::new(config, Part::Header));
        if keys.iter().chain(&headers).any(|format| format.extension == values.extension) {
            let key = "format.bytearray.extension";
            return Err(Problem::new(
                key,
                format!("{key} must differ from that of keys and headers"),
            ));
        }
        Ok(Self {
            topics_dir,
            commit_prefix,
            offset_width: config.count("filename.offset.zero.pad.width"),
            values,
            keys,
            headers,
            partitioner: Partitioner::new(config, &zone)?,
            extractor: Extractor::new(config),
            rotation: Rotation::new(config, zone),
            compatibility: Compatibility::new(config.choice("schema.compatibility")),
            on_null: OnNull::new(config)?,
            part_bytes: config.count("s3.part.size"),
            buffer_bytes: config.count(BUFFER_BYTES),
        })
    }

    /// The formats of the parts that are stored.
    pub(super) fn formats(&self) -> impl Iterator<Item = &Format> {
        [&self.values].into_iter().chain(&self.keys).chain(&self.headers)
    }

    /// The parts of a record that are stored. A tombstone has no row for its value.
    pub(super) fn rows(&self, record: Record) -> Result<Vec<Row<'_>>> {
        let value = Some(Row { format: &self.values, data: record.value });
        let key = self.keys.as_ref().map(|format| Row::key(format, record.key));
        let headers = self.headers.as_ref().map(|format| Row::headers(format, &record.headers));
        let rows = [value.filter(|row| !row.data.value.is_null()), key, headers.transpose()?];
        Ok(rows.into_iter().flatten().collect())
    }

    /// A record's timestamp, if that affects its directory or the rotation.
    pub(super) fn timestamp_ms(&self, record: &Record, now_ms: i64) -> Result<Option<i64>> {
        let extract = || self.extractor.timestamp_ms(record, now_ms);
        if record.value.value.is_null() {
            // A tombstone has no timestamp field, and its directory needs none.
            return Ok(extract().ok());
        }
        let is_needed = self.partitioner.needs_timestamp() || self.rotation.needs_timestamp();
        is_needed.then(extract).transpose()
    }

    /// `<topics.dir>/<topic>/<encoded partition>`, with the topic after transforms.
    pub(super) fn directory(&self, record: &SinkRecord, timestamp_ms: i64) -> Result<String> {
        let topic = format!("{}{}/", self.topics_dir, escape(&record.record.topic));
        if is_inside(&topic, &self.commit_prefix) || self.commit_prefix.starts_with(&topic) {
            let message = format!("'{topic}' overlaps {COMMIT_PREFIX}; change that or topics.dir");
            return Err(Error::data(message));
        }
        Ok(match &self.on_null {
            OnNull::Write { encoded_partition } if record.record.value.value.is_null() => {
                topic + encoded_partition
            }
            _ => topic + &self.partitioner.encode(record, timestamp_ms)?,
        })
    }

    /// The name of the object that starts at `origin`. It contains the consumed topic, so that
    /// names stay unique if a transform merges topics.
    pub(super) fn object(
        &self,
        directory: &str,
        origin: &Origin,
        generation: u64,
        format: &Format,
    ) -> Result<String> {
        let Origin { partition, offset } = origin;
        let (topic, index) = (escape(&partition.topic), partition.partition);
        let generation = if generation == 0 { String::new() } else { format!("+{generation}") };
        let (width, extension) = (self.offset_width, &format.extension);
        let name = format!("{directory}/{topic}+{index}+{offset:0width$}{generation}{extension}");
        if name.len() > MAX_NAME_BYTES {
            return Err(Error::data(format!("the object name exceeds {MAX_NAME_BYTES} bytes")));
        }
        Ok(name)
    }
}

fn is_inside(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
}

fn directory(key: &str, text: &str) -> Result<String, Problem> {
    let path = Path::parse(text).ok().filter(|_| text.len() <= MAX_NAME_BYTES / 2);
    path.map(String::from).ok_or_else(|| {
        Problem::new(key, format!("{key} must be a short path without '.', '..' or '//'"))
    })
}
