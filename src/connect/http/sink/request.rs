//! Turns records into the methods, URLs and bodies of requests. No I/O.

use bytes::Bytes;
use ottla_connect_api::{
    Config, Data, Error, Origin, Problem, Record, Result, Sandbox, Value, logical,
};
use ottla_data::converter::{json, text};
use ottla_service::rest::escape;
use reqwest::{Method, StatusCode, Url};

use super::keys::{DECIMAL_FORMAT, untrimmed};

const URL: &str = "http.api.url";
const TOPIC: &str = "${topic}";
const KEY: &str = "${key}";
const MAX_URL_BYTES: usize = 8192;

/// Consecutive records for one request. It is never empty.
pub(super) struct Batch {
    method: Method,
    url: Url,
    key: String,
    values: Vec<Vec<u8>>,
    origins: Vec<Origin>,
}

impl Batch {
    pub(super) fn merge(&mut self, next: Self) {
        self.values.extend(next.values);
        self.origins.extend(next.origins);
    }
}

pub(super) struct Template {
    method: Method,
    url: String,
    batch_key: String,
    max_records: usize,
    is_json: bool,
    decimals: json::DecimalFormat,
    /// What precedes, separates and follows the values.
    frame: [String; 3],
    on_null: &'static str,
}

impl Template {
    pub(super) fn new(config: &Config, sandbox: &Sandbox) -> Result<Self, Problem> {
        let url = config.text(URL);
        let sample = |text| url.replace(TOPIC, text).replace(KEY, text);
        let parse = |text| sandbox.url(&sample(text)).map_err(|error| Problem::new(URL, error));
        let (one, other) = (parse("1")?, parse("2")?);
        if sample("1").contains("${") || one.origin() != other.origin() {
            let message = format!("{URL} may contain only {TOPIC} and {KEY}, after the host");
            return Err(Problem::new(URL, message));
        }
        if !one.username().is_empty() || one.password().is_some() {
            return Err(Problem::new(URL, format!("{URL} must not contain a user; use auth.type")));
        }
        let is_json = config.choice("request.body.format") == "json";
        let max_records = config.count("batch.max.size");
        let frame = match is_json {
            true if max_records > 1 || config.flag("batch.json.as.array") => ["[", ",", "]"],
            true => [""; 3],
            false => {
                ["batch.prefix", "batch.separator", "batch.suffix"].map(|k| untrimmed(config, k))
            }
        };
        Ok(Self {
            method: config.choice("request.method").parse().unwrap_or(Method::POST),
            url: url.into(),
            batch_key: config.text("batch.key.pattern").into(),
            max_records,
            is_json,
            decimals: match config.choice(DECIMAL_FORMAT) {
                "BASE64" => json::DecimalFormat::Base64,
                _ => json::DecimalFormat::Numeric,
            },
            frame: frame.map(str::to_owned),
            on_null: config.choice("behavior.on.null.values"),
        })
    }

    /// Returns `None` for a record that is skipped.
    pub(super) fn batch_of_one(&self, origin: &Origin, record: &Record) -> Result<Option<Batch>> {
        let Origin { partition, offset } = origin;
        let (method, values) = match self.on_null {
            _ if !record.value.value.is_null() => {
                (self.method.clone(), vec![self.value(&record.value)?])
            }
            "delete" => (Method::DELETE, Vec::new()),
            "fail" => {
                return Err(Error::fatal(format!(
                    "the record at offset {offset} of {partition} has a null value; \
                     change behavior.on.null.values to skip such records"
                )));
            }
            "log" => {
                tracing::info!(%partition, offset, "skipped a record with a null value");
                return Ok(None);
            }
            _ => return Ok(None),
        };
        let url = substitute(&self.url, record, |bytes| {
            // A URL parser resolves dots even if they are escaped, and an empty key would address
            // the whole collection.
            if bytes.iter().all(|byte| *byte == b'.') {
                return Err(Error::data(format!(
                    "{URL} needs a key or topic that is not null, empty or only dots; the \
                     event of a truncated table has no key"
                )));
            }
            Ok(escape(bytes))
        })?;
        let url = (Url::parse(&url).ok().filter(|url| url.as_str().len() <= MAX_URL_BYTES))
            .ok_or_else(|| Error::data(format!("the URL is longer than {MAX_URL_BYTES} bytes")))?;
        let key = substitute(&self.batch_key, record, |bytes| Ok(escape(bytes)))?;
        Ok(Some(Batch { method, url, key, values, origins: vec![origin.clone()] }))
    }

    /// Whether every record would get this status. With a key in the URL, 404 may concern one.
    pub(super) fn is_wrong_endpoint(&self, status: StatusCode) -> bool {
        status == StatusCode::METHOD_NOT_ALLOWED
            || status == StatusCode::NOT_FOUND && !self.url.contains(KEY)
    }

    pub(super) fn can_merge(&self, batch: &Batch, next: &Batch) -> bool {
        batch.origins.len() < self.max_records
            && batch.method != Method::DELETE
            && (&batch.method, &batch.url, &batch.key) == (&next.method, &next.url, &next.key)
    }

    pub(super) fn finish(&self, batch: Batch) -> (Method, Url, Option<Bytes>, Vec<Origin>) {
        let [prefix, separator, suffix] = self.frame.each_ref().map(String::as_bytes);
        let body = (!batch.values.is_empty())
            .then(|| [prefix, &batch.values.join(separator), suffix].concat().into());
        (batch.method, batch.url, body, batch.origins)
    }

    fn value(&self, data: &Data) -> Result<Vec<u8>> {
        if !self.is_json {
            return plain(data);
        }
        let mut bytes = Vec::new();
        let style = json::Style { decimals: self.decimals, replace_null_with_default: false };
        json::write_value(&mut bytes, data, style).map(|()| bytes)
    }
}

/// Bytes as they are, and anything else as Java prints it.
fn plain(data: &Data) -> Result<Vec<u8>> {
    let schema = data.schema.as_deref();
    match &data.value {
        Value::Null => Ok(Vec::new()),
        Value::Bytes(bytes) if !schema.is_some_and(|it| it.is_named(logical::DECIMAL)) => {
            Ok(bytes.to_vec())
        }
        value => text::to_string(schema, value).map(String::into_bytes),
    }
}

/// `encode` escapes `$`, so a topic's name cannot introduce a placeholder.
fn substitute(
    pattern: &str,
    record: &Record,
    encode: impl Fn(&[u8]) -> Result<String>,
) -> Result<String> {
    let mut text = pattern.to_owned();
    if text.contains(TOPIC) {
        text = text.replace(TOPIC, &encode(record.topic.as_bytes())?);
    }
    if text.contains(KEY) {
        text = text.replace(KEY, &encode(&plain(&record.key)?)?);
    }
    Ok(text)
}
