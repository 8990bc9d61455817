//! The definition, validation and typed access of a plugin's config keys.

use std::{collections::BTreeMap, fmt, ops::RangeInclusive, sync::Arc, time::Duration};

use ottla_core::security::Secret;

use super::{Error, Result};

/// Keys and values as a user submits them.
pub type RawConfig = BTreeMap<String, String>;

/// The entries whose keys start with `prefix`, without it.
#[must_use]
pub fn with_prefix(config: &RawConfig, prefix: &str) -> RawConfig {
    let strip = |(key, value): (&String, &String)| {
        Some((key.strip_prefix(prefix)?.to_owned(), value.clone()))
    };
    config.iter().filter_map(strip).collect()
}

/// Kafka's `ConfigDef.Type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyType {
    Boolean,
    String,
    Short,
    Int,
    Long,
    Double,
    List,
    Class,
    Password,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Importance {
    High,
    Medium,
    Low,
}

/// Checks a value that has the right type, and returns why it is invalid.
type Check = fn(&str) -> Result<(), String>;

#[derive(Debug, Clone)]
pub struct Key {
    pub name: &'static str,
    pub kind: KeyType,
    pub doc: &'static str,
    pub default: Option<&'static str>,
    pub required: bool,
    pub importance: Importance,
    /// The section of the console's form.
    pub group: &'static str,
    /// The accepted values, in any case. Empty accepts all.
    pub choices: &'static [&'static str],
    range: Option<RangeInclusive<i64>>,
    check: Option<Check>,
}

impl Key {
    /// An optional key of low importance without a default.
    #[must_use]
    pub const fn new(name: &'static str, kind: KeyType, doc: &'static str) -> Self {
        Self {
            name,
            kind,
            doc,
            default: None,
            required: false,
            importance: Importance::Low,
            group: "",
            choices: &[],
            range: None,
            check: None,
        }
    }

    #[must_use]
    pub const fn required(mut self) -> Self {
        self.required = true;
        self.importance(Importance::High)
    }

    #[must_use]
    pub const fn default(mut self, default: &'static str) -> Self {
        self.default = Some(default);
        self
    }

    #[must_use]
    pub const fn importance(mut self, importance: Importance) -> Self {
        self.importance = importance;
        self
    }

    #[must_use]
    pub const fn choices(mut self, choices: &'static [&'static str]) -> Self {
        self.choices = choices;
        self
    }

    #[must_use]
    pub const fn range(mut self, range: RangeInclusive<i64>) -> Self {
        self.range = Some(range);
        self
    }

    #[must_use]
    pub const fn check(mut self, check: Check) -> Self {
        self.check = Some(check);
        self
    }

    fn validate(&self, value: &str) -> Result<(), String> {
        let is_one_of = |all: &[&str]| all.iter().any(|one| one.eq_ignore_ascii_case(value));
        let (is_valid, expected) = match self.kind {
            KeyType::Boolean => {
                (is_one_of(&["true", "false"]), "Expected value to be either true or false")
            }
            KeyType::Short => (value.parse::<i16>().is_ok(), "Not a number of type SHORT"),
            KeyType::Int => (value.parse::<i32>().is_ok(), "Not a number of type INT"),
            KeyType::Long => (value.parse::<i64>().is_ok(), "Not a number of type LONG"),
            KeyType::Double => (value.parse::<f64>().is_ok(), "Not a number of type DOUBLE"),
            KeyType::String | KeyType::List | KeyType::Class | KeyType::Password => (true, ""),
        };
        if !is_valid {
            return Err(expected.to_owned());
        }
        if let (Some(range), Ok(number)) = (&self.range, value.parse::<i64>()) {
            if number < *range.start() {
                return Err(format!("Value must be at least {}", range.start()));
            }
            if number > *range.end() {
                return Err(format!("Value must be no more than {}", range.end()));
            }
        }
        if !self.choices.is_empty() && !is_one_of(self.choices) {
            return Err(format!("String must be one of: {}", self.choices.join(", ")));
        }
        self.check.map_or(Ok(()), |check| check(value))
    }
}

/// A key of the original plugin that affects data or security, and is not implemented.
#[derive(Debug, Clone)]
struct Unsupported {
    pattern: &'static str,
    harmless: &'static [&'static str],
    advice: &'static str,
}

/// An error or a warning about one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub key: String,
    pub message: String,
}

