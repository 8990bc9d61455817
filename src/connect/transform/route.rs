//! `RegexRouter` and `TimestampRouter`, which change a record's topic.

use std::sync::Arc;

use ottla_connect_api::java_regex::{JavaRegex, Replacement};
use ottla_connect_api::{Config, ConfigDef, Error, Key, KeyType, Record, Result, Route, Transform};

use super::{date_format::DateFormat, keys};

/// Rewrites the names that a regular expression matches as a whole.
pub(super) struct Rewriter {
    regex: JavaRegex,
    replacement: Replacement,
    /// The previous name and its result. Records arrive in runs of one topic.
    last: Option<(Arc<str>, Option<Arc<str>>)>,
}

impl Rewriter {
    /// `regex` and `replacement` are the names of keys.
    pub(super) fn new(config: &Config, regex: &str, replacement: &str) -> Result<Self> {
        let regex = JavaRegex::new(config.text(regex)).map_err(Error::fatal)?;
        let replacement = (regex.replacement(config.text(replacement)))
            .map_err(|reason| Error::fatal(format!("the {replacement} is invalid: {reason}")))?;
        Ok(Self { regex, replacement, last: None })
    }

    pub(super) fn rewrite(&mut self, name: &Arc<str>) -> Option<Arc<str>> {
        self.last.take_if(|(last, _)| last != name);
        let rewrite = || (name.clone(), self.regex.rewrite(name, &self.replacement).map(Arc::from));
        self.last.get_or_insert_with(rewrite).1.clone()
    }
}

pub(super) struct RegexRouter(Rewriter);

impl RegexRouter {
    pub(super) fn definition() -> ConfigDef {
        let regex = "A regular expression that must match the whole topic name.";
        let replacement = "The new name, with $1 or ${name} for a group.";
        keys([
            Key::new("regex", KeyType::String, regex).required().check(JavaRegex::check),
            Key::new("replacement", KeyType::String, replacement).required(),
        ])
    }

    pub(super) fn new(config: &Config) -> Result<Self> {
        Rewriter::new(config, "regex", "replacement").map(Self)
    }
}

impl Transform for RegexRouter {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        record.topic = self.0.rewrite(&record.topic).unwrap_or(record.topic);
        Ok(Some(record))
    }

    fn route(&mut self, topic: &Arc<str>) -> Option<Route> {
        Some(Route::To(self.0.rewrite(topic).unwrap_or_else(|| Arc::clone(topic))))
    }
}

pub(super) struct TimestampRouter {
    template: String,
    format: DateFormat,
}

impl TimestampRouter {
    pub(super) fn definition() -> ConfigDef {
        let topic = "The new name, with the placeholders ${topic} and ${timestamp}.";
        let timestamp = "The SimpleDateFormat pattern of ${timestamp}, in UTC.";
        keys([
            Key::new("topic.format", KeyType::String, topic).default("${topic}-${timestamp}"),
            Key::new("timestamp.format", KeyType::String, timestamp)
                .default("yyyyMMdd")
                .check(DateFormat::check),
        ])
    }

    pub(super) fn new(config: &Config) -> Result<Self> {
        let format = DateFormat::new(config.text("timestamp.format")).map_err(Error::fatal)?;
        Ok(Self { template: config.text("topic.format").to_owned(), format })
    }
}

impl Transform for TimestampRouter {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let millis = (record.timestamp_ms)
            .ok_or_else(|| Error::data("the record has no timestamp to route by"))?;
        let topic = self.template.replace("${topic}", &record.topic);
        record.topic = topic.replace("${timestamp}", &self.format.format(millis)?).into();
        Ok(Some(record))
    }

    fn route(&mut self, _topic: &Arc<str>) -> Option<Route> {
        Some(Route::Mixed)
    }
}
