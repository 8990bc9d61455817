//! The config keys of the S3 sink.

use base64::{Engine, prelude::BASE64_STANDARD};
use ottla_connect_api::{
    Config, ConfigDef,
    Importance::{High, Medium},
    Key,
    KeyType::{Boolean, Class, Int, List, Long, Password, String as Text},
    Problem, ignored_keys,
};

pub(super) const BUCKET: &str = "s3.bucket.name";
pub(super) const STORE_URL: &str = "store.url";
pub(super) const ACCESS_KEY: &str = "aws.access.key.id";
pub(super) const SECRET_KEY: &str = "aws.secret.access.key";
pub(super) const SESSION_TOKEN: &str = "aws.session.token";
pub(super) const TRUSTED: &str = "ottla.ssl.truststore.certificates";
pub(super) const COMMIT_PREFIX: &str = "ottla.commit.prefix";
pub(super) const BUFFER_BYTES: &str = "ottla.buffer.bytes";
pub(super) const STORE_KEYS: &str = "store.kafka.keys";
pub(super) const STORE_HEADERS: &str = "store.kafka.headers";
pub(super) const KEYS_FORMAT: &str = "keys.format.class";
pub(super) const HEADERS_FORMAT: &str = "headers.format.class";
pub(super) const ON_NULL: &str = "behavior.on.null.values";
pub(super) const TOMBSTONES: &str = "tombstone.encoded.partition";

const AVRO: &str = "io.confluent.connect.s3.format.avro.AvroFormat";
const FORMATS: &[&str] = &[
    "io.confluent.connect.s3.format.parquet.ParquetFormat",
    "io.confluent.connect.s3.format.json.JsonFormat",
    AVRO,
    "io.confluent.connect.s3.format.bytearray.ByteArrayFormat",
];

const PARTITIONERS: &[&str] = &[
    "io.confluent.connect.storage.partitioner.DefaultPartitioner",
    "io.confluent.connect.storage.partitioner.FieldPartitioner",
    "io.confluent.connect.storage.partitioner.TimeBasedPartitioner",
    "io.confluent.connect.storage.partitioner.HourlyPartitioner",
    "io.confluent.connect.storage.partitioner.DailyPartitioner",
];

const TUNING: &[&str] = &[
    "retry.backoff.ms",
    "s3.retry.backoff.ms",
    "s3.wan.mode",
    "s3.http.send.expect.continue",
    "s3.elastic.buffer.*",
    "schemas.cache.config",
    "schema.cache.size",
    "schema.generator.class",
    "shutdown.timeout.ms",
    "enable.conditional.writes",
    "max.files.scan.limit",
    "partitioner.max.open.files",
    "rotate.file.on.partition.change",
];

const DEFAULT_PROVIDERS: &[&str] = &[
    // The default chain starts with the environment.
    "com.amazonaws.auth.EnvironmentVariableCredentialsProvider",
    "software.amazon.awssdk.auth.credentials.EnvironmentVariableCredentialsProvider",
    "com.amazonaws.auth.DefaultAWSCredentialsProviderChain",
    "software.amazon.awssdk.auth.credentials.DefaultCredentialsProvider",
];

pub(super) fn definition() -> ConfigDef {
    (ConfigDef::default().group("S3", store()).group("Encryption", encryption()))
        .group("Format", format())
        .group("Keys and headers", siblings())
        .group("Rotation", rotation())
        .group("Partitioner", partitioner())
        .tuning(TUNING)
        .unsupported("storage.class", &["io.confluent.connect.s3.storage.S3Storage"], "remove it")
        .unsupported("s3.credentials.provider.class", DEFAULT_PROVIDERS, "use access keys")
        .unsupported("s3.credentials.provider.*", &[], "use access keys")
        .unsupported("s3.proxy.*", &[], "the connector connects directly")
        .unsupported("s3.acl.canned", &["private"], "use a bucket policy")
        .unsupported("s3.object.tagging", &["false"], "objects are not tagged")
        .unsupported("s3.object.tagging.*", &[], "objects are not tagged")
        .unsupported("s3.schema.partition.affix.type", &["NONE"], "partition by a field")
        .unsupported("directory.delim", &["/"], "directories are separated by '/'")
        .unsupported("file.delim", &["+"], "the parts of a name are separated by '+'")
}

