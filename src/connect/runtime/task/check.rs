//! Validates a whole connector config without I/O, including the keys of the plugins that it names.

use std::collections::BTreeSet;

use ottla_connect_api::{
    Catalog, Config, ConfigDef, ConnectorKind, Environment, Key, Part, Plugin, Problem, RawConfig,
    Validation, with_prefix,
};
use ottla_core::base::error_text::UNKNOWN_CONNECTOR_CLASS;

use super::{
    keys::{self, CONSUMER, DEAD_LETTER_TOPIC, PRODUCER},
    lenient::is_lenient,
};

/// The most transforms, predicates or topic groups of one connector.
const MAX_ALIASES: usize = 100;

/// The next step after an unknown class.
pub(super) const OTHER_PLUGINS: &str = "GET /connector-plugins lists what this worker has. It \
    cannot load Java plugins, such as those for MongoDB or Oracle. Run those in Kafka \
    Connect against the same cluster: see docs/connect/kafka-connect.md";

pub(super) const CONVERTERS: [(&str, Part); 3] = [
    ("key.converter", Part::Key),
    ("value.converter", Part::Value),
    ("header.converter", Part::Header),
];

/// A key under its full name, such as `transforms.route.regex`.
#[derive(Debug, Clone)]
pub(crate) struct NamedKey {
    pub name: String,
    /// The heading, such as `Transforms: route`.
    pub group: String,
    /// The definition. Its own name lacks the prefix.
    pub key: Key,
}

/// The result of [`check`].
#[derive(Clone, Default)]
pub(crate) struct Checked {
    /// `None` if `connector.class` is missing or unknown, which is then the only error.
    pub kind: Option<ConnectorKind>,
    /// The common keys, the connector's, and those of its converters, transforms, predicates and
    /// topic groups. Client overrides are listed only if they are set.
    pub keys: Vec<NamedKey>,
    /// A problem may name a key that is not in `keys`.
    pub validation: Validation,
    /// What `Connector::validate` takes. Present if the common keys and the connector's own are
    /// valid one by one, even if there are other errors. It lacks the keys whose invalid values
    /// are only warnings.
    pub config: Option<Config>,
}

/// Validates `config`, whose provider references are resolved. `exactly_once` is
/// [`RuntimeSettings::exactly_once`](super::RuntimeSettings::exactly_once).
#[must_use]
pub(crate) fn check(
    catalog: &Catalog,
    environment: &Environment,
    exactly_once: bool,
    config: &RawConfig,
) -> Checked {
    let strict = check_strictly(catalog, environment, exactly_once, config);
    let errors = strict.validation.errors.iter();
    let ignored: Vec<_> = errors.filter(|error| is_lenient(catalog, config, &error.key)).collect();
    if ignored.is_empty() {
        return strict;
    }
    let mut rest = config.clone();
    rest.retain(|name, _| ignored.iter().all(|error| error.key != *name));
    let mut checked = check_strictly(catalog, environment, exactly_once, &rest);
    for Problem { key, message } in ignored {
        checked.validation.warnings.push(Problem::new(key, format!("{key} is ignored: {message}")));
    }
    checked
}

/// Reports every invalid value as an error.
fn check_strictly(
    catalog: &Catalog,
    environment: &Environment,
    exactly_once: bool,
    config: &RawConfig,
) -> Checked {
    let mut checker = Checker { catalog, environment, raw: config, checked: Checked::default() };
    match checker.value("connector.class").map(|class| (class, catalog.connector(class))) {
        Some((_, Some(kind))) => checker.connector(kind, exactly_once),
        Some((class, None)) => checker.error(
            "connector.class",
            format!(
                "{UNKNOWN_CONNECTOR_CLASS} that implements Connector and which name matches \
                 {class}; {}",
                replacement(class).unwrap_or(OTHER_PLUGINS)
            ),
        ),
        None => checker.error("connector.class", "Connector config contains no connector type"),
    }
    checker.checked
}

/// The keys for a transform itself, without those that select it.
pub(super) fn plugin_keys(section: &RawConfig, outer: &ConfigDef) -> RawConfig {
    let mut own = section.clone();
    own.retain(|name, _| outer.key(name).is_none());
    own
}

