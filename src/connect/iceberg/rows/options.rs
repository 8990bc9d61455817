//! The table properties that control how data files are written.

use std::str::FromStr;

use ottla_connect_api::{Problem, RawConfig};
use parquet::{
    basic::{Compression, GzipLevel, ZstdLevel},
    file::properties::{WriterProperties, WriterPropertiesBuilder},
    schema::types::ColumnPath,
};

/// The prefix of the connector's keys that override these properties.
pub(crate) const WRITE_PROPERTIES: &str = "iceberg.tables.write-props.";
pub(crate) const FORMAT: &str = "write.format.default";
const CODEC: &str = "write.parquet.compression-codec";
const LEVEL: &str = "write.parquet.compression-level";
const FILE_BYTES: &str = "write.target-file-size-bytes";
const ROW_GROUP_BYTES: &str = "write.parquet.row-group-size-bytes";
const PAGE_BYTES: &str = "write.parquet.page-size-bytes";
const PAGE_ROWS: &str = "write.parquet.page-row-limit";
const DICTIONARY_BYTES: &str = "write.parquet.dict-size-bytes";
const METRICS: &str = "write.metadata.metrics.default";
const INFERRED_METRICS: &str = "write.metadata.metrics.max-inferred-column-defaults";
/// A column's path follows these.
const COLUMN_METRICS: &str = "write.metadata.metrics.column.";
const BLOOM_FILTER: &str = "write.parquet.bloom-filter-enabled.column.";

/// Before encoding and compression.
const MAX_ROW_GROUP_BYTES: usize = 32 << 20;

/// What a manifest records about a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metrics {
    None,
    Counts,
    /// With the longest bound of a string or a binary.
    Bounds(usize),
}

impl FromStr for Metrics {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        Ok(match &*text.to_ascii_lowercase() {
            "none" => Self::None,
            "counts" => Self::Counts,
            "full" => Self::Bounds(usize::MAX),
            other => {
                let length = other.strip_prefix("truncate(").and_then(|it| it.strip_suffix(')'));
                Self::Bounds(length.and_then(|it| it.parse().ok()).filter(|it| *it > 0).ok_or(())?)
            }
        })
    }
}

pub(crate) struct WriteOptions {
    pub(crate) file_bytes: usize,
    pub(crate) row_group_bytes: usize,
    parquet: WriterPropertiesBuilder,
    default_metrics: Option<Metrics>,
    inferred_metrics: usize,
    properties: RawConfig,
}

impl WriteOptions {
    /// A problem's key is the property.
    pub(crate) fn new(properties: RawConfig) -> Result<Self, Problem> {
        let size = |key, default: usize| {
            let size = parse::<std::num::NonZeroUsize>(&properties, key)?;
            Ok(size.map_or(default, usize::from))
        };
        for key in properties.keys() {
            if key.starts_with(COLUMN_METRICS) {
                parse::<Metrics>(&properties, key)?;
            } else if key.starts_with(BLOOM_FILTER) {
                parse::<bool>(&properties, key)?;
            }
        }
        let parquet = (WriterProperties::builder().set_compression(compression(&properties)?))
            .set_data_page_size_limit(size(PAGE_BYTES, 1 << 20)?)
            .set_data_page_row_count_limit(size(PAGE_ROWS, 20_000)?)
            .set_dictionary_page_size_limit(size(DICTIONARY_BYTES, 2 << 20)?);
        Ok(Self {
            file_bytes: size(FILE_BYTES, 512 << 20)?,
            row_group_bytes: size(ROW_GROUP_BYTES, usize::MAX)?.min(MAX_ROW_GROUP_BYTES),
            parquet,
            default_metrics: parse(&properties, METRICS)?,
            inferred_metrics: parse(&properties, INFERRED_METRICS)?.unwrap_or(100),
            properties,
        })
    }

    /// Checks the properties that a config has under `prefix`.
    pub(crate) fn check(prefix: &str, properties: &RawConfig) -> Result<(), Problem> {
        if properties.get(FORMAT).is_some_and(|it| !it.trim().eq_ignore_ascii_case("parquet")) {
            return Err(Problem::new(format!("{prefix}{FORMAT}"), "the sink writes only Parquet"));
        }
        if properties.get("format-version").is_some_and(|it| !["2", "3"].contains(&it.trim())) {
            let message = "only format versions 2 and 3 are supported; remove that property";
            return Err(Problem::new(format!("{prefix}format-version"), message));
        }
        let checked = Self::new(properties.clone()).and_then(|_| check_upkeep(properties));
        checked.map_err(|it| Problem::new(format!("{prefix}{}", it.key), it.message))
    }