/// Warns about the keys that have no effect in this config.
pub(super) fn ignored(config: &Config) -> Vec<Problem> {
    let mut warnings = Vec::new();
    let mut ignore = |is_ignored: bool, patterns: &[&str], reason: &str| {
        if is_ignored {
            warnings.extend(ignored_keys(config, patterns, reason));
        }
    };
    let class = |key| config.choice(key).rsplit('.').next().unwrap_or_default();
    let (mut formats, partitioner) = (vec![class("format.class")], class("partitioner.class"));
    for (switch, format) in [(STORE_KEYS, KEYS_FORMAT), (STORE_HEADERS, HEADERS_FORMAT)] {
        ignore(!config.flag(switch), &[format], &format!("{switch} is not true"));
        formats.extend(config.flag(switch).then(|| class(format)));
    }
    ignore(config.choice(ON_NULL) != "write", &[TOMBSTONES], &format!("{ON_NULL} is not write"));
    for (owner, patterns) in [
        ("ParquetFormat", &["parquet.codec"][..]),
        ("AvroFormat", &["avro.codec", "connect.meta.data", "enhanced.avro.schema.support"]),
        ("JsonFormat", &["json.decimal.format"]),
        ("ByteArrayFormat", &["format.bytearray.*"]),
    ] {
        ignore(!formats.contains(&owner), patterns, &format!("format.class is not {owner}"));
    }
    let has_codec = formats.iter().all(|format| matches!(*format, "ParquetFormat" | "AvroFormat"));
    ignore(has_codec, &["s3.compression.*"], "this format uses parquet.codec or avro.codec");
    ignore(
        !has_codec && config.choice("s3.compression.type") != "gzip",
        &["s3.compression.level"],
        "s3.compression.type is not gzip",
    );

    let is_by_time = !matches!(partitioner, "DefaultPartitioner" | "FieldPartitioner");
    for (owner, patterns) in [
        ("FieldPartitioner", &["partition.field.name"][..]),
        ("TimeBasedPartitioner", &["path.format", "partition.duration.ms"]),
    ] {
        ignore(partitioner != owner, patterns, &format!("partitioner.class is not {owner}"));
    }
    ignore(!is_by_time, &["locale"], "partitioner.class does not use time");
    ignore(
        !is_by_time && config.number("rotate.schedule.interval.ms") <= 0,
        &["timezone"],
        "partitioner.class does not use time, and rotate.schedule.interval.ms is not set",
    );
    let needs_timestamp = is_by_time || config.number("rotate.interval.ms") > 0;
    ignore(
        !needs_timestamp,
        &["timestamp.extractor", "timestamp.field"],
        "partitioner.class does not use time, and rotate.interval.ms is not set",
    );
    ignore(
        needs_timestamp && config.choice("timestamp.extractor") != "RecordField",
        &["timestamp.field"],
        "timestamp.extractor is not RecordField",
    );
    let is_plain = config.text(STORE_URL).to_ascii_lowercase().starts_with("http:");
    ignore(is_plain, &[TRUSTED], "store.url does not start with https");
    warnings
}

fn store() -> [Key; 12] {
    [
        Key::new(BUCKET, Text, "The bucket.").required().check(host_label),
        Key::new("s3.region", Text, "The bucket's region.")
            .default("us-west-2")
            .importance(Medium)
            .check(host_label),
        Key::new(STORE_URL, Text, "The endpoint, if it is not AWS.").importance(Medium),
        Key::new(ACCESS_KEY, Text, "The access key ID.").importance(High).check(header_value),
        Key::new(SECRET_KEY, Password, "The secret access key.").importance(High),
        Key::new(SESSION_TOKEN, Password, "The token of temporary keys.").check(header_value),
        Key::new("topics.dir", Text, "The directory of the topics' directories.")
            .default("topics")
            .importance(Medium),
        Key::new(COMMIT_PREFIX, Text, "The directory of manifests and staged objects.")
            .default("_ottla-connect"),
        Key::new("s3.path.style.access.enabled", Boolean, "Puts the bucket in the URL's path.")
            .default("true"),
        Key::new("s3.part.size", Int, "The size of the parts of a large object.")
            .default("26214400")
            .range(5 << 20..=i32::MAX as i64),
        Key::new("s3.part.retries", Int, "Retries of a request before the task restarts.")
            .default("3")
            .range(0..=1000),
        Key::new(TRUSTED, Text, "The CAs to trust instead of the system's, in PEM format."),
    ]
}

fn encryption() -> [Key; 3] {
    [
        Key::new("s3.ssea.name", Text, "The server-side encryption algorithm.")
            .choices(&["AES256", "aws:kms"]),
        Key::new("s3.sse.kms.key.id", Text, "The KMS key for aws:kms.").check(header_value),
        Key::new("s3.sse.customer.key", Password, "A 256-bit key for SSE-C, in Base64.").check(
            |key| match BASE64_STANDARD.decode(key) {
                Ok(key) if key.len() == 32 => Ok(()),
                _ => Err("Expected 32 bytes in Base64".into()),
            },
        ),
    ]
}