struct Checker<'a> {
    catalog: &'a Catalog,
    environment: &'a Environment,
    raw: &'a RawConfig,
    checked: Checked,
}

impl<'a> Checker<'a> {
    fn connector(&mut self, kind: &ConnectorKind, exactly_once: bool) {
        self.checked.kind = Some(kind.clone());
        self.checked.config = self.section("", None, keys::definition(kind));
        for (name, part) in CONVERTERS {
            self.converter(name, part);
        }
        self.transforms();
        self.overrides(PRODUCER, keys::producer_definition());
        self.overrides(CONSUMER, keys::consumer_definition());
        self.overrides("admin.override.", keys::client_rules(ConfigDef::default()));
        match kind {
            ConnectorKind::Source(source) => {
                self.topic_groups();
                if let Some(config) = self.checked.config.clone() {
                    let supported = source.supports_exactly_once(&config);
                    self.delivery(&config, exactly_once, supported, source.defines_transactions());
                }
            }
            ConnectorKind::Sink(_) => self.inputs(),
        }
    }

    /// Lists and validates the keys under `prefix`.
    fn section(&mut self, prefix: &str, group: Option<&str>, def: ConfigDef) -> Option<Config> {
        self.checked.keys.extend(def.keys.iter().map(|key| NamedKey {
            name: format!("{prefix}{}", key.name),
            group: group.unwrap_or(key.group).to_owned(),
            key: key.clone(),
        }));
        let section = with_prefix(self.raw, prefix);
        let Validation { errors, warnings } = def.validate(&section);
        let qualify = |Problem { key, message }| {
            let name = format!("{prefix}{key}");
            let message = if message.starts_with(&key) {
                format!("{prefix}{message}")
            } else {
                (message.replacen(
                    &format!("configuration {key}:"),
                    &format!("configuration {name}:"),
                    1,
                ))
                .replacen(&format!("\"{key}\""), &format!("\"{name}\""), 1)
            };
            Problem { key: name, message }
        };
        self.checked.validation.errors.extend(errors.into_iter().map(qualify));
        self.checked.validation.warnings.extend(warnings.into_iter().map(qualify));
        def.parse(section).ok()
    }

    fn converter(&mut self, name: &str, part: Part) {
        let prefix = format!("{name}.");
        let Some(class) = self.value(name) else {
            return self.ignore(&prefix, &[], &format!("{name} is not set"));
        };
        let plugin = self.catalog.converter(class);
        let outer = ConfigDef::default().tuning(&["plugin.version"]);
        self.plugin(name, &prefix, &format!("Converters: {name}"), outer, plugin, part);
    }

    fn transforms(&mut self) {
        let predicates = self.aliases("predicates");
        for alias in self.aliases("transforms") {
            let prefix = format!("transforms.{alias}.");
            let (class, group) = (format!("{prefix}type"), format!("Transforms: {alias}"));
            let plugin = self.value(&class).and_then(|class| self.catalog.transform(class));
            self.plugin(&class, &prefix, &group, keys::transform_definition(), plugin, Part::Value);
            let (predicate, negate) = (format!("{prefix}predicate"), format!("{prefix}negate"));
            match self.value(&predicate) {
                Some(name) if !predicates.contains(&name) => self.error(
                    &predicate,
                    format!("The predicate '{name}' is not listed in predicates"),
                ),
                None if self.value(&negate).is_some_and(|it| it.eq_ignore_ascii_case("true")) => {
                    let message = format!(
                        "Config '{negate}' was provided but there is no config '{predicate}' defining a predicate to be negated."
                    );
                    self.error(&negate, message);
                }
                _ => {}
            }
        }
        for alias in predicates {
            let prefix = format!("predicates.{alias}.");
            let (class, group) = (format!("{prefix}type"), format!("Predicates: {alias}"));
            let plugin = self.value(&class).and_then(|class| self.catalog.predicate(class));
            self.plugin(&class, &prefix, &group, keys::predicate_definition(), plugin, Part::Value);
        }
    }