impl Problem {
    pub fn new(key: impl Into<String>, message: impl fmt::Display) -> Self {
        Self { key: key.into(), message: message.to_string() }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Validation {
    pub errors: Vec<Problem>,
    /// About keys that are unknown or have no effect.
    pub warnings: Vec<Problem>,
}

/// The keys of a plugin. In a pattern, one `*` matches any text.
#[derive(Debug, Clone, Default)]
pub struct ConfigDef {
    pub keys: Vec<Key>,
    open: Vec<&'static str>,
    tuning: Vec<&'static str>,
    unsupported: Vec<Unsupported>,
    /// Each former name with the current one.
    former: Vec<(&'static str, &'static str)>,
    /// Each key with the warning about its use.
    deprecated: Vec<(&'static str, &'static str)>,
}

impl ConfigDef {
    /// Adds keys under the heading `group`.
    #[must_use]
    pub fn group(mut self, group: &'static str, keys: impl IntoIterator<Item = Key>) -> Self {
        self.keys.extend(keys.into_iter().map(|key| Key { group, ..key }));
        self
    }

    /// Accepts keys that the plugin reads from [`Config::raw`] and checks itself.
    #[must_use]
    pub fn open(mut self, patterns: &[&'static str]) -> Self {
        self.open.extend(patterns);
        self
    }

    /// Accepts keys that only tune the original plugin, with a warning.
    #[must_use]
    pub fn tuning(mut self, patterns: &[&'static str]) -> Self {
        self.tuning.extend(patterns);
        self
    }

    /// Rejects keys unless they are empty or have a `harmless` value, such as their default.
    #[must_use]
    pub fn unsupported(
        mut self,
        pattern: &'static str,
        harmless: &'static [&'static str],
        advice: &'static str,
    ) -> Self {
        self.unsupported.push(Unsupported { pattern, harmless, advice });
        self
    }

    /// Reads the key `name` under its `former` name too, with a warning. Different values under
    /// both names are an error, unless `former` is also a [`tuning`](Self::tuning) key.
    #[must_use]
    pub fn former(mut self, former: &'static str, name: &'static str) -> Self {
        self.former.push((former, name));
        self
    }

    /// Warns with `advice` if the key `name`, which the plugin still reads, is set.
    #[must_use]
    pub fn deprecated(mut self, name: &'static str, advice: &'static str) -> Self {
        self.deprecated.push((name, advice));
        self
    }

    /// Adds the keys and rules of `other`.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        self.keys.extend(other.keys);
        self.open.extend(other.open);
        self.tuning.extend(other.tuning);
        self.unsupported.extend(other.unsupported);
        self.former.extend(other.former);
        self.deprecated.extend(other.deprecated);
        self
    }

    #[must_use]
    pub fn key(&self, name: &str) -> Option<&Key> {
        self.keys.iter().find(|key| key.name == name)
    }

    /// The name under which `config` sets a key: its own, or else a former one.
    fn spelling<'a>(&self, config: &RawConfig, name: &'a str) -> &'a str {
        let former = self.former.iter().filter(|(_, current)| *current == name).map(|it| it.0);
        [name].into_iter().chain(former).find(|it| present(config, it).is_some()).unwrap_or(name)
    }

