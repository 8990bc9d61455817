//! Debezium's `ByLogicalTableRouter`, which sends the changes of several tables to one topic.
//!
//! `ToLogicalTopicRouter` is its newer name, with another default for `key.field.name`.

use std::sync::Arc;

use ottla_connect_api::java_regex::JavaRegex;
use ottla_connect_api::{
    Adjustment, Config, ConfigDef, Error, Field, Key, KeyType, Plugin, Record, Report, Result,
    Route, Schema, SchemaCache, SchemaRef, Transform, Type, Value,
};

use super::{
    is_envelope, keys,
    route::Rewriter,
    row::{self, Row},
};

pub(super) const PLUGINS: [Plugin<dyn Transform>; 2] = [
    Plugin {
        classes: &["io.debezium.transforms.ByLogicalTableRouter"],
        definition: || definition("__dbz__physicalTableIdentifier"),
        create: |config, _, _| Ok(Box::new(Router::new(config)?)),
    },
    Plugin {
        classes: &["io.debezium.transforms.ToLogicalTopicRouter"],
        definition: || definition("__dbz__sourceIdentifier"),
        create: |config, _, _| Ok(Box::new(Router::new(config)?)),
    },
];

fn definition(key_field: &'static str) -> ConfigDef {
    let text = |name, doc| Key::new(name, KeyType::String, doc);
    let unique = "Whether to add a field to the key that identifies the original topic.";
    keys([
        text("topic.regex", "A regular expression that must match the whole topic name.")
            .required()
            .check(JavaRegex::check),
        text("topic.replacement", "The new name, with $1 or ${name} for a group.").required(),
        Key::new("key.enforce.uniqueness", KeyType::Boolean, unique).default("true"),
        text("key.field.name", "The name of that field.").default(key_field),
        text("key.field.regex", "A regular expression for the original topic name.")
            .check(JavaRegex::check),
        text("key.field.replacement", "The field's value, if key.field.regex matches."),
        text("schema.name.adjustment.mode", "How to adapt schema names to Avro.")
            .choices(Adjustment::NAMES)
            .default("none"),
    ])
    .tuning(&["logical.table.cache.size", "logical.destination.cache.size"])
}

/// Schemas that are named after a topic. Each has the topic that it was last derived for.
#[derive(Default)]
struct Renamed(SchemaCache<Option<(Arc<str>, SchemaRef)>>);

impl Renamed {
    fn replace(
        &mut self,
        schema: &mut SchemaRef,
        topic: &Arc<str>,
        derive: impl FnOnce(&Schema) -> Result<Schema>,
    ) -> Result<()> {
        let entry = self.0.get_or_try_insert(schema, || Ok(None))?;
        let derived = match entry.take().filter(|(last, _)| last == topic) {
            Some((_, derived)) => derived,
            None => derive(schema)?.into(),
        };
        *entry = Some((topic.clone(), derived.clone()));
        *schema = derived;
        Ok(())
    }
}

struct Router {
    topics: Rewriter,
    /// The field that makes keys unique.
    key_field: Option<Field>,
    identifiers: Option<Rewriter>,
    names: Adjustment,
    keys: Renamed,
    envelopes: Renamed,
    report: Report,
}

impl Router {
    fn new(config: &Config) -> Result<Self> {
        let (regex, replacement) = ("key.field.regex", "key.field.replacement");
        if config.get(regex).is_some() != config.get(replacement).is_some() {
            return Err(Error::fatal(format!("set both {regex} and {replacement}, or neither")));
        }
        let identifiers = config.get(regex).map(|_| Rewriter::new(config, regex, replacement));
        Ok(Self {
            topics: Rewriter::new(config, "topic.regex", "topic.replacement")?,
            key_field: (config.flag("key.enforce.uniqueness"))
                .then(|| Field::new(config.text("key.field.name"), Schema::new(Type::String))),
            identifiers: identifiers.transpose()?,
            names: Adjustment::named(config.choice("schema.name.adjustment.mode")),
            keys: Renamed::default(),
            envelopes: Renamed::default(),
            report: Report::default(),
        })
    }

    fn change_key(&mut self, record: &mut Record, topic: &Arc<str>) -> Result<()> {
        let Ok(Row::Struct(schema, values)) = Row::new(&mut record.key) else {
            return Err(Error::data("the key is not a struct; route with RegexRouter instead"));
        };
        self.keys.replace(schema, topic, |key| {
            let fields = key.fields().iter().chain(&self.key_field).cloned().collect();
            let derived = row::derive_struct(key, fields)?.with_optional(key.optional);
            Ok(derived.with_name(self.names.schema(&format!("{topic}.Key"))))
        })?;
        if self.key_field.is_some() {
            let identifier = self.identifiers.as_mut().and_then(|it| it.rewrite(&record.topic));
            values.push(Value::String(identifier.unwrap_or_else(|| record.topic.clone())));
        }
        Ok(())
    }
}

impl Transform for Router {
    fn report(&self) -> Option<Report> {
        Some(self.report.clone())
    }

    fn route(&mut self, topic: &Arc<str>) -> Option<Route> {
        Some(match self.topics.rewrite(topic).filter(|routed| !routed.is_empty()) {
            // Keys need that field only if other tables share the topic, also those of other captures.
            Some(_) if self.key_field.is_some() => Route::Mixed,
            routed => Route::To(routed.unwrap_or_else(|| Arc::clone(topic))),
        })
    }

    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let Some(topic) = self.topics.rewrite(&record.topic) else { return Ok(Some(record)) };
        if topic.is_empty() {
            let message = format!(
                "records stay in the topic '{}', because its new name would be empty; correct \
                 topic.replacement",
                record.topic
            );
            self.report.set_problem("empty_topic", message);
            return Ok(Some(record));
        }
        if !record.key.value.is_null() {
            self.change_key(&mut record, &topic)?;
        }
        let is_event = !record.value.value.is_null();
        if let Some(schema) =
            record.value.schema.as_mut().filter(|it| is_event && is_envelope(Some(it)))
        {
            let name = |suffix| self.names.schema(&format!("{topic}.{suffix}"));
            self.envelopes.replace(schema, &topic, |envelope| {
                let rename = |field: &Field| match &*field.name {
                    "before" | "after" => Field::new(
                        field.name.clone(),
                        Schema::clone(&field.schema).with_name(name("Value")),
                    ),
                    _ => field.clone(),
                };
                let kind = Type::Struct(envelope.fields().iter().map(rename).collect());
                Ok(Schema { kind, ..envelope.clone() }.with_name(name("Envelope")))
            })?;
        }
        record.topic = topic;
        Ok(Some(record))
    }
}