    /// Checks the plugin that the key `class` names, and creates it once.
    fn plugin<T: ?Sized>(
        &mut self,
        class: &str,
        prefix: &str,
        group: &str,
        outer: ConfigDef,
        plugin: Option<&Plugin<T>>,
        part: Part,
    ) {
        let Some(plugin) = plugin else {
            self.section(prefix, Some(group), outer.open(&["*"]));
            if let Some(name) = self.value(class) {
                let advice = match self.catalog.transform(&format!("{name}$Value")) {
                    Some(_) => "Append $Key or $Value, which a shell needs in single quotes",
                    None => replacement(name).unwrap_or(OTHER_PLUGINS),
                };
                let message = format!(
                    "Invalid value {name} for configuration {class}: Class {name} could not be found. {advice}"
                );
                self.error(class, message);
            }
            return;
        };
        let own = plugin_keys(&with_prefix(self.raw, prefix), &outer);
        if self.section(prefix, Some(group), outer.merge((plugin.definition)())).is_some() {
            let config = (plugin.definition)().parse(own);
            let created = config.and_then(|it| (plugin.create)(&it, part, self.environment));
            if let Err(error) = created {
                self.error(class, error);
            }
        }
    }

    fn overrides(&mut self, prefix: &str, mut definition: ConfigDef) {
        definition.keys.retain(|key| self.raw.contains_key(&format!("{prefix}{}", key.name)));
        self.section(prefix, Some("Client Overrides"), definition);
    }

    fn topic_groups(&mut self) {
        let mut groups = self.list("topic.creation.groups");
        groups.retain(|group| *group != "default");
        groups.insert(0, "default");
        for group in &groups {
            let prefix = format!("topic.creation.{group}.");
            if self.raw.keys().any(|name| name.starts_with(&prefix)) {
                let heading = format!("Topic Creation: {group}");
                self.section(&prefix, Some(&heading), keys::topic_group_definition());
            }
        }
        groups.extend(["groups", "enable"]);
        self.ignore("topic.creation.", &groups, "its group is not in topic.creation.groups");
    }

    fn delivery(&mut self, config: &Config, enabled: bool, supported: bool, has_boundaries: bool) {
        if config.choice("exactly.once.support") == "required" {
            if !enabled {
                let message = "This worker does not have exactly-once source support enabled.";
                self.error("exactly.once.support", message);
            } else if !supported {
                let message = "The connector does not support exactly-once semantics with the \
                               provided configuration.";
                self.error("exactly.once.support", message);
            }
        }
        if config.choice("transaction.boundary") == "connector" && !has_boundaries {
            let message = "The connector does not support connector-defined transaction \
                           boundaries with the given configuration. Please reconfigure it to use a \
                           different transaction boundary definition.";
            self.error("transaction.boundary", message);
        }
    }

    fn inputs(&mut self) {
        let topics: Vec<_> = split(self.value("topics")).collect();
        let pattern = self.value("topics.regex");
        let problem = match (topics.is_empty(), pattern) {
            (true, None) => Some("Must configure one of topics or topics.regex"),
            (false, Some(_)) => {
                Some("topics and topics.regex are mutually exclusive options, but both are set.")
            }
            _ => None,
        };
        if let Some(message) = problem {
            self.error("topics", message);
            self.error("topics.regex", message);
        }
        let Some(dead) = self.value(DEAD_LETTER_TOPIC) else { return };
        if topics.contains(&dead) {
            let message = format!(
                "The DLQ topic '{dead}' may not be included in the list of topics \
                 ('topics={topics:?}') consumed by the connector"
            );
            self.error("topics", message.replace('"', ""));
        }
        if let Some(pattern) = pattern
            && keys::whole_match(pattern).is_ok_and(|regex| regex.is_match(dead))
        {
            let message = format!(
                "The DLQ topic '{dead}' may not be included in the regex matching the topics \
                 ('topics.regex={pattern}') consumed by the connector"
            );
            self.error("topics.regex", message);
        }
    }