    /// Checks each key on its own. The wording of errors is Kafka's, which tools match.
    #[must_use]
    pub fn validate(&self, config: &RawConfig) -> Validation {
        let mut validation = Validation::default();
        for key in &self.keys {
            let name = self.spelling(config, key.name);
            let message = match present(config, name).map(|value| (value, key.validate(value))) {
                None if key.required => {
                    format!("Missing required configuration \"{name}\" which has no default value.")
                }
                Some((value, Err(reason))) => {
                    let value = if key.kind == KeyType::Password { "[hidden]" } else { value };
                    format!("Invalid value {value} for configuration {name}: {reason}")
                }
                _ => continue,
            };
            validation.errors.push(Problem::new(name, message));
        }
        for (name, advice) in self.deprecated.iter().filter(|it| present(config, it.0).is_some()) {
            validation
                .warnings
                .push(Problem::new(*name, format!("{name} is deprecated: {advice}")));
        }
        for name in config.keys().filter(|name| self.key(name).is_none()) {
            let is_in = |patterns: &[&str]| patterns.iter().any(|pattern| matches(pattern, name));
            let current = self.former.iter().find(|(former, _)| former == name).map(|it| it.1);
            let used = current.map(|current| self.spelling(config, current));
            let is_overridden = used.is_some_and(|used| {
                present(config, name).is_some_and(|value| Some(value) != present(config, used))
            });
            if let Some(current) = current.filter(|_| !is_overridden) {
                let message = format!("{name} is the former name of {current}; rename the key");
                validation.warnings.push(Problem::new(name, message));
            } else if let Some(used) = used.filter(|_| !is_in(&self.tuning)) {
                let message = format!(
                    "{name} and {used} are one key, but their values differ; remove {name}"
                );
                validation.errors.push(Problem::new(name, message));
            } else if is_in(&self.tuning) {
                let message = format!("{name} has no effect in Ottla, and is ignored");
                validation.warnings.push(Problem::new(name, message));
            } else if let Some(rule) = self.unsupported.iter().find(|r| matches(r.pattern, name)) {
                let is_harmless =
                    |value: &str| rule.harmless.iter().any(|h| h.eq_ignore_ascii_case(value));
                if !present(config, name).is_none_or(is_harmless) {
                    let message = format!("{name} is not supported: {}", rule.advice);
                    validation.errors.push(Problem::new(name, message));
                }
            } else if !is_in(&self.open) {
                validation.warnings.push(Problem::new(name, self.unknown(name)));
            }
        }
        validation
    }

    fn unknown(&self, name: &str) -> String {
        let is_close = |key: &&Key| name.len() < 200 && strsim::levenshtein(key.name, name) <= 2;
        match self.keys.iter().find(is_close) {
            Some(key) => format!("{name} is unknown, and is ignored; did you mean {}?", key.name),
            None => format!("{name} is unknown, and is ignored"),
        }
    }

    /// Validates a config, and makes it readable with its defaults.
    pub fn parse(self, config: RawConfig) -> Result<Config> {
        let errors = self.validate(&config).errors;
        if errors.is_empty() {
            return Ok(Config { definition: Arc::new(self), raw: Arc::new(config) });
        }
        let messages: Vec<_> = errors.into_iter().map(|problem| problem.message).collect();
        Err(Error::fatal(messages.join("\n")))
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => pattern == name,
    }
}

fn present<'a>(config: &'a RawConfig, name: &str) -> Option<&'a str> {
    config.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
}

/// A validated config. Values are trimmed, and an empty one counts as absent. Cheap to clone.
///
/// The typed getters return zero, false or an empty value for an absent key without a default.
#[derive(Clone)]
pub struct Config {
    definition: Arc<ConfigDef>,
    raw: Arc<RawConfig>,
}