    /// Warns about the write properties that the sink does not read.
    pub(crate) fn ignored(properties: &RawConfig) -> impl Iterator<Item = Problem> {
        let known = [FORMAT, CODEC, LEVEL, FILE_BYTES, ROW_GROUP_BYTES, PAGE_BYTES, PAGE_ROWS];
        let is_unknown = move |key: &&String| {
            !known.iter().chain(&[DICTIONARY_BYTES, METRICS, INFERRED_METRICS]).any(|it| it == key)
                && ![COLUMN_METRICS, BLOOM_FILTER].iter().any(|it| key.starts_with(it))
        };
        properties.keys().filter(is_unknown).map(|key| {
            let key = format!("{WRITE_PROPERTIES}{key}");
            Problem::new(&key, format!("{key} has no effect in Ottla, and is ignored"))
        })
    }

    /// For the leaf at `position`.
    pub(crate) fn metrics(&self, position: usize, path: &str) -> Metrics {
        let own = parse(&self.properties, &format!("{COLUMN_METRICS}{path}")).unwrap_or_default();
        let is_inferred = position < self.inferred_metrics;
        own.or(self.default_metrics).unwrap_or(if is_inferred {
            Metrics::Bounds(16)
        } else {
            Metrics::None
        })
    }

    /// `columns` has each leaf's path in the table and in the file.
    pub(crate) fn parquet<'a>(
        &self,
        columns: impl Iterator<Item = (&'a str, &'a ColumnPath)>,
    ) -> WriterPropertiesBuilder {
        let filtered = columns.filter(|(path, _)| {
            parse(&self.properties, &format!("{BLOOM_FILTER}{path}")) == Ok(Some(true))
        });
        let enable = |builder: WriterPropertiesBuilder, (_, column): (_, &ColumnPath)| {
            builder.set_column_bloom_filter_enabled(column.clone(), true)
        };
        filtered.fold(self.parquet.clone(), enable)
    }
}

/// Checks the properties that are first read after a table has been created.
fn check_upkeep(properties: &RawConfig) -> Result<(), Problem> {
    for key in [
        "history.expire.max-snapshot-age-ms",
        "history.expire.min-snapshots-to-keep",
        "ottla.history.max-snapshots",
        "ottla.upkeep.grace-ms",
        "ottla.upkeep.deleted-percent",
    ] {
        parse::<u64>(properties, key).map_err(|_| invalid(key, "give a number without a unit"))?;
    }
    for key in ["commit.manifest-merge.enabled", "gc.enabled", "ottla.upkeep.enabled"] {
        parse::<bool>(properties, key).map_err(|_| invalid(key, "give true or false"))?;
    }
    Ok(())
}

fn invalid(key: &str, expected: &str) -> Problem {
    Problem::new(key, format!("the property {key} is invalid; {expected}"))
}

fn parse<T: FromStr>(properties: &RawConfig, key: &str) -> Result<Option<T>, Problem> {
    let parsed = properties.get(key).map(|it| it.trim().to_ascii_lowercase().parse()).transpose();
    parsed.map_err(|_| invalid(key, "see Iceberg's table properties for its values"))
}

fn compression(properties: &RawConfig) -> Result<Compression, Problem> {
    let level = parse::<i32>(properties, LEVEL)?;
    let out_of_range = |_| invalid(LEVEL, "the codec has no such level");
    Ok(match parse::<String>(properties, CODEC)?.as_deref().unwrap_or("zstd") {
        "zstd" => Compression::ZSTD(ZstdLevel::try_new(level.unwrap_or(1)).map_err(out_of_range)?),
        "gzip" => {
            let level = GzipLevel::try_new(level.unwrap_or(6).cast_unsigned());
            Compression::GZIP(level.map_err(out_of_range)?)
        }
        "snappy" => Compression::SNAPPY,
        "uncompressed" => Compression::UNCOMPRESSED,
        _ => return Err(invalid(CODEC, "the sink has zstd, gzip, snappy and uncompressed")),
    })
}