    /// The aliases in the list `name`. Warns about keys of aliases that are not listed.
    fn aliases(&mut self, name: &str) -> Vec<&'a str> {
        let aliases = self.list(name);
        self.ignore(&format!("{name}."), &aliases, &format!("its alias is not listed in {name}"));
        aliases
    }

    fn list(&mut self, name: &str) -> Vec<&'a str> {
        let mut seen = BTreeSet::new();
        let all: Vec<_> = split(self.value(name)).take(MAX_ALIASES + 1).collect();
        let unique: Vec<_> = all.iter().copied().filter(|alias| seen.insert(*alias)).collect();
        if all.len() > MAX_ALIASES {
            self.error(name, format!("{name} may have at most {MAX_ALIASES} entries"));
        } else if unique.len() < all.len() {
            let list = all.join(", ");
            let message = format!(
                "Invalid value [{list}] for configuration {name}: Duplicate alias provided."
            );
            self.error(name, message);
        }
        unique
    }

    /// Warns about the keys under `prefix` that belong to none of `aliases`.
    fn ignore(&mut self, prefix: &str, aliases: &[&str], reason: &str) {
        for name in self.raw.keys() {
            let Some(rest) = name.strip_prefix(prefix) else { continue };
            let owns = |alias: &&str| {
                rest.strip_prefix(alias).is_some_and(|it| it.is_empty() || it.starts_with('.'))
            };
            if !aliases.iter().any(owns) {
                let warning = Problem::new(name, format!("{name} is ignored, because {reason}"));
                self.checked.validation.warnings.push(warning);
            }
        }
    }

    fn value(&self, name: &str) -> Option<&'a str> {
        self.raw.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    fn error(&mut self, key: &str, message: impl std::fmt::Display) {
        self.checked.validation.errors.push(Problem::new(key, message));
    }
}