impl Config {
    /// The values as submitted, untrimmed and without defaults.
    #[must_use]
    pub fn raw(&self) -> &RawConfig {
        &self.raw
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        let key = self.definition.key(name);
        debug_assert!(key.is_some(), "the key {name} is not defined");
        present(&self.raw, self.definition.spelling(&self.raw, name)).or(key?.default)
    }

    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// The matching entry of the key's choices, in the definition's spelling.
    #[must_use]
    pub fn choice(&self, name: &str) -> &'static str {
        let value = self.text(name);
        let choices = self.definition.key(name).map_or(&[][..], |key| key.choices);
        choices.iter().find(|choice| choice.eq_ignore_ascii_case(value)).unwrap_or(&"")
    }

    #[must_use]
    pub fn flag(&self, name: &str) -> bool {
        self.text(name).eq_ignore_ascii_case("true")
    }

    #[must_use]
    pub fn number(&self, name: &str) -> i64 {
        self.text(name).parse().unwrap_or_default()
    }

    /// A number that is at least zero.
    #[must_use]
    pub fn count(&self, name: &str) -> usize {
        self.number(name).try_into().unwrap_or_default()
    }

    #[must_use]
    pub fn millis(&self, name: &str) -> Duration {
        Duration::from_millis(self.number(name).try_into().unwrap_or_default())
    }

    #[must_use]
    pub fn list(&self, name: &str) -> Vec<&str> {
        self.text(name).split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
    }

    /// A password, which is not trimmed.
    #[must_use]
    pub fn secret(&self, name: &str) -> Option<Secret> {
        let name = self.definition.spelling(&self.raw, name);
        self.raw.get(name).filter(|value| !value.is_empty()).map(Secret::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition() -> ConfigDef {
        let keys = [
            Key::new("topic", KeyType::List, "").required(),
            Key::new("size", KeyType::Short, "").default("5").range(1..=9),
            Key::new("mode", KeyType::String, "").default("Fast").choices(&["Fast", "Safe"]),
            Key::new("enable", KeyType::Boolean, ""),
            Key::new("password", KeyType::Password, "")
                .check(|it| if it.len() > 3 { Ok(()) } else { Err("too short".to_owned()) }),
        ];
        (ConfigDef::default().group("Main", keys))
            .merge(ConfigDef::default().open(&["x.*"]).tuning(&["x.*.ms"]))
            .unsupported("x.filter", &["none"], "use a transform")
            .former("count", "size")
            .former("x.mode.ms", "mode")
    }

    fn config(entries: &str) -> RawConfig {
        let pairs = entries.split('|').filter_map(|entry| entry.split_once('='));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn each_key_is_accepted_rejected_or_warned_about() {
        for (entry, error, warning) in [
            ("x.any=1|x.filter=NONE|size= 9 |mode=safe|enable=TRUE", "", ""),
            ("x.filter=", "", ""),
            ("topic= ", "Missing required configuration \"topic\" which has no default value.", ""),
            ("size=0", "Invalid value 0 for configuration size: Value must be at least 1", ""),
            ("size=10", "Value must be no more than 9", ""),
            ("size=40000", "Not a number of type SHORT", ""),
            ("mode=slow", "String must be one of: Fast, Safe", ""),
            ("enable=yes", "Expected value to be either true or false", ""),
            ("password=abc", "Invalid value [hidden] for configuration password: too short", ""),
            ("x.filter=a", "x.filter is not supported: use a transform", ""),
            ("x.poll.ms=1", "", "x.poll.ms has no effect in Ottla, and is ignored"),
            ("count=3|size=3", "", "count is the former name of size; rename the key"),
            ("count=3|size=4", "their values differ; remove count", ""),
            ("count=0", "configuration count: Value must be at least 1", "rename the key"),
            ("x.mode.ms=a|mode=safe", "", "x.mode.ms has no effect in Ottla, and is ignored"),
            ("topics=a", "", "did you mean topic?"),
            ("completely.other=a", "", "is unknown, and is ignored"),
        ] {
            let found = definition().validate(&config(&format!("topic=t|{entry}")));
            for (problems, expected) in [(found.errors, error), (found.warnings, warning)] {
                assert_eq!(problems.len(), usize::from(!expected.is_empty()), "{entry}");
                assert!(problems.iter().all(|it| it.message.ends_with(expected)), "{problems:?}");
            }
        }
    }

    #[test]
    fn a_former_name_sets_its_key_unless_the_current_name_does() {
        let parse = |entries| definition().parse(config(entries)).unwrap();
        assert_eq!(parse("topic=t|count=3").number("size"), 3);
        assert_eq!(parse("topic=t|x.mode.ms=safe").choice("mode"), "Safe");
        assert_eq!(parse("topic=t|x.mode.ms=safe|mode=fast").choice("mode"), "Fast");
        let found = definition().deprecated("topic", "use x").validate(&config("topic=t"));
        assert_eq!(found.warnings, [Problem::new("topic", "topic is deprecated: use x")]);
    }

    #[test]
    fn getters_trim_and_apply_defaults_except_for_secrets() {
        let parsed =
            definition().parse(config("topic= a, ,b |size=|mode=SAFE|password= pass ")).unwrap();
        assert_eq!((parsed.list("topic"), parsed.choice("mode")), (vec!["a", "b"], "Safe"));
        assert_eq!((parsed.count("size"), parsed.millis("size")), (5, Duration::from_millis(5)));
        assert_eq!((parsed.flag("enable"), parsed.get("enable")), (false, None));
        assert_eq!(parsed.secret("password"), Some(Secret::new(" pass ")));
        let error = definition().parse(config("size=0")).err().unwrap();
        assert_eq!(error.to_string().lines().count(), 2);
    }

    #[test]
    fn prefixes_and_patterns_match_whole_parts() {
        assert_eq!(with_prefix(&config("a.b=1|ab=2|a=3"), "a."), config("b=1"));
        assert!(matches("a.*.b", "a.x.y.b") && matches("*", "") && !matches("a.*.b", "a.b"));
        assert!(!matches("a", "ab"));
    }
}