fn format() -> [Key; 13] {
    [
        Key::new("format.class", Class, "The file format.").required().choices(FORMATS),
        Key::new("parquet.codec", Text, "The compression within Parquet files.")
            .default("snappy")
            .choices(&["none", "snappy", "gzip", "zstd"]),
        Key::new("avro.codec", Text, "The compression within Avro files.")
            .default("null")
            .choices(&["null", "deflate", "snappy", "zstandard"]),
        Key::new("connect.meta.data", Boolean, "Keeps Connect's metadata in Avro schemas.")
            .default("true"),
        Key::new("enhanced.avro.schema.support", Boolean, "Keeps enums in Avro schemas.")
            .default("false"),
        Key::new("s3.compression.type", Text, "The compression of JSON and byte array files.")
            .default("none")
            .choices(&["none", "gzip"]),
        Key::new("s3.compression.level", Int, "The gzip level.").default("-1").range(-1..=9),
        Key::new(
            "json.decimal.format",
            Text,
            "The form of decimals in JSON. BASE64 omits the scale.",
        )
        .default("NUMERIC")
        .choices(&["BASE64", "NUMERIC"]),
        Key::new("format.bytearray.extension", Text, "The extension of byte array files.")
            .default(".bin")
            .check(|text| match text.strip_prefix('.') {
                Some(extension) => host_label(extension),
                None => Err("Expected a dot at the start".into()),
            }),
        Key::new("format.bytearray.separator", Text, "Follows each value. The default is \\n."),
        Key::new("filename.offset.zero.pad.width", Int, "The digits of the offset in a name.")
            .default("10")
            .range(0..=32),
        Key::new(ON_NULL, Text, "What a record without a value causes.")
            .default("fail")
            .choices(&["fail", "ignore", "write"]),
        Key::new("schema.compatibility", Text, "Which schema changes share a file.")
            .default("NONE")
            .choices(&["NONE", "BACKWARD", "FORWARD", "FULL"]),
    ]
}

fn siblings() -> [Key; 5] {
    [
        Key::new(STORE_KEYS, Boolean, "Stores keys in objects of their own.").default("false"),
        Key::new(KEYS_FORMAT, Class, "The file format of keys.").default(AVRO).choices(FORMATS),
        Key::new(STORE_HEADERS, Boolean, "Stores headers in objects of their own.")
            .default("false"),
        Key::new(HEADERS_FORMAT, Class, "The file format of headers.")
            .default(AVRO)
            .choices(FORMATS),
        Key::new(TOMBSTONES, Text, "The directory of a topic's tombstones.").default("tombstone"),
    ]
}

fn rotation() -> [Key; 4] {
    [
        Key::new("flush.size", Int, "The records of a Kafka partition in one commit.")
            .required()
            .range(1..=i32::MAX as i64),
        Key::new("rotate.interval.ms", Long, "The longest span of timestamps in one commit.")
            .default("-1")
            .importance(Medium),
        Key::new("rotate.schedule.interval.ms", Long, "Commits at this interval from midnight.")
            .default("-1")
            .importance(Medium),
        Key::new(BUFFER_BYTES, Long, "The memory for all open files of a task.")
            .default("134217728")
            .range(1 << 20..=1 << 36),
    ]
}

fn partitioner() -> [Key; 8] {
    [
        Key::new("partitioner.class", Class, "How records are divided into directories.")
            .default(PARTITIONERS[0])
            .choices(PARTITIONERS)
            .importance(Medium),
        Key::new("partition.field.name", List, "The fields of the FieldPartitioner."),
        Key::new("path.format", Text, "The Joda-Time pattern of the TimeBasedPartitioner."),
        Key::new("partition.duration.ms", Long, "The time span of a directory.").default("-1"),
        Key::new("timezone", Text, "The time zone of directories and schedules.").default("UTC"),
        Key::new("locale", Text, "The language of month and day names.").default("en"),
        Key::new("timestamp.extractor", Text, "Where a record's time comes from.")
            .default("Wallclock")
            .choices(&["Wallclock", "Record", "RecordField"]),
        Key::new("timestamp.field", Text, "The field for RecordField.").default("timestamp"),
    ]
}

/// Accepts text that cannot change the structure of a URL.
fn host_label(text: &str) -> Result<(), String> {
    let is_valid = text.len() <= 63
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    is_valid.then_some(()).ok_or_else(|| "Expected up to 63 letters, digits, '.', '_', '-'".into())
}

fn header_value(text: &str) -> Result<(), String> {
    let is_valid = text.chars().all(|c| c.is_ascii_graphic());
    is_valid.then_some(()).ok_or_else(|| "Expected printable ASCII without spaces".into())
}