fn split(list: Option<&str>) -> impl Iterator<Item = &str> {
    list.unwrap_or_default().split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// What to use in place of another vendor's plugin.
fn replacement(class: &str) -> Option<&'static str> {
    match class.split_once(".iceberg.connect.transforms.").map(|(_, name)| name) {
        Some("DmsTransform") => {
            return Some(
                "Events of AWS DMS are not supported. Capture the database with this worker's \
                 source for PostgreSQL or MySQL, and use DebeziumTransform",
            );
        }
        Some("KafkaMetadataTransform") => {
            return Some("Set the Iceberg sink's keys ottla.column.*, such as ottla.column.offset");
        }
        _ => {}
    }
    Some(match class.strip_prefix("io.confluent.connect.transforms.")?.split('$').next()? {
        "TombstoneHandler" => {
            "To drop tombstones, use org.apache.kafka.connect.transforms.Filter with the predicate \
             org.apache.kafka.connect.transforms.predicates.RecordIsTombstone"
        }
        "Flatten" => "Use org.apache.kafka.connect.transforms.Flatten$Key or $Value",
        "ReplaceField" => {
            "For fields that are not nested, use \
             org.apache.kafka.connect.transforms.ReplaceField$Key or $Value"
        }
        "ExtractTopic" => {
            "To route change events by a column, set route.by.field of \
             io.debezium.transforms.ExtractNewRecordState. Other records need Kafka Connect: see \
             docs/connect/kafka-connect.md"
        }
        "MessageTimestampRouter" => {
            "To route by the record's timestamp, use \
             org.apache.kafka.connect.transforms.TimestampRouter. A time in a field needs Kafka \
             Connect: see docs/connect/kafka-connect.md"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::tests::support::{Probe, catalog, environment, raw};

    const SOURCE: &str = "name=n connector.class=ListSource";
    const SINK: &str = "name=n connector.class=ListSink";

    fn checked(base: &str, keys: &str) -> Checked {
        check(&catalog(&Probe::default()), &environment(), true, &raw(&format!("{base} {keys}")))
    }

    fn names(problems: &[Problem]) -> String {
        problems.iter().map(|problem| &*problem.key).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_error_names_its_key() {
        let predicate = "predicates=p predicates.p.type=Contains";
        for (base, keys, expected) in [
            (SOURCE, "", ""),
            (SOURCE, "connector.class=Other", "connector.class"),
            (SOURCE, "tasks.max=0", "tasks.max"),
            (SOURCE, "value.converter=Other", "value.converter"),
            (SOURCE, "transforms=a", "transforms.a.type"),
            (SOURCE, "transforms=a,a transforms.a.type=Drop", "transforms"),
            (
                SOURCE,
                "transforms=a transforms.a.type=Drop transforms.a.predicate=p",
                "transforms.a.predicate",
            ),
            (
                SOURCE,
                "transforms=a transforms.a.type=Drop transforms.a.negate=true",
                "transforms.a.negate",
            ),
            (SOURCE, predicate, "predicates.p.text"),
            (SOURCE, &format!("{predicate} predicates.p.text=!"), "predicates.p.type"),
            (SOURCE, "exact=false exactly.once.support=required", "exactly.once.support"),
            (SOURCE, "transaction.boundary=connector", "transaction.boundary"),
            (SOURCE, "topic.creation.default.partitions=0", "topic.creation.default.partitions"),
            (SOURCE, "producer.override.acks=all producer.override.linger.ms=9", ""),
            (SOURCE, "producer.override.acks=1", "producer.override.acks"),
            (
                SOURCE,
                "producer.override.bootstrap.servers=h:1",
                "producer.override.bootstrap.servers",
            ),
            (SOURCE, "admin.override.sasl.mechanism=PLAIN", "admin.override.sasl.mechanism"),
            (SINK, "", "topics topics.regex"),
            (SINK, "topics=a topics.regex=a", "topics topics.regex"),
            (SINK, "topics.regex=a)|(b", "topics.regex"),
            (SINK, "topics=a,b errors.deadletterqueue.topic.name=b", "topics"),
            (SINK, "topics.regex=a.* errors.deadletterqueue.topic.name=a.dlq", "topics.regex"),
            (SINK, "topics.regex=a errors.deadletterqueue.topic.name=a.dlq", ""),
            (
                SINK,
                "topics=a consumer.override.ssl.key.password=x",
                "consumer.override.ssl.key.password",
            ),
        ] {
            assert_eq!(names(&checked(base, keys).validation.errors), expected, "{keys}");
        }
    }

    #[test]
    fn the_error_for_an_unknown_transform_names_its_replacement() {
        let mut catalog = catalog(&Probe::default());
        ottla_connect_transform::register(&mut catalog);
        for (class, advice) in [
            ("Cast", "Append $Key or $Value"),
            ("Other", OTHER_PLUGINS),
            ("io.tabular.iceberg.connect.transforms.DmsTransform", "AWS DMS are not supported"),
            ("org.apache.iceberg.connect.transforms.DmsTransform", "AWS DMS are not supported"),
            ("org.apache.iceberg.connect.transforms.KafkaMetadataTransform", "ottla.column."),
            ("io.confluent.connect.transforms.TombstoneHandler", "predicates.RecordIsTombstone"),
            ("io.confluent.connect.transforms.Flatten$Key", "kafka.connect.transforms.Flatten"),
            ("io.confluent.connect.transforms.ReplaceField$Value", "not nested"),
            ("io.confluent.connect.transforms.ExtractTopic$Value", "route.by.field"),
            ("io.confluent.connect.transforms.MessageTimestampRouter", ".TimestampRouter"),
            ("io.confluent.connect.transforms.Filter$Value", OTHER_PLUGINS),
        ] {
            let config = raw(&format!("{SOURCE} transforms=a transforms.a.type={class}"));
            let errors = check(&catalog, &environment(), true, &config).validation.errors;
            assert!(errors.iter().any(|it| it.message.contains(advice)), "{errors:?}");
        }
    }

    #[test]
    fn keys_without_effect_are_warnings() {
        let keys =
            "tasks.maz=2 key.converter.x=1 transforms.b.type=Drop producer.override.retries=1";
        let Validation { errors, warnings } = checked(SOURCE, keys).validation;
        assert_eq!(errors, []);
        assert_eq!(
            names(&warnings),
            "tasks.maz key.converter.x transforms.b.type producer.override.retries"
        );
    }

    #[test]
    fn the_keys_of_plugins_appear_under_their_full_names() {
        let checked =
            checked(SOURCE, "value.converter=Text predicates=p predicates.p.type=Contains");
        let find = |name| checked.keys.iter().find(|key| key.name == name).unwrap();
        assert_eq!(find("value.converter.key").key.kind, ottla_connect_api::KeyType::Password);
        assert_eq!(find("predicates.p.text").group, "Predicates: p");
        assert_eq!(
            checked.validation.errors[0].message,
            "Missing required configuration \"predicates.p.text\" which has no default value."
        );
    }
}
